//! A bucket in memory, with the faults of object storage.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use varve_protocol::vocabulary::BrokerId;
use varve_tier::{Bucket, BucketError, BucketFuture, PutMode};

use crate::clock;
use crate::random::Random;

/// A write that has timed out can take effect this much later.
const LATE_MS_MAX: u64 = 10_000;
/// The object that the owner of a bucket renews.
const MARK: &str = "owner";

/// The bucket of a [`TestCluster`](crate::TestCluster). It stands for every `remote.storage.url`. Cheap to clone.
#[derive(Clone, Debug)]
pub struct SimBucket {
    /// Held for one request, but not during its latency.
    state: Arc<Mutex<State>>,
    /// Who sends the requests.
    broker: Option<BrokerId>,
    /// Whether a second cluster sends them.
    is_shared: bool,
    /// Whether the sender may only read.
    is_read_only: bool,
}

/// How a [`SimBucket`] behaves.
#[derive(Clone, Copy, Debug, Default)]
pub struct BucketFaults {
    /// Each request takes between half of this and all of it.
    pub latency: Duration,
    /// One in so many requests fails, hangs, loses its response, takes effect late, or returns wrong bytes.
    pub one_in: Option<u64>,
    /// Only the requests of this broker fail.
    pub only_for: Option<BrokerId>,
    /// The store overwrites objects that it should only create.
    pub ignores_conditions: bool,
}

/// A request to a [`SimBucket`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BucketOperation {
    Put,
    Get,
    List,
    Delete,
}

/// A [`SimBucket`] serves no request of a kind, as after a change of its policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// `None` stands for all.
    pub operation: Option<BucketOperation>,
    /// Whether the requests get no response, instead of an error.
    pub hangs: bool,
}

#[derive(Debug)]
struct State {
    objects: BTreeMap<String, Bytes>,
    late: Vec<(Instant, Write)>,
    /// The objects that a late write has created since the last listing of their directory.
    unlisted: BTreeSet<String>,
    faults: BucketFaults,
    /// With whether it has met a request.
    refusal: Option<(Refusal, bool)>,
    random: Random,
    request_counts: BTreeMap<BucketOperation, u64>,
    /// Whether a test or a second cluster changes objects.
    has_other_writers: bool,
    /// Whether they have deleted or damaged an object.
    may_lack_objects: bool,
    /// The store asks for fewer requests until then.
    throttled_until: Option<Instant>,
    /// `None` unless the store keeps the objects that are deleted or replaced.
    old_versions: Option<Vec<Bytes>>,
    /// When the first cluster has written its mark.
    renewals: Vec<Instant>,
    /// Whether its further renewals are lost, as if its controller were paused.
    loses_renewals: bool,
}

/// A path, and its next content unless it is deleted.
type Write = (String, Option<(Bytes, PutMode)>);

/// A fault that lets the request reach the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mishap {
    LostResponse,
    Late,
}

impl SimBucket {
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let (objects, late, faults, request_counts) = Default::default();
        let state = State {
            objects,
            late,
            unlisted: BTreeSet::new(),
            faults,
            refusal: None,
            random: Random::new(seed),
            request_counts,
            has_other_writers: false,
            may_lack_objects: false,
            throttled_until: None,
            old_versions: None,
            renewals: Vec::new(),
            loses_renewals: false,
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            broker: None,
            is_shared: false,
            is_read_only: false,
        }
    }

    pub(crate) fn for_broker(&self, broker: BrokerId) -> Self {
        Self { broker: Some(broker), ..self.clone() }
    }

    /// The same bucket, for a second cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn share(&self) -> Self {
        self.state.lock().has_other_writers = true;
        Self { is_shared: true, ..self.clone() }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn has_other_writers(&self) -> bool {
        self.state.lock().has_other_writers
    }

    #[doc(hidden)]
    #[must_use]
    pub fn may_lack_objects(&self) -> bool {
        self.state.lock().may_lack_objects
    }

    /// The same bucket, with keys that allow no writes and no deletions.
    #[must_use]
    pub fn read_only(&self) -> Self {
        Self { is_read_only: true, ..self.clone() }
    }

    /// The store responds to all requests with `503 Slow Down` for this long.
    pub fn throttle(&self, time: Duration) {
        self.state.lock().throttled_until = Some(clock::now() + time);
    }

    /// From now on, the store keeps the objects that are deleted or replaced.
    pub fn keep_versions(&self) {
        self.state.lock().old_versions.get_or_insert_default();
    }

    #[must_use]
    pub fn old_versions(&self) -> Vec<Bytes> {
        self.state.lock().old_versions.clone().unwrap_or_default()
    }

    /// The first cluster looks abandoned from now on, although it continues.
    #[doc(hidden)]
    pub fn lose_renewals(&self) {
        self.state.lock().loses_renewals = true;
    }

    #[doc(hidden)]
    pub fn watch_renewals(&self) {
        self.state.lock().renewals = vec![clock::now()];
    }

    /// The longest time since [`Self::watch_renewals`] in which the first cluster has not written its mark.
    #[doc(hidden)]
    #[must_use]
    pub fn longest_silence(&self) -> Duration {
        let mut times = self.state.lock().renewals.clone();
        times.push(clock::now());
        times.array_windows().map(|[one, next]| *next - *one).max().unwrap_or_default()
    }

    pub fn set_faults(&self, faults: BucketFaults) {
        self.state.lock().faults = faults;
    }

    pub fn set_refusal(&self, refusal: Option<Refusal>) {
        self.state.lock().refusal = refusal.map(|refusal| (refusal, false));
    }

    /// Whether the current refusal has met a request.
    #[must_use]
    pub fn has_refused(&self) -> bool {
        self.state.lock().refusal.is_some_and(|(_, has_refused)| has_refused)
    }

    /// Another bucket with the present objects, and without faults.
    #[must_use]
    pub fn copy(&self) -> Self {
        let copy = Self::new(0);
        copy.state.lock().objects = self.objects();
        copy
    }

    /// All objects, by path.
    #[must_use]
    pub fn objects(&self) -> BTreeMap<String, Bytes> {
        self.state.lock().objects.clone()
    }

    /// Replaces or deletes an object, as another program would.
    pub fn tamper(&self, path: &str, content: Option<Bytes>) {
        self.state.lock().has_other_writers = true;
        self.state.lock().may_lack_objects = true;
        let _ =
            self.state.lock().apply((path.to_owned(), content.map(|it| (it, PutMode::Overwrite))));
    }

    /// The number of requests so far.
    #[must_use]
    pub fn request_count(&self, operation: BucketOperation) -> u64 {
        self.state.lock().request_counts.get(&operation).copied().unwrap_or(0)
    }

    /// Waits until the request reaches the store, if it does.
    async fn send(&self, operation: BucketOperation) -> Result<Option<Mishap>, BucketError> {
        let (latency, fault) = {
            let State { faults, random, request_counts, .. } = &mut *self.state.lock();
            *request_counts.entry(operation).or_default() += 1;
            let is_exposed = faults.only_for.is_none_or(|it| Some(it) == self.broker);
            let fails = is_exposed && faults.one_in.is_some_and(|count| random.one_in(count));
            (
                faults.latency.mul_f64(random.between(50, 100) as f64 / 100.0),
                fails.then(|| random.below(4)),
            )
        };
        if !latency.is_zero() {
            sleep(latency).await;
        }
        self.state.lock().apply_late();
        let refusal = self.state.lock().refuse(operation);
        match refusal {
            Some(Refusal { hangs: true, .. }) => std::future::pending().await,
            Some(_) => return Err(BucketError::Denied("403 Access Denied".to_owned())),
            None => {}
        }
        if self.state.lock().throttled_until.is_some_and(|until| clock::now() < until) {
            return Err(BucketError::Throttled("503 Slow Down".to_owned()));
        }
        match fault {
            None => Ok(None),
            Some(0) => Err(BucketError::Throttled("503 Slow Down".to_owned())),
            Some(1) => std::future::pending().await,
            Some(2) => Ok(Some(Mishap::LostResponse)),
            Some(_) => Ok(Some(Mishap::Late)),
        }
    }

    /// Whether a write that had failed has created this object, and nobody has listed its directory since.
    pub(crate) fn has_arrived_late(&self, path: &str) -> bool {
        self.state.lock().unlisted.contains(path)
    }

    async fn write(&self, operation: BucketOperation, write: Write) -> Result<(), BucketError> {
        if self.is_read_only {
            return Err(BucketError::Denied("403 Access Denied".to_owned()));
        }
        let (mishap, mut state) = (self.send(operation).await?, self.state.lock());
        if write.0 == MARK && !self.is_shared {
            if state.loses_renewals {
                return Ok(());
            }
            state.renewals.extend((mishap != Some(Mishap::Late)).then(clock::now));
        }
        match mishap {
            None => return state.apply(write),
            Some(Mishap::LostResponse) => drop(state.apply(write)),
            Some(Mishap::Late) => {
                let at = clock::now() + Duration::from_millis(state.random.below(LATE_MS_MAX));
                state.late.push((at, write));
            }
        }
        Err(BucketError::Failed("connection reset".to_owned()))
    }
}

impl State {
    fn refuse(&mut self, operation: BucketOperation) -> Option<Refusal> {
        let (refusal, has_refused) = self.refusal.as_mut()?;
        let is_refused = refusal.operation.is_none_or(|refused| refused == operation);
        *has_refused |= is_refused;
        is_refused.then_some(*refusal)
    }

    fn apply(&mut self, (path, content): Write) -> Result<(), BucketError> {
        let old = match content {
            Some((_, PutMode::Create))
                if self.objects.contains_key(&path) && !self.faults.ignores_conditions =>
            {
                return Err(BucketError::Exists);
            }
            Some((bytes, _)) => self.objects.insert(path, bytes),
            None => self.objects.remove(&path),
        };
        self.old_versions.iter_mut().for_each(|versions| versions.extend(old.clone()));
        Ok(())
    }

    fn apply_late(&mut self) {
        let now = clock::now();
        for (_, write) in Vec::from_iter(self.late.extract_if(.., |(at, _)| *at <= now)) {
            self.unlisted
                .extend(Some(write.0.clone()).filter(|path| !self.objects.contains_key(path)));
            let _ = self.apply(write);
        }
    }
}

impl Bucket for SimBucket {
    fn put<'a>(&'a self, path: &'a str, parts: Vec<Bytes>, mode: PutMode) -> BucketFuture<'a, ()> {
        Box::pin(
            self.write(
                BucketOperation::Put,
                (path.to_owned(), Some((parts.concat().into(), mode))),
            ),
        )
    }

    fn get<'a>(&'a self, path: &'a str, range: Option<Range<u64>>) -> BucketFuture<'a, Bytes> {
        Box::pin(async move {
            let (mishap, mut state) = (self.send(BucketOperation::Get).await?, self.state.lock());
            let object = state.objects.get(path).ok_or(BucketError::NotFound)?;
            let within =
                |position: u64| usize::try_from(position).unwrap_or(usize::MAX).min(object.len());
            let mut body = object
                [range.map_or(0..object.len(), |it| within(it.start)..within(it.end))]
            .to_vec();
            match mishap.filter(|_| !body.is_empty()).map(|it| (it, state.random.index(body.len())))
            {
                Some((Mishap::LostResponse, at)) => body.truncate(at),
                Some((Mishap::Late, at)) => body[at] ^= 1,
                None => {}
            }
            Ok(body.into())
        })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BucketFuture<'a, Vec<String>> {
        let names = move || -> BTreeSet<String> {
            let prefix = format!("{directory}/");
            let State { objects, unlisted, .. } = &mut *self.state.lock();
            unlisted.retain(|path| path.rsplit_once('/').is_none_or(|(own, _)| own != directory));
            let paths =
                objects.range(prefix.clone()..).map_while(|(path, _)| path.strip_prefix(&prefix));
            paths.filter_map(|it| it.split('/').next()).map(str::to_owned).collect()
        };
        Box::pin(async move {
            let mishap = self.send(BucketOperation::List).await?;
            let mut listed = names();
            if mishap.is_some() {
                // Its pages show different moments.
                sleep(Duration::from_millis(500)).await;
                let last = listed.iter().nth(listed.len() / 2).cloned().unwrap_or_default();
                listed.retain(|it| *it <= last);
                listed.extend(names().into_iter().filter(|it| *it > last));
            }
            Ok(listed.into_iter().collect())
        })
    }

    fn delete<'a>(&'a self, path: &'a str) -> BucketFuture<'a, ()> {
        self.state.lock().may_lack_objects |= self.is_shared;
        Box::pin(self.write(BucketOperation::Delete, (path.to_owned(), None)))
    }

    fn keeps_deleted(&self) -> bool {
        self.state.lock().old_versions.is_some()
    }
}
