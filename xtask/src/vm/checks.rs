//! What a node on an ordinary machine must do. Each check prints what it saw.

use std::{path::Path, time::Duration};

use anyhow::{Result, ensure};
use serde_json::json;

use super::{GUEST_ADDRESS, Guest, HOST_ADDRESS, REGISTRY, REGISTRY_AUTH};
use crate::{conformance::cluster::IsolatedCluster, wait};

/// Time for any one step; emulation on a busy machine is slow.
const STEP_MAX: Duration = Duration::from_secs(300);
/// The pod's limits, and how cgroup v2 shows them.
const LIMITS: [(&str, &str, &str, &str); 2] =
    [("memory", "64Mi", "memory.max", "67108864"), ("cpu", "500m", "cpu.max", "50000 100000")];

const KUBELET_CONFIG: &str = "apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
staticPodPath: /etc/manifests
shutdownGracePeriod: 60s
shutdownGracePeriodCriticalPods: 20s";

struct Checks<'a> {
    kubectl: &'a Path,
    guest: &'a Guest,
}

pub fn run(cluster: &IsolatedCluster, kubectl: &Path, guest: &Guest) -> Result<()> {
    let checks = Checks { kubectl, guest };
    checks.joins(cluster)?;
    checks.pulls_with_a_password()?;
    checks.applies_limits()?;
    checks.resolves_names()?;
    checks.keeps_containers_across_a_restart()?;
    checks.reports_usage()?;
    checks.runs_a_static_pod()?;
    checks.stops_pods_before_a_shutdown()
}

impl Checks<'_> {
    fn kubectl(&self, args: &[&str]) -> Result<String> {
        IsolatedCluster::kubectl(self.kubectl, args, "")
    }

    fn field(&self, object: &str, path: &str) -> Result<String> {
        self.kubectl(&["get", object, &format!("--output=jsonpath={{{path}}}")])
    }

    fn wait_ready(&self, object: &str) -> Result<()> {
        wait::until(&format!("{object} is ready"), STEP_MAX, || {
            let ready = self.field(object, r#".status.conditions[?(@.type=="Ready")].status"#)?;
            ensure!(ready == "True", "{}", self.field(object, ".status")?);
            Ok(())
        })
    }

    fn joins(&self, cluster: &IsolatedCluster) -> Result<()> {
        let (token, hash) = cluster.join_credentials()?;
        self.guest.run(&format!(
            "echo '{KUBELET_CONFIG}' >/etc/kubelet.yaml
             systemd-run --unit=xebec --setenv=XEBEC_TOKEN={token} xebec node --config=/etc/kubelet.yaml --node-ip={GUEST_ADDRESS} \
             --server=https://masters.example.test:6443 --ca-cert-hash={hash}"
        ))?;
        self.wait_ready("node/vm")?;

        let cgroups = self.guest.run("stat -fc %T /sys/fs/cgroup")?;
        ensure!(cgroups == "cgroup2fs", "the machine has {cgroups}, not cgroup v2");
        let runtime = self.field("node/vm", ".status.nodeInfo.containerRuntimeVersion")?;
        println!("joined by host name: {runtime}, Linux {}", self.field("node/vm", ".status.nodeInfo.kernelVersion")?);
        Ok(())
    }

    fn create_pod(&self, name: &str, secrets: &[&str]) -> Result<()> {
        let limits: serde_json::Map<_, _> = LIMITS.iter().map(|limit| (limit.0.to_owned(), limit.1.into())).collect();
        let secrets: Vec<_> = secrets.iter().map(|name| json!({"name": name})).collect();
        let container = json!({"name": "main", "image": format!("{REGISTRY}/private:1"), "resources": {"limits": limits},
            "command": ["sh", "-c", "echo started; sleep 86400"]});
        // Short, so that an emulated machine also removes the sandbox within the time of a shutdown.
        let spec = json!({"nodeName": "vm", "terminationGracePeriodSeconds": 5, "imagePullSecrets": secrets, "containers": [container]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
        IsolatedCluster::kubectl(self.kubectl, &["create", "--filename=-"], &pod.to_string()).map(drop)
    }

    fn pulls_with_a_password(&self) -> Result<()> {
        self.create_pod("anonymous", &[])?;
        wait::until("a pull without the password fails", STEP_MAX, || {
            let reason = self.field("pod/anonymous", ".status.containerStatuses[0].state.waiting.reason")?;
            ensure!(
                ["ErrImagePull", "ImagePullBackOff"].contains(&reason.as_str()),
                "the container waits for `{reason}`"
            );
            Ok(())
        })?;
        self.kubectl(&["delete", "pod/anonymous", "--wait=false"])?;

        let config =
            format!("--from-literal=.dockerconfigjson={}", json!({"auths": {REGISTRY: {"auth": REGISTRY_AUTH}}}));
        self.kubectl(&["create", "secret", "generic", "registry", "--type=kubernetes.io/dockerconfigjson", &config])?;
        self.create_pod("limited", &["registry"])?;
        self.wait_ready("pod/limited")?;
        println!("pulled with a pull secret, and not without");
        Ok(())
    }

    fn applies_limits(&self) -> Result<()> {
        let container = self.guest.run(
            "grep -l -a 86400 /proc/[0-9]*/cmdline 2>/dev/null | head -1 | sed s/cmdline/cgroup/ | xargs cut -d: -f3",
        )?;
        ensure!(container.contains(".slice/") && container.ends_with(".scope"), "{container} is not a systemd scope");

        for (_, _, file, expected) in LIMITS {
            for (owner, dir) in [("container", "."), ("pod", "..")] {
                let found = self.guest.run(&format!("cat /sys/fs/cgroup{container}/{dir}/{file}"))?;
                ensure!(found == expected, "the {owner}'s {file} is {found}, not {expected}");
            }
        }
        println!("the limits are in {container} and in the pod's slice");

        let log = self.guest.run("cat /var/log/containers/limited_default_main-*.log")?;
        ensure!(log.ends_with("started"), "the container's log has `{log}`");
        println!("the log is in /var/log/containers");
        Ok(())
    }

    fn resolves_names(&self) -> Result<()> {
        let resolver = self.guest.run("grep ^nameserver /etc/resolv.conf")?;
        ensure!(resolver == "nameserver 127.0.0.53", "the machine does not use systemd-resolved: {resolver}");

        for (name, address) in
            [("www.example.test", HOST_ADDRESS), ("kubernetes.default.svc.cluster.local", "10.96.0.1")]
        {
            wait::until(&format!("a pod resolves {name}"), STEP_MAX, || {
                let found = self.kubectl(&["exec", "limited", "--", "nslookup", "-type=a", name])?;
                ensure!(found.lines().any(|line| line == format!("Address: {address}")), "{found}");
                Ok(())
            })?;
        }
        println!("a pod resolves outside names and Services");
        Ok(())
    }

    fn keeps_containers_across_a_restart(&self) -> Result<()> {
        let container =
            || self.field("pod/limited", ".status.containerStatuses[0]['containerID','restartCount','ready']");
        let before = container()?;

        self.guest.run("systemctl restart xebec")?;
        // A new pod proves that the restarted agent has synchronized with the runtime.
        self.create_pod("later", &["registry"])?;
        self.wait_ready("pod/later")?;
        self.kubectl(&["exec", "limited", "--", "true"])?;

        let after = container()?;
        ensure!(before == after, "the container changed from `{before}` to `{after}`");
        println!("the container outlived a restart of the agent");
        Ok(())
    }

    fn reports_usage(&self) -> Result<()> {
        wait::until("the pod's throttling and traffic are measured", STEP_MAX, || {
            let metrics = self.kubectl(&["get", "--raw", "/api/v1/nodes/vm/proxy/metrics/cadvisor"])?;
            for name in ["container_cpu_cfs_periods_total", "container_network_transmit_bytes_total"] {
                let sample = metrics.lines().find(|line| line.starts_with(name) && line.contains(r#"pod="limited""#));
                ensure!(sample.is_some_and(|line| !line.contains("} 0 ")), "{name} is missing or zero: {sample:?}");
            }
            Ok(())
        })?;
        println!("/metrics/cadvisor has the pod's CPU periods and network counters");
        Ok(())
    }

    fn runs_a_static_pod(&self) -> Result<()> {
        let spec = json!({"containers": [{"name": "main", "image": format!("{REGISTRY}/pause:1")}]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "static"}, "spec": spec});
        self.guest.run(&format!("mkdir /etc/manifests; echo '{pod}' >/etc/manifests/static.json"))?;
        self.wait_ready("pod/static-vm")?;
        let container = || self.field("pod/static-vm", ".status.containerStatuses[0].containerID");
        let before = container()?;
        self.kubectl(&["delete", "pod/static-vm"])?;
        self.wait_ready("pod/static-vm")?;
        ensure!(container()? == before, "deleting the mirror pod restarted the static pod");
        println!("a static pod runs, and outlives the deletion of its mirror pod");
        Ok(())
    }

    fn stops_pods_before_a_shutdown(&self) -> Result<()> {
        self.guest.run("systemd-run --on-active=1 systemctl poweroff")?;
        wait::until("the pod is reported as terminated by the shutdown", STEP_MAX, || {
            let status = self.field("pod/limited", ".status['phase','reason']")?;
            ensure!(status == "Failed Terminated", "the pod is `{status}`");
            Ok(())
        })?;
        println!("a shutdown waited for the pods to stop");
        Ok(())
    }
}
