//! Durations in Go's syntax (`time.ParseDuration`), as etcd's and Kubernetes' flags and fields have them: `1h2m3.5s`, `300ms`.

#![forbid(unsafe_code)]

use std::time::Duration;

/// Nanoseconds by unit.
const UNITS: [(&str, i128); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// A text that is no duration, or one out of range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid duration {0:?}; use a value like 10s, 300ms or 1h30m")]
pub struct Error(String);

/// Parses a duration that is not negative.
pub fn parse(text: &str) -> Result<Duration, Error> {
    let nanos = parse_nanos(text)?.try_into().map_err(|_| Error(text.to_owned()))?;
    Ok(Duration::from_nanos(nanos))
}

/// As [`parse`], but a number without a unit counts seconds.
pub fn parse_or_seconds(text: &str) -> Result<Duration, Error> {
    text.parse().map(Duration::from_secs).or_else(|_| parse(text))
}

/// Parses a duration, which may be negative, into nanoseconds.
pub fn parse_nanos(text: &str) -> Result<i64, Error> {
    let error = || Error(text.to_owned());
    let (negative, mut rest) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(error());
    }

    let mut total: i128 = 0;
    while !rest.is_empty() {
        let number_end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or_else(error)?;
        let (number, after) = rest.split_at(number_end);
        let unit_end = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(unit_end);
        let (_, nanos) = UNITS.iter().find(|(name, _)| *name == unit).ok_or_else(error)?;

        total += scaled(number, *nanos).ok_or_else(error)?;
        if total > i128::from(i64::MAX) + 1 {
            return Err(error());
        }
        rest = after;
    }

    i64::try_from(if negative { -total } else { total }).map_err(|_| error())
}

/// A decimal number of units in nanoseconds, rounded down.
fn scaled(number: &str, nanos: i128) -> Option<i128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() || whole.len() > 19 || fraction.contains('.') {
        return None;
    }

    let mut total = if whole.is_empty() { 0 } else { whole.parse::<i128>().ok()?.checked_mul(nanos)? };
    let mut scale = nanos;
    let mut below: i128 = 0;
    let mut divisor: i128 = 1;
    for digit in fraction.bytes().take(18) {
        below = below * 10 + i128::from(digit - b'0');
        divisor *= 10;
    }
    scale = scale.checked_mul(below)? / divisor;
    total += scale;
    Some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_does() {
        assert_eq!(parse("1h2m3.5s"), Ok(Duration::from_millis(3_723_500)));
        assert_eq!(parse("300ms"), Ok(Duration::from_millis(300)));
        assert_eq!(parse("0"), Ok(Duration::ZERO));
        for wrong in ["", "5", "s", "5x", "1m2", "-1s", "1.2.3s"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
        assert_eq!(parse_or_seconds("600"), Ok(Duration::from_secs(600)));
    }
}
