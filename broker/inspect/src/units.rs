//! Formats numbers with units that people read.

/// Formats a duration: `0s`, `350ms`, `12s`, `4m10s`, `3h02m`, `5d01h`.
#[must_use]
pub fn span(milliseconds: i64) -> String {
    let seconds = milliseconds / 1_000;
    let minutes = seconds / 60;
    let hours = seconds / 3_600;
    let days = seconds / 86_400;
    match () {
        () if milliseconds == 0 => "0s".to_owned(),
        () if seconds == 0 => format!("{milliseconds}ms"),
        () if minutes == 0 => format!("{seconds}s"),
        () if hours == 0 => format!("{minutes}m{:02}s", seconds % 60),
        () if days == 0 => format!("{hours}h{:02}m", minutes % 60),
        () => format!("{days}d{:02}h", hours % 24),
    }
}

/// Formats a short duration: `850 µs`, `12.5 ms`, `1.20 s`.
#[must_use]
pub fn latency(microseconds: u64) -> String {
    match microseconds {
        0..1_000 => format!("{microseconds} µs"),
        1_000..1_000_000 => format!("{:.1} ms", microseconds as f64 / 1e3),
        _ => format!("{:.2} s", microseconds as f64 / 1e6),
    }
}

/// Formats a size: `512 B`, `1.5 KiB`, `64 MiB`.
#[must_use]
pub fn size(bytes: u64) -> String {
    let power = bytes.checked_ilog(1_024).unwrap_or(0);
    let number = format!("{:.1}", bytes as f64 / 1_024_f64.powi(power.cast_signed()));
    let unit = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize];
    format!("{} {unit}", number.trim_end_matches(".0"))
}

/// Formats a count: `1,234,567`.
#[must_use]
pub fn count(number: impl Into<i128>) -> String {
    let mut text = number.into().to_string();
    let first_digit = usize::from(text.starts_with('-'));
    for position in (first_digit + 1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(position, ',');
    }
    text
}

/// Formats a count with its noun: `1 record`, `2 records`.
#[must_use]
pub fn plural(number: impl TryInto<i64>, noun: &str) -> String {
    let number = number.try_into().unwrap_or(i64::MAX);
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// Formats the value of a Kafka setting by the unit in its name: `7d`, `1 GiB`, `unlimited`. `None` if
/// that would not be easier to read.
#[must_use]
pub fn setting(name: &str, value: &str) -> Option<String> {
    let number: i64 = value.parse().ok()?;
    let is_retention = name.contains("retention");
    match name.rsplit('.').next()? {
        _ if number == i64::MAX || (number == -1 && is_retention) => Some("unlimited".to_owned()),
        "ms" if number >= 1_000 => {
            let text = span(number);
            Some(
                ["00h", "00m", "00s"]
                    .iter()
                    .find_map(|suffix| text.strip_suffix(suffix))
                    .unwrap_or(&text)
                    .to_owned(),
            )
        }
        "bytes" if number >= 1_024 => Some(size(number.unsigned_abs())),
        _ => None,
    }
}

/// The number for a setting that was entered with a unit, as [`setting`] prints it. Other values stay.
#[must_use]
pub fn setting_value(name: &str, text: &str) -> String {
    let is_total_or_local = ["retention.", "local.retention."]
        .iter()
        .any(|prefix| name.strip_prefix("log.").unwrap_or(name).starts_with(prefix));
    let unit = name.trim_end_matches(".per.second").rsplit('.').next();
    let number = match (unit, text.trim()) {
        (_, text) if text.parse::<i64>().is_ok() => None,
        (Some("ms" | "bytes"), "unlimited") if is_total_or_local => Some(-1),
        (Some("ms" | "bytes" | "rate" | "messages"), "unlimited") => Some(i64::MAX),
        (Some("ms"), text) => varve_config::DurationMs::parse_with_unit(text)
            .and_then(|duration| duration.0.try_into().ok()),
        (Some("bytes" | "rate"), text) => {
            varve_config::ByteSize::parse(text).and_then(|size| size.0.try_into().ok())
        }
        _ => None,
    };
    number.map_or_else(|| text.to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_can_be_entered_as_they_are_printed() {
        for (name, value) in [
            ("retention.ms", "604800000"),
            ("retention.bytes", "-1"),
            ("log.retention.bytes", "-1"),
            ("local.retention.ms", "-1"),
            ("flush.messages", "9223372036854775807"),
            ("segment.ms", "5400000"),
            ("segment.bytes", "1073741824"),
            ("flush.ms", "9223372036854775807"),
        ] {
            assert_eq!(setting_value(name, &setting(name, value).unwrap()), value);
        }
        assert_eq!(setting_value("leader.replication.throttled.rate", "1MiB"), "1048576");
        assert_eq!(setting_value("retention.ms", "soon"), "soon");
    }

    #[test]
    fn numbers_get_units() {
        assert_eq!([0, 1_536, 64 << 20].map(size), ["0 B", "1.5 KiB", "64 MiB"]);
        assert_eq!(
            [999, 1_000, -123_456, 1_234_567].map(count),
            ["999", "1,000", "-123,456", "1,234,567"]
        );
        let check = |name, value, expected| assert_eq!(setting(name, value).as_deref(), expected);
        check("retention.ms", "604800000", Some("7d"));
        check("retention.bytes", "-1", Some("unlimited"));
        check("flush.messages", "9223372036854775807", Some("unlimited"));
        check("local.retention.ms", "-2", None);
    }

    #[test]
    fn spans_are_short() {
        let reported: Vec<String> =
            [0, 350, 12_000, 250_000, 10_920_000, 435_600_000].into_iter().map(span).collect();
        assert_eq!(reported, ["0s", "350ms", "12s", "4m10s", "3h02m", "5d01h"]);
    }
}
