//! When the Node's status is written: after a change, after another writer has contradicted it, and every few minutes.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeStatus};
use kube::api::{Api, GetParams, Patch, PatchParams};
use serde_json::{Value, json};
use tokio::sync::Notify;
use xebec_api::typed::enums::{ConditionStatus, NodeConditionType};
use xebec_client::{ObjectKey, error_text::with_causes, failure, jitter};
use xebec_node_core::declared_features::Declaration;

use super::{CHECK_PERIOD, JITTER, NodeUpdater};

/// An unchanged status is written this often all the same (upstream's `nodeStatusReportFrequency`).
pub(super) const STATUS_REPORT_PERIOD: Duration = Duration::from_secs(300);
/// Time between two checks of a Node that is not ready.
const CHECK_PERIOD_UNREADY: Duration = Duration::from_millis(500);

impl NodeUpdater {
    pub(super) async fn keep_status(&self) {
        let mut written = match self.api().get(&self.config.name).await {
            Ok(node) => node.status.unwrap_or_default(),
            Err(_) => NodeStatus::default(),
        };
        let mut reported = None;
        // The last write as the API server has stored it, with its defaults and canonical quantities.
        let mut accepted = NodeStatus::default();
        let marked_unknown = self.marked_unknown();
        let mut state = self.config.state.clone();
        let key = ObjectKey::cluster(self.config.name.clone());
        let mut is_settled = false;
        let mut declaration = Declaration::default();

        loop {
            // Controllers set an unreachable node's conditions to Unknown, and only the node resets them. While all is well the
            // watch shows that, and an idle node sends nothing but its heartbeat.
            let (stored, is_answered) = match self.nodes.get(&key).filter(|_| is_settled) {
                Some(watched) => (watched.status.clone(), true),
                None => {
                    let answer = self.api().get_with(&self.config.name, &GetParams::any()).await;
                    let is_answered = answer.is_ok();
                    (answer.ok().and_then(|node| node.status), is_answered)
                }
            };
            let lacks_features = stored.as_ref().is_some_and(|stored| {
                let release = *self.cluster_release.lock();
                let gate = *self.keeps_declared_features.lock();
                let is_stored =
                    stored.declared_features.as_deref().unwrap_or_default() == self.config.declared_features;
                declaration.take_write(release, gate, is_stored)
            });
            let is_overwritten = stored
                .as_ref()
                .is_some_and(|stored| self.own_part(stored, &written) != self.own_part(&accepted, &written));
            let volumes_in_use = self.completed_disks(stored.as_ref());
            if let Some(stored) = stored.filter(|stored| contradicts(stored, &written)) {
                written = stored;
            }

            let status = self.status(&written).await;
            let ready = status
                .conditions
                .iter()
                .flatten()
                .any(|found| NodeConditionType::Ready.is(&found.type_) && ConditionStatus::True.is(&found.status));
            let due = reported.is_none_or(|at: tokio::time::Instant| at.elapsed() >= STATUS_REPORT_PERIOD);
            let must_write =
                due || is_overwritten || lacks_features || without_heartbeats(&status) != without_heartbeats(&written);
            // The watch may lag behind a write, or have failed with it.
            is_settled = ready && is_answered && !must_write;
            if must_write {
                let with_disks = NodeStatus { volumes_in_use, ..status.clone() };
                match self.client.send(|client| self.write_status(client, &with_disks)).await {
                    Ok(node) => {
                        accepted = node.status.unwrap_or_default();
                        written = status;
                        reported = Some(tokio::time::Instant::now());
                    }
                    // Registering again would undo the deletion, and lose the Node's cordon.
                    Err(error) if failure::is_not_found(&error) => {
                        tracing::error!("the Node was deleted; restart the agent to register it again");
                        tokio::time::sleep(CHECK_PERIOD).await;
                    }
                    Err(error) => tracing::warn!(error = with_causes(&error), "failed to update node status; retrying"),
                }
            }

            self.restore_labels().await;

            let pause = if ready && is_answered { CHECK_PERIOD } else { CHECK_PERIOD_UNREADY };
            tokio::select! {
                () = tokio::time::sleep(jitter(pause, JITTER)) => {}
                () = marked_unknown.notified() => {}
                Ok(()) = state.changed() => {}
            }
        }
    }

    /// `volumesInUse`, if the stored list lacks a mounted disk. The controller believes a ready Node, and would detach that disk from one
    /// that was created again.
    pub(super) fn completed_disks(&self, stored: Option<&NodeStatus>) -> Option<Vec<String>> {
        let mut listed = stored.and_then(|stored| stored.volumes_in_use.clone()).unwrap_or_default();
        let mut missing = self.config.volumes.disks_in_use();
        missing.retain(|disk| !listed.contains(disk));
        if missing.is_empty() {
            return None;
        }

        listed.append(&mut missing);
        Some(listed)
    }

    /// What `status` has in the fields that this agent has `written`.
    fn own_part(&self, status: &NodeStatus, written: &NodeStatus) -> NodeStatus {
        let mut own = without_heartbeats(status);
        // The cache keeps no images.
        own.images = None;
        if self.config.external_cloud {
            own.addresses = None;
        }

        let is_written =
            |found: &NodeCondition| written.conditions.iter().flatten().any(|ours| ours.type_ == found.type_);
        own.conditions.get_or_insert_default().retain(is_written);
        for (found, ours) in [(&mut own.capacity, &written.capacity), (&mut own.allocatable, &written.allocatable)] {
            found.get_or_insert_default().retain(|name, _| ours.as_ref().is_some_and(|ours| ours.contains_key(name)));
        }
        own
    }

    async fn write_status(&self, client: kube::Client, status: &NodeStatus) -> Result<Node, kube::Error> {
        let patch = Patch::Strategic(self.status_patch(status));
        Api::all(client).patch_status(&self.config.name, &PatchParams::default(), &patch).await
    }

    fn status_patch(&self, status: &NodeStatus) -> Value {
        let mut patch = json!({"status": status});
        if self.config.external_cloud {
            patch["status"].as_object_mut().map(|status| status.remove("addresses"));
        } else if let Some(addresses) = patch["status"]["addresses"].as_array_mut() {
            // The list's merge key is the type, which a dual-stack node has twice.
            addresses.push(json!({"$patch": "replace"}));
        }
        for name in self.withdrawn() {
            patch["status"]["allocatable"][name] = Value::Null;
        }

        patch
    }

    /// Notified when the node lifecycle controller sets this node's conditions to Unknown.
    fn marked_unknown(&self) -> Arc<Notify> {
        let marked = Arc::new(Notify::new());
        let wake = Arc::clone(&marked);
        let name = self.config.name.clone();
        self.nodes.on_change(move |change| {
            if change.key.name != name {
                return;
            }

            let status = change.new.as_ref().and_then(|node| node.status.as_ref());
            if status.is_some_and(|status| {
                status.conditions.iter().flatten().any(|found| ConditionStatus::Unknown.is(&found.status))
            }) {
                wake.notify_one();
            }
        });
        marked
    }
}

/// Whether the Node's conditions differ from those that this agent wrote.
fn contradicts(stored: &NodeStatus, written: &NodeStatus) -> bool {
    let stored = |type_: &str| stored.conditions.iter().flatten().find(|condition| condition.type_ == type_);
    let is_other = |ours: &NodeCondition| stored(&ours.type_).is_some_and(|theirs| theirs.status != ours.status);
    written.conditions.iter().flatten().any(is_other)
}

/// The status for comparison: without heartbeat times, other writers' fields, and the one that may be dropped.
fn without_heartbeats(status: &NodeStatus) -> NodeStatus {
    let mut status = NodeStatus {
        volumes_attached: None,
        volumes_in_use: None,
        config: None,
        declared_features: None,
        ..status.clone()
    };
    for condition in status.conditions.iter_mut().flatten() {
        condition.last_heartbeat_time = None;
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_notices_that_it_was_called_silent() {
        let status = |ready: &str| {
            let ready = NodeCondition { type_: "Ready".into(), status: ready.into(), ..Default::default() };
            NodeStatus { conditions: Some(vec![ready]), ..Default::default() }
        };
        assert!(contradicts(&status("Unknown"), &status("True")));
        assert!(!contradicts(&status("True"), &status("True")));
        assert!(!contradicts(&NodeStatus::default(), &status("True")));
    }
}
