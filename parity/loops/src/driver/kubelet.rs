//! What the kubelets write.

use std::{net::Ipv4Addr, sync::Arc};

use serde_json::{Value, json};
use xebec_api::{Status, meta, time};
use xebec_apiserver_core::patch::PatchType;

use super::{Driver, has_condition, has_ended, is_deleting, nth, without_grace};
use crate::{
    api::Writer,
    scenario::{PodEvent, objects::BROKEN_IMAGE},
};

/// The exit code of a container that SIGKILL ended.
const KILLED: i32 = 137;
/// Longer than an autoscaler's initial readiness delay, which the two sides' clocks would otherwise judge differently.
const START_DURATION: jiff::SignedDuration = jiff::SignedDuration::from_secs(60);

enum State {
    Running { ready: bool, restarted: bool },
    Exited(i32),
}

impl Driver {
    /// From now on no pod hangs or is unready.
    pub fn heal_pods(&mut self) {
        self.hung.clear();
        self.unready.clear();
    }

    fn pods_with_a_kubelet(&self, writer: &Writer<'_>) -> Vec<Arc<Value>> {
        let mut pods = self.sorted("Pod");
        pods.retain(|pod| {
            let node = meta::str_at(pod, &["spec", "nodeName"]);
            self.objects.get("Node", node).is_some() && !writer.store.silent_nodes.contains(node)
        });
        pods
    }

    fn should_be_ready(&self, pod: &Value) -> bool {
        pod["spec"]["containers"][0]["image"] != BROKEN_IMAGE && !self.unready.contains(meta::uid(pod))
    }

    pub(super) fn sync_pods(&self, writer: &mut Writer<'_>) -> Result<(), Status> {
        for pod in self.pods_with_a_kubelet(writer) {
            if self.hung.contains(meta::uid(&pod)) {
                continue;
            }

            let ready = self.should_be_ready(&pod);
            if is_deleting(&pod) {
                let stopped = if has_ended(&pod) { pod } else { report(writer, &pod, &State::Exited(KILLED))? };
                writer.delete(&stopped, &without_grace())?;
            } else if pod["status"]["phase"] == "Pending" || (!has_ended(&pod) && has_condition(&pod, "Ready") != ready)
            {
                report(writer, &pod, &State::Running { ready, restarted: false })?;
            }
        }
        Ok(())
    }

    pub(super) fn pod_event(&mut self, writer: &mut Writer<'_>, index: usize, event: PodEvent) -> Result<(), Status> {
        let mut pods = self.pods_with_a_kubelet(writer);
        pods.retain(|pod| !has_ended(pod));
        let pod = nth(&pods, index)?;
        let uid = meta::uid(&pod).to_owned();

        match event {
            PodEvent::Exits(code) => return report(writer, &pod, &State::Exited(code)).map(drop),
            PodEvent::Hangs => {
                self.hung.insert(uid);
                return Ok(());
            }
            PodEvent::TurnsUnready => {
                self.unready.insert(uid);
            }
            PodEvent::Recovers => {
                self.hung.remove(&uid);
                self.unready.remove(&uid);
            }
            PodEvent::Restarts => {}
        }

        let state = State::Running { ready: self.should_be_ready(&pod), restarted: event == PodEvent::Restarts };
        report(writer, &pod, &state).map(drop)
    }
}

fn report(writer: &mut Writer<'_>, pod: &Arc<Value>, state: &State) -> Result<Arc<Value>, Status> {
    let now = time::format_time(writer.store.now());
    let ready = matches!(state, State::Running { ready: true, .. });
    let restarts = pod["status"]["containerStatuses"][0]["restartCount"].as_i64().unwrap_or(0)
        + i64::from(matches!(state, State::Running { restarted: true, .. }));
    let (phase, container_state) = match state {
        State::Running { .. } => ("Running", json!({"running": {}})),
        State::Exited(code) => (
            if *code == 0 { "Succeeded" } else { "Failed" },
            json!({"terminated": {"exitCode": code, "finishedAt": now}}),
        ),
    };

    let container = json!({"name": "main", "ready": ready, "restartCount": restarts, "state": container_state});
    let mut status = json!({"phase": phase, "containerStatuses": [container]});
    let is_first = pod["status"]["startTime"].is_null();
    if is_first {
        let number: u32 = meta::resource_version(pod).parse().unwrap_or(0);
        let address = Ipv4Addr::from(Ipv4Addr::new(10, 128, 0, 0).to_bits() + number);
        status["startTime"] = json!(time::format_time(writer.store.now() - START_DURATION));
        status["podIP"] = json!(address);
        status["podIPs"] = json!([{"ip": address}]);
    }
    if is_first || ready != has_condition(pod, "Ready") {
        let value = if ready { "True" } else { "False" };
        status["conditions"] = json!([{"type": "Ready", "status": value, "lastTransitionTime": now}]);
    }
    writer.patch(pod, "status", PatchType::Strategic, &json!({"status": status}))
}
