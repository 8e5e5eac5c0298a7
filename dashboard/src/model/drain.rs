//! Which pods a drain evicts, by the filters of `kubectl drain --ignore-daemonsets`.

use serde_json::Value;
use xebec_api::{meta, typed::enums::PodPhase};

/// What the user has agreed to lose.
#[derive(Clone, Copy, Debug, Default)]
pub struct Consent {
    /// Pods that no controller would replace.
    pub unmanaged: bool,
    /// The contents of emptyDir volumes.
    pub empty_dirs: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Evict,
    /// It belongs to the node, or is going already.
    Skip,
    /// The drain does not begin, for this reason.
    Reject(&'static str),
}

pub fn decide(pod: &Value, consent: Consent) -> Decision {
    let controller = meta::controller_of(pod);
    let has_empty_dir = meta::list_at(pod, &["spec", "volumes"]).iter().any(|volume| volume["emptyDir"].is_object());
    if meta::deletion_timestamp(pod).is_some() || meta::annotation(pod, "kubernetes.io/config.mirror").is_some() {
        Decision::Skip
    } else if PodPhase::parse(meta::str_at(pod, &["status", "phase"])).is_some_and(PodPhase::is_terminal) {
        Decision::Evict
    } else if controller.is_some_and(|owner| owner.kind == "DaemonSet") {
        Decision::Skip
    } else if controller.is_none() && !consent.unmanaged {
        Decision::Reject("has no controller")
    } else if has_empty_dir && !consent.empty_dirs {
        Decision::Reject("has an emptyDir volume")
    } else {
        Decision::Evict
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn nothing_is_lost_without_consent() {
        let pod = |kind: &str, volumes| {
            let owners = json!([{"kind": kind, "controller": !kind.is_empty()}]);
            json!({"metadata": {"ownerReferences": owners}, "spec": {"volumes": volumes}})
        };
        let all = Consent { unmanaged: true, empty_dirs: true };
        for (pod, without, with) in [
            (pod("ReplicaSet", json!([])), Decision::Evict, Decision::Evict),
            (pod("DaemonSet", json!([])), Decision::Skip, Decision::Skip),
            (pod("", json!([])), Decision::Reject("has no controller"), Decision::Evict),
            (pod("Job", json!([{"emptyDir": {}}])), Decision::Reject("has an emptyDir volume"), Decision::Evict),
        ] {
            assert_eq!((decide(&pod, Consent::default()), decide(&pod, all)), (without, with), "{pod}");
        }
    }
}
