//! Removes the topics that a client may not describe from the bytes of the consumer protocol.
//!
//! The coordinator looks these names up when a classic member is in a consumer group, and any
//! classic group can become one. So no hidden name may reach it. A subscription can have a million
//! names, so this copies bytes and decodes no list.

use bytes::Bytes;
use varve_protocol::acl::{Operation, Resource};
use varve_runtime::spawn;
use varve_security::Gate;

/// Checking the names in more bytes would delay the other connections of a thread.
const INLINE_BYTES_MAX: usize = 16 << 10;

/// What the bytes are.
#[derive(Clone, Copy, Debug)]
pub(super) enum Layout {
    Subscription,
    Assignment,
}

/// Sticky assignors repeat the names of topics in their user data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UserData {
    Keep,
    /// Only if a topic is hidden.
    Remove,
}

/// Changes only the items that name a hidden topic.
pub(super) fn hide_topics(gate: &Gate, items: Vec<(Layout, &mut Bytes)>, user_data: UserData) {
    let is_long = items.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() > INLINE_BYTES_MAX;
    let is_shown = |name: &str| gate.shows(Operation::Describe, Resource::topic(name));
    let hide = || {
        for (layout, bytes) in items {
            if let Some(shown) = without_hidden(bytes, layout, user_data, &is_shown) {
                *bytes = shown.into();
            }
        }
    };
    if is_long { spawn::long_work(hide) } else { hide() }
}

/// `None` if nothing is hidden. The coordinator cannot read a malformed list either, so such a
/// list and all that follows it stay as they are.
fn without_hidden(
    bytes: &[u8],
    layout: Layout,
    user_data: UserData,
    is_shown: &dyn Fn(&str) -> bool,
) -> Option<Vec<u8>> {
    let (version, rest) = bytes.split_first_chunk::<2>()?;
    let topics = filter_list(rest, matches!(layout, Layout::Assignment), is_shown)?;
    let mut is_changed = topics.is_changed;
    let mut rest = topics.rest;
    let mut data: &[u8] = &[];
    let mut owned = Vec::new();
    if let Some(found) = take_user_data(&mut rest) {
        data = if user_data == UserData::Keep { found } else { &[0xff; 4] };
        if matches!(layout, Layout::Subscription)
            && i16::from_be_bytes(*version) >= 1
            && let Some(list) = filter_list(rest, true, is_shown)
        {
            is_changed |= list.is_changed;
            owned = list.shown;
            rest = list.rest;
        }
    }
    is_changed.then(|| [&version[..], &topics.shown[..], data, &owned[..], rest].concat())
}

struct FilteredList<'a> {
    /// With its count.
    shown: Vec<u8>,
    is_changed: bool,
    /// What follows the list.
    rest: &'a [u8],
}

/// Reads a list of names, or of names with their partitions.
fn filter_list<'a>(
    mut rest: &'a [u8],
    has_partitions: bool,
    is_shown: &dyn Fn(&str) -> bool,
) -> Option<FilteredList<'a>> {
    let count = take_i32(&mut rest)?;
    let mut shown = vec![0; 4];
    let mut shown_count = 0;
    for _ in 0..usize::try_from(count).ok()? {
        let start = rest;
        let length = i16::from_be_bytes(*rest.split_off(..2)?.first_chunk()?);
        let name = rest.split_off(..usize::try_from(length).ok()?)?;
        if has_partitions {
            let partition_count = usize::try_from(take_i32(&mut rest)?).ok()?;
            rest = rest.get(partition_count.checked_mul(4)?..)?;
        }
        if is_shown(std::str::from_utf8(name).ok()?) {
            shown.extend_from_slice(&start[..start.len() - rest.len()]);
            shown_count += 1;
        }
    }
    shown[..4].copy_from_slice(&i32::to_be_bytes(shown_count));
    Some(FilteredList { shown, is_changed: shown_count != count, rest })
}

/// With its length, which is negative for null. Takes nothing if it is malformed.
fn take_user_data<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = i32::from_be_bytes(*rest.first_chunk()?);
    rest.split_off(..4 + usize::try_from(length).unwrap_or(0))
}

fn take_i32(rest: &mut &[u8]) -> Option<i32> {
    Some(i32::from_be_bytes(*rest.split_off(..4)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use varve_protocol::consumer_protocol::{Assignment, Subscription, TopicPartition};

    use super::*;

    fn hide(bytes: &[u8], layout: Layout, user_data: UserData) -> Option<Bytes> {
        without_hidden(bytes, layout, user_data, &|name| name != "hidden").map(Bytes::from)
    }

    fn partitions(topics: &[&str]) -> Vec<TopicPartition> {
        topics.iter().map(|topic| TopicPartition::new(topic, 3)).collect()
    }

    fn subscription(topics: &[&str], owned: &[&str]) -> Bytes {
        let subscription = Subscription {
            topics: topics.iter().map(ToString::to_string).collect(),
            user_data: Some(Bytes::from_static(b"data")),
            owned: partitions(owned),
            generation: 7,
            rack: Some("rack".to_owned()),
        };
        subscription.encode()
    }

    #[test]
    fn a_subscription_loses_only_its_hidden_topics() {
        let shown = subscription(&["a", "z"], &["z"]);
        assert_eq!(hide(&shown, Layout::Subscription, UserData::Remove), None);
        for whole in [
            subscription(&["a", "hidden", "z"], &["z"]),
            subscription(&["a", "z"], &["hidden", "z"]),
        ] {
            assert_eq!(hide(&whole, Layout::Subscription, UserData::Keep), Some(shown.clone()));
        }
    }

    #[test]
    fn a_truncated_subscription_hides_its_topics_too() {
        let whole = subscription(&["hidden"], &["a"]);
        let topics_end = 2 + 4 + 2 + "hidden".len();
        for length in 0..whole.len() {
            let shown = hide(&whole[..length], Layout::Subscription, UserData::Keep);
            assert_eq!(shown.map(|shown| shown.len()), (length >= topics_end).then(|| length - 8));
        }
    }

    #[test]
    fn an_assignment_can_lose_its_user_data_too() {
        let user_data = Some(Bytes::from_static(b"hidden"));
        let whole = Assignment { partitions: partitions(&["a", "hidden"]), user_data };
        let shown = Assignment { partitions: partitions(&["a"]), user_data: None };
        let found = hide(&whole.encode(1), Layout::Assignment, UserData::Remove);
        assert_eq!(found, Some(shown.encode(1)));
    }
}
