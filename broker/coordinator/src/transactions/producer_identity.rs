//! The identity of a producer, which requests, states and records have in common.

use varve_protocol::vocabulary::{ProducerEpoch, ProducerId};

/// The ID and the epoch of a producer.
pub type ProducerIdentity = (ProducerId, ProducerEpoch);
