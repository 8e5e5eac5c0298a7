//! Seeded pods. Their containers write their starts, stops and hooks to `/journal/log`, and exit on a signal.

mod container;
mod volumes;

use std::path::Path;

use serde_json::{Value, json};
use xebec_store_rng::SeededRng;

use self::container::Role;
pub(crate) use self::volumes::{HOST_DIRS, config_objects};

/// Keeps a deleted pod's last status for the comparison.
const FINALIZER: &str = "xebec.local/parity";

/// What differs between the two pods of a seed.
pub(crate) struct Target<'a> {
    pub(crate) name: &'a str,
    pub(crate) node: &'a str,
    /// Has the [`HOST_DIRS`].
    pub(crate) dir: &'a Path,
}

struct Generator<'a> {
    rng: SeededRng,
    target: &'a Target<'a>,
    volumes: Vec<Value>,
    is_guaranteed: bool,
    /// Unique on the node, for the host's network.
    next_port: u64,
}

/// The objects that a pod needs, and last the pod.
pub(crate) fn objects(seed: u64, target: &Target<'_>) -> Vec<Value> {
    let mut rng = SeededRng::new(seed);
    let is_guaranteed = rng.percent(15);
    let mut generator =
        Generator { rng, target, volumes: Vec::new(), is_guaranteed, next_port: 12_000 + seed % 1000 * 8 };
    generator.choose_volumes();

    let mut objects = config_objects(target.name, 1);
    objects.extend(generator.claim());
    let metadata = json!({"name": target.name, "finalizers": [FINALIZER], "labels": {"app": "parity"}, "annotations": {"note": "a \"b\"\nc"}});
    objects.push(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": generator.spec()}));
    objects
}

impl Generator<'_> {
    /// `choices` has a list of values for each field. Each field is set with a chance of `percent`.
    fn vary(&mut self, object: &mut Value, percent: u64, choices: &Value) {
        for (field, values) in choices.as_object().into_iter().flatten() {
            if self.rng.percent(percent) {
                object[field] = self.rng.pick(crate::api::items(values)).clone();
            }
        }
    }

    fn some_of(&mut self, percent: u64, choices: &Value) -> Vec<Value> {
        let mut chosen = crate::api::items(choices).to_vec();
        chosen.retain(|_| self.rng.percent(percent));
        chosen
    }

    fn spec(&mut self) -> Value {
        let mut spec = json!({"nodeName": self.target.node, "terminationGracePeriodSeconds": 60, "securityContext": self.pod_security()});
        self.vary(&mut spec, 45, &json!({"restartPolicy": ["OnFailure", "Never"]}));
        let fields = json!({
            "automountServiceAccountToken": [false],
            "enableServiceLinks": [false],
            "shareProcessNamespace": [true],
            "hostAliases": [[{"ip": "192.0.2.7", "hostnames": ["a.test", "b.test"]}]],
            "dnsPolicy": ["Default", "ClusterFirstWithHostNet"],
            "dnsConfig": [{"searches": ["corp.test"], "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]}, {"nameservers": ["192.0.2.53"]}],
            "hostname": ["named"],
            "subdomain": ["sub"],
        });
        self.vary(&mut spec, 20, &fields);

        // Some of these exclude each other.
        match self.rng.below(14) {
            0 => spec["hostNetwork"] = json!(true),
            1 => spec["setHostnameAsFQDN"] = json!(true),
            2 => spec["hostnameOverride"] = json!("other.test"),
            3 => {
                spec["securityContext"]["sysctls"] =
                    json!([{"name": "net.ipv4.ip_unprivileged_port_start", "value": "80"}])
            }
            4 => spec["readinessGates"] = json!([{"conditionType": "xebec.local/gate"}]),
            5 => spec["priorityClassName"] = json!("system-node-critical"),
            _ => {}
        }

        let mut init_containers = Vec::new();
        for index in 0..*self.rng.pick(&[0, 0, 0, 1, 1, 2, 3]) {
            let role = *self.rng.pick(&[Role::Init, Role::Sidecar]);
            init_containers.push(self.container(role, index));
        }
        spec["initContainers"] = init_containers.into();
        spec["containers"] = (0..*self.rng.pick(&[1, 1, 2])).map(|index| self.container(Role::Main, index)).collect();

        let journal = json!({"name": "journal", "hostPath": {"path": self.target.dir.join("journal")}});
        spec["volumes"] = self.volumes.iter().cloned().chain([journal]).collect();
        spec
    }

    fn pod_security(&mut self) -> Value {
        let mut context = json!({});
        let fields = json!({
            "runAsUser": [1000, 65534],
            "runAsGroup": [3000],
            "fsGroup": [2000],
            "fsGroupChangePolicy": ["OnRootMismatch", "Always"],
            "supplementalGroups": [[4000, 4001]],
            "seccompProfile": [{"type": "RuntimeDefault"}, {"type": "Unconfined"}],
        });
        self.vary(&mut context, 30, &fields);

        // containerd starts no sandbox with a group and no user.
        if context["runAsGroup"].is_number() && context["runAsUser"].is_null() {
            context["runAsUser"] = json!(0);
        }
        context
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_both_nodes_the_same_pod() {
        let on = |seed, node| json!(objects(seed, &Target { name: "p", node, dir: Path::new("/d") })).to_string();
        for seed in 0..20 {
            assert_eq!(on(seed, "first-node").replace("first-node", "second-node"), on(seed, "second-node"));
            assert_ne!(on(seed, "first-node"), on(seed + 1, "first-node"));
        }
    }
}
