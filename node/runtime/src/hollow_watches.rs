//! The cluster-wide watches of a real node, for a hollow one. A thousand of those share a process, so they drop the events
//! without decoding them.

use std::time::Duration;

use http::Request;
use http_body_util::BodyExt as _;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use kube::{api::ListParams, client::Body};
use serde_json::Value;
use xebec_api::url::Url;
use xebec_api::{endpoint_differences, typed::network_policy};
use xebec_client::{cache::LIST_PAGE_OBJECTS, error_text::with_causes, watch_timeout_seconds};

use crate::peers;

const SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices";
/// Pause before the next list or watch.
const RETRY: Duration = Duration::from_secs(2);
/// Size beyond which a [`Tail`] drops all before its last whole event.
const TAIL_BYTES_MAX: usize = 32 * 1024;

/// Watches for ever.
pub(crate) async fn run(client: kube::Client) {
    let projecting = peers::projecting(client.clone());
    let policies = Url::collection("v1", network_policy::NAMESPACE, "configmaps");
    tokio::join!(
        follow(&projecting, "/api/v1/nodes"),
        follow(&client, "/api/v1/services"),
        follow(&client, SLICES),
        follow(&client, &policies),
    );
}

/// Lists a collection, then watches it. As a cache does, it lists again only if a watch cannot be resumed.
async fn follow(client: &kube::Client, path: &str) {
    let mut version: Option<String> = None;
    loop {
        let outcome = match &version {
            None => list(client, path).await,
            Some(since) => watch(client, path, since).await,
        };
        match outcome {
            Ok(next) => version = next,
            Err(error) => tracing::warn!(path, error = with_causes(&error), "failed to list or watch; retrying"),
        }
        tokio::time::sleep(xebec_client::jitter(RETRY, 0.5)).await;
    }
}

/// Reads all pages, and returns their resourceVersion.
async fn list(client: &kube::Client, path: &str) -> kube::Result<Option<String>> {
    #[derive(serde::Deserialize)]
    struct Page {
        metadata: ListMeta,
    }

    let mut parameters = ListParams::default().limit(LIST_PAGE_OBJECTS);
    loop {
        let request = kube::core::Request::new(path).list(&parameters).map_err(kube::Error::BuildRequest)?;
        let page: Page = client.request(request).await?;

        parameters.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if parameters.continue_token.is_none() {
            return Ok(page.metadata.resource_version);
        }
    }
}

/// Reads a watch to its end, and returns the resourceVersion to resume from.
async fn watch(client: &kube::Client, path: &str, since: &str) -> kube::Result<Option<String>> {
    // The parameters with which a cache watches.
    let url = Url::from_escaped(path)
        .query("watch", true)
        .query("timeoutSeconds", watch_timeout_seconds())
        .query("allowWatchBookmarks", true)
        .query("resourceVersion", since);
    let mut request = Request::get(&*url);
    if path == SLICES {
        request = request.header(endpoint_differences::HEADER, endpoint_differences::NAME);
    }

    let response = client.send(request.body(Body::empty()).map_err(kube::Error::HttpError)?).await?;
    if !response.status().is_success() {
        return Err(kube::Error::Service(format!("the response has status {}", response.status()).into()));
    }

    let mut body = response.into_body();
    let mut tail = Tail::default();
    while let Some(Ok(frame)) = body.frame().await {
        if let Some(chunk) = frame.data_ref() {
            tail.push(chunk);
        }
    }
    Ok(tail.resume_from(since))
}

/// The last lines of a watch, each of which is an event.
#[derive(Default)]
struct Tail(Vec<u8>);

impl Tail {
    fn push(&mut self, chunk: &[u8]) {
        // Most chunks are whole events, and need no search.
        if self.0.ends_with(b"\n") && chunk.ends_with(b"\n") {
            self.0.clear();
        }
        self.0.extend_from_slice(chunk);

        if self.0.len() > TAIL_BYTES_MAX {
            let earlier = self.0.rsplitn(3, |byte| *byte == b'\n').nth(2).map_or(0, <[u8]>::len);
            self.0.drain(..earlier);
        }
    }

    /// The resourceVersion of the last whole event, or `since` without one. An ERROR event has none.
    fn resume_from(&self, since: &str) -> Option<String> {
        let Some(line) = self.0.rsplit(|byte| *byte == b'\n').nth(1) else { return Some(since.to_owned()) };
        let event: Value = serde_json::from_slice(line).ok()?;
        event["object"]["metadata"]["resourceVersion"].as_str().map(str::to_owned)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_watch_resumes_from_its_last_whole_event_however_it_is_chunked() {
        let mut stream = String::new();
        for version in 1..=2000 {
            stream += &json!({"object": {"metadata": {"resourceVersion": version.to_string()}}}).to_string();
            stream.push('\n');
        }
        stream += r#"{"object":"#;

        for size in [1, 51, 50_000] {
            let mut tail = Tail::default();
            for chunk in stream.as_bytes().chunks(size) {
                tail.push(chunk);
                assert!(tail.0.len() <= TAIL_BYTES_MAX);
            }
            assert_eq!(tail.resume_from("0").as_deref(), Some("2000"));
        }
    }

    #[test]
    fn a_quiet_watch_is_resumed_and_an_expired_one_is_not() {
        let mut tail = Tail::default();
        assert_eq!(tail.resume_from("7").as_deref(), Some("7"));

        tail.push(br#"{"type":"ERROR","object":{"metadata":{},"code":410}}"#);
        tail.push(b"\n");
        assert_eq!(tail.resume_from("7"), None);
    }
}
