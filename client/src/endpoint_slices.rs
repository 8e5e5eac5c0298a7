//! The cache of all EndpointSlices that every node has, kept by differences where the API server sends them (ADR 0131).

use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::{Api, Client};
use tokio_util::sync::CancellationToken;
use xebec_api::endpoint_differences::{Difference, NAME};

use crate::{Cache, ObjectKey};

/// Starts the watch. It ends with `stop`.
pub fn watch_endpoint_slices(client: Client, stop: CancellationToken) -> Cache<EndpointSlice> {
    Cache::builder(Api::all(client)).differences(NAME, apply).start(stop)
}

fn apply(cache: &Cache<EndpointSlice>, json: &[u8]) -> Option<EndpointSlice> {
    let difference: Difference = serde_json::from_slice(json).ok()?;
    let key = ObjectKey::new(difference.metadata.namespace.as_ref()?, difference.metadata.name.as_ref()?);
    difference.apply(&*cache.get(&key)?)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::{Request, Response};
    use kube::client::Body;
    use serde_json::{Value, json};

    use super::*;

    fn metadata(version: &str) -> Value {
        json!({"namespace": "a", "name": "s", "resourceVersion": version})
    }

    fn list(version: &str) -> Value {
        json!({"metadata": {"resourceVersion": version}, "items": [{"metadata": metadata(version)}]})
    }

    fn difference(base: &str, version: &str) -> Value {
        json!({"type": "DIFFERENCE", "object": {"metadata": metadata(version), "base": base, "endpoints": []}})
    }

    #[tokio::test(start_paused = true)]
    async fn a_difference_to_another_version_causes_a_list() {
        let mut lists = [list("1"), list("9")].into_iter();
        let mut watches = [difference("1", "2"), difference("3", "4")].into_iter();
        let server = tower::service_fn(move |request: Request<Body>| {
            let is_watch = request.uri().query().unwrap().contains("watch=true");
            let response = if is_watch { watches.next() } else { lists.next() };
            let line = response.map(|json| format!("{json}\n")).unwrap_or_default();
            std::future::ready(Ok::<_, Infallible>(Response::new(Body::from(line.into_bytes()))))
        });

        let cache = watch_endpoint_slices(Client::new(server, "default"), CancellationToken::new());
        let (seen, mut versions) = tokio::sync::mpsc::unbounded_channel();
        cache.on_change(move |change| {
            seen.send(change.new.as_ref().unwrap().metadata.resource_version.clone().unwrap()).unwrap();
        });

        for expected in ["1", "2", "9"] {
            let next = tokio::time::timeout(std::time::Duration::from_secs(60), versions.recv()).await;
            assert_eq!(next.unwrap().unwrap(), expected);
        }
    }
}
