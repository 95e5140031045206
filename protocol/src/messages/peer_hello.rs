//! PeerHello (API key 30000, varve's own). The first request of every connection between
//! brokers. Both sides identify themselves.
//!
//! It has only version 0, so that all releases can read it. Later fields must be tagged.

use crate::codec::message;
use crate::vocabulary::{BrokerEpoch, DirectoryId, IncarnationId};

message! {
    /// Binds a connection to the broker that opened it.
    pub struct PeerHelloRequest, versions 0..=0, flexible 0 {
        /// Empty while the sender's cluster has no id yet, or the sender does not know it.
        cluster_id: String = String::new(), 0..;
        broker_id: i32 = -1, 0..;
        /// Identifies the sender's process.
        incarnation: IncarnationId = IncarnationId::ZERO, 0..;
        /// Identifies the sender's data directory.
        directory_id: DirectoryId = DirectoryId::ZERO, 0..;
        /// The sender's broker epoch; -1 before it is registered.
        epoch: Option<BrokerEpoch> = None, 0..;
        /// What the connection is for: 0 control, 1 fetching, 2 forwarded requests, 3 watching the
        /// process, 4 requests to transaction coordinators, 5 transaction markers, 6 pings,
        /// 7 requests of one caller.
        lane: i8 = 0, 0..;
        /// The address at which the sender listens for other brokers. Empty if it is not to be shared.
        address: String = String::new(), 0..;
        /// The last index in the sender's metadata log; 0 if the log is empty.
        log_last: i64 = 0, 0..;
        /// The last index that the sender knows to be committed.
        log_commit: i64 = 0, 0..;
        /// The voters at the start of the log. Empty if the sender does not know them.
        first_voters: Vec<i32> = Vec::new(), 0..;
    } tagged {
        // The log is marked as restored, and has not caught up yet.
        0 => is_restored: bool = false, 0..;
        // The directories that the sender has replaced, by its own metadata.
        1 => replaced_directories: Vec<DirectoryId> = Vec::new(), 0..;
    }
}

message! {
    /// The response to [`PeerHelloRequest`].
    pub struct PeerHelloResponse, versions 0..=0, flexible 0 {
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        cluster_id: String = String::new(), 0..;
        broker_id: i32 = -1, 0..;
        incarnation: IncarnationId = IncarnationId::ZERO, 0..;
        /// As in the request.
        log_last: i64 = 0, 0..;
        log_commit: i64 = 0, 0..;
        first_voters: Vec<i32> = Vec::new(), 0..;
        /// The addresses of other brokers, as those brokers reported them.
        known: Vec<KnownPeer> = Vec::new(), 0..;
        /// The requests that this broker accepts from other brokers.
        apis: Vec<PeerApi> = Vec::new(), 0..;
    } tagged {
        // As in the request.
        0 => directory_id: DirectoryId = DirectoryId::ZERO, 0..;
        1 => epoch: Option<BrokerEpoch> = None, 0..;
        2 => address: String = String::new(), 0..;
        3 => is_restored: bool = false, 0..;
        4 => replaced_directories: Vec<DirectoryId> = Vec::new(), 0..;
    }

    /// Part of [`PeerHelloResponse`].
    pub struct PeerApi, versions 0..=0, flexible 0 {
        api_key: i16 = 0, 0..;
        min_version: i16 = 0, 0..;
        max_version: i16 = 0, 0..;
    }

    /// Part of [`PeerHelloResponse`].
    pub struct KnownPeer, versions 0..=0, flexible 0 {
        broker_id: i32 = -1, 0..;
        address: String = String::new(), 0..;
    }
}
