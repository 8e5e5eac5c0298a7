//! The run's databases, and what an operator does to them. Each is a Deployment of one pod, and a claim of the same name.
//!
//! A database that is replaced keeps its name, which is what could lead a pod to a foreign directory, and gets a new ID.

use std::cell::Cell;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use xebec_chaos_core::data::Event;
use xebec_cluster::images::BUSYBOX_IMAGE;

use super::{
    api::Api,
    disks::{DRIVER, Disks},
};

pub(super) const NODES: [&str; 2] = ["n1", "n2"];
/// One for each node.
pub(super) const LOCAL: [&str; 2] = ["local-1", "local-2"];
/// On CSI disks. Each begins on its own node.
pub(super) const ON_DISKS: [&str; 2] = ["disk-1", "disk-2"];

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const VOLUMES: &str = "/api/v1/persistentvolumes";
const PODS: &str = "/api/v1/namespaces/default/pods";
const HOSTNAME: &str = "kubernetes.io/hostname";
/// A database ignores SIGTERM, and so writes on beside its successor for this long.
const GRACE_PERIOD_SECONDS: u32 = 2;

pub(super) struct Databases<'run> {
    api: &'run Api,
    disks: &'run Disks,
    created: Cell<u32>,
}

/// A database as the cluster has it now. A restore brings earlier ones back.
pub(super) struct Current {
    id: String,
    pub(super) node: String,
}

impl<'run> Databases<'run> {
    pub(super) fn deploy(api: &'run Api, disks: &'run Disks) -> Result<Self> {
        let databases = Self { api, disks, created: Cell::new(0) };
        for names in [LOCAL, ON_DISKS] {
            for (name, node) in names.into_iter().zip(NODES) {
                databases.create(name, node)?;
            }
        }
        Ok(databases)
    }

    pub(super) fn current(&self, name: &str) -> Result<Current> {
        let deployment = self.api.get(&format!("{DEPLOYMENTS}/{name}"))?;
        let pod = &deployment["spec"]["template"]["spec"];
        Ok(Current { id: text(&pod["containers"][0]["env"][0]["value"])?, node: text(&pod["nodeSelector"][HOSTNAME])? })
    }

    /// Deletes a database with its claim, and creates a new one of the same name.
    pub(super) fn replace(&self, name: &str) -> Result<()> {
        let node = self.current(name)?.node;
        let claim = format!("{CLAIMS}/{name}");
        self.api.delete(&format!("{DEPLOYMENTS}/{name}"))?;
        self.api.delete(&claim)?;
        self.api.wait_until_gone(&claim)?;

        if ON_DISKS.contains(&name) {
            let volume = format!("{VOLUMES}/{name}");
            self.api.delete(&volume)?;
            self.api.wait_until_gone(&volume)?;
        }
        self.create(name, &node)
    }

    /// Sends a database on a disk to the other node. Its new pod is created while the old one still runs.
    pub(super) fn move_away(&self, name: &str) -> Result<()> {
        let node = self.current(name)?.node;
        let other = if node == NODES[0] { NODES[1] } else { NODES[0] };
        let change = json!({"spec": {"template": {"spec": {"nodeSelector": {HOSTNAME: other}}}}});
        self.api.patch(&format!("{DEPLOYMENTS}/{name}"), &change)
    }

    pub(super) fn restart(&self, name: &str) -> Result<()> {
        self.api.delete(&pods_of(name))
    }

    /// As `kubectl delete --force`: the objects go, whether or not the containers have stopped.
    pub(super) fn force_delete_pods(&self, name: &str, node: &str) -> Result<()> {
        self.api.delete(&format!("{}&fieldSelector=spec.nodeName%3D{node}&gracePeriodSeconds=0", pods_of(name)))
    }

    /// Removes the PersistentVolume past its finalizers, as people do to change an immutable field. Returns its manifest.
    pub(super) fn remove_volume(&self, name: &str) -> Result<Value> {
        let path = format!("{VOLUMES}/{}", self.volume_name(name)?);
        let volume = self.api.get(&path)?;
        self.api.delete(&path)?;
        self.api.patch_if_present(&path, &json!({"metadata": {"finalizers": null}}))?;
        self.api.wait_until_gone(&path)?;

        let metadata = json!({"name": volume["metadata"]["name"], "annotations": volume["metadata"]["annotations"]});
        Ok(json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": volume["spec"]}))
    }

    pub(super) fn create_volume(&self, manifest: &Value) -> Result<()> {
        self.api.create(VOLUMES, manifest)
    }

    /// Deletes the claim of a local database whose node is off, and rescues the released volume as `docs/storage.md` says.
    pub(super) fn delete_and_rescue(&self, name: &str) -> Result<()> {
        let Current { id, node } = self.current(name)?;
        let volume_name = self.volume_name(name)?;
        let volume = format!("{VOLUMES}/{volume_name}");
        let claim = format!("{CLAIMS}/{name}");

        self.api.delete(&format!("{DEPLOYMENTS}/{name}"))?;
        self.api.delete(&claim)?;
        self.api.until("the claim is gone", || {
            self.force_delete_pods(name, &node)?;
            self.api.require_gone(&claim)
        })?;
        self.wait_for_phase(&volume, "Released")?;

        let reserved = json!({"uid": null, "resourceVersion": null});
        self.api.patch(&volume, &json!({"spec": {"persistentVolumeReclaimPolicy": "Retain", "claimRef": reserved}}))?;
        self.create_claim(name, json!({"volumeName": volume_name}))?;
        self.wait_for_phase(&claim, "Bound")?;

        self.api.patch(&volume, &json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}}))?;
        self.api.create(DEPLOYMENTS, &self.deployment(name, &id, &node))
    }

    /// Waits until every database writes from its only pod. One whose rows the run has destroyed must first wait with an Event, and is
    /// then replaced. Returns the number of those.
    pub(super) fn settle(&self) -> Result<u32> {
        let mut lost = 0;
        for name in LOCAL {
            let id = self.current(name)?.id;
            if self.api.history.check(|checker| checker.is_lost(&id))? {
                self.api.until(&format!("{id} waits for its lost directory"), || self.require_failed_mount(name))?;
                self.replace(name)?;
                lost += 1;
            }
        }

        let before = self.api.history.check(Clone::clone)?;
        for name in LOCAL.into_iter().chain(ON_DISKS) {
            self.api.until(&format!("{name} writes"), || {
                let pod = text(&self.only_pod(name)?["metadata"]["name"])?;
                let has_written = self.api.history.check(|checker| checker.rows_by(&pod) > before.rows_by(&pod))?;
                ensure!(has_written, "its pod {pod} has written no new row");
                Ok(())
            })?;
        }
        Ok(lost)
    }

    /// For the reader of a failed run.
    pub(super) fn collections() -> [&'static str; 6] {
        [PODS, CLAIMS, VOLUMES, "/apis/storage.k8s.io/v1/volumeattachments", "/api/v1/nodes", "/api/v1/events"]
    }

    fn require_failed_mount(&self, name: &str) -> Result<()> {
        let uid = text(&self.only_pod(name)?["metadata"]["uid"])?;
        let events = format!("/api/v1/events?fieldSelector=reason%3DFailedMount,involvedObject.uid%3D{uid}");
        ensure!(!self.api.list(&events)?.is_empty(), "its pod has no FailedMount Event");
        Ok(())
    }

    fn only_pod(&self, name: &str) -> Result<Value> {
        let Current { id, node } = self.current(name)?;
        let mut pods = self.api.list(&pods_of(name))?;
        ensure!(pods.len() == 1, "it has {} pods", pods.len());

        let pod = pods.remove(0);
        ensure!(pod["metadata"]["deletionTimestamp"].is_null(), "its pod is terminating");
        ensure!(pod["spec"]["nodeName"] == node, "its pod is not on {node}");
        ensure!(pod["spec"]["containers"][0]["env"][0]["value"] == id, "its pod is not that of {id}");
        Ok(pod)
    }

    fn wait_for_phase(&self, path: &str, phase: &str) -> Result<()> {
        self.api.until(&format!("{path} is {phase}"), || {
            let found = self.api.get(path)?["status"]["phase"].clone();
            ensure!(found == phase, "it is {found}");
            Ok(())
        })
    }

    fn volume_name(&self, name: &str) -> Result<String> {
        text(&self.api.get(&format!("{CLAIMS}/{name}"))?["spec"]["volumeName"])
    }

    fn create(&self, name: &str, node: &str) -> Result<()> {
        self.created.set(self.created.get() + 1);
        let id = format!("{name}.{}", self.created.get());

        if ON_DISKS.contains(&name) {
            self.disks.create(&id)?;
            let spec = json!({
                "capacity": {"storage": "1Mi"},
                "accessModes": ["ReadWriteOnce"],
                "csi": {"driver": DRIVER, "volumeHandle": id},
            });
            self.create_volume(
                &json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}),
            )?;
            self.create_claim(name, json!({"storageClassName": "", "volumeName": name}))?;
        } else {
            self.api.history.record(&Event::CreatedOnNode { database: id.clone(), node: node.to_owned() })?;
            self.create_claim(name, json!({"storageClassName": "local"}))?;
        }
        self.api.create(DEPLOYMENTS, &self.deployment(name, &id, node))
    }

    fn create_claim(&self, name: &str, mut spec: Value) -> Result<()> {
        spec["accessModes"] = json!(["ReadWriteOnce"]);
        spec["resources"] = json!({"requests": {"storage": "1Mi"}});
        let claim =
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec});
        self.api.create(CLAIMS, &claim)
    }

    fn deployment(&self, name: &str, id: &str, node: &str) -> Value {
        let pod = json!({
            "nodeSelector": {HOSTNAME: node},
            "terminationGracePeriodSeconds": GRACE_PERIOD_SECONDS,
            "automountServiceAccountToken": false,
            "containers": [{
                "name": "database",
                "image": BUSYBOX_IMAGE,
                "command": ["sh", "-c", include_str!("database.sh")],
                "env": [{"name": "DATABASE", "value": id}],
                "volumeMounts": [{"name": "data", "mountPath": "/data"}, {"name": "history", "mountPath": "/history"}],
            }],
            "volumes": [
                {"name": "data", "persistentVolumeClaim": {"claimName": name}},
                {"name": "history", "hostPath": {"path": self.api.history.dir, "type": "Directory"}},
            ],
        });
        let labels = json!({"database": name});
        json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": name},
            "spec": {
                "selector": {"matchLabels": labels},
                "strategy": {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 1}},
                "template": {"metadata": {"labels": labels}, "spec": pod},
            },
        })
    }
}

fn pods_of(name: &str) -> String {
    format!("{PODS}?labelSelector=database%3D{name}")
}

fn text(value: &Value) -> Result<String> {
    value.as_str().map(str::to_owned).context("an object lacks a field")
}
