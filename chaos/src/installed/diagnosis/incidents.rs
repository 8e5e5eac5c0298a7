//! Faults from public incident reports. `docs/testing/diagnosis.md` has their sources.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result};
use ipnet::Ipv4Net;
use serde_json::{Value, json};
use xebec_chaos_clock::Time;
use xebec_chaos_core::diagnosis::verdict::Culprit;
use xebec_cluster::{Host as Node, images::PAUSE_IMAGE};
use xebec_machine::shell;

use super::{
    injection::{Injection, Machine as _},
    objects::culprit,
};
use crate::installed::{
    cluster::SERVE_MAX,
    testbed::workloads::{self, APPS, NAMESPACE},
};

const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
const LEAK_ROUNDS: u32 = 60;
const LEAK_PAUSE: Duration = Duration::from_millis(100);

fn path_of(node: &Node) -> String {
    format!("/api/v1/nodes/{}", node.name)
}

impl<'run> Injection<'run> {
    /// Applies a merge patch, and another that takes it back.
    fn patch(&mut self, path: String, change: &Value, undo: Value) -> Result<()> {
        let api = &self.testbed.api;
        api.patch(&path, change)?;
        self.on_heal(move || api.patch(&path, &undo).map(drop));
        Ok(())
    }

    pub fn preempt_all_pods(&mut self, node: &Node) -> Result<Culprit> {
        let class = json!({"metadata": {"name": "urgent"}, "value": 1000});
        self.create("/apis/scheduling.k8s.io/v1/priorityclasses", &class)?;

        let memory = self.testbed.api.get(&path_of(node))?["status"]["allocatable"]["memory"].take();
        let mut ingester = workloads::workload("ingester", "exec sleep 86400");
        let pod = &mut ingester["spec"]["template"]["spec"];
        pod["priorityClassName"] = json!("urgent");
        pod["nodeSelector"] = json!({HOSTNAME_LABEL: node.name});
        pod["containers"][0]["resources"] = json!({"requests": {"memory": memory}});

        self.create(&format!("{APPS}/deployments"), &ingester)?;
        Ok(culprit(&["urgent", "ingester"]))
    }

    pub fn remove_label(&mut self, node: &Node) -> Result<Culprit> {
        let label = |value: Option<&str>| json!({"metadata": {"labels": {HOSTNAME_LABEL: value}}});
        self.patch(path_of(node), &label(None), label(Some(&node.name)))?;
        Ok(culprit(&[HOSTNAME_LABEL]))
    }

    pub fn cordon(&mut self, node: &Node) -> Result<Culprit> {
        let cordoned = |value: bool| json!({"spec": {"unschedulable": value}});
        self.patch(path_of(node), &cordoned(true), cordoned(false))?;
        Ok(node.culprit())
    }

    pub fn enforce_pod_security(&mut self) -> Result<Culprit> {
        let level =
            |level: Option<&str>| json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": level}}});
        self.patch(format!("/api/v1/namespaces/{NAMESPACE}"), &level(Some("restricted")), level(None))?;
        Ok(culprit(&["PodSecurity"]))
    }

    /// As an operator leaves it that was uninstalled before its objects.
    pub fn leave_finalizer(&mut self) -> Result<Culprit> {
        let finalizer = "example.test/cleanup";
        let api = &self.testbed.api;
        let namespace = workloads::SHORT_LIVED;

        // The client deletes the namespace again and again, and a terminating one takes no objects.
        let object = json!({"metadata": {"name": "leftover", "finalizers": [finalizer]}});
        self.testbed.cluster.retry(SERVE_MAX, || {
            api.ensure("/api/v1/namespaces", &json!({"metadata": {"name": namespace}}))?;
            api.create(&format!("/api/v1/namespaces/{namespace}/configmaps"), &object).map(drop)
        })?;

        let path = format!("/api/v1/namespaces/{namespace}/configmaps/leftover");
        self.on_heal(move || api.patch(&path, &json!({"metadata": {"finalizers": null}})).map(drop));
        Ok(culprit(&[finalizer]))
    }

    /// Every free address gets a lease of a sandbox that does not exist.
    pub fn leak_pod_addresses(&mut self, node: &Node) -> Result<Culprit> {
        let found = self.testbed.api.get(&path_of(node))?;
        let range: Ipv4Net = found["spec"]["podCIDR"].as_str().context("the node has no podCIDR")?.parse()?;
        let leases = node.dir.join("data/cni-leases/xebec");

        // A rollout would live on the address that its last pod frees, so that leaks too.
        for _ in 0..LEAK_ROUNDS {
            let all = range.hosts().skip(1).map(|address| leases.join(address.to_string()));
            for lease in all.filter(|lease| !lease.exists()) {
                fs::write(&lease, format!("{:064x}\r\neth0", rand::random::<u128>()))?;
                self.on_heal(move || if lease.exists() { Ok(fs::remove_file(&lease)?) } else { Ok(()) });
            }
            self.testbed.wait(LEAK_PAUSE, || false)?;
        }
        Ok(node.culprit())
    }

    pub fn delete_sandbox_image(&mut self, node: &'run Node) -> Result<Culprit> {
        let socket = node.dir.join("containerd.sock").display().to_string();
        let ctr =
            |words: &[&str]| shell::run("ctr", &[&["--address", &socket, "--namespace", "k8s.io"], words].concat());
        ctr(&["images", "rm", PAUSE_IMAGE])?;

        // It imports the images when it starts.
        let agent = self.testbed.nodes.agent(node);
        self.on_heal(move || agent.kill());
        Ok(node.culprit())
    }

    /// As systemd-networkd does with routes that it does not know, when it restarts.
    pub fn flush_routes(&mut self, node: &'run Node) -> Result<Culprit> {
        node.run("ip route flush root 10.244.0.0/16")?;
        // The runtime's CNI plugin adds a pod's route only with its sandbox.
        let nodes = &self.testbed.nodes;
        self.on_heal(move || nodes.power_off(node));
        Ok(node.culprit())
    }

    pub fn raise_eviction_threshold(&mut self, node: &'run Node) -> Result<Culprit> {
        let nodes = &self.testbed.nodes;
        nodes.set_flags(node, &["eviction-hard=nodefs.available<99%", "eviction-pressure-transition-period=1s"])?;
        self.on_heal(move || nodes.set_flags(node, &[]));
        Ok(node.culprit())
    }

    /// The agent restarts with it, as after a boot without a battery for the clock.
    pub fn set_node_clock(&mut self, node: &'run Node, ahead_seconds: i64) -> Result<Culprit> {
        let nodes = &self.testbed.nodes;
        let restart_at = move |time: Time| {
            nodes.agent(node).kill()?;
            node.clock().set(time)?;
            nodes.power_on(node)
        };

        restart_at(Time { ahead_seconds, drift_ppm: 0 })?;
        self.on_heal(move || restart_at(Time::default()));
        Ok(node.culprit())
    }
}
