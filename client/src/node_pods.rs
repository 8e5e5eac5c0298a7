//! A kubelet's pods, read in protobuf: the API server then sends the bytes that it has stored, and prints no JSON.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use xebec_api::codec;

use crate::{Cache, typed_protobuf::decode, write_undecoded};

/// The pods that are bound to `node`.
pub fn watch_node_pods(client: Client, node: &str, stop: CancellationToken) -> Cache<Pod> {
    Cache::builder(Api::all(client)).fields(&format!("spec.nodeName={node}")).protobuf(decode).start(stop)
}

/// Sends a strategic merge patch to a pod's status. Returns the stored pod.
pub async fn patch_pod_status(api: &Api<Pod>, name: &str, patch: Value) -> kube::Result<Pod> {
    let pods = kube::core::Request::new(api.resource_url());
    let request = pods.patch_subresource("status", name, &PatchParams::default(), &Patch::Strategic(patch));
    let body =
        write_undecoded(&api.clone().into_client(), request.map_err(kube::Error::BuildRequest)?).await?.into_body();

    if body.starts_with(codec::MAGIC) {
        decode(&body).map_err(|error| kube::Error::Service(error.into()))
    } else {
        serde_json::from_str(&String::from_utf8_lossy(&body)).map_err(kube::Error::SerdeError)
    }
}
