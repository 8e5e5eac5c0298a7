//! Why a pod waits, node by node. The scheduler publishes only totals, so its filters are run again here.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;
use xebec_api::meta;
use xebec_scheduler_core::{
    NodeInfo, PodInfo, Profile, Snapshot,
    internal::{CachedPod, Decision, Reason},
};

use super::{pod::PodSummary, text, usage::Amounts};

/// A pod as the scheduler sees it.
pub struct PlacedPod {
    /// With its node; nothing for a pod that holds no resources.
    placed: Option<(Arc<PodInfo>, String)>,
    /// Of its labels and affinities, whose length the pod's writer decides.
    pub free_text_bytes: usize,
}

impl PlacedPod {
    /// The field selector for the pods that hold resources.
    pub const FIELDS: &str = "spec.nodeName!=,status.phase!=Succeeded,status.phase!=Failed";

    pub fn new(pod: Value) -> Self {
        let free_text_bytes = pod["metadata"]["labels"].to_string().len() + pod["spec"]["affinity"].to_string().len();
        let pod = serde_json::from_value::<CachedPod>(pod).ok().filter(CachedPod::is_bound);
        Self { placed: pod.map(|pod| (Arc::new(PodInfo::of(&pod)), pod.node_name)), free_text_bytes }
    }
}

/// The objects that the filters look at.
#[derive(Default)]
pub struct Cluster(Snapshot);

impl Cluster {
    /// The resources that [`Self::add`] takes, beside pods.
    pub const RESOURCES: [&str; 6] = [
        "nodes",
        "namespaces",
        "persistentvolumeclaims",
        "persistentvolumes",
        "storageclasses.storage.k8s.io",
        "csinodes.storage.k8s.io",
    ];

    pub fn add(&mut self, resource: &str, object: &Value) -> Result<(), serde_json::Error> {
        fn typed<'a, T: Deserialize<'a>>(object: &'a Value) -> Result<Option<Arc<T>>, serde_json::Error> {
            Ok(Some(Arc::new(T::deserialize(object)?)))
        }
        let name = meta::name(object);
        match resource {
            "nodes" => self.0.set_node(&Deserialize::deserialize(object)?),
            "namespaces" => {
                self.0.set_namespace(name, Option::deserialize(&object["metadata"]["labels"])?.unwrap_or_default())
            }
            "persistentvolumeclaims" => self.0.set_claim(meta::namespace(object), name, typed(object)?),
            "persistentvolumes" => self.0.set_volume(name, typed(object)?),
            "storageclasses.storage.k8s.io" => self.0.set_class(name, typed(object)?),
            _ => self.0.set_csi_node(name, typed(object)?),
        }
        Ok(())
    }

    pub fn place(&mut self, pod: &PlacedPod) {
        if let Some((pod, node)) = &pod.placed {
            self.0.place(pod.clone(), node);
        }
    }

    pub fn explain(&self, pod: &Value) -> Result<Explanation, serde_json::Error> {
        let requests = PodSummary::new(pod).requests;
        let profile = Profile::default();
        let pending = profile.pending(&self.0, &CachedPod::deserialize(pod)?);

        Ok(match profile.decide(&self.0, &pending) {
            Decision::Bind { node } => Explanation::Fits(node),
            Decision::Unfit(unfit) => {
                let rejections = unfit.refused.into_iter().map(|(node, reasons)| {
                    let info = self.0.node(&node);
                    let describe = |reason: &Reason| (reason.plugin(), describe(reason, pod, requests, info));
                    Rejection { reasons: reasons.iter().map(describe).collect(), node }
                });
                Explanation::Unfit(rejections.collect())
            }
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Explanation {
    /// The default profile would choose this node.
    Fits(String),
    Unfit(Vec<Rejection>),
}

#[derive(Debug, PartialEq, Eq)]
pub struct Rejection {
    pub node: String,
    /// The first plugin that rejects the node, with each of its reasons.
    pub reasons: Vec<(&'static str, String)>,
}

/// Upstream's texts are made for totals ("node(s) had ..."); these speak of one node, with its figures.
fn describe(reason: &Reason, pod: &Value, requests: Amounts, node: Option<&Arc<NodeInfo>>) -> String {
    let shortage = |what: &str, show: fn(i64) -> String, wanted: i64, has: i64, used: i64| {
        let wanted = show(wanted);
        let free = show((has - used).max(0));
        let has = show(has);
        format!("{what}: the pod requests {wanted}, and {free} of {has} is free")
    };

    // With a node affinity as well, the reason does not tell which of the two failed.
    let has_affinity = !pod["spec"]["affinity"]["nodeAffinity"].is_null();
    let selector = if has_affinity { None } else { pod["spec"]["nodeSelector"].as_object() };

    match (reason, node, selector) {
        (Reason::Resource(what), Some(node), _) if what == "Insufficient cpu" => {
            shortage(what, text::cpu, requests.milli_cpu, node.allocatable.milli_cpu, node.used.milli_cpu)
        }
        (Reason::Resource(what), Some(node), _) if what == "Insufficient memory" => {
            shortage(what, text::bytes, requests.memory_bytes, node.allocatable.memory, node.used.memory)
        }
        (Reason::Unschedulable, ..) => "The node is cordoned".to_owned(),
        (Reason::Tainted { key, value }, ..) => {
            format!("The pod does not tolerate the taint {}", format!("{key}={value}").trim_end_matches('='))
        }
        (Reason::NodeAffinity, _, Some(selector)) => {
            let labels: Vec<_> = selector.iter().map(|(key, value)| format!("{key}={}", text::plain(value))).collect();
            format!("The node's labels do not match the node selector {}", labels.join(", "))
        }
        _ => reason.to_string().replacen("node(s)", "The node", 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(uid: &str, cpu: &str, node: Option<&str>) -> Value {
        let containers = json!([{"name": "a", "resources": {"requests": {"cpu": cpu}}}]);
        json!({"metadata": {"uid": uid}, "spec": {"nodeName": node, "containers": containers}})
    }

    #[test]
    fn each_node_has_its_own_reason() {
        let mut cluster = Cluster::default();
        let taints = json!({"taints": [{"key": "gpu", "effect": "NoSchedule"}]});
        for (name, spec) in [("full", json!({})), ("off", json!({"unschedulable": true})), ("tainted", taints)] {
            let status = json!({"allocatable": {"cpu": "2", "pods": "10"}});
            cluster.add("nodes", &json!({"metadata": {"name": name}, "spec": spec, "status": status})).unwrap();
        }
        cluster.place(&PlacedPod::new(pod("1", "1500m", Some("full"))));
        let Explanation::Unfit(rejections) = cluster.explain(&pod("2", "1", None)).unwrap() else { panic!("it fits") };
        let expected = [
            "full: Insufficient cpu: the pod requests 1, and 500m of 2 is free",
            "off: The node is cordoned",
            "tainted: The pod does not tolerate the taint gpu",
        ];
        assert_eq!(
            rejections.iter().map(|one| format!("{}: {}", one.node, one.reasons[0].1)).collect::<Vec<_>>(),
            expected
        );
        assert_eq!(cluster.explain(&pod("3", "500m", None)).unwrap(), Explanation::Fits("full".into()));
    }
}
