//! Where volumes are, and what containers read from them.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tokio::sync::watch;
use xebec_node::{
    kubelet::PodUpdate,
    objects::{NoObjects, ObjectError, ObjectSource, Tokens},
};
use xebec_node_core::env::Objects;

use crate::mock_cri::{Machine, pod, wait};

const MESSAGE: &str = "/containerStatuses/0/state/waiting/message";

fn mounts(names: &[&str]) -> Value {
    names.iter().map(|name| json!({"name": name, "mountPath": name})).collect()
}

#[tokio::test]
async fn a_volume_waits_neither_for_one_that_fails_nor_for_one_that_is_unused() {
    let machine = Machine::new();
    let agent = machine.start();
    let volumes = json!([{"name": "gone", "configMap": {"name": "gone"}}, {"name": "v", "emptyDir": {}}]);
    agent.run(&pod("unused", json!({"volumes": volumes, "containers": [{"volumeMounts": mounts(&["v"])}]}))).await;

    let failing = pod("failing", json!({"volumes": volumes, "containers": [{"volumeMounts": mounts(&["gone", "v"])}]}));
    agent.send(&failing);
    wait("the later volume", || machine.path("kubelet/pods/failing/volumes/kubernetes.io~empty-dir/v").exists()).await;
    assert!(!machine.state.lock().sandboxes.contains_key("failing"));
    agent.delete(&failing).await;
    assert!(!machine.path("kubelet/pods/failing").exists());
}

#[tokio::test]
async fn the_volumes_of_an_earlier_release_stay_in_place_and_current() {
    let machine = Machine::new();
    let earlier = ["empty-dir/data", "api/labels"].map(|dir| machine.path("data/pods/p/volumes").join(dir));
    earlier.iter().try_for_each(fs::create_dir_all).unwrap();
    fs::set_permissions(&earlier[0], fs::Permissions::from_mode(0o700)).unwrap();
    let items = json!([{"path": "all", "fieldRef": {"fieldPath": "metadata.labels"}}]);
    let mut pod = pod(
        "p",
        json!({
            "securityContext": {"fsGroup": nix::unistd::getegid().as_raw()},
            "volumes": [{"name": "data", "emptyDir": {}}, {"name": "labels", "downwardAPI": {"items": items}}],
            "containers": [{"volumeMounts": mounts(&["data", "labels"])}],
        }),
    );
    let agent = machine.start();
    agent.run(&pod).await;
    assert_eq!(Path::new(&machine.container("p").mounts[0].host_path), earlier[0]);
    assert_eq!(fs::metadata(&earlier[0]).unwrap().permissions().mode() & 0o7777, 0o700, "as its container left it");

    pod.metadata.labels = Some([("a".into(), "b".into())].into());
    agent.send(&pod);
    wait("the new label", || fs::read(earlier[1].join("all")).is_ok_and(|text| text == b"a=\"b\"")).await;
    agent.delete(&pod).await;
    assert!(!earlier[0].exists());
}

#[tokio::test]
async fn variables_come_from_a_file_inside_the_volume_only() {
    let machine = Machine::new();
    let dir = machine.path("kubelet/pods/p/volumes/kubernetes.io~empty-dir/v");
    fs::create_dir_all(&dir).unwrap();
    fs::write(machine.path("outside"), "KEY='$(B)'").unwrap();
    std::os::unix::fs::symlink(machine.path("outside"), dir.join("env")).unwrap();
    let env = json!([
        {"name": "B", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory"}}},
        {"name": "A", "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "env", "key": "KEY"}}},
    ]);
    let spec = json!({"resources": {"limits": {"memory": "7"}}, "volumes": [{"name": "v", "emptyDir": {}}], "containers": [{"env": env}]});
    let agent = machine.start();
    agent.send(&pod("p", spec.clone()));
    agent.expect("p", MESSAGE, "couldn't parse env file \"env\": the path leads out of the volume").await;

    fs::rename(machine.path("outside"), dir.join("env")).unwrap();
    agent.run(&pod("p", spec)).await;
    assert_eq!(
        machine.container("p").envs.into_iter().map(|variable| variable.value).collect::<Vec<_>>(),
        ["7", "$(B)"]
    );
}

#[tokio::test]
async fn a_sub_path_with_an_empty_variable_does_not_mount_the_whole_volume() {
    let machine = Machine::new();
    let container =
        json!({"env": [{"name": "B"}], "volumeMounts": [{"name": "v", "mountPath": "/v", "subPathExpr": "$(B)$(A)"}]});
    let agent = machine.start();
    agent.send(&pod("p", json!({"volumes": [{"name": "v", "emptyDir": {}}], "containers": [container]})));
    agent.expect("p", MESSAGE, "missing value for A, B").await;
}

/// Issues a new token for each request, and lets the test trigger a refresh.
#[derive(Default)]
struct Issuer {
    issued: AtomicU32,
    refresh: watch::Sender<()>,
}

#[async_trait::async_trait]
impl ObjectSource for Issuer {
    async fn objects(&self, _: &Pod) -> Result<Objects, ObjectError> {
        Ok(Objects::default())
    }

    async fn tokens(&self, pod: &Pod) -> Result<Tokens, ObjectError> {
        let serial = self.issued.fetch_add(1, Ordering::Relaxed);
        Ok(NoObjects.tokens(pod).await?.into_keys().map(|asked| (asked, serial.to_string())).collect())
    }

    fn changes(&self, _: &str) -> watch::Receiver<()> {
        self.refresh.subscribe()
    }
}

#[tokio::test]
async fn a_token_is_renewed_during_the_grace_period() {
    let issuer = Arc::<Issuer>::default();
    let machine = Machine { source: Some(issuer.clone()), ..Machine::new() };
    // In the earlier layout, which needs no mount.
    let dir = machine.path("memory/p/volumes/api/v");
    fs::create_dir_all(&dir).unwrap();
    let volume = json!({"name": "v", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}});
    let pod = pod("p", json!({"volumes": [volume], "containers": [{"volumeMounts": mounts(&["v"])}]}));
    let agent = machine.start();
    agent.run(&pod).await;

    machine.state.lock().stalled.push("StopContainer");
    agent.kubelet.update(PodUpdate { pod: pod.into(), gone: true });
    machine.stalls_in("StopContainer").await;
    let before = fs::read(dir.join("token")).unwrap();
    issuer.refresh.send_replace(());
    wait("a new token", || fs::read(dir.join("token")).is_ok_and(|token| token != before)).await;
}
