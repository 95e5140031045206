//! The identity of a producer, which requests, states and records have in common.

use varve_protocol::vocabulary::{ProducerEpoch, ProducerId};

pub type ProducerIdentity = (ProducerId, ProducerEpoch);
