//! The network fields of all Nodes, this one's included (ADR 0110).

use http::{HeaderValue, Request};
use k8s_openapi::api::core::v1::Node;
use kube::{Api, client::Body};
use tokio_util::sync::CancellationToken;
use xebec_api::typed::node_network;
use xebec_client::Cache;

/// Starts the watch. It projects the Nodes itself too, since an older or a stock API server sends them whole.
pub(crate) fn watch(client: kube::Client, stop: CancellationToken) -> Cache<Node> {
    Cache::builder(Api::<Node>::all(projecting(client))).transform(node_network::project).start(stop)
}

/// A client on the same connection whose requests ask for the projection.
pub(crate) fn projecting(client: kube::Client) -> kube::Client {
    let service = tower::service_fn(move |mut request: Request<Body>| {
        request.headers_mut().insert(node_network::HEADER, HeaderValue::from_static(node_network::NAME));
        let client = client.clone();
        async move { client.send(request).await }
    });
    kube::Client::new(service, "default")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake_api::FakeApi;

    #[tokio::test]
    async fn whole_nodes_from_a_server_without_projections_are_not_kept() {
        let (api, client) = FakeApi::start();
        let node = json!({"metadata": {"name": "n"}, "spec": {"podCIDR": "10.244.0.0/24", "unschedulable": true}});
        let list = json!({"metadata": {"resourceVersion": "1"}, "items": [node]});
        api.lock().objects.insert("/api/v1/nodes".into(), list);

        let peers = watch(client, CancellationToken::new());
        peers.synced().await;
        assert_eq!(json!(peers.list()[0].spec), json!({"podCIDR": "10.244.0.0/24"}));
    }
}
