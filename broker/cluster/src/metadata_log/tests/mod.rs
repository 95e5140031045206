//! Tests of the metadata log on a simulated disk, and of the handle with a log in memory and a host
//! that records all calls.

mod cluster_settings;
mod handle;
mod store;

pub(super) use super::testing::{apply, image_with, registration};
