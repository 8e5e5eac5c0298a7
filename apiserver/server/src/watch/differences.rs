//! Updates of EndpointSlices as differences, for the watches that ask for them (ADR 0131).

use crate::cache::{Entry, Event};
use bytes::Bytes;
use xebec_api::endpoint_differences::{Difference, EVENT_TYPE};

/// The watch event of an update, as a line of JSON that all watchers share; `None` if the slice must be sent whole.
pub(super) fn line(event: &Event) -> Option<Bytes> {
    let encode = || {
        let slice = |entry: &Entry| serde_json::from_slice(&entry.json()).ok();
        let difference = Difference::between(&slice(event.previous.as_ref()?)?, slice(event.current.as_ref()?)?)?;
        let object = serde_json::to_string(&difference).ok()?;
        Some(format!("{{\"type\":\"{EVENT_TYPE}\",\"object\":{object}}}\n").into())
    };
    event.difference.get_or_init(encode).clone()
}
