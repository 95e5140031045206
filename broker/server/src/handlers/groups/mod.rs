//! Handlers for groups and their committed offsets.

mod dead_letters;
pub(crate) mod delete_groups;
pub(crate) mod describe_groups;
pub(crate) mod describe_lag;
mod describe_modern;
mod find_coordinator;
pub(crate) mod heartbeat;
pub(crate) mod join_group;
pub(crate) mod leave_group;
pub(crate) mod list_groups;
mod member_heartbeat;
pub(crate) mod offset_commit;
pub(crate) mod offset_delete;
pub(crate) mod offset_fetch;
pub(super) mod offset_history;
mod share_fetch;
mod share_offsets;
pub(crate) mod sync_group;

use varve_protocol::error_code::ErrorCode;

use crate::broker::Broker;

/// Whether a coordinator's error means that no group exists, because the offsets topic does not exist. In a
/// cluster of several brokers it does not mean that: this broker may not have received the topic yet, so the
/// client must retry.
fn no_group_exists(broker: &Broker, error: ErrorCode) -> bool {
    error == ErrorCode::CoordinatorNotAvailable && broker.metadata.load().broker_count() <= 1
}

/// Makes the error of a coordinator that of a request about an existing group.
fn or_not_found(broker: &Broker, error: ErrorCode) -> ErrorCode {
    if no_group_exists(broker, error) { ErrorCode::GroupIdNotFound } else { error }
}

fn random_uuid() -> uuid::Uuid {
    uuid::Builder::from_random_bytes(varve_runtime::random::id().to_be_bytes()).into_uuid()
}

/// Collects consecutive items with the same key, such as the partitions of a topic.
fn grouped<K: PartialEq, V>(
    items: impl IntoIterator<Item = (K, V)>,
) -> impl Iterator<Item = (K, Vec<V>)> {
    let mut items = items.into_iter().peekable();
    std::iter::from_fn(move || {
        let (key, first) = items.next()?;
        let rest =
            std::iter::from_fn(|| items.next_if(|(next, _)| *next == key)).map(|(_, value)| value);
        let values = std::iter::once(first).chain(rest).collect();
        Some((key, values))
    })
}
