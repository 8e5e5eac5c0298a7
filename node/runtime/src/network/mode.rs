//! The mode of the pod network: the node's own flag, or with `auto` the cluster's choice (ADR 199).

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use tokio_util::sync::CancellationToken;
use xebec_api::typed::pod_network::{CONFIG_MAP, NAMESPACE};
use xebec_client::{Cache, ObjectKey};
use xebec_node_core::pod_network::{Mode, chooses_vxlan};

/// The ConfigMap with the cluster's choice. Only a node with `auto` watches it.
pub(crate) fn watch(own: Mode, client: kube::Client, stop: CancellationToken) -> Cache<ConfigMap> {
    if own != Mode::Auto {
        return Cache::fixed(Vec::new());
    }
    Cache::builder(Api::namespaced(client, NAMESPACE)).fields(&format!("metadata.name={CONFIG_MAP}")).start(stop)
}

pub(crate) fn effective(own: Mode, choice: &Cache<ConfigMap>) -> Mode {
    let is_vxlan = choice.get(&ObjectKey::new(NAMESPACE, CONFIG_MAP)).is_some_and(|map| chooses_vxlan(&map));
    if own == Mode::Auto && is_vxlan { Mode::Vxlan } else { own }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use xebec_api::typed::pod_network::{AUTO, MODE_KEY};

    use super::*;

    #[test]
    fn only_auto_follows_the_cluster() {
        let choice = |mode: &str| {
            let map = json!({"metadata": {"namespace": NAMESPACE, "name": CONFIG_MAP}, "data": {MODE_KEY: mode}});
            Cache::fixed(vec![serde_json::from_value(map).unwrap()])
        };
        let vxlan = choice("vxlan");

        assert_eq!(effective(Mode::Auto, &choice(AUTO)), Mode::Auto);
        assert_eq!(effective(Mode::Auto, &choice("VXLAN")), Mode::Vxlan);
        assert_eq!(effective(Mode::Auto, &vxlan), Mode::Vxlan);
        assert_eq!(effective(Mode::Cloud, &vxlan), Mode::Cloud);
        assert_eq!(effective(Mode::Auto, &Cache::fixed(Vec::new())), Mode::Auto);
    }
}
