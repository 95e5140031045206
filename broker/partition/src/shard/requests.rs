//! Append requests that the shard has received and not yet responded to.

use std::collections::BTreeMap;

use varve_protocol::vocabulary::MonotonicMs;

use super::command::{AppendResponse, ProduceError};

type Results = Vec<Result<AppendResponse, ProduceError>>;

#[derive(Debug)]
struct Request<A> {
    response: A,
    deadline: MonotonicMs,
    results: Vec<Option<Result<AppendResponse, ProduceError>>>,
    undecided: usize,
}

/// The open requests, in order of arrival. Bounded by the shard's queue and by the memory for
/// request frames.
#[derive(Debug)]
pub(super) struct Requests<A> {
    open: BTreeMap<u64, Request<A>>,
    next: u64,
    /// No open request has an earlier deadline.
    earliest: MonotonicMs,
}

impl<A> Default for Requests<A> {
    fn default() -> Self {
        Self { open: BTreeMap::new(), next: 0, earliest: MonotonicMs::MAX }
    }
}

impl<A> Requests<A> {
    /// Adds a request with `count` batches, and returns its number.
    ///
    /// # Panics
    /// If `count` is 0, because no batch would ever complete the request.
    pub(super) fn open(&mut self, count: usize, deadline: MonotonicMs, response: A) -> u64 {
        assert!(count > 0, "a request has batches");
        let name = self.next;
        self.next += 1;
        let results = std::iter::repeat_with(|| None).take(count).collect();
        self.open.insert(name, Request { response, deadline, results, undecided: count });
        self.earliest = self.earliest.min(deadline);
        name
    }

    /// Sets the result of one batch. Returns the results of the request once all batches have one.
    /// A request that has already timed out is ignored.
    pub(super) fn decide(
        &mut self,
        name: u64,
        index: usize,
        result: Result<AppendResponse, ProduceError>,
    ) -> Option<(A, Results)> {
        let request = self.open.get_mut(&name)?;
        assert!(request.results[index].is_none(), "a batch is decided once");
        request.results[index] = Some(result);
        request.undecided -= 1;
        if request.undecided > 0 {
            return None;
        }
        self.open.remove(&name).map(Request::into_results)
    }

    /// Removes and returns the requests whose deadline has passed.
    pub(super) fn take_expired(&mut self, now: MonotonicMs) -> Vec<(A, Results)> {
        if now < self.earliest {
            return Vec::new();
        }
        let expired: Vec<u64> = self
            .open
            .iter()
            .filter(|(_, request)| request.deadline <= now)
            .map(|(name, _)| *name)
            .collect();
        let taken = expired
            .into_iter()
            .filter_map(|name| self.open.remove(&name))
            .map(Request::into_results)
            .collect();
        let deadlines = self.open.values().map(|request| request.deadline);
        self.earliest = deadlines.min().unwrap_or(MonotonicMs::MAX);
        taken
    }
}

impl<A> Request<A> {
    /// Batches without a result have timed out.
    fn into_results(self) -> (A, Results) {
        let results = self.results.into_iter();
        let results = results.map(|result| result.unwrap_or(Err(ProduceError::TimedOut)));
        (self.response, results.collect())
    }
}
