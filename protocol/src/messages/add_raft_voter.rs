//! AddRaftVoter (API key 80). Lets a broker vote in the metadata quorum (KIP-853).

use crate::codec::message;
use crate::vocabulary::{DirectoryId};

message! {
    /// Lets a broker vote in the metadata quorum (KIP-853).
    pub struct AddRaftVoterRequest, versions 0..=1, flexible 0 {
        cluster_id: Option<String> = Some(String::new()), 0..;
        timeout_ms: i32 = 0, 0..;
        voter_id: i32 = 0, 0..;
        voter_directory_id: DirectoryId = DirectoryId::ZERO, 0..;
        listeners: Vec<Listener> = Vec::new(), 0..;
        /// `false` permits a response before the change is committed. varve always waits.
        ack_when_committed: bool = true, 1..;
    } tagged {
        // An extension of varve: allows an even number of voters.
        30000 => allow_even: bool = false, 0..;
    }

    /// Part of [`AddRaftVoterRequest`].
    pub struct Listener, versions 0..=1, flexible 0 {
        name: String = String::new(), 0..;
        host: String = String::new(), 0..;
        port: u16 = 0, 0..;
    }
}

message! {
    /// The response to [`AddRaftVoterRequest`].
    pub struct AddRaftVoterResponse, versions 0..=1, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = Some(String::new()), 0..;
    }
}
