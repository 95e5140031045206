//! The versions of the requests in a script.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use varve_protocol::messages::ApiVersionsRequest;
use varve_protocol::messages::api_versions::ApiVersion;
use varve_protocol::wire::ApiKey;

use crate::connection::Connection;

/// The first versions that only clients with `transaction.version` 2 use (KIP-890).
const FIRST_OF_VERSION_2: &[(ApiKey, i16)] =
    &[(ApiKey::Produce, 12), (ApiKey::EndTxn, 5), (ApiKey::TxnOffsetCommit, 5)];

/// The version of the transaction protocol that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TransactionVersion {
    /// The client adds partitions to its transaction before it writes to them.
    V1,
    /// The brokers add the partitions, and each transaction has its own epoch.
    V2,
}

pub(super) fn announced(address: SocketAddr) -> Vec<ApiVersion> {
    let mut connection = Connection::open(address).expect("the broker accepts connections");
    connection.call(2, &ApiVersionsRequest::default()).expect("a response").api_keys
}

/// The versions that both brokers announce and the codec supports.
#[derive(Debug)]
pub(super) struct CommonVersions {
    ranges: BTreeMap<ApiKey, RangeInclusive<i16>>,
}

impl CommonVersions {
    pub(super) fn new(ours: &[ApiVersion], theirs: &[ApiVersion]) -> Self {
        let mut ranges = BTreeMap::new();
        for our in ours {
            let their = theirs.iter().find(|their| their.api_key == our.api_key);
            let Some((api, their)) = ApiKey::from_code(our.api_key).zip(their) else { continue };
            let codec = api.codec_versions();
            let min = our.min_version.max(their.min_version).max(*codec.start());
            let max = our.max_version.min(their.max_version).min(*codec.end());
            ranges.insert(api, min..=max);
        }
        Self { ranges }
    }

    pub(super) fn of(&self, api: ApiKey) -> RangeInclusive<i16> {
        self.ranges.get(&api).cloned().unwrap_or_else(|| panic!("{api:?} is not announced"))
    }

    /// The versions that a client uses if it sends requests of `api` in `version`. `None` if no such
    /// client exists.
    pub(super) fn choose(
        &self,
        api: ApiKey,
        version: i16,
        transaction_version: TransactionVersion,
    ) -> Option<Versions> {
        let mut chosen: BTreeMap<ApiKey, i16> =
            self.ranges.iter().map(|(api, range)| (*api, *range.end())).collect();
        if transaction_version == TransactionVersion::V1 {
            for (api, first) in FIRST_OF_VERSION_2 {
                chosen.entry(*api).and_modify(|version| *version = (first - 1).min(*version));
            }
        }
        let first = FIRST_OF_VERSION_2.iter().find(|(changed, _)| *changed == api);
        let is_version_2 = first.map(|(_, first)| version >= *first);
        let fits = match transaction_version {
            TransactionVersion::V1 => is_version_2 != Some(true),
            TransactionVersion::V2 => {
                is_version_2 != Some(false) && api != ApiKey::AddPartitionsToTxn
            }
        };
        chosen.insert(api, version);
        fits.then_some(Versions { chosen, transaction_version })
    }
}

/// The version of each API in a script.
#[derive(Clone, Debug)]
pub(super) struct Versions {
    chosen: BTreeMap<ApiKey, i16>,
    pub(super) transaction_version: TransactionVersion,
}

impl Versions {
    pub(super) fn of(&self, api: ApiKey) -> i16 {
        *self.chosen.get(&api).unwrap_or_else(|| panic!("{api:?} is not announced"))
    }
}
