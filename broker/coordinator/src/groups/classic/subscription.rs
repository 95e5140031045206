//! The topics of a consumer's subscription, read from its protocol metadata.
//!
//! The consumer protocol's version 0 is a prefix of every later one: version, topics, user data.
//! Only the topics are read; the rest is the clients' business. Source: ConsumerProtocolSubscription.

use std::collections::BTreeSet;

use bytes::Bytes;
use varve_metadata::MetadataImage;

/// A subscription may have this many more names than the cluster has topics.
const MISSING_TOPICS_MAX: usize = 1_000;
/// The names that are read for one group, which takes some milliseconds. A member whose list equals
/// that of the one before adds none.
const READ_NAMES_MAX: usize = 200_000;

/// The number of names that a subscription may have.
pub(crate) fn names_max(image: &MetadataImage) -> usize {
    image.topic_count() + MISSING_TOPICS_MAX
}

/// The topics that these members subscribe to. `None` if one has no subscription, or if they have
/// too many names.
pub(crate) fn subscribed_topics<'a>(
    members: &'a [Bytes],
    image: &MetadataImage,
) -> Option<BTreeSet<&'a str>> {
    let mut topics = BTreeSet::new();
    let mut names_left = READ_NAMES_MAX;
    let mut previous: Option<&[u8]> = None;
    for metadata in members {
        let mut rest = &metadata[..];
        if i16::from_be_bytes(take(&mut rest)?) < 0 {
            return None;
        }
        let list = rest;
        if previous.is_some_and(|previous| list.starts_with(previous)) {
            continue;
        }
        let count = usize::try_from(i32::from_be_bytes(take(&mut rest)?)).ok()?;
        names_left = names_left.checked_sub(count)?;
        for _ in 0..count {
            let length = usize::try_from(i16::from_be_bytes(take(&mut rest)?)).ok()?;
            topics.insert(std::str::from_utf8(rest.split_off(..length)?).ok()?);
            if topics.len() > names_max(image) {
                return None;
            }
        }
        previous = Some(&list[..list.len() - rest.len()]);
    }
    Some(topics)
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (head, after) = rest.split_first_chunk::<N>()?;
    *rest = after;
    Some(*head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(bytes: &[u8], expected: Option<&[&str]>) {
        let expected = expected.map(|names| names.iter().copied().collect());
        let members = [Bytes::copy_from_slice(bytes)];
        assert_eq!(subscribed_topics(&members, &MetadataImage::default()), expected);
    }

    fn subscription(numbers: std::ops::Range<usize>) -> Bytes {
        let mut bytes = vec![0, 0];
        bytes.extend(u32::try_from(numbers.len()).unwrap().to_be_bytes());
        numbers.for_each(|number| bytes.extend(format!("\0\x04{number:04}").bytes()));
        bytes.into()
    }

    /// Regression: ten members with 830,000 names each delayed the broker's heartbeats for seconds.
    #[test]
    fn the_work_for_a_group_is_bounded() {
        let count = |members: &[Bytes]| {
            subscribed_topics(members, &MetadataImage::default()).map(|topics| topics.len())
        };
        assert_eq!(count(&vec![subscription(0..1_000); 1_000]), Some(1_000));
        assert_eq!(count(&[subscription(0..2), subscription(1..4)]), Some(4));
        assert_eq!(count(&[subscription(0..1_000), subscription(1..1_001)]), None);
        let pair = [subscription(0..999), subscription(1..1_000)];
        assert_eq!(count(&pair.into_iter().cycle().take(202).collect::<Vec<_>>()), None);
    }

    #[test]
    fn reads_the_topics_of_any_version() {
        check(b"\x00\x00\x00\x00\x00\x00", Some(&[]));
        check(b"\x00\x03\x00\x00\x00\x02\x00\x01a\x00\x02bcwhatever follows", Some(&["a", "bc"]));
    }

    #[test]
    fn rejects_invalid_subscriptions() {
        check(b"", None);
        check(b"\x00\x00\x7f\xff\xff\xff\x00\x01a", None);
        check(b"\x00\x00\x00\x00\x00\x01\x00\x05a", None);
        check(b"\xff\xff\x00\x00\x00\x00", None);
        check(b"\x00\x00\x00\x00\x00\x01\x00\x01\xff", None);
    }
}
