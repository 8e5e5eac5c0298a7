//! Reads the API objects that are evidence. A missing field is an empty one.

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

/// Time for which an object may wait for another before that is a finding. A client that has waited for a minute must find it.
pub(super) const WAIT_MAX: SignedDuration = SignedDuration::from_secs(45);
/// Controllers and kubelets retry at least this often, so an older Event is of a failure that has ended.
const RETRY_MAX: SignedDuration = SignedDuration::from_secs(20 * 60);

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn time(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}

/// `NAMESPACE/NAME`
pub(super) fn full_name(object: &Value) -> String {
    format!("{}/{}", text(&object["metadata"]["namespace"]), text(&object["metadata"]["name"]))
}

pub(super) fn condition<'a>(object: &'a Value, kind: &str, status: &str) -> Option<&'a Value> {
    let mut conditions = object["status"]["conditions"].as_array()?.iter();
    conditions.find(|condition| condition["type"] == kind && condition["status"] == status)
}

/// Since when an object has had a condition, if that is longer than [`WAIT_MAX`].
pub(super) fn lasting(condition: &Value, now: Timestamp) -> Option<Timestamp> {
    time(&condition["lastTransitionTime"]).filter(|since| now.duration_since(*since) > WAIT_MAX)
}

/// The recent Events of a list, the latest last.
pub(super) fn recent_events(events: &Value, now: Timestamp) -> Vec<&Value> {
    let last = |event: &Value| {
        let times = [&event["series"]["lastObservedTime"], &event["lastTimestamp"], &event["eventTime"]];
        times.into_iter().find_map(time)
    };
    let is_recent = |event: &&Value| last(event).is_some_and(|last| now.duration_since(last) < RETRY_MAX);

    let mut recent: Vec<_> = crate::extensions::items(events).filter(is_recent).collect();
    recent.sort_by_key(|event| last(event));
    recent
}

/// Whether it is safe as a segment of an API path.
pub(super) fn is_plain_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
}
