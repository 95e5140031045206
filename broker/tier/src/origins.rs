//! Leads from a topic to the copies that restores have made of it.
//!
//! Before it copies records, the restore of a topic writes an empty object whose name has both topics. So a purge
//! finds the objects of a restore that has failed, and can name the topics of the others.

use std::collections::BTreeSet;

use varve_protocol::vocabulary::TopicId;

use crate::backups::UNEXPECTED_NAMES;
use crate::bucket::PutMode;
use crate::format::ORIGINS;
use crate::store::{RemoteError, Store};

/// A restore has copied a topic, or has begun to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub copy: TopicId,
    pub source: TopicId,
    /// Of the name of the source. The name itself could be too long for that of a file.
    name_checksum: u32,
}

impl Origin {
    #[must_use]
    pub fn new(copy: TopicId, source: TopicId, source_name: &str) -> Self {
        Self { copy, source, name_checksum: crc32c::crc32c(source_name.as_bytes()) }
    }

    #[must_use]
    pub fn has_source_name(&self, name: &str) -> bool {
        *self == Self::new(self.copy, self.source, name)
    }

    fn path(&self) -> String {
        format!("{ORIGINS}/{:032x}-{:032x}-{:08x}", self.copy.0, self.source.0, self.name_checksum)
    }

    fn parse(name: &str) -> Option<Self> {
        let mut numbers = name.split('-').map(|part| u128::from_str_radix(part, 16).ok());
        let copy = TopicId(numbers.next()??);
        let source = TopicId(numbers.next()??);
        Some(Self { copy, source, name_checksum: numbers.next()??.try_into().ok()? })
    }
}

/// The copies of these topics, and the copies of those.
#[must_use]
pub fn copies_of(origins: &[Origin], mut sources: BTreeSet<TopicId>) -> BTreeSet<TopicId> {
    let mut copies = BTreeSet::new();
    while !sources.is_empty() {
        let next = origins.iter().filter(|origin| sources.contains(&origin.source));
        sources = next.map(|origin| origin.copy).filter(|copy| copies.insert(*copy)).collect();
    }
    copies
}

impl Store {
    /// # Errors
    /// If a request fails several times.
    pub async fn write_origin(&self, origin: Origin) -> Result<(), RemoteError> {
        let path = origin.path();
        self.retry(|| self.put(&path, Vec::new(), PutMode::Overwrite)).await
    }

    /// # Errors
    /// If a request fails several times.
    pub async fn origins(&self) -> Result<Vec<Origin>, RemoteError> {
        let names = self.retry(|| self.list(ORIGINS, UNEXPECTED_NAMES)).await?;
        Ok(names.iter().filter_map(|name| Origin::parse(name)).collect())
    }

    /// Deletes the copies that are `gone` from the cluster and its backups. An origin stays while it leads to another copy.
    ///
    /// # Errors
    /// If a request fails several times. The call can be repeated.
    pub async fn delete_copies(
        &self,
        origins: &[Origin],
        gone: &BTreeSet<TopicId>,
    ) -> Result<(), RemoteError> {
        self.delete_topics(gone).await?;
        let ended = origins.iter().filter(|origin| {
            gone.contains(&origin.copy) && copies_of(origins, [origin.copy].into()).is_subset(gone)
        });
        self.delete_as_owner(&Vec::from_iter(ended.map(Origin::path))).await
    }
}
