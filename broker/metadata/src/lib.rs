//! The cluster's metadata as values: the records of the metadata log, the image that results from
//! them, and the configuration of topics and brokers.
//!
//! - [`record`]: the records. `codec`: batches of them on disk.
//! - [`MetadataImage`]: the state that results. `snapshot`: the image as records. `diff`: what
//!   changed between two images. [`events`]: the records as text for operators.
//! - [`SecurityImage`]: users, roles and quotas. [`Acls`]: whether an operation is allowed.
//! - [`History`]: the operations that can be undone.
//! - [`topic_config`]: the configuration keys, and the layers that determine their values.
//!
//! This crate does no I/O and reads no clock. The crate `varve-cluster` stores and replicates the
//! log, and decides which records are written.
#![forbid(unsafe_code)]

mod acls;
mod broker_image;
mod broker_intent;
mod bucket;
mod codec;
mod delta;
mod diff;
mod erasure;
pub mod events;
mod fenced_since;
mod group_settings;
mod history;
mod image;
pub mod record;
mod security_image;
mod shared_list;
mod snapshot;
pub mod topic_config;
mod topic_image;
mod topic_name;

#[cfg(test)]
mod tests;

pub use acls::{Acls, covers_host};
pub use broker_image::{BrokerImage, Endpoint, StopPermit};
pub use broker_intent::BrokerIntent;
pub use codec::{DecodeError, batch_version, decode_batch, encode_batch};
pub use delta::Delta;
pub use diff::diff;
pub use erasure::{ErasedPrefix, Erasure};
pub use fenced_since::FencedSince;
pub use history::{FormerRetention, History, stored_size};
pub use image::{ApplyError, MetadataImage};
pub use security_image::{Decision, Requester, SecurityImage, User};
pub use shared_list::SharedList;
pub use topic_image::{PartitionImage, TopicImage};
pub use topic_name::{
    CLUSTER_METADATA, CONSUMER_OFFSETS, InvalidTopicName, TRANSACTION_STATE, check_topic_name,
    is_internal_topic,
};
pub use varve_protocol::condition::BrokerFault;
