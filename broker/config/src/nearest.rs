//! Suggestions for mistyped keys.

use strsim::osa_distance;

/// Returns the candidate that is most similar to a mistyped `word`, or `None` if none is similar
/// enough.
#[must_use]
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let wanted = normal(word);
    let last = wanted.rsplit('.').next().unwrap_or(&wanted);
    let limit = (wanted.chars().count() / 3).max(1);
    candidates
        .into_iter()
        .filter_map(|candidate| {
            let whole = normal(candidate);
            let tail = whole.rsplit('.').next().unwrap_or(&whole);
            let by_whole = osa_distance(&wanted, &whole);
            // A correct name in the wrong section counts like a single typo.
            let by_tail = osa_distance(last, tail);
            let tail_limit = (last.chars().count() / 3).max(1);
            let score = if by_tail <= tail_limit && tail.len() > 3 {
                by_whole.min(by_tail + 1)
            } else {
                by_whole
            };
            (score <= limit.max(tail_limit + 1)).then_some((score, by_whole, candidate))
        })
        .min_by_key(|&(score, by_whole, _)| (score, by_whole))
        .map(|(_, _, candidate)| candidate)
}

fn normal(word: &str) -> String {
    word.to_ascii_lowercase().replace('-', "_")
}
