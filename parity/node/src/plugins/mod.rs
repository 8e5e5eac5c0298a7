//! The calls that plugins get when they register, when pods start, when a container and the agent restart, and when the pods go.

mod objects;
mod recorder;
mod wire;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;

use self::{
    objects::{DRA, NAME, PODS},
    recorder::{PLUGINS, RESOURCE, Recorder},
};
use crate::{
    api::{Api, text},
    fixture::{self, CONTAINER},
    node::Node,
    port::statistics,
    report::Report,
    snapshot::Snapshot,
};

/// Calls that change nothing, and that each agent repeats in its own time.
const POLLS: [&str; 2] = ["NodeGetCapabilities", "NodeGetVolumeStats"];
/// The handle of an inline volume is `csi-` and a SHA-256 that depends on its pod's UID.
const INLINE_HANDLE_BYTES: usize = 68;

struct Comparison<'a> {
    api: &'a Api,
    nodes: &'a [Node; 2],
    recorders: [Recorder; 2],
    /// The UIDs of both nodes' objects, each with its placeholder.
    uids: Vec<(String, String)>,
}

pub(crate) async fn compare(api: &Api, nodes: &[Node; 2], report: &mut Report) -> Result<()> {
    for object in objects::shared() {
        api.apply(&object).await?;
    }
    let recorders = [Recorder::start(&nodes[0])?, Recorder::start(&nodes[1])?];
    let mut comparison = Comparison { api, nodes, recorders, uids: Vec::new() };
    comparison.step("plugins-registration", "NotifyRegistrationStatus", PLUGINS.len(), report).await?;

    comparison.start_pods().await?;
    fixture::compare("plugins-volume-stats", nodes, report, async |node| statistics::of_claims(api, node).await)
        .await?;
    comparison.step("plugins-pods", "PreStartContainer", 1, report).await?;

    for node in nodes {
        xebec_machine::process::send(node.pid(PODS[0], CONTAINER).await?, Signal::SIGKILL)?;
    }
    comparison.step("plugins-container-restart", "PreStartContainer", 1, report).await?;

    nodes.iter().try_for_each(Node::restart_agent)?;
    comparison.step("plugins-agent-restart", "NodePublishVolume", PODS.len(), report).await?;

    fixture::delete(api, &PODS).await?;
    comparison.step("plugins-deletion", "NodeUnstageVolume", 1, report).await?;
    comparison.recorders.into_iter().try_for_each(Recorder::stop)
}

impl Comparison<'_> {
    async fn start_pods(&mut self) -> Result<()> {
        for object in self.nodes.iter().flat_map(objects::of_node) {
            self.api.apply(&object).await?;
        }

        for node in self.nodes {
            for stem in PODS {
                let pod = fixture::ready(self.api, node, stem).await?;
                self.uids.push((text(&pod["metadata"]["uid"]).into(), format!("UID({stem})")));
            }
            let claim =
                self.api.get(&format!("/apis/{DRA}/namespaces/default/resourceclaims/{}", node.name_for(NAME))).await?;
            self.uids.push((text(&claim["metadata"]["uid"]).into(), "UID(claim)".into()));
        }
        Ok(())
    }

    /// Compares the calls since the last step, once the kubelet has called `method` that often.
    async fn step(&self, case: &str, method: &str, count: usize, report: &mut Report) -> Result<()> {
        fixture::until(&format!("the kubelet to call {method}"), async || {
            ensure!(self.recorders[1].count(method) >= count);
            Ok(())
        })
        .await?;
        fixture::compare(case, self.nodes, report, async |node| self.observe(case, node).await).await?;

        for recorder in &self.recorders {
            recorder.calls.lock().clear();
        }
        Ok(())
    }

    async fn observe(&self, case: &str, node: &Node) -> Result<Snapshot> {
        let recorder = &self.recorders[usize::from(node.host.name == self.nodes[1].host.name)];
        let mut calls = recorder.calls.lock().clone();
        calls.retain(|call| !POLLS.contains(&call.method.as_str()));
        for call in &mut calls {
            call.request = self.normalized(node, &call.request);
        }
        calls.sort();

        let mut snapshot = Snapshot::default();
        for call in calls {
            snapshot.add(format!("{case}.{}.{}", call.plugin, call.method), &format!("({})", call.request));
        }

        let csi_node = self.api.get(&format!("/apis/storage.k8s.io/v1/csinodes/{}", node.host.name)).await?;
        snapshot.add_json("csiNode".into(), &csi_node["spec"]);
        let status = &self.api.get(&node.path()).await?["status"];
        for list in ["capacity", "allocatable"] {
            snapshot.add_json(format!("devices.{list}"), &status[list][RESOURCE]);
        }
        Ok(snapshot)
    }

    fn normalized(&self, node: &Node, request: &str) -> String {
        let mut request = request.replace(&node.name_for(""), "-NODE");
        for (uid, placeholder) in &self.uids {
            request = request.replace(uid, placeholder);
        }
        match request.find("csi-").and_then(|start| request.get(start..start + INLINE_HANDLE_BYTES)) {
            Some(handle) => request.replace(handle, "INLINE"),
            None => request,
        }
    }
}
