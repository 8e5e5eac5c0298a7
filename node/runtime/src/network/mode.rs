//! The mode of the pod network: the node's own flag, or with `auto` the cluster's choice (ADR 199).

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use tokio_util::sync::CancellationToken;
use xebec_api::typed::pod_network::{AUTO, CONFIG_MAP, MODE_KEY, NAMESPACE};
use xebec_client::{Cache, ObjectKey};
use xebec_node_core::pod_network::Mode;

/// The ConfigMap with the cluster's choice. Only a node with `auto` watches it.
pub(crate) fn watch(own: Mode, client: kube::Client, stop: CancellationToken) -> Cache<ConfigMap> {
    if own != Mode::Auto {
        return Cache::fixed(Vec::new());
    }
    Cache::builder(Api::namespaced(client, NAMESPACE)).fields(&format!("metadata.name={CONFIG_MAP}")).start(stop)
}

pub(crate) fn effective(own: Mode, choice: &Cache<ConfigMap>) -> Mode {
    let Some(recorded) = choice.get(&ObjectKey::new(NAMESPACE, CONFIG_MAP)) else { return own };

    // Routes fail on many networks, so a misspelt mode does not choose them.
    let mode = recorded.data.as_ref().and_then(|data| data.get(MODE_KEY));
    if own == Mode::Auto && mode.is_none_or(|mode| mode != AUTO) { Mode::Vxlan } else { own }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
