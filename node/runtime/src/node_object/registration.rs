//! Creates the Node, or gives an existing one its labels and annotations.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, NodeSpec, NodeStatus, Taint};
use kube::{
    ResourceExt as _,
    api::{ObjectMeta, Patch, PatchParams, PostParams},
};
use serde_json::json;
use xebec_api::{NEWEST_RELEASE_ANNOTATION, Release, typed::enums::TaintEffect};
use xebec_client::{ObjectKey, error_text::with_causes, failure};

use super::{NodeUpdater, RETRY};
use crate::machine;

/// The annotation that tells a cloud controller the value of `--node-ip`.
const PROVIDED_IP: &str = "alpha.kubernetes.io/provided-node-ip";
/// The annotation without which no controller attaches volumes to a node.
const ATTACH_DETACH: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
/// The taint that a cloud controller removes from a Node that it has initialized.
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized=true:NoSchedule";

/// Parses `key=value:effect`.
pub fn parse_taint(text: &str) -> Result<Taint, String> {
    let (rest, effect) = text.rsplit_once(':').ok_or_else(|| format!("{text:?} is not key=value:effect"))?;
    if TaintEffect::parse(effect).is_none() {
        return Err(format!("invalid taint effect {effect:?}; use NoSchedule, PreferNoSchedule or NoExecute"));
    }
    let (key, value) = rest.split_once('=').map_or((rest, None), |(key, value)| (key, Some(value.to_owned())));
    Ok(Taint { key: key.to_owned(), value, effect: effect.to_owned(), time_added: None })
}

impl NodeUpdater {
    /// Nearly every add-on selects its nodes by these two labels, so a kubelet keeps them.
    pub(super) async fn restore_labels(&self) {
        let Some(node) = self.nodes.get(&ObjectKey::cluster(self.config.name.clone())) else { return };
        let wanted = BTreeMap::from([("kubernetes.io/os", "linux"), ("kubernetes.io/arch", machine::architecture())]);
        if wanted.iter().all(|(key, value)| node.labels().get(*key).is_some_and(|found| found == value)) {
            return;
        }

        let patch = Patch::Merge(json!({"metadata": {"labels": wanted}}));
        if let Err(error) = self.api().patch(&self.config.name, &PatchParams::default(), &patch).await {
            tracing::warn!(error = with_causes(&error), "failed to update node labels; retrying");
        }
    }

    pub(super) async fn register(&self) {
        let labels = [
            ("kubernetes.io/hostname", self.config.name.as_str()),
            ("kubernetes.io/os", "linux"),
            ("kubernetes.io/arch", machine::architecture()),
            ("beta.kubernetes.io/os", "linux"),
            ("beta.kubernetes.io/arch", machine::architecture()),
        ];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));

        let provided = self.config.external_cloud.then(|| (PROVIDED_IP.to_owned(), self.config.ip.to_string()));
        let annotations = [
            (ATTACH_DETACH.to_owned(), "true".to_owned()),
            (NEWEST_RELEASE_ANNOTATION.to_owned(), Release::NEWEST.to_string()),
        ];
        let mut node = Node {
            metadata: ObjectMeta {
                name: Some(self.config.name.clone()),
                annotations: Some(provided.into_iter().chain(annotations).collect()),
                labels: Some(labels.into_iter().chain(self.config.labels.iter().cloned()).collect()),
                ..Default::default()
            },
            spec: Some(spec(&self.config.taints, self.config.provider_id.clone(), self.config.external_cloud)),
            status: None,
        };

        loop {
            let volumes_in_use = self.completed_disks(None);
            node.status = Some(NodeStatus { volumes_in_use, ..self.status(&NodeStatus::default()).await });
            match self.api().create(&PostParams::default(), &node).await {
                Ok(_) => {
                    tracing::info!(node = self.config.name, "node registered");
                    return;
                }
                Err(error) if failure::is_already_exists(&error) => {
                    let patch =
                        json!({"metadata": {"labels": node.metadata.labels, "annotations": node.metadata.annotations}});
                    match self.api().patch(&self.config.name, &PatchParams::default(), &Patch::Merge(patch)).await {
                        Ok(_) => return,
                        Err(error) => {
                            tracing::warn!(error = with_causes(&error), "failed to update node labels; retrying")
                        }
                    }
                }
                Err(error) => tracing::warn!(error = with_causes(&error), "failed to register the node; retrying"),
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

fn spec(taints: &[Taint], provider_id: Option<String>, external_cloud: bool) -> NodeSpec {
    let uninitialized = if external_cloud { parse_taint(UNINITIALIZED).ok() } else { None };
    let taints: Vec<Taint> = taints.iter().cloned().chain(uninitialized).collect();
    NodeSpec { taints: Some(taints).filter(|taints| !taints.is_empty()), provider_id, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taints_are_parsed() {
        let taint = parse_taint("a/b=c:NoSchedule").unwrap();
        assert_eq!(
            (taint.key.as_str(), taint.value.as_deref(), taint.effect.as_str()),
            ("a/b", Some("c"), "NoSchedule")
        );
        assert_eq!(parse_taint("k:NoExecute").unwrap().value, None);
        assert!(parse_taint("k=v").is_err() && parse_taint("k:Never").is_err());
    }

    #[test]
    fn a_node_of_an_external_cloud_registers_as_uninitialized() {
        let taint =
            json!({"key": "node.cloudprovider.kubernetes.io/uninitialized", "value": "true", "effect": "NoSchedule"});
        assert_eq!(json!(spec(&[], Some("c://1".into()), true)), json!({"providerID": "c://1", "taints": [taint]}));
        assert_eq!(spec(&[], None, false), NodeSpec::default());
    }
}
