//! Handlers for consumer groups and their committed offsets.

pub(crate) mod delete_groups;
pub(crate) mod describe_groups;
pub(crate) mod describe_lag;
mod find_coordinator;
pub(crate) mod group_protocols;
pub(crate) mod heartbeat;
pub(crate) mod join_group;
pub(crate) mod leave_group;
pub(crate) mod list_groups;
pub(crate) mod offset_commit;
pub(crate) mod offset_delete;
pub(crate) mod offset_fetch;
pub(crate) mod sync_group;

use varve_protocol::error_code::ErrorCode;

use crate::broker::Broker;

/// Whether a coordinator's error means that no group exists, because the offsets topic does not exist. In a
/// cluster of several brokers it does not mean that: this broker may not have received the topic yet, so the
/// client must retry.
fn no_group_exists(broker: &Broker, error: ErrorCode) -> bool {
    error == ErrorCode::CoordinatorNotAvailable && broker.metadata.load().broker_count() <= 1
}
