//! Requests to other brokers and their responses, as frames. Each has the newest version that both
//! brokers support.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use varve_protocol::messages::peer_hello::PeerApi;
use varve_protocol::wire::{
    ApiKey, DecodeError, EncodeError, EncodedFrame, Message, Reader, Request, RequestHeader,
    ResponseHeader, encode_request,
};

/// The version of each API on one connection. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerVersions(Arc<BTreeMap<ApiKey, i16>>);

/// The versions for a broker of this release.
impl Default for PeerVersions {
    fn default() -> Self {
        Self::negotiate(&supported_apis())
    }
}

impl PeerVersions {
    pub(super) fn negotiate(theirs: &[PeerApi]) -> Self {
        let common = theirs.iter().filter_map(|theirs| {
            let api = ApiKey::from_code(theirs.api_key)?;
            Some((api, newest_common(api.broker_versions(), theirs)?))
        });
        Self(Arc::new(common.collect()))
    }

    /// No message has the version that is returned if the brokers have none in common.
    fn of(&self, api: ApiKey) -> i16 {
        self.0.get(&api).copied().unwrap_or(-1)
    }

    /// # Errors
    /// [`EncodeError::UnsupportedVersion`] if the brokers have no version in common.
    pub fn encode<R: Request>(
        &self,
        correlation_id: i32,
        request: &R,
    ) -> Result<EncodedFrame, EncodeError> {
        let api_key = R::API.code();
        let api_version = self.of(R::API);
        encode_request(
            &RequestHeader { api_key, api_version, correlation_id, client_id: None },
            request,
        )
    }

    /// Decodes a response and the correlation id of its request.
    pub fn decode<R: Request>(&self, frame: Bytes) -> Result<(i32, R::Response), DecodeError> {
        let version = self.of(R::API);
        let mut reader = Reader::new(frame);
        let header = ResponseHeader::decode(&mut reader, R::API, version)?;
        Ok((header.correlation_id, Message::decode(&mut reader, version)?))
    }
}

/// The requests that this broker accepts from other brokers.
pub(super) fn supported_apis() -> Vec<PeerApi> {
    let apis = ApiKey::ALL.iter().chain(ApiKey::INTERNAL).filter(|api| api.is_sent_by_brokers());
    let describe = |api: &ApiKey| {
        let (min_version, max_version) = api.broker_versions().into_inner();
        PeerApi { api_key: api.code(), min_version, max_version }
    };
    apis.map(describe).collect()
}

fn newest_common(ours: RangeInclusive<i16>, theirs: &PeerApi) -> Option<i16> {
    ours.rev().find(|version| (theirs.min_version..=theirs.max_version).contains(version))
}

#[cfg(test)]
mod tests {
    use varve_protocol::messages::{ForwardRequest, PingRequest};

    use super::*;

    #[test]
    fn brokers_use_the_newest_version_that_both_support() {
        let common = |(min_version, max_version)| {
            newest_common(2..=4, &PeerApi { api_key: 0, min_version, max_version })
        };
        let theirs = [(0, 1), (0, 3), (3, 9), (5, 9)];
        assert_eq!(theirs.map(common), [None, Some(3), Some(4), None]);
    }

    #[test]
    fn a_request_that_the_other_broker_lacks_is_not_sent() {
        let api = |api_key| PeerApi { api_key, min_version: 0, max_version: 100 };
        let versions = PeerVersions::negotiate(&[api(ApiKey::Ping.code()), api(32_000)]);
        assert!(versions.encode(1, &PingRequest::default()).is_ok());
        assert!(versions.encode(1, &ForwardRequest::default()).is_err());
    }
}
