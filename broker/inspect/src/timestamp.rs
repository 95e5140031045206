//! Timestamps as text: milliseconds of Unix time, in UTC.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::strtime;
use jiff::tz::TimeZone;
use varve_config::DurationMs;

/// Formats a timestamp with the conversions of `strftime`. As in rpk, `%L` prints milliseconds and
/// `%f` microseconds.
///
/// # Errors
/// The layout has an unknown conversion, or the year has more than four digits.
pub fn format(layout: &str, milliseconds: i64) -> Result<String, jiff::Error> {
    let time = Timestamp::from_millisecond(milliseconds)?.to_zoned_datetime(TimeZone::UTC);
    // `%%` is a literal `%`, so the `L` in `%%L` does not belong to a conversion.
    let parts = layout.split("%%").map(|part| part.replace("%L", "%3f").replace("%f", "%6f"));
    strtime::format(parts.collect::<Vec<_>>().join("%%"), &time)
}

/// Formats a timestamp such as `2026-01-31 12:00:03`. One that is no date stays a number.
#[must_use]
pub fn readable(milliseconds: i64) -> String {
    format("%F %T", milliseconds).unwrap_or_else(|_| milliseconds.to_string())
}

/// Reads a timestamp: `now`, milliseconds (13 digits), seconds (10 digits), `2026-01-31`,
/// `2026-01-31T12:00:00[.250][Z|+02:00]`, or a duration from now such as `-1h30m`.
pub fn parse(text: &str, now_ms: i64) -> Option<i64> {
    let text = text.trim();
    if text == "now" {
        return Some(now_ms);
    }
    if let Some(duration) = text.strip_prefix('-') {
        return now_ms.checked_sub_unsigned(DurationMs::parse_with_unit(duration)?.0);
    }
    if let Some(duration) = text.strip_prefix('+') {
        return now_ms.checked_add_unsigned(DurationMs::parse_with_unit(duration)?.0);
    }
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        let number: i64 = text.parse().ok()?;
        return if text.len() <= 10 { number.checked_mul(1_000) } else { Some(number) };
    }
    let with_offset = text.parse::<Timestamp>().ok();
    let in_utc =
        || Some(text.parse::<DateTime>().ok()?.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp());
    with_offset.or_else(in_utc).map(Timestamp::as_millisecond)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_in_utc() {
        let check = |layout, milliseconds, expected: &str| {
            assert_eq!(format(layout, milliseconds).expect(layout), expected);
        };
        check("%F %T.%L %a %b %j", 1_700_000_000_123, "2023-11-14 22:13:20.123 Tue Nov 318");
        check(
            "%D %I:%M %p %e %f %s %z %Z",
            1_699_353_000_123,
            "11/07/23 10:30 AM  7 123000 1699353000 +0000 UTC",
        );
        check("100%% %%L %%%L", 5, "100% %L %005");
        check("%F %T", -1, "1969-12-31 23:59:59");
        for wrong in ["%!", "%"] {
            assert!(format(wrong, 0).is_err(), "{wrong}");
        }
        assert!(format("%F", i64::MAX).is_err());
    }

    #[test]
    fn timestamps_are_parsed() {
        let now = 1_700_000_000_000;
        let check = |text, expected| assert_eq!(parse(text, now), Some(expected), "{text}");
        check("1700000000123", 1_700_000_000_123);
        check("1700000000", 1_700_000_000_000);
        check("-1h30m", now - 5_400_000);
        check("-1w2d", now - 9 * 86_400_000);
        check("+500ms", now + 500);
        check("2023-11-14", 1_699_920_000_000);
        check("2023-11-14 22:13", 1_699_999_980_000);
        check("2023-11-14T22:13:20.123Z", 1_700_000_000_123);
        check("2023-11-15T00:13:20+02:00", 1_700_000_000_000);
        for wrong in ["", "-", "-1", "-1x", "2023-02-30", "2023-13-01", "yesterday", "12:00"] {
            assert_eq!(parse(wrong, now), None, "{wrong}");
        }
    }
}
