//! Numbers, times and errors as text.

use jiff::Timestamp;
use serde_json::Value;

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

/// A length of time in its largest unit, such as `5m`.
pub fn duration(seconds: i64) -> String {
    match seconds.max(0) {
        seconds if seconds < 2 * MINUTE => format!("{seconds}s"),
        seconds if seconds < 2 * HOUR => format!("{}m", seconds / MINUTE),
        seconds if seconds < 2 * DAY => format!("{}h", seconds / HOUR),
        seconds if seconds < 730 * DAY => format!("{}d", seconds / DAY),
        seconds => format!("{}y", seconds / (365 * DAY)),
    }
}

pub fn age(then: Timestamp, now: Timestamp) -> String {
    duration(now.as_second() - then.as_second())
}

pub fn timestamp(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}

pub fn bytes(count: i64) -> String {
    let mut amount = count as f64;
    for unit in ["B", "KiB", "MiB", "GiB"] {
        if amount.abs() < 1024.0 {
            return format!("{} {unit}", decimal(amount, if amount < 100.0 { 1 } else { 0 }));
        }
        amount /= 1024.0;
    }
    format!("{} TiB", decimal(amount, 1))
}

/// Millicores below one core, as in a manifest, and cores from there on.
pub fn cpu(milli: i64) -> String {
    if (1..1000).contains(&milli) { format!("{milli}m") } else { decimal(milli as f64 / 1000.0, 2) }
}

fn decimal(amount: f64, places: usize) -> String {
    let text = format!("{amount:.places$}");
    if places == 0 { text } else { text.trim_end_matches('0').trim_end_matches('.').to_owned() }
}

/// With thousands separators.
pub fn number(count: impl ToString) -> String {
    let digits: Vec<char> = count.to_string().chars().collect();
    digits.rchunks(3).rev().map(String::from_iter).collect::<Vec<_>>().join(",")
}

/// `1 pod`, `2 pods`.
pub fn counted(count: usize, noun: &str) -> String {
    format!("{} {noun}{}", number(count), if count == 1 { "" } else { "s" })
}

/// A string without quotes, nothing for null, and anything else as JSON.
pub fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_short_and_have_their_unit() {
        assert_eq!([-3, 119, 120, 7200, 3 * DAY, 800 * DAY].map(duration), ["0s", "119s", "2m", "2h", "3d", "2y"]);
        assert_eq!([0, 1536, 100 << 20, 10 << 30].map(bytes), ["0 B", "1.5 KiB", "100 MiB", "10 GiB"]);
        assert_eq!([0, 250, 1500, 20_000].map(cpu), ["0", "250m", "1.5", "20"]);
        assert_eq!([1, 999, 10_000].map(|count| counted(count, "pod")), ["1 pod", "999 pods", "10,000 pods"]);
    }
}
