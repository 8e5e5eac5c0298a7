//! What a sequence consists of. A step is the same for both servers, and depends only on the seed.

use std::fmt;

use http::Method;
use serde_json::Value;

use crate::api::JSON;

pub const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
/// What an object has once its deletion has begun.
pub const DELETION_MARK: &str = "deletionTimestamp";

#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    pub method: Method,
    /// With its query.
    pub path: String,
    /// Of the body; for a GET, of the response.
    pub media_type: &'static str,
    pub body: Value,
}

impl Request {
    pub fn new(method: Method, path: impl Into<String>, body: Value) -> Self {
        Self { method, path: path.into(), media_type: JSON, body }
    }

    pub fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path, Value::Null)
    }

    pub fn patch(path: impl Into<String>, media_type: &'static str, body: Value) -> Self {
        Self { media_type, ..Self::new(Method::PATCH, path, body) }
    }

    pub fn table(path: impl Into<String>) -> Self {
        Self { media_type: TABLE, ..Self::get(path) }
    }
}

/// How a client makes the body of a PUT from the object that it has read.
#[derive(Clone, Debug, PartialEq)]
pub enum Edit {
    /// Changes it by this merge patch.
    Merge(Value),
    /// Keeps only its resourceVersion, as `kubectl replace` does, its owners, and its status unless there is a new one.
    Replace(Value),
    /// Moves the times of its managed fields into the past, so that later steps show which entries a write renews.
    Backdate,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Send(Request),
    /// A request that later steps depend on: it must succeed.
    Require(Request),
    /// Reads the object at `path`, and writes it back with `query`.
    Update {
        path: String,
        query: String,
        edit: Edit,
    },
    /// Repeats a read of what a controller in the server writes, until the responses are equal.
    Converge(Request),
    /// Waits until a GET succeeds, and its response contains `text`.
    AwaitText {
        request: Request,
        text: String,
    },
    /// Waits until a GET gives 404.
    AwaitGone(String),
    /// Lists a collection, and watches it from there: all of it, and by a label.
    Watch(String),
    /// Reads the watches up to the event of the object with this mark.
    EventsUntil(String),
    /// Reads the watches until the server ends them.
    EventsToEnd,
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Send(request) | Self::Require(request) | Self::Converge(request) => {
                write!(out, "{} {} {} {}", request.method, request.path, request.media_type, request.body)
            }
            Self::Update { path, query, edit } => match edit {
                Edit::Merge(patch) => write!(out, "PUT {path}{query} as read, with {patch}"),
                Edit::Replace(object) => write!(out, "PUT {path}{query} {object}"),
                Edit::Backdate => write!(out, "PUT {path}{query} as read, with earlier times in managedFields"),
            },
            Self::AwaitText { request, text } => write!(out, "wait for {text:?} in {}", request.path),
            Self::AwaitGone(path) => write!(out, "wait until {path} is gone"),
            Self::Watch(path) => write!(out, "watch {path}"),
            Self::EventsUntil(mark) => write!(out, "read the events up to {mark}"),
            Self::EventsToEnd => write!(out, "read the events to their end"),
        }
    }
}

impl Step {
    /// Whether it waits for the server to delete a CRD, or the CRD's objects.
    pub fn awaits_deletion(&self) -> bool {
        match self {
            Self::AwaitGone(_) => true,
            Self::AwaitText { text, .. } => text == DELETION_MARK,
            _ => false,
        }
    }

    pub fn is_dry_run(&self) -> bool {
        match self {
            Self::Send(Request { path: query, .. }) | Self::Update { query, .. } => query.contains("dryRun"),
            _ => false,
        }
    }
}
