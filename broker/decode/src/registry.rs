//! A schema registry, and the cache of its schemas.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use varve_config::SchemaRegistryConfig;
use varve_runtime::{clock, spawn};

use crate::download::{Download, Endpoint};
use crate::error::{DecodeError, OpenError};
use crate::limits::{Budget, CACHE_BYTES_MAX, SCHEMA_MEMORY_BYTES_MAX, declaration_bytes};
use crate::schema::{Schema, SchemaId};

/// A schema never changes, but its subjects do.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// How long an ID keeps the error of a registry that is unavailable.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// A Confluent-compatible schema registry. Its clones share one cache.
#[derive(Clone)]
pub struct Registry(Arc<Shared>);

struct Shared {
    endpoint: Endpoint,
    cache: parking_lot::Mutex<Cache>,
    /// Held during a download, so that downloads take at most one thread and one connection.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// What the registry has for an ID.
#[derive(Debug)]
pub(crate) struct Entry {
    /// `None` if the download has failed before that. Later errors can quote the schema.
    pub(crate) subjects: Option<Vec<String>>,
    pub(crate) schema: Result<Schema, DecodeError>,
    size_bytes: usize,
}

impl Registry {
    /// `None` without a URL. It reads the password and the CAs, and does not connect yet.
    ///
    /// # Errors
    /// If the settings are invalid, or a file cannot be read.
    pub fn open(config: &SchemaRegistryConfig) -> Result<Option<Self>, OpenError> {
        let Some(url) = &config.url else { return Ok(None) };
        let endpoint = Endpoint::open(url, config)?;
        let shared =
            Shared { endpoint, cache: parking_lot::Mutex::default(), turn: Arc::default() };
        Ok(Some(Self(Arc::new(shared))))
    }

    pub(crate) fn cached(&self, id: SchemaId) -> Option<Arc<Entry>> {
        self.0.cache.lock().get(id, clock::now())
    }

    /// Like [`Self::cached`], even if the entry is due for a refresh.
    pub(crate) fn last_known(&self, id: SchemaId) -> Option<Arc<Entry>> {
        self.0.cache.lock().entries.get(&id).map(|(entry, _)| Arc::clone(entry))
    }

    /// A download that has begun fills the cache, even if the caller stops waiting.
    pub(crate) async fn fetch(&self, id: SchemaId) -> Arc<Entry> {
        let turn = Arc::clone(&self.0.turn).lock_owned().await;
        if let Some(entry) = self.cached(id) {
            return entry;
        }
        let shared = Arc::clone(&self.0);
        let fetch = move || {
            let _turn = turn;
            let entry = Entry::download(&shared.endpoint, id);
            shared.cache.lock().insert(id, entry, clock::now())
        };
        spawn::blocking(fetch).await
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").finish_non_exhaustive()
    }
}

impl Entry {
    fn download(endpoint: &Endpoint, id: SchemaId) -> Self {
        let mut download = Download::new(endpoint, id);
        let found = download.document().and_then(|document| Ok((document, download.subjects()?)));
        let mut budget = Budget::new(SCHEMA_MEMORY_BYTES_MAX);
        let (subjects, schema) = match found {
            Ok((document, subjects)) => (Some(subjects), download.parse(document, &mut budget)),
            Err(error) => (None, Err(error)),
        };
        let schema_bytes = if schema.is_ok() { budget.used_bytes() } else { 0 };
        let subject_bytes: usize =
            subjects.iter().flatten().map(|subject| size_of::<String>() + subject.len()).sum();
        Self { subjects, schema, size_bytes: declaration_bytes(256) + schema_bytes + subject_bytes }
    }

    fn is_unavailable(&self) -> bool {
        matches!(self.schema, Err(DecodeError::Unavailable { .. }))
    }
}

/// Above [`CACHE_BYTES_MAX`], it drops the entries that came first.
#[derive(Default)]
struct Cache {
    /// Each with the time until which it is used without a download.
    entries: BTreeMap<SchemaId, (Arc<Entry>, Instant)>,
    /// The keys of `entries`, in the order of their arrival.
    order: VecDeque<SchemaId>,
    size_bytes: usize,
}

impl Cache {
    fn get(&self, id: SchemaId, now: Instant) -> Option<Arc<Entry>> {
        let (entry, expiry) = self.entries.get(&id)?;
        (now < *expiry).then(|| Arc::clone(entry))
    }

    /// Returns the entry to use. While the registry is unavailable, that is the earlier schema.
    fn insert(&mut self, id: SchemaId, entry: Entry, now: Instant) -> Arc<Entry> {
        let earlier = self.entries.remove(&id).map(|(earlier, _)| earlier);
        match &earlier {
            Some(earlier) => self.size_bytes -= earlier.size_bytes,
            None => self.order.push_back(id),
        }
        let entry = earlier
            .filter(|earlier| earlier.schema.is_ok() && entry.is_unavailable())
            .unwrap_or_else(|| Arc::new(entry));
        let lifetime = if entry.is_unavailable() { RETRY_BACKOFF } else { REFRESH_INTERVAL };
        self.size_bytes += entry.size_bytes;
        self.entries.insert(id, (Arc::clone(&entry), now + lifetime));
        while self.size_bytes > CACHE_BYTES_MAX
            && let Some((oldest, _)) =
                self.order.pop_front().and_then(|id| self.entries.remove(&id))
        {
            self.size_bytes -= oldest.size_bytes;
        }
        entry
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(schema: Result<Schema, DecodeError>) -> Entry {
        Entry { subjects: None, schema, size_bytes: CACHE_BYTES_MAX / 2 }
    }

    #[test]
    fn the_cache_drops_the_oldest_schema_at_its_limit() {
        let mut cache = Cache::default();
        let now = clock::now();
        for id in [1, 1, 2, 3] {
            cache.insert(SchemaId(id), entry(Ok(Schema::Json)), now);
        }
        assert_eq!([1, 2, 3].map(|id| cache.get(SchemaId(id), now).is_some()), [false, true, true]);
    }

    #[test]
    fn a_schema_outlasts_an_outage_of_the_registry_but_not_its_deletion() {
        let mut cache = Cache::default();
        let id = SchemaId(1);
        let now = clock::now();
        let outage = || entry(Err(DecodeError::Unavailable { id, reason: String::new() }));
        cache.insert(id, outage(), now);
        assert!(cache.get(id, now + RETRY_BACKOFF).is_none());
        cache.insert(id, entry(Ok(Schema::Json)), now);
        assert!(cache.get(id, now + REFRESH_INTERVAL).is_none());
        assert!(cache.insert(id, outage(), now).schema.is_ok());
        assert!(cache.insert(id, entry(Err(DecodeError::Unknown(id))), now).schema.is_err());
    }
}
