//! Several attempts at one thing, of which the first success counts (Happy Eyeballs, RFC 8305).
//!
//! An attempt that gets no answer delays the next one only briefly. Connections to one of several
//! addresses, and requests that any broker can answer, are made this way.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

/// How long an attempt runs before the next one starts beside it: the Connection Attempt Delay of
/// RFC 8305.
pub const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Runs `attempts` until one succeeds, and drops the others. The next one starts as soon as one has
/// failed, or when the latest has run for `delay`. `on_late` gets the index of an attempt that the
/// next one did not wait for.
///
/// # Errors
/// If all fail: their errors, in the order of the attempts.
pub async fn race<T, E, F>(
    attempts: Vec<F>,
    delay: Duration,
    mut on_late: impl FnMut(usize),
) -> Result<T, Vec<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let count = attempts.len();
    let mut attempts = attempts.into_iter().enumerate();
    let mut running = Vec::new();
    let mut errors = BTreeMap::new();
    loop {
        let latest = attempts.next().map(|(index, attempt)| {
            running.push((index, Box::pin(attempt)));
            index
        });
        let ended = match latest {
            None if running.is_empty() => return Err(errors.into_values().collect()),
            Some(index) if index + 1 < count => {
                match tokio::time::timeout(delay, first_to_end(&mut running)).await {
                    Ok(ended) => ended,
                    Err(_) => {
                        on_late(index);
                        continue;
                    }
                }
            }
            _ => first_to_end(&mut running).await,
        };
        match ended {
            (_, Ok(value)) => return Ok(value),
            (index, Err(error)) => {
                errors.insert(index, error);
            }
        }
    }
}

/// Removes the attempt that ends first, and returns its index and result. If several have ended, it
/// is the one that started first, so that runs in virtual time are reproducible.
async fn first_to_end<F: Future>(running: &mut Vec<(usize, Pin<Box<F>>)>) -> (usize, F::Output) {
    poll_fn(|context| {
        let mut ended = None;
        for (position, (_, attempt)) in running.iter_mut().enumerate() {
            if let Poll::Ready(output) = attempt.as_mut().poll(context) {
                ended = Some((position, output));
                break;
            }
        }
        match ended {
            Some((position, output)) => Poll::Ready((running.remove(position).0, output)),
            None => Poll::Pending,
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;
    use tokio::time::Instant;

    /// Attempts that end with a result after some milliseconds.
    #[expect(clippy::disallowed_methods, reason = "the clock is paused")]
    async fn check(attempts: &[(u64, Result<char, char>)], expected: &str) {
        let start = Instant::now();
        let started = &RefCell::new(Vec::new());
        let attempt = |(duration_ms, result): &(u64, Result<char, char>)| {
            let duration = Duration::from_millis(*duration_ms);
            let result = *result;
            async move {
                started.borrow_mut().push(start.elapsed().as_millis());
                tokio::time::sleep(duration).await;
                result
            }
        };
        let mut late = Vec::new();
        let attempts = attempts.iter().map(attempt).collect();
        let result = race(attempts, ATTEMPT_DELAY, |index| late.push(index)).await;
        let found = format!("{result:?}, started at {:?} ms, late {late:?}", started.borrow());
        assert_eq!(found, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_success_counts() {
        let first = [(10, Ok('a')), (10, Ok('b'))];
        check(&first, "Ok('a'), started at [0] ms, late []").await;
        let silent = [(60_000, Ok('a')), (10, Ok('b')), (10, Ok('c'))];
        check(&silent, "Ok('b'), started at [0, 250] ms, late [0]").await;
        let failing = [(10, Err('a')), (10, Ok('b')), (10, Ok('c'))];
        check(&failing, "Ok('b'), started at [0, 10] ms, late []").await;
        let slow = [(300, Ok('a')), (10_000, Ok('b'))];
        check(&slow, "Ok('a'), started at [0, 250] ms, late [0]").await;
        let both = [(300, Ok('a')), (50, Ok('b'))];
        check(&both, "Ok('a'), started at [0, 250] ms, late [0]").await;
    }

    #[tokio::test(start_paused = true)]
    async fn all_errors_are_returned_in_the_order_of_the_attempts() {
        let failing = [(400, Err('a')), (10, Err('b')), (10, Err('c'))];
        check(&failing, "Err(['a', 'b', 'c']), started at [0, 250, 260] ms, late [0]").await;
        check(&[], "Err([]), started at [] ms, late []").await;
    }
}
