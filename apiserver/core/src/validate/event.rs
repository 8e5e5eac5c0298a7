//! Events of both API groups (kubernetes `pkg/apis/core/validation/events.go`). Errors name the core group's fields.

use super::cursor::Cursor;
use super::formats;
use crate::conversion::{Conversion, EVENT_FIELDS};

checks!(core_event, event, event_create, event_update);

const SHORT_TEXT_BYTES_MAX: usize = 128;
const NOTE_BYTES_MAX: usize = 1024;

fn core_event(event: &Cursor<'_>) {
    stored_event(event, "reportingComponent");
}

/// `reporter` is the client's name for `reportingComponent`.
fn stored_event(event: &Cursor<'_>, reporter: &str) {
    let namespace = event.text("metadata.namespace");
    let regarding = event.at("involvedObject.namespace").or_empty();
    let is_misplaced = match (regarding.str(), event.has("eventTime")) {
        ("", false) => namespace != "default",
        ("", true) => !matches!(namespace, "default" | "kube-system"),
        (theirs, is_new_style) => !is_new_style && theirs != namespace,
    };
    if is_misplaced {
        regarding.invalid("does not match event.namespace");
    }

    if !event.has("eventTime") {
        return;
    }

    let reporter = event.aliased("reportingComponent", reporter);
    reporter.require(|_| {});
    formats::qualified_name(&reporter);
    for name in ["reportingInstance", "action", "reason"] {
        event.at(name).require(|_| {});
    }

    for (name, bytes_max) in [
        ("reportingInstance", SHORT_TEXT_BYTES_MAX),
        ("action", SHORT_TEXT_BYTES_MAX),
        ("reason", SHORT_TEXT_BYTES_MAX),
        ("message", NOTE_BYTES_MAX),
    ] {
        if event.text(name).len() > bytes_max {
            event.at(name).invalid_as("", format!("can have at most {bytes_max} characters"));
        }
    }
}

fn event(event: &Cursor<'_>) {
    let mut stored = event.value.clone();
    Conversion::Event.store(&mut stored);
    stored_event(&event.with(&stored, event.path.clone()), "reportingController");
    let Some(series) = event.get("series") else { return };
    if series.number("count").unwrap_or(0) < 2 {
        series.at("count").invalid_as("", "should be at least 2");
    }
    series.at("lastObservedTime").require(|_| {});
}

fn event_create(event: &Cursor<'_>) {
    event.at("eventTime").require(|_| {});
    if !matches!(event.text("type"), "Normal" | "Warning") {
        event.at("type").invalid_as("", format!("has invalid value: {}", event.text("type")));
    }
    for (core, name) in EVENT_FIELDS.into_iter().filter(|(_, name)| name.starts_with("deprecated")) {
        if event.has(name) && event.value[name].as_object().is_none_or(|source| !source.is_empty()) {
            event.at(core).invalid_as("", "needs to be unset");
        }
    }
}

/// Only the series changes.
fn event_update(event: &Cursor<'_>) {
    let same = ["reason", "type", "eventTime", "action", "related", "reportingController", "reportingInstance"];
    for name in same {
        event.immutable(name, name);
    }
    for (core, name) in EVENT_FIELDS.into_iter().filter(|(_, name)| !same.contains(name)) {
        event.immutable(name, core);
    }
}
