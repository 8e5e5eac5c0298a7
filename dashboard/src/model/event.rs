//! Core v1 Events, whose time and count stand in different fields depending on the API that wrote them.

use jiff::Timestamp;
use serde_json::Value;

use super::text::timestamp;

pub fn last_seen(event: &Value) -> Option<Timestamp> {
    let fields = [
        &event["series"]["lastObservedTime"],
        &event["lastTimestamp"],
        &event["eventTime"],
        &event["metadata"]["creationTimestamp"],
    ];
    fields.into_iter().find_map(timestamp)
}

pub fn count(event: &Value) -> i64 {
    event["series"]["count"].as_i64().or(event["count"].as_i64()).unwrap_or(1)
}

pub fn newest_first<'a>(events: impl Iterator<Item = &'a Value>) -> Vec<&'a Value> {
    let mut events: Vec<_> = events.collect();
    // Times have whole seconds; within one, the order of creation is that of the names' suffixes.
    let suffix = |event: &'a Value| xebec_api::meta::name(event).rsplit('.').next();
    events.sort_by_cached_key(|event| std::cmp::Reverse((last_seen(event), suffix(event))));
    events
}
