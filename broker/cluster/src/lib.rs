//! A broker's part in its cluster: the metadata, and the way to the controller.
//!
//! Each module uses only those below it:
//!
//! ```text
//! controller_client   sends the broker's own changes to the controller
//! forward             sends the requests of clients there
//! lease               how long this broker's data is known to be the latest
//! metadata_log        this broker's member of the quorum, and its copy of the metadata
//! ```
#![forbid(unsafe_code)]

pub mod controller_client;
pub mod forward;
pub mod lease;
pub mod metadata_log;
