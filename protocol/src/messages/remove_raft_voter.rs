//! RemoveRaftVoter (API key 81). Takes a broker's vote in the metadata quorum (KIP-853).

use crate::codec::message;
use crate::vocabulary::{DirectoryId};

message! {
    /// Takes a broker's vote in the metadata quorum (KIP-853).
    pub struct RemoveRaftVoterRequest, versions 0..=0, flexible 0 {
        cluster_id: Option<String> = Some(String::new()), 0..;
        voter_id: i32 = 0, 0..;
        voter_directory_id: DirectoryId = DirectoryId::ZERO, 0..;
    } tagged {
        // An extension of varve: allows an even number of voters.
        30000 => allow_even: bool = false, 0..;
    }
}

message! {
    /// The response to [`RemoveRaftVoterRequest`].
    pub struct RemoveRaftVoterResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = Some(String::new()), 0..;
    }
}
