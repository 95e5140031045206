//! The connections of a broker: listeners, TLS, QUIC, and the links to other brokers.
//!
//! This crate moves frames. The server handles them, as a [`listener::Service`].
#![forbid(unsafe_code)]

pub mod crypto;
pub mod listener;
pub mod peers;
