//! Parses the durations and sizes that people write: in files, properties, options and forms.
//!
//! A number can have a fraction (`1.5`) and underscores (`10_000`). The case of a unit is ignored.

use std::time::Duration;

const SECOND_NS: u64 = 1_000_000_000;
const FRACTION_DIGITS_MAX: u32 = 9;

/// Parses a duration such as `500ms`, `1.5h`, `1h30m` or `2 days`. Each number needs a unit.
/// The milliseconds of the result fit into a `u64`.
#[must_use]
pub fn parse_duration_with_unit(text: &str) -> Option<Duration> {
    let mut rest = text.trim();
    let mut total_ns = 0u128;
    loop {
        let (number, after_number) = split_while(rest, is_part_of_number);
        let (unit, after_unit) = split_while(after_number, char::is_alphabetic);
        total_ns = total_ns.checked_add(scaled(number, unit_ns(unit)?)?)?;
        if after_unit.is_empty() {
            break;
        }
        rest = after_unit.strip_prefix(", ").unwrap_or(after_unit);
    }
    let whole = Duration::from_millis(u64::try_from(total_ns / 1_000_000).ok()?);
    Some(whole + Duration::from_nanos(u64::try_from(total_ns % 1_000_000).ok()?))
}

/// As [`parse_duration_with_unit`], but an integer without a unit means milliseconds.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    match split_while(text.trim(), is_part_of_number) {
        (number, "") => integer(number).map(Duration::from_millis),
        _ => parse_duration_with_unit(text),
    }
}

/// Parses a size such as `512`, `64MiB` or `1.5GB`, and rounds it down to whole bytes. `k`, `Ki`
/// and `KiB` mean 1,024 bytes, and `kB` means 1,000.
#[must_use]
pub fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) = split_while(text.trim(), is_part_of_number);
    let factor = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => return integer(number),
        "k" | "ki" | "kib" => 1 << 10,
        "m" | "mi" | "mib" => 1 << 20,
        "g" | "gi" | "gib" => 1 << 30,
        "t" | "ti" | "tib" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        _ => return None,
    };
    u64::try_from(scaled(number, factor)?).ok()
}

fn unit_ns(unit: &str) -> Option<u64> {
    // `M` often means months. A retention of as many minutes would delete records.
    if unit == "M" {
        return None;
    }
    Some(match unit.to_ascii_lowercase().as_str() {
        "ns" => 1,
        "us" | "µs" => 1_000,
        "ms" | "msec" | "millis" | "millisecond" | "milliseconds" => 1_000_000,
        "s" | "sec" | "secs" | "second" | "seconds" => SECOND_NS,
        "m" | "min" | "mins" | "minute" | "minutes" => 60 * SECOND_NS,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600 * SECOND_NS,
        "d" | "day" | "days" => 86_400 * SECOND_NS,
        "w" | "wk" | "wks" | "week" | "weeks" => 7 * 86_400 * SECOND_NS,
        _ => return None,
    })
}

fn is_part_of_number(character: char) -> bool {
    matches!(character, '0'..='9' | '.' | '_')
}

/// Returns the matching start of `text`, and the rest without leading spaces.
fn split_while(text: &str, matches: fn(char) -> bool) -> (&str, &str) {
    let end = text.find(|character| !matches(character)).unwrap_or(text.len());
    (&text[..end], text[end..].trim_start())
}

fn integer(number: &str) -> Option<u64> {
    number.replace('_', "").parse().ok()
}

/// Returns `number * factor`, rounded down, without the errors of floating point numbers.
fn scaled(number: &str, factor: u64) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let times_factor = |digits| Some(u128::from(integer(digits)?) * u128::from(factor));
    match u32::try_from(fraction.replace('_', "").len()).ok()? {
        0 => times_factor(whole),
        places @ 1..=FRACTION_DIGITS_MAX => {
            Some(times_factor(whole)? + times_factor(fraction)? / 10u128.pow(places))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_take_units() {
        for (text, ms) in [
            ("5", 5),
            ("10_000", 10_000),
            ("5ms", 5),
            (" 2 s ", 2_000),
            ("3m", 180_000),
            ("1h", 3_600_000),
            ("1.5H", 5_400_000),
            ("3h02m", 10_920_000),
            ("1 hour, 30 minutes", 5_400_000),
            ("1d", 86_400_000),
            ("1w2d", 777_600_000),
            ("18446744073709551615ms", u64::MAX),
        ] {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
        assert_eq!(parse_duration("0.5ms"), Some(Duration::from_micros(500)));
        for text in ["", "ms", "5 parsecs", "-1", "99999999999999999999", "18446744073709551615d"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }

    #[test]
    fn ambiguous_durations_are_rejected() {
        for text in ["1M", "1mo", "1h30", "1,5h", "1.2.3s", "30.000", "1 2s"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
        assert_eq!(parse_duration_with_unit("30"), None);
    }

    #[test]
    fn sizes_take_units() {
        for (text, bytes) in [
            ("16384", 16_384),
            ("64KiB", 65_536),
            ("1 MiB", 1 << 20),
            ("2g", 2 << 30),
            ("1.5Ki", 1_536),
            ("64kB", 64_000),
            ("1MB", 1_000_000),
        ] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for text in ["", "many", "k", "-1", "16.384", "16777216TiB"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }
}
