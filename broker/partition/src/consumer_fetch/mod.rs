//! Fetches by consumers: sessions (KIP-227), long polls, and responses that refer to file ranges.
//!
//! - [`session`]: the partitions that a client reads, kept between its requests. It does no I/O.
//! - [`read`]: reads the partitions once, within the limits of the request.
//! - The handler combines them, and waits for new records.

pub mod read;
pub mod session;
