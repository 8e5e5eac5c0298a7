//! Claims on the default StorageClass.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use xebec_cluster::images::BUSYBOX_IMAGE;

use crate::reference_cluster::setting::Setting;

fn stateful_set(name: &str, access_mode: &str) -> Value {
    let labels = json!({"app": name});
    let mounts =
        json!([{"name": "data", "mountPath": "/data"}, {"name": "data", "mountPath": "/part", "subPath": "part"}]);
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": {
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {
            "terminationGracePeriodSeconds": 1, "securityContext": {"runAsUser": 1000, "fsGroup": 2000},
            "containers": [{"name": "db", "image": BUSYBOX_IMAGE, "command": ["sleep", "86400"], "volumeMounts": mounts}]}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"},
            "spec": {"accessModes": [access_mode], "resources": {"requests": {"storage": "1Mi"}}}}]}})
}

pub fn data_outlives_its_pod(setting: &Setting) -> Result<()> {
    let kubectl = &setting.kubectl;
    setting.apply(&stateful_set("db", "ReadWriteOnce"))?;
    setting.apply(&stateful_set("shared", "ReadWriteMany"))?;
    let exec = |script: &str| {
        setting.eventually(script, || kubectl.run(&["exec", "db-0", "--", "sh", "-c", script]).map(Some))
    };
    exec("echo kept > /part/row")?;
    kubectl.run(&["delete", "pod", "db-0"])?;
    ensure!(exec("cat /data/part/row")?.trim() == "kept");
    setting.event("data-shared-0", "ProvisioningFailed")?;

    let volume = kubectl.run(&["get", "pvc", "data-db-0", "-o", "jsonpath={.spec.volumeName}"])?;
    let saved = kubectl.get(&["pv", &volume])?;
    ensure!(saved["metadata"]["annotations"]["local.xebec.io/directory"] == "created", "no record: {saved}");
    let row = || {
        let dir = setting.cluster.spec.dir.to_string_lossy();
        xebec_machine::shell::run("sh", &["-c", &format!("find {dir}/n*/data -name row")])
    };
    let in_place = format!("/volumes/{volume}/");

    kubectl.run(&["delete", "statefulset", "db", "shared", "--cascade=foreground"])?;
    ensure!(row()?.contains(&in_place), "the data stays as long as its claim");

    kubectl.run(&["delete", "pvc", "data-db-0", "data-shared-0"])?;
    setting.eventually("the volume to be deleted", || {
        Ok(kubectl.run(&["get", "pv", &volume, "--ignore-not-found"])?.is_empty().then_some(()))
    })?;
    ensure!(row()?.contains("/volumes/.deleted/"), "the data is moved aside before its volume goes");

    let mut spec = saved["spec"].clone();
    spec["claimRef"] = Value::Null;
    setting
        .apply(&json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": volume}, "spec": spec}))?;
    setting.eventually("the data to return to its volume", || Ok(row()?.contains(&in_place).then_some(())))?;
    kubectl.run(&["delete", "pv", &volume]).map(drop)
}
