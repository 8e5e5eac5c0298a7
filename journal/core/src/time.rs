//! Times as a person types them.

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

const SECONDS_A_DAY: i64 = 24 * 60 * 60;

/// A text that is no time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid time {0:?}; use a value like 14:00, 2026-01-05T14:00:00Z, 2h or 3d")]
pub struct TimeError(String);

/// Parses RFC 3339; a time ago, as `2h`, `1h30m` or `3d`; or in `zone` a date, a date and a time, or a time of day. A time of
/// day is the last one that has passed, so shortly after midnight `23:50` is yesterday's.
pub fn parse_time(text: &str, now: Timestamp, zone: &TimeZone) -> Result<Timestamp, TimeError> {
    let parsed = match text.split_once(':') {
        Some((hour, rest)) if hour.len() <= 2 => time_of_day(&format!("{hour:0>2}:{rest}"), now, zone),
        _ if text.contains('-') => text.parse().ok().or_else(|| local(text, zone)),
        _ => ago(text, now),
    };
    parsed.ok_or_else(|| TimeError(text.to_owned()))
}

fn time_of_day(text: &str, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
    // jiff would ignore an offset.
    if !text.bytes().all(|byte| byte.is_ascii_digit() || b":.".contains(&byte)) {
        return None;
    }

    let time: Time = text.parse().ok()?;
    let today = zone.to_datetime(now).date();
    let on = |date: jiff::civil::Date| zone.to_timestamp(date.to_datetime(time)).ok();
    on(today).filter(|moment| *moment <= now).or_else(|| on(today.yesterday().ok()?))
}

fn local(text: &str, zone: &TimeZone) -> Option<Timestamp> {
    zone.to_timestamp(text.parse::<DateTime>().ok()?).ok()
}

fn ago(text: &str, now: Timestamp) -> Option<Timestamp> {
    let duration = match text.strip_suffix('d') {
        Some(days) => SignedDuration::from_secs(i64::from(days.parse::<u16>().ok()?) * SECONDS_A_DAY),
        None => xebec_duration::parse(text).ok()?.try_into().ok()?,
    };
    now.checked_sub(duration).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// At 14:30 in a zone that is two hours ahead of UTC.
    fn parsed(text: &str) -> Result<String, TimeError> {
        let zone = TimeZone::fixed(jiff::tz::offset(2));
        parse_time(text, "2026-01-05T12:30:00Z".parse().unwrap(), &zone).map(|time| time.to_string())
    }

    #[test]
    fn each_form_is_understood() {
        for (text, expected) in [
            ("14:00", "2026-01-05T12:00:00Z"),
            ("9:05:30", "2026-01-05T07:05:30Z"),
            ("14:31", "2026-01-04T12:31:00Z"),
            ("2026-01-03T10:00:00.5+01:00", "2026-01-03T09:00:00.5Z"),
            ("2026-01-03 10:00", "2026-01-03T08:00:00Z"),
            ("2026-01-03", "2026-01-02T22:00:00Z"),
            ("1h30m", "2026-01-05T11:00:00Z"),
            ("3d", "2026-01-02T12:30:00Z"),
        ] {
            assert_eq!(parsed(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn other_texts_are_rejected() {
        for text in ["", "14", "25:00", "14:00+01:00", "-2h", "d", "yesterday", "2026-13-01"] {
            assert!(parsed(text).is_err(), "{text}");
        }
    }
}
