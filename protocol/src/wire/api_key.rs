//! The APIs and their keys.

use crate::codec::Message;

/// A request and the type of its response.
pub trait Request: Message {
    /// The API of the request.
    const API: ApiKey;
    /// The type of the response.
    type Response: Message;
}

macro_rules! api_keys {
    (
        clients { $($client:ident = $client_code:literal,)* }
        brokers { $($broker:ident = $broker_code:literal,)* }
    ) => {
        /// An API that the codec supports.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(i16)]
        pub enum ApiKey {
            $(#[doc = concat!("API key ", stringify!($client_code), ".")] $client = $client_code,)*
            $(#[doc = concat!("API key ", stringify!($broker_code), ".")] $broker = $broker_code,)*
        }

        impl ApiKey {
            /// The APIs for clients, in the order of their codes.
            pub const ALL: &[ApiKey] = &[$(ApiKey::$client,)*];

            /// The APIs that only brokers use, in the order of their codes. Listeners for clients
            /// never serve or announce them.
            pub const INTERNAL: &[ApiKey] = &[$(ApiKey::$broker,)*];

            /// Returns the API with this code on the wire.
            #[must_use]
            pub fn from_code(code: i16) -> Option<ApiKey> {
                match code {
                    $($client_code => Some(ApiKey::$client),)*
                    $($broker_code => Some(ApiKey::$broker),)*
                    _ => None,
                }
            }

            /// The name in Kafka's schemas.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(ApiKey::$client => stringify!($client),)*
                    $(ApiKey::$broker => stringify!($broker),)*
                }
            }
        }
    };
}

api_keys! {
    clients {
        Produce = 0,
        Fetch = 1,
        ListOffsets = 2,
        Metadata = 3,
        OffsetCommit = 8,
        OffsetFetch = 9,
        FindCoordinator = 10,
        JoinGroup = 11,
        Heartbeat = 12,
        LeaveGroup = 13,
        SyncGroup = 14,
        DescribeGroups = 15,
        ListGroups = 16,
        SaslHandshake = 17,
        ApiVersions = 18,
        CreateTopics = 19,
        DeleteTopics = 20,
        DeleteRecords = 21,
        InitProducerId = 22,
        OffsetForLeaderEpoch = 23,
        AddPartitionsToTxn = 24,
        AddOffsetsToTxn = 25,
        EndTxn = 26,
        WriteTxnMarkers = 27,
        TxnOffsetCommit = 28,
        DescribeAcls = 29,
        CreateAcls = 30,
        DeleteAcls = 31,
        DescribeConfigs = 32,
        AlterConfigs = 33,
        DescribeLogDirs = 35,
        SaslAuthenticate = 36,
        CreatePartitions = 37,
        DeleteGroups = 42,
        ElectLeaders = 43,
        IncrementalAlterConfigs = 44,
        AlterPartitionReassignments = 45,
        ListPartitionReassignments = 46,
        OffsetDelete = 47,
        DescribeClientQuotas = 48,
        AlterClientQuotas = 49,
        DescribeUserScramCredentials = 50,
        DescribeQuorum = 55,
        UpdateFeatures = 57,
        DescribeCluster = 60,
        DescribeProducers = 61,
        UnregisterBroker = 64,
        DescribeTransactions = 65,
        ListTransactions = 66,
        ConsumerGroupHeartbeat = 68,
        ConsumerGroupDescribe = 69,
        ListConfigResources = 74,
        DescribeTopicPartitions = 75,
        ShareGroupHeartbeat = 76,
        AddRaftVoter = 80,
        RemoveRaftVoter = 81,
    }
    brokers {
        AlterPartition = 56,
        BrokerRegistration = 62,
        BrokerHeartbeat = 63,
        AllocateProducerIds = 67,
        PeerHello = 30000,
        QuorumMessages = 30001,
        ReplicaFetch = 30002,
        ReplicaProgress = 30003,
        Forward = 30004,
    }
}

impl ApiKey {
    /// Whether only brokers may send requests of this API.
    #[must_use]
    pub fn is_internal(self) -> bool {
        Self::INTERNAL.contains(&self)
    }

    /// Whether brokers send requests of this API to each other, in version
    /// [`Self::broker_version`]. Clients use some of these APIs too, in lower versions.
    #[must_use]
    pub fn is_sent_by_brokers(self) -> bool {
        self.is_internal() || matches!(self, ApiKey::AddPartitionsToTxn | ApiKey::WriteTxnMarkers)
    }

    /// The code on the wire.
    #[must_use]
    pub fn code(self) -> i16 {
        self as i16
    }
}
