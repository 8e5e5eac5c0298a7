//! What the manifests of CNI plugins, CSI drivers and DNS servers need of a node.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use xebec_cluster::{images::BUSYBOX_IMAGE, set_node_args};
use xebec_machine::shell;

use crate::reference_cluster::setting::{Setting, is_ready};

/// The node behind the router, which has a VXLAN device.
const ROUTED_WORKER: u8 = 101;
/// Paths on a node, and where its host's directory has them.
const PATHS: [(&str, &str); 6] = [
    ("/var/lib/kubelet/plugins", "kubelet/plugins"),
    ("/var/lib/addon", "var-lib/addon"),
    ("/var/log", "log"),
    ("/run/addon", "run/addon"),
    ("/etc/cni/net.d", "cni"),
    ("/opt/cni/bin", "opt-cni/bin"),
];

pub fn node_is_like_a_machine(setting: &Setting) -> Result<()> {
    let mut volumes = Vec::new();
    let mut mounts = Vec::new();
    for (index, (path, _)) in PATHS.iter().enumerate() {
        let name = format!("v{index}");
        volumes.push(json!({"name": name, "hostPath": {"path": path, "type": "DirectoryOrCreate"}}));
        mounts.push(json!({"name": name, "mountPath": format!("/host/{name}"), "mountPropagation": "HostToContainer"}));
    }
    let script = "for dir in /host/*; do echo n1 >$dir/marker; done; exec httpd -f -p 53";
    let container = json!({"name": "c", "image": BUSYBOX_IMAGE, "command": ["sh", "-c", script], "volumeMounts": mounts,
        "readinessProbe": {"tcpSocket": {"port": 53}, "periodSeconds": 1}});
    let spec = json!({"nodeName": "n1", "hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet",
        "terminationGracePeriodSeconds": 0, "volumes": volumes, "containers": [container]});
    setting.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "addon"}, "spec": spec}))?;

    setting.eventually("a server at the host's port 53", || {
        Ok(is_ready(&setting.kubectl.get(&["pod", "addon"])?).then_some(()))
    })?;
    let lookup = ["exec", "addon", "--", "nslookup", "-type=a", "kubernetes.default.svc.cluster.local."];
    setting.eventually("cluster DNS beside it", || setting.kubectl.run(&lookup).map(Some))?;

    for (path, dir) in PATHS {
        let marker = setting.cluster.spec.worker(1).dir.join(dir).join("marker");
        ensure!(marker.exists() && !fs::exists(format!("{path}/marker"))?, "{path} is not the node's own");
    }
    setting.kubectl.run(&["delete", "pod", "addon"]).map(drop)
}

pub fn network_is_switched_off(setting: &Setting) -> Result<()> {
    let host = setting.cluster.spec.worker(ROUTED_WORKER);
    let namespace = host.network_namespace.as_deref().context("no namespace")?;
    let list = format!("ip route; ip -6 route; ip -details address; nft list tables; ls {}/cni", host.dir.display());
    let parts = ["proto 88", "vxlan", "xebec-egress", "xebec-proxy", "xebec-dns", "10.96.0.10", "10-xebec.conflist"];
    let expect = |is_present: bool| {
        setting.eventually(&format!("the built-in network to be present: {is_present}"), || {
            let state = shell::run("ip", &["netns", "exec", namespace, "sh", "-ec", &list])?;
            ensure!(parts.iter().all(|part| state.contains(part) == is_present), "{state}");
            Ok(Some(()))
        })
    };
    set_node_args(&setting.cluster, &host, &["no-such-flag".into()]).expect_err("an unknown flag is rejected");
    expect(true)?;

    let off = ["pod-network=none", "disable-proxy", "disable-dns"].map(str::to_owned);
    for flags in [&off[..], &[]] {
        set_node_args(&setting.cluster, &host, flags)?;
        xebec_cluster::start_host(&setting.cluster, &host)?;
        expect(flags.is_empty())?;
    }
    Ok(())
}
