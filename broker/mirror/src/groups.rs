//! Reads the offsets of groups from a cluster, and compares those of two clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use futures_util::future::join_all;
use regex::{Regex, RegexBuilder};
use varve_client::{AdminError, CommittedOffset, GroupListing, OffsetSpec, TopicPartition};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::mirror::{ALL_GROUPS, MirrorSource, Promotion};

use crate::source::{Failure, Source};

/// The groups whose offsets are requested at the same time.
const CONCURRENT_GROUPS_MAX: usize = 32;
/// The offsets of one round in memory. That is about half a million.
const OFFSETS_BYTES_MAX: usize = 32 << 20;
const OFFSET_BYTES: usize = 64;
const PATTERN_BYTES_MAX: usize = 4 << 10;
const COMPILED_BYTES_MAX: usize = 1 << 20;

/// Compiles a regular expression for whole names.
///
/// # Errors
/// It is invalid or too large.
pub fn compile_pattern(pattern: &str) -> Result<Regex, Failure> {
    let invalid =
        |cause: &dyn fmt::Display| Failure::Request(format!("invalid regular expression: {cause}"));
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(invalid(&format_args!("it has more than {PATTERN_BYTES_MAX} bytes")));
    }
    let compile = |text: &str| {
        let built = RegexBuilder::new(text)
            .dot_matches_new_line(true)
            .size_limit(COMPILED_BYTES_MAX)
            .build();
        built.map_err(|error| invalid(&error))
    };
    // Otherwise it could close the group around it.
    compile(pattern).and_then(|_| compile(&format!("^(?:{pattern})$")))
}

/// Which offsets the mirrors of one source take. After a failover, a topic takes none.
#[derive(Clone, Debug, Default)]
pub struct GroupFilter {
    /// The topics for each regular expression.
    patterns: BTreeMap<String, (Regex, BTreeSet<String>)>,
    /// If it is set, there are no other groups.
    only: Option<BTreeSet<String>>,
}

/// One group of a cluster.
#[derive(Clone, Debug)]
pub struct GroupOffsets {
    pub id: String,
    /// Whether these are the start offsets of a share group.
    pub is_share: bool,
    /// Whether the cluster reports members. Kafka before 2.6 does not.
    pub is_running: bool,
    pub offsets: Result<BTreeMap<TopicPartition, CommittedOffset>, Failure>,
}

/// A group has different offsets of a partition in the two clusters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherOffset {
    group: String,
    partition: TopicPartition,
    source_offset: i64,
    own_offset: Option<i64>,
}

impl GroupOffsets {
    /// Whether it is known to have none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.offsets.as_ref().is_ok_and(BTreeMap::is_empty)
    }
}

impl GroupFilter {
    /// # Errors
    /// A regular expression is invalid.
    pub fn new<'a>(mirrors: impl Iterator<Item = &'a MirrorSource>) -> Result<Self, Failure> {
        let mut filter = Self::default();
        for mirror in
            mirrors.filter(|mirror| matches!(mirror.promotion, None | Some(Promotion::Planned)))
        {
            let pattern = &mirror.options.groups;
            if !filter.patterns.contains_key(pattern) {
                filter
                    .patterns
                    .insert(pattern.clone(), (compile_pattern(pattern)?, BTreeSet::new()));
            }
            filter
                .patterns
                .get_mut(pattern)
                .expect("it is inserted")
                .1
                .insert(mirror.topic.clone());
        }
        Ok(filter)
    }

    /// Takes the offsets of all groups for the same topics.
    #[must_use]
    pub(crate) fn for_all_groups(&self) -> Self {
        let topics = self.patterns.values().flat_map(|(_, topics)| topics).cloned().collect();
        let all = compile_pattern(ALL_GROUPS).expect("it is valid");
        Self { patterns: BTreeMap::from([(ALL_GROUPS.to_owned(), (all, topics))]), only: None }
    }

    /// Whether it takes all offsets of its topics.
    pub(crate) fn takes_all_groups(&self) -> bool {
        self.patterns.keys().all(|pattern| pattern == ALL_GROUPS)
    }

    /// A topic of which the group has offsets that this filter does not take.
    pub(crate) fn left_out_topic<'g>(&self, group: &'g GroupOffsets) -> Option<&'g str> {
        let taken = self.topics_of(&group.id);
        let mut topics = group.offsets.iter().flatten().map(|(at, _)| &*at.topic);
        topics.find(|topic| !taken.iter().any(|taken| taken.contains(*topic)))
    }

    /// Leaves out all other groups.
    #[must_use]
    pub fn only(self, groups: &[String]) -> Self {
        Self { only: Some(groups.iter().cloned().collect()), ..self }
    }

    /// Whether no mirror takes offsets.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.patterns.keys().all(String::is_empty)
    }

    fn topics_of(&self, group: &str) -> Vec<&BTreeSet<String>> {
        let is_wanted = self.only.as_ref().is_none_or(|only| only.contains(group));
        let matching =
            self.patterns.values().filter(|(pattern, _)| is_wanted && pattern.is_match(group));
        matching.map(|(_, topics)| topics).collect()
    }
}

impl Source {
    /// The groups that have offsets which `filter` takes, those that cannot be read, and `expected` ones.
    ///
    /// A listing lacks the groups whose coordinator is being elected. So it also asks for `expected`, as far as
    /// the user may. With `is_stable`, a group fails while a transaction changes its offsets.
    ///
    /// # Errors
    /// The listing fails, or the offsets are too many. A failed listing is never an empty one.
    pub async fn groups(
        &self,
        filter: &GroupFilter,
        expected: &[String],
        is_stable: bool,
    ) -> Result<Vec<GroupOffsets>, Failure> {
        if filter.is_empty() {
            return Ok(Vec::new());
        }
        let listed = self.client().admin().list_groups(&[], &[]).await?;
        let mut all: BTreeMap<_, _> = expected.iter().map(|id| (&**id, None)).collect();
        all.extend(listed.iter().map(|listing| (&*listing.group, Some(listing))));
        let all = Vec::from_iter(all);
        let expected: BTreeSet<_> = expected.iter().map(String::as_str).collect();
        let mut groups = Vec::new();
        let mut bytes = 0;
        for part in all.chunks(CONCURRENT_GROUPS_MAX) {
            let reading =
                part.iter().map(|(id, listing)| self.group(filter, id, *listing, is_stable));
            let groups_read = join_all(reading).await.into_iter().flatten();
            for group in
                groups_read.filter(|group| !group.is_empty() || expected.contains(&*group.id))
            {
                let offsets = group.offsets.iter().flatten();
                let sizes = offsets.map(|(at, committed)| {
                    OFFSET_BYTES + at.topic.len() + committed.metadata.len()
                });
                bytes += OFFSET_BYTES + group.id.len() + sizes.sum::<usize>();
                groups.push(group);
            }
            if bytes > OFFSETS_BYTES_MAX {
                return Err(Failure::Request(format!(
                    "the offsets of its groups exceed {} MiB; choose fewer with `varve mirror resume --groups`",
                    OFFSETS_BYTES_MAX >> 20
                )));
            }
        }
        Ok(groups)
    }

    async fn group(
        &self,
        filter: &GroupFilter,
        id: &str,
        listing: Option<&GroupListing>,
        is_stable: bool,
    ) -> Option<GroupOffsets> {
        let topics = Some(filter.topics_of(id)).filter(|topics| !topics.is_empty())?;
        let is_share = listing.is_some_and(|listing| listing.protocol_type == "share");
        let is_running = listing.is_some_and(is_running);
        let is_wanted =
            |at: &TopicPartition| topics.iter().any(|topics| topics.contains(&*at.topic));
        match self.group_offsets(id, is_share, is_stable, &is_wanted).await {
            Err(Failure::Rejected(ErrorCode::GroupAuthorizationFailed)) if listing.is_none() => {
                None
            }
            offsets => Some(GroupOffsets { id: id.to_owned(), is_share, is_running, offsets }),
        }
    }

    async fn group_offsets(
        &self,
        id: &str,
        is_share: bool,
        is_stable: bool,
        is_wanted: &(dyn Fn(&TopicPartition) -> bool + Sync),
    ) -> Result<BTreeMap<TopicPartition, CommittedOffset>, Failure> {
        let admin = self.client().admin();
        let listed = match (is_share, is_stable) {
            (true, _) => admin.list_share_offsets(id).await.map(|listed| {
                let as_committed =
                    |found: varve_client::ShareOffset| found.start.map(CommittedOffset::new);
                listed.into_iter().map(|(at, found)| (at, found.map(as_committed))).collect()
            }),
            (false, true) => admin.list_stable_group_offsets(id).await,
            (false, false) => admin.list_group_offsets(id, None).await,
        };
        let listed = match listed {
            Err(AdminError::Rejected { code: ErrorCode::GroupIdNotFound, .. }) => Vec::new(),
            listed => listed?,
        };
        let mut offsets = BTreeMap::new();
        for (at, committed) in listed.into_iter().filter(|(at, _)| is_wanted(at)) {
            offsets.extend(
                committed?
                    .filter(|committed| committed.offset >= 0)
                    .map(|committed| (at, committed)),
            );
        }
        Ok(offsets)
    }
}

/// See [`GroupOffsets::is_running`].
pub(crate) fn is_running(listing: &GroupListing) -> bool {
    !["", "Empty", "Dead"].contains(&&*listing.state)
}

/// The offsets of `groups` that differ in `own`, unless that has no more records than its own offset.
pub(crate) async fn compare_offsets(
    own: &Source,
    groups: &[GroupOffsets],
) -> Result<Vec<OtherOffset>, Failure> {
    let mut others = Vec::new();
    let groups: Vec<_> = groups.iter().filter(|group| !group.is_empty()).collect();
    for part in groups.chunks(CONCURRENT_GROUPS_MAX) {
        let reading =
            part.iter().map(|group| own.group_offsets(&group.id, group.is_share, false, &|_| true));
        for (group, own_offsets) in part.iter().zip(join_all(reading).await) {
            let of_group =
                |failure: &Failure| Failure::Request(format!("group {:?}: {failure}", group.id));
            let own_offsets = own_offsets.map_err(|failure| of_group(&failure))?;
            for (partition, committed) in group.offsets.as_ref().map_err(of_group)? {
                let own_offset = own_offsets.get(partition).map(|committed| committed.offset);
                others.extend((own_offset != Some(committed.offset)).then(|| OtherOffset {
                    group: group.id.clone(),
                    partition: partition.clone(),
                    source_offset: committed.offset,
                    own_offset,
                }));
            }
        }
    }
    let behind = others.iter().filter(|other| other.is_behind());
    let partitions = BTreeSet::from_iter(behind.map(|other| other.partition.clone()));
    let ends = own.offsets(partitions.into_iter(), OffsetSpec::Latest).await?;
    let is_at_end = |other: &OtherOffset| {
        ends.get(&other.partition).is_some_and(|end| other.own_offset >= Some(end.0))
    };
    others.retain(|other| !other.is_behind() || !is_at_end(other));
    Ok(others)
}

impl OtherOffset {
    /// Whether the group would read records again here.
    pub(crate) fn is_behind(&self) -> bool {
        self.own_offset < Some(self.source_offset)
    }

    /// Whether the group would skip records here, if the source has these offsets.
    pub(crate) fn is_ahead_of(&self, groups: &[GroupOffsets]) -> bool {
        let offsets =
            groups.iter().filter(|group| group.id == self.group).flat_map(|group| &group.offsets);
        let committed = offsets.filter_map(|offsets| offsets.get(&self.partition)).next();
        self.own_offset > committed.map(|committed| committed.offset)
    }

    pub(crate) fn group(&self) -> &str {
        &self.group
    }
}

impl fmt::Display for OtherOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, partition, source_offset, own_offset } = self;
        let own = own_offset.map_or("none".to_owned(), |offset| offset.to_string());
        write!(
            f,
            "group {group:?} has the offset {source_offset} of {partition} at the source, but {own} here"
        )
    }
}
