//! Seeded volumes and their mounts, all below `/v`.

use serde_json::{Value, json};

use super::Generator;
use crate::api::text;

/// The directories that a pod needs on its host.
pub(crate) const HOST_DIRS: [&str; 2] = ["journal", "local"];

/// A pod's ConfigMap and Secret. Each version changes one key, and replaces another.
pub(crate) fn config_objects(name: &str, version: u64) -> Vec<Value> {
    let data = json!({"key": format!("version {version}"), "other.conf": "$(key)", format!("only-{version}"): ""});
    vec![
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data, "binaryData": {"binary": "AAEC"}}),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}),
    ]
}

impl Generator<'_> {
    pub(super) fn choose_volumes(&mut self) {
        let name = self.target.name;
        let modes = json!({"defaultMode": [0o400, 0o440, 0o755]});
        let items = json!({"items": [[{"key": "key", "path": "key"}, {"key": "other.conf", "path": "a/b/other", "mode": 0o600}]]});
        let fields = json!([
            {"path": "key", "fieldRef": {"fieldPath": "metadata.labels"}},
            {"path": "meta/note", "fieldRef": {"fieldPath": "metadata.annotations['note']"}},
            {"path": "request", "resourceFieldRef": {"containerName": "main-a", "resource": "requests.cpu", "divisor": "1m"}},
        ]);
        let sources = json!([
            {"configMap": {"name": name}},
            {"secret": {"name": name, "items": [{"key": "key", "path": "secret/key"}]}},
            {"secret": {"name": "absent", "optional": true}},
            {"serviceAccountToken": {"path": "token", "audience": "parity"}},
        ]);
        let all = json!([
            {"name": "config", "configMap": {"name": name}},
            {"name": "absent", "configMap": {"name": "absent", "optional": true}},
            {"name": "secret", "secret": {"secretName": name}},
            {"name": "downward", "downwardAPI": {"items": fields}},
            {"name": "projected", "projected": {"sources": sources}},
            {"name": "empty", "emptyDir": {}},
            {"name": "memory", "emptyDir": {"medium": "Memory", "sizeLimit": "8Mi"}},
            {"name": "host", "hostPath": {"path": self.target.dir.join("created"), "type": "DirectoryOrCreate"}},
            {"name": "claim", "persistentVolumeClaim": {"claimName": name}},
        ]);

        for mut volume in self.some_of(30, &all) {
            for kind in ["configMap", "secret", "downwardAPI", "projected"] {
                let Some(source) = volume.get_mut(kind) else { continue };
                self.vary(source, 35, &modes);
                if ["configMap", "secret"].contains(&kind) {
                    self.vary(source, 35, &items);
                }
            }
            self.volumes.push(volume);
        }
    }

    /// A local PersistentVolume and its claim, if the pod has one.
    pub(super) fn claim(&self) -> Vec<Value> {
        if !self.volumes.iter().any(|volume| volume["name"] == "claim") {
            return Vec::new();
        }

        let name = self.target.name;
        let size = json!({"storage": "1Mi"});
        let on_node = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [self.target.node]}]});
        let volume = json!({
            "accessModes": ["ReadWriteOnce"],
            "capacity": size,
            "local": {"path": self.target.dir.join("local")},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
        });
        let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": size}, "storageClassName": "", "volumeName": name});
        vec![
            json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": volume}),
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": claim}),
        ]
    }

    pub(super) fn mounts(&mut self) -> Vec<Value> {
        let mut mounts = vec![json!({"name": "journal", "mountPath": "/journal"})];
        // The last mount that can have another below it.
        let mut parent = "/v".to_owned();
        for volume in self.some_of(75, &json!(self.volumes)) {
            let name = text(&volume["name"]);
            let is_writable = ["empty", "memory", "host", "claim"].contains(&name);
            let mut mount = json!({"name": name, "mountPath": format!("/v/{name}")});
            match self.rng.below(8) {
                0 | 1 => mount["subPath"] = json!(if is_writable { "sub/dir" } else { "key" }),
                2 if is_writable => mount["subPathExpr"] = json!("$(NAME)"),
                3 => mount["readOnly"] = json!(true),
                4 | 5 => mount["mountPath"] = json!(format!("{parent}/nested/{name}")),
                _ => parent = format!("/v/{name}"),
            }
            mounts.push(mount);
        }

        self.rng.shuffle(&mut mounts);
        mounts
    }
}
