//! Request handlers, in a folder for each subject.
//!
//! Each request implements [`Handler`]. `dispatcher` decodes a request, authorizes or forwards it,
//! calls its handler and encodes the response.

mod admin_events;
pub(crate) mod cluster;
pub(crate) mod configs;
mod context;
mod dispatcher;
mod groups;
mod handler;
mod leader_wait;
mod message;
mod pattern;
mod permissions;
mod quota_wait;
pub(crate) mod records;
mod repeats;
mod response_size;
mod security;
mod session;
pub(crate) mod topics;
pub(crate) mod transactions;

pub(crate) use context::RequestContext;
pub(crate) use dispatcher::{ClientService, handle_forwarded, handle_relayed};
pub(crate) use groups::offset_history::{on_restore_offsets, record_offsets, restore_offsets};
pub(crate) use handler::{HandledBy, Handler};
pub use permissions::permissions_table;
