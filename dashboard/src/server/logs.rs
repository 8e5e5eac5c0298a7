//! A container's log as a stream of lines.

use futures::StreamExt as _;
use jiff::Timestamp;
use serde_json::json;

use super::{
    live::heartbeat,
    response::{self, Events, Response},
    sessions::Session,
};
use crate::{
    client::{Api, ApiError},
    model::{
        discovery::pod_path,
        log::Splitter,
        url::{ObjectRef, Parameters, with_query},
    },
};

/// Lines from before the page was opened; as many as the browser keeps.
const TAIL_LINES: &str = "5000";

/// `after` in the query is the time of the last line that the browser has.
pub fn stream(session: &Session, pod: &ObjectRef, query: &Parameters) -> Response {
    let after = query.get("after").parse::<Timestamp>().ok();
    let since = after.map(|after| after.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()).unwrap_or_default();
    let options = [
        ("container", query.get("container")),
        (if query.has("previous") { "previous" } else { "follow" }, "true"),
        ("timestamps", "true"),
        ("tailLines", TAIL_LINES),
        ("sinceTime", &since),
    ];

    let api = session.user.api.clone();
    let url = with_query(&pod_path(pod, "log"), options);
    response::events(session, |events| async move {
        tokio::select! {
            result = follow(&api, &url, Splitter::after(after), &events) => {
                events.send("end", &json!(result.err().map(|error| error.to_string()))).await;
            }
            () = heartbeat(&events) => {}
        }
    })
}

async fn follow(api: &Api, url: &str, mut splitter: Splitter, events: &Events) -> Result<(), ApiError> {
    let mut chunks = api.stream(url, "*/*").await?;
    events.send("lines", &json!([])).await;

    while let Some(chunk) = chunks.next().await {
        let lines = splitter.push(&chunk.map_err(|error| ApiError::Unreachable(error.to_string()))?);
        if !lines.is_empty() {
            events.send("lines", &json!(lines)).await;
        }
    }

    if let Some(line) = splitter.finish() {
        events.send("lines", &json!([line])).await;
    }
    Ok(())
}
