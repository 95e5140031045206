//! Sends the changes that a broker makes by itself to the controller, which may be this broker.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use varve_controller::{AlterHistory, AlterMirrors, Change, CommitRemoteLogs};
use varve_net::peers::Peers;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_history::HistoryEdit;
use varve_protocol::messages::commit_remote_logs::RemoteCommit;
use varve_protocol::messages::{
    AlterHistoryRequest, AlterHistoryResponse, AlterMirrorsRequest, AlterMirrorsResponse,
    CommitRemoteLogsRequest, CommitRemoteLogsResponse,
};
use varve_protocol::vocabulary::BrokerId;
use varve_protocol::wire::Request;

use crate::forward::{ForwardError, Forwarder};
use crate::metadata_log::MetadataHandle;

/// How long a change waits until this broker has applied it.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct ControllerClient {
    metadata: MetadataHandle,
    /// `None` in a cluster of one broker.
    forwarder: Option<Arc<Forwarder>>,
}

/// A request in which a broker asks for a change.
pub trait Edit: Request + Send + Sync {
    /// On the broker that receives the request from `sender`.
    fn decide(
        self,
        metadata: &MetadataHandle,
        sender: BrokerId,
    ) -> impl Future<Output = Self::Response> + Send;

    /// An entry of the metadata log that follows the change.
    ///
    /// # Errors
    /// The error of the whole request.
    fn applied_index(response: &Self::Response) -> Result<u64, ErrorCode>;
}

impl ControllerClient {
    pub fn new(metadata: MetadataHandle, forwarder: Option<Arc<Forwarder>>) -> Self {
        Self { metadata, forwarder }
    }

    /// The connections to other brokers. `None` in a cluster of one broker.
    pub fn peers(&self) -> Option<&Peers> {
        self.forwarder.as_deref().map(Forwarder::peers)
    }

    /// Returns once the change is committed, and this broker has applied it.
    ///
    /// # Errors
    /// The controller's rejection. After REQUEST_TIMED_OUT, the change may still take effect.
    pub async fn send<R: Edit>(&self, request: R) -> Result<R::Response, ErrorCode> {
        let metadata = &self.metadata;
        let is_done = |response: &_| R::applied_index(response) != Err(ErrorCode::NotController);
        let forwarded = match self.forwarder.as_ref().filter(|_| !metadata.is_controller()) {
            Some(forwarder) => forwarder.send_until_done(&request, is_done).await,
            None => Err(ForwardError::LocalController),
        };
        let response = match forwarded {
            Ok(response) => response,
            Err(ForwardError::LocalController) => {
                request.decide(metadata, metadata.broker_id()).await
            }
            Err(_) => return Err(ErrorCode::RequestTimedOut),
        };
        let index = match R::applied_index(&response) {
            // A controller that has lost its term may have replicated the change.
            Err(ErrorCode::NotController) => return Err(ErrorCode::RequestTimedOut),
            index => index?,
        };
        let applied = timeout(APPLY_TIMEOUT, metadata.wait_applied(index)).await;
        applied.map(|()| response).map_err(|_| ErrorCode::RequestTimedOut)
    }

    /// # Errors
    /// As [`Self::send`].
    pub async fn edit_history(&self, edit: HistoryEdit) -> Result<(), ErrorCode> {
        self.send(AlterHistoryRequest { edit }).await.map(drop)
    }

    /// Returns why each edit is rejected, if it is.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub async fn edit_mirrors(
        &self,
        request: AlterMirrorsRequest,
        time_max: Duration,
    ) -> Result<Vec<Option<String>>, ErrorCode> {
        let count = request.edits.len();
        let sent = timeout(time_max, self.send(request)).await;
        one_for_each(sent.unwrap_or(Err(ErrorCode::RequestTimedOut))?.rejections, count)
    }

    /// Moves the pointers of partitions that this broker leads. Returns one result for each. After an
    /// error, a commit may still have taken effect.
    pub async fn commit_pointers(&self, commits: Vec<RemoteCommit>) -> Vec<Result<(), ErrorCode>> {
        let count = commits.len();
        let own = self.metadata.broker_id();
        let broker_epoch = match self.peers() {
            Some(peers) => peers.epoch(),
            None => self.metadata.load().broker(own).map(|broker| broker.epoch),
        };
        let request = CommitRemoteLogsRequest { broker_epoch, commits, ..Default::default() };
        match self.send(request).await.and_then(|response| one_for_each(response.results, count)) {
            Ok(codes) => codes.into_iter().map(into_result).collect(),
            Err(_) => vec![Err(ErrorCode::RequestTimedOut); count],
        }
    }
}

impl Edit for AlterHistoryRequest {
    async fn decide(self, metadata: &MetadataHandle, sender: BrokerId) -> AlterHistoryResponse {
        let decided = submit(metadata, AlterHistory { broker: sender, edit: self.edit }).await;
        AlterHistoryResponse {
            error_code: decided.flatten().err().map_or(0, ErrorCode::code),
            applied_index: metadata.applied_index(),
        }
    }

    fn applied_index(response: &AlterHistoryResponse) -> Result<u64, ErrorCode> {
        into_result(response.error_code).map(|()| response.applied_index)
    }
}

impl Edit for AlterMirrorsRequest {
    async fn decide(self, metadata: &MetadataHandle, sender: BrokerId) -> AlterMirrorsResponse {
        let change = AlterMirrors { broker: sender, edits: self.edits };
        match submit(&metadata.acting_for(self.actor), change).await {
            Ok(results) => AlterMirrorsResponse {
                error_code: 0,
                applied_index: metadata.applied_index(),
                rejections: results
                    .iter()
                    .map(|result| result.as_ref().err().map(ToString::to_string))
                    .collect(),
            },
            Err(code) => AlterMirrorsResponse { error_code: code.code(), ..Default::default() },
        }
    }

    fn applied_index(response: &AlterMirrorsResponse) -> Result<u64, ErrorCode> {
        into_result(response.error_code).map(|()| response.applied_index)
    }
}

impl Edit for CommitRemoteLogsRequest {
    async fn decide(self, metadata: &MetadataHandle, sender: BrokerId) -> CommitRemoteLogsResponse {
        // It only reports completed uploads.
        if self.commits.is_empty() && metadata.is_controller() {
            return CommitRemoteLogsResponse::default();
        }
        let change =
            CommitRemoteLogs { leader: sender, epoch: self.broker_epoch, commits: self.commits };
        match submit(metadata, change).await {
            Ok(results) => CommitRemoteLogsResponse {
                error_code: 0,
                applied_index: metadata.applied_index(),
                results: results
                    .into_iter()
                    .map(|result| result.err().map_or(0, ErrorCode::code))
                    .collect(),
            },
            Err(code) => CommitRemoteLogsResponse { error_code: code.code(), ..Default::default() },
        }
    }

    fn applied_index(response: &CommitRemoteLogsResponse) -> Result<u64, ErrorCode> {
        into_result(response.error_code).map(|()| response.applied_index)
    }
}

async fn submit<C: Change>(metadata: &MetadataHandle, change: C) -> Result<C::Outcome, ErrorCode> {
    if !metadata.is_controller() {
        return Err(ErrorCode::NotController);
    }
    metadata.submit(change).await.map_err(|error| error.code())
}

fn into_result(code: i16) -> Result<(), ErrorCode> {
    if code == 0 { Ok(()) } else { Err(ErrorCode::from_code(code)) }
}

/// A response with another number of results does not say what the controller has done.
fn one_for_each<T>(results: Vec<T>, count: usize) -> Result<Vec<T>, ErrorCode> {
    if results.len() == count { Ok(results) } else { Err(ErrorCode::RequestTimedOut) }
}
