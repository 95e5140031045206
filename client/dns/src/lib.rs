//! Turns host names into connections, for the client and the broker: [`Resolver`] finds the
//! addresses of a name, and [`race`] tries them.
#![forbid(unsafe_code)]

#[cfg(feature = "ureq")]
mod http;
mod race;
mod resolver;

#[cfg(feature = "ureq")]
pub use http::http_agent;
pub use race::{ATTEMPT_DELAY, race};
pub use resolver::{LookupError, Reply, Resolver, look_up};
