//! Kafka's wire protocol for the stepped brokers: decodes requests, passes them to the broker's
//! core, and encodes the responses. Each file has one group of requests. ApiVersions announces only
//! [`SERVED`], so that clients report other requests as unsupported.

mod cluster;
pub(crate) mod coordinators;
mod fetch;
mod groups;
mod offsets;
mod produce;
mod requests;
mod topics;
mod transactions;

use bytes::Bytes;
use varve_broker::simulation::SimulatedBroker;
use varve_protocol::messages::api_versions::{ApiVersion, FinalizedFeatureKey};
use varve_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use varve_protocol::wire::{ApiKey, DecodeError, Message, Reader, RequestHeader, encode_response};

pub(crate) use requests::KafkaFrontend;
pub use requests::LostMessage;
use requests::{Kind, Request};

use crate::world::{LinkId, World};

/// The supported requests. They have the versions that the client crate uses, as far as their
/// format is equivalent. A client that lacks the ID of a topic sends its name.
const SERVED: &[(ApiKey, i16, i16)] = &[
    (ApiKey::Produce, 3, 13),
    (ApiKey::Fetch, 4, 17),
    (ApiKey::ListOffsets, 7, 10),
    (ApiKey::Metadata, 9, 13),
    (ApiKey::OffsetCommit, 9, 9),
    (ApiKey::OffsetFetch, 8, 9),
    (ApiKey::FindCoordinator, 4, 5),
    (ApiKey::JoinGroup, 9, 9),
    (ApiKey::Heartbeat, 4, 4),
    (ApiKey::LeaveGroup, 3, 5),
    (ApiKey::SyncGroup, 5, 5),
    (ApiKey::ApiVersions, 0, 4),
    (ApiKey::CreateTopics, 7, 7),
    (ApiKey::DeleteTopics, 6, 6),
    (ApiKey::DeleteRecords, 2, 2),
    (ApiKey::InitProducerId, 4, 5),
    (ApiKey::OffsetForLeaderEpoch, 4, 4),
    (ApiKey::EndTxn, 5, 5),
    (ApiKey::TxnOffsetCommit, 5, 5),
    (ApiKey::CreatePartitions, 3, 3),
    (ApiKey::DescribeConfigs, 4, 4),
    (ApiKey::IncrementalAlterConfigs, 1, 1),
    (ApiKey::DescribeCluster, 1, 2),
];

impl World {
    /// Processes the next request of a connection.
    pub(crate) fn begin(&mut self, number: u64, link: LinkId, machine: (usize, u64), frame: Bytes) {
        if self.dispatch(number, link, machine, frame).is_err() {
            // Like a broker that cannot decode a request.
            self.close_link(link);
        }
    }

    fn dispatch(
        &mut self,
        number: u64,
        link: LinkId,
        machine: (usize, u64),
        frame: Bytes,
    ) -> Result<(), DecodeError> {
        let mut body = Reader::new(frame);
        let header = RequestHeader::decode(&mut body)?;
        let RequestHeader { api_key, api_version: version, correlation_id, client_id } = header;
        let api = ApiKey::from_code(api_key);
        let served = SERVED.iter().find(|(served, ..)| Some(*served) == api);
        let Some((api, min, max)) = served.copied() else {
            self.close_link(link);
            return Ok(());
        };
        let (decides, kind) = (None, Kind::New);
        let request = Request { link, machine, decides, api, version, correlation_id, kind };
        self.frontend.requests.insert(number, request);
        let is_known = (min..=max).contains(&version);
        if api == ApiKey::ApiVersions {
            let response = api_versions(is_known);
            if is_known {
                let _: ApiVersionsRequest = Message::decode(&mut body, version)?;
            } else if let Some(request) = self.frontend.requests.get_mut(&number) {
                request.version = 0;
            }
            self.answer(number, &response);
            return Ok(());
        }
        if !is_known {
            self.close_link(link);
            return Ok(());
        }
        macro_rules! to {
            ($handle:ident) => {{
                let request = Message::decode(&mut body, version)?;
                self.$handle(number, request);
            }};
        }
        match api {
            ApiKey::Produce => to!(produce),
            ApiKey::Fetch => to!(fetch),
            ApiKey::ListOffsets => to!(list_offsets),
            ApiKey::OffsetForLeaderEpoch => to!(offsets_for_epochs),
            ApiKey::DeleteRecords => to!(delete_records),
            ApiKey::Metadata => to!(metadata),
            ApiKey::CreateTopics => to!(create_topics),
            ApiKey::DeleteTopics => to!(delete_topics),
            ApiKey::CreatePartitions => to!(create_partitions),
            ApiKey::DescribeConfigs => to!(describe_configs),
            ApiKey::IncrementalAlterConfigs => to!(alter_configs),
            ApiKey::DescribeCluster => to!(describe_cluster),
            ApiKey::InitProducerId => to!(init_producer_id),
            ApiKey::FindCoordinator => to!(find_coordinator),
            ApiKey::JoinGroup => {
                let request = Message::decode(&mut body, version)?;
                self.join_group(number, client_id.unwrap_or_default(), request);
            }
            ApiKey::SyncGroup => to!(sync_group),
            ApiKey::Heartbeat => to!(heartbeat),
            ApiKey::LeaveGroup => to!(leave_group),
            ApiKey::OffsetCommit => to!(offset_commit),
            ApiKey::OffsetFetch => to!(offset_fetch),
            ApiKey::EndTxn => to!(end_transaction),
            ApiKey::TxnOffsetCommit => to!(commit_in_transaction),
            other => unreachable!("{} is not served", other.name()),
        }
        Ok(())
    }

    /// A request is answered.
    fn answer<M: Message>(&mut self, number: u64, response: &M) {
        let Some(request) = self.frontend.requests.remove(&number) else { return };
        let Request { link, api, version, correlation_id, .. } = request;
        let frame = encode_response(api, version, correlation_id, response);
        let frame = frame.expect("answers fit into their versions");
        let bytes = frame.to_bytes().expect("everything lies in memory");
        self.settle_link(link, number, Some(bytes));
    }

    /// Completes a request without a response.
    fn finish_silently(&mut self, number: u64) {
        if let Some(request) = self.frontend.requests.remove(&number) {
            self.settle_link(request.link, number, None);
        }
    }

    /// The broker that received the request, unless its process has restarted.
    fn broker(&self, number: u64) -> Option<&SimulatedBroker> {
        let (index, run) = self.frontend.requests.get(&number)?.machine;
        let machine = &self.machines[index];
        machine.broker.as_ref().filter(|_| machine.run == run)
    }

    fn version(&self, number: u64) -> i16 {
        self.frontend.requests.get(&number).map_or(0, |request| request.version)
    }

    fn wait_for(&mut self, number: u64, kind: Kind) {
        if let Some(request) = self.frontend.requests.get_mut(&number) {
            request.kind = kind;
        }
    }

    /// Removes and returns the request and its part that belong to this number.
    fn take_part(&mut self, part: u64) -> Option<(u64, usize)> {
        self.frontend.parts.remove(&part)
    }

    /// Records or metadata of a machine may have changed.
    pub(crate) fn recheck_waiting(&mut self, index: usize) {
        let waiting = self.frontend.requests.iter().filter(|(_, request)| {
            request.machine.0 == index && matches!(request.kind, Kind::Fetch(_) | Kind::Find { .. })
        });
        let waiting: Vec<u64> = waiting.map(|(number, _)| *number).collect();
        for number in waiting {
            self.recheck(number, false);
        }
    }

    /// The request has reached its timeout.
    pub(crate) fn on_overdue(&mut self, number: u64) {
        self.recheck(number, true);
    }

    fn recheck(&mut self, number: u64, is_overdue: bool) {
        let Some(request) = self.frontend.requests.get_mut(&number) else { return };
        match std::mem::replace(&mut request.kind, Kind::New) {
            Kind::Fetch(request) => self.try_fetch(number, request, is_overdue),
            Kind::Find { topic, keys } => {
                self.try_find_coordinators(number, (topic, keys), is_overdue);
            }
            other => request.kind = other,
        }
    }
}

fn api_versions(is_known: bool) -> ApiVersionsResponse {
    use varve_protocol::error_code::ErrorCode;
    let key = |(api, min_version, max_version): &(ApiKey, i16, i16)| ApiVersion {
        api_key: api.code(),
        min_version: *min_version,
        max_version: *max_version,
    };
    let error = if is_known { ErrorCode::None } else { ErrorCode::UnsupportedVersion };
    let transactions = FinalizedFeatureKey {
        name: "transaction.version".to_owned(),
        max_version_level: 2,
        min_version_level: 2,
    };
    ApiVersionsResponse {
        error_code: error.code(),
        api_keys: SERVED.iter().map(key).collect(),
        finalized_features_epoch: 0,
        finalized_features: vec![transactions],
        ..Default::default()
    }
}
