//! What a client needs for each request, with the errors of Kafka's `StandardAuthorizer`.
//!
//! The dispatcher calls [`Permissions::authorize`] before each handler. It removes the denied items
//! from the request, so the handler cannot look them up, validate them or change them. The four
//! handlers that find topics without such a list, or while they wait, use [`Gate::topic`].

mod cluster;
mod groups;
mod hidden_topics;
mod topics;
mod transactions;
mod verdict;

use varve_protocol::messages;

pub(crate) use cluster::on_value;
pub(crate) use verdict::{Permissions, Verdict};

#[cfg(doc)]
use varve_security::Gate;

macro_rules! table {
    (clients {
        $($api:ident = $key:literal, $versions:expr, $module:ident::{$request:ident, $response:ident};)*
    } $($between_brokers:tt)*) => {
        /// The permissions of all APIs, as a table in Markdown.
        #[must_use]
        pub fn permissions_table() -> String {
            let rows = [$((stringify!($api), <messages::$request as Permissions<_>>::NEEDS),)*];
            let rows = rows.map(|(api, needs)| format!("| {api} | {needs} |\n"));
            format!("| API | needs |\n|---|---|\n{}", rows.concat())
        }
    };
}

varve_protocol::with_apis!(table);
