//! Where a share group starts in a topic that is new to it (KIP-1106).

/// The text is stored as it is.
const DURATION_BYTES_MAX: usize = 48;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    Earliest,
    Latest,
    /// At the first record that is at most this old.
    ByDuration {
        ms: i64,
    },
}

impl OffsetReset {
    /// Reads `earliest`, `latest`, or `by_duration:` and an ISO 8601 duration of whole days, hours,
    /// minutes and seconds.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "earliest" => return Some(Self::Earliest),
            "latest" => return Some(Self::Latest),
            _ => {}
        }
        let duration = text
            .strip_prefix("by_duration:")
            .filter(|duration| duration.len() <= DURATION_BYTES_MAX)?
            .to_ascii_uppercase();
        let duration =
            duration.strip_prefix('P').filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
        let (days, time) = duration.split_once('T').unwrap_or((duration, ""));
        let time_ms = sum(time, &[('H', 3_600_000), ('M', 60_000), ('S', 1_000)])?;
        Some(Self::ByDuration { ms: sum(days, &[('D', 86_400_000)])? + time_ms })
    }
}

fn sum(mut text: &str, units: &[(char, i64)]) -> Option<i64> {
    let mut ms = 0;
    for (letter, unit_ms) in units {
        if let Some((count, rest)) = text.split_once(*letter) {
            ms += i64::from(count.parse::<u32>().ok()?) * unit_ms;
            text = rest;
        }
    }
    text.is_empty().then_some(ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_follow_iso_8601() {
        let parse = |duration| OffsetReset::parse(&format!("by_duration:{duration}"));
        for (duration, ms) in [("PT1H", 3_600_000), ("p1dt1m1s", 86_461_000), ("PT0S", 0)] {
            assert_eq!(parse(duration), Some(OffsetReset::ByDuration { ms }));
        }
        for duration in ["", "P", "PT", "1H", "P1H", "PT-1H", "PT1S1H", "P1M"] {
            assert_eq!(parse(duration), None, "{duration}");
        }
    }
}
