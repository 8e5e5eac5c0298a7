//! A master from `xebec init` beside the machine, where emulation does not slow it, and the pods that it gives the machine.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::{Guest, HOST_ADDRESS, REGISTRY, REGISTRY_AUTH};
use crate::{conformance::cluster::IsolatedCluster, wait};

/// Time for any one step; emulation on a busy machine is slow.
pub const STEP_MAX: Duration = Duration::from_secs(300);

/// It is reset when this is dropped.
pub struct Master {
    xebec: PathBuf,
    kubectl: PathBuf,
    dir: PathBuf,
}

pub fn image() -> String {
    format!("{REGISTRY}/private:1")
}

impl Master {
    pub fn init(xebec: &Path, kubectl: &Path, dir: &Path) -> Result<Self> {
        let config = json!({"dataDir": dir.join("data"), "backup": {"directory": dir.join("backups")}});
        fs::create_dir_all(dir)?;
        fs::write(dir.join("config.yaml"), config.to_string())?;

        let master = Self { xebec: xebec.to_owned(), kubectl: kubectl.to_owned(), dir: dir.to_owned() };
        master.xebec(&["init", "--name=master", "--address", HOST_ADDRESS])?;
        let auths =
            format!("--from-literal=.dockerconfigjson={}", json!({"auths": {REGISTRY: {"auth": REGISTRY_AUTH}}}));
        master.kubectl(
            &["create", "secret", "generic", "registry", "--type=kubernetes.io/dockerconfigjson", &auths],
            "",
        )?;
        Ok(master)
    }

    fn xebec(&self, args: &[&str]) -> Result<String> {
        let program = ["XEBEC_NO_SYSTEMD=1", &self.xebec.to_string_lossy()];
        IsolatedCluster::output(
            Path::new("env"),
            &[&program, args, &["--config-dir", &self.dir.to_string_lossy()]].concat(),
            "",
        )
    }

    pub fn join_command(&self) -> Result<String> {
        let printed = self.xebec(&["token", "create", "--role", "node"])?;
        Ok(printed.lines().find(|line| line.contains("xebec join")).context("no join command was printed")?.to_owned())
    }

    /// Makes the machine a node.
    pub fn join(&self, guest: &Guest) -> Result<()> {
        println!("{}", guest.run(&(self.join_command()? + " 2>&1"))?);
        println!("joined: {}", self.field("node/vm", ".status.nodeInfo['containerRuntimeVersion','kernelVersion']")?);
        Ok(())
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.join("admin.kubeconfig")
    }

    pub fn kubectl_program(&self) -> &Path {
        &self.kubectl
    }

    pub fn kubectl(&self, args: &[&str], input: &str) -> Result<String> {
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig().display());
        IsolatedCluster::output(&self.kubectl, &[&[kubeconfig.as_str()], args].concat(), input)
    }

    pub fn field(&self, object: &str, path: &str) -> Result<String> {
        self.kubectl(&["get", object, &format!("--output=jsonpath={{{path}}}")], "")
    }

    /// Creates a pod whose one container runs `script`.
    pub fn create_pod(&self, name: &str, mut spec: Value, mut container: Value, script: &str) -> Result<()> {
        container["name"] = json!("main");
        container["image"] = json!(image());
        container["command"] = json!(["sh", "-c", script]);
        spec["containers"] = json!([container]);
        spec["imagePullSecrets"] = json!([{"name": "registry"}]);
        spec["terminationGracePeriodSeconds"] = json!(1);

        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"name": name}}, "spec": spec});
        self.kubectl(&["create", "--validate=false", "--filename=-"], &pod.to_string()).map(drop)
    }

    /// Waits until `script` prints `expected` in a pod.
    pub fn expect_in(&self, pod: &str, script: &str, expected: &str) -> Result<()> {
        self.kubectl(&["wait", "--for=condition=Ready", "--timeout=10m", "pod", pod], "")?;
        wait::until(&format!("`{script}` prints `{expected}` in the pod {pod}"), STEP_MAX, || {
            let printed = self.kubectl(&["exec", pod, "--", "sh", "-c", script], "")?;
            ensure!(printed.trim() == expected, "it prints `{printed}`");
            Ok(())
        })
    }

    /// Waits until a pod has ended or cannot start, and returns its status.
    pub fn wait_ended(&self, pod: &str) -> Result<Value> {
        wait::until(&format!("the pod {pod} ends"), STEP_MAX, || {
            let status: Value = serde_json::from_str(&self.field(&format!("pod/{pod}"), ".status")?)?;
            let waiting = status["containerStatuses"][0]["state"]["waiting"]["reason"].as_str().unwrap_or_default();
            ensure!(
                status["phase"] == "Succeeded" || status["phase"] == "Failed" || waiting.starts_with("CreateContainer"),
                "{status}"
            );
            Ok(status)
        })
    }
}

impl Drop for Master {
    fn drop(&mut self) {
        if let Err(error) = self.xebec(&["reset", "--yes", "--purge", "--force"]) {
            eprintln!("failed to reset the master: {error:#}");
        }
    }
}
