//! A stock kubelet and kube-proxy in place of a host's node agent, with that agent's certificates, routes and CNI configuration.
//!
//! The kubelet has the node's own mounts. There the kernel settings that it would change for the whole machine are plain files, and
//! the machine's own containerd is out of its reach.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use xebec_cluster::{Cluster, Host, in_node};
use xebec_machine::{
    process::{Launch, wait_for},
    shell,
};

use crate::{
    api::{Api, text},
    node::on_host,
};

const START_MAX: Duration = Duration::from_secs(120);
/// The agent's serving certificate and key, without their extensions.
const SERVING: &str = "data/pki/kubelet-server";
/// The values that the kubelet wants below `/proc/sys`.
const KERNEL_SETTINGS: [(&str, u32); 6] = [
    ("vm/overcommit_memory", 1),
    ("vm/panic_on_oom", 0),
    ("kernel/panic", 10),
    ("kernel/panic_on_oops", 1),
    ("kernel/keys/root_maxkeys", 1_000_000),
    ("kernel/keys/root_maxbytes", 25_000_000),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// With kube-proxy's default mode, and a kubelet that reports soon.
    Comparison,
    /// With kube-proxy's fastest mode, and a kubelet that has its default periods.
    Benchmark,
}

/// Fails unless the cluster serves the kubelet's release. An older API server drops fields of the kubelet's status, and a
/// kubelet emulates no other release.
pub(crate) async fn check_release(api: &Api, kubelet: &Path) -> Result<()> {
    let printed = shell::run(&kubelet.to_string_lossy(), &["--version"])?;
    let stock = release(&printed).with_context(|| format!("the kubelet's version is malformed: {printed}"))?;

    let version = api.get("/version").await?;
    let served = text(&version["gitVersion"]);
    ensure!(release(served) == Some(stock), "the kubelet is of Kubernetes {stock}, but the cluster serves {served}");
    Ok(())
}

/// `1.37` of `Kubernetes v1.37.3`.
fn release(version: &str) -> Option<&str> {
    let (_, numbers) = version.split_once('v')?;
    numbers.rsplit_once('.').map(|(release, _)| release)
}

/// Replaces the host's agent, and returns how to start the kubelet again.
pub(crate) fn start(cluster: &Cluster, host: &Host, kubelet: &Path, purpose: Purpose) -> Result<Launch> {
    let dir = host.dir.display();
    ensure!(host.dir.join("run").exists(), "{} has no mounts of its own: the xebec binary is too old", host.name);
    let socket = format!("{dir}/containerd.sock");
    let has_images = || {
        let images = shell::run("ctr", &["--address", &socket, "--namespace=k8s.io", "images", "list", "--quiet"]);
        Ok(images.ok().filter(|images| images.contains("busybox") && images.contains("pause")))
    };
    wait_for(START_MAX, "the agent to import the images", has_images)?;
    let is_set_up = || {
        let has_route = !on_host(host, &["ip", "route", "list", "proto", "88"])?.is_empty();
        Ok((has_route && host.dir.join(format!("{SERVING}.crt")).exists()).then_some(()))
    };
    wait_for(START_MAX, "the agent's routes and serving certificate", is_set_up)?;
    cluster.component(host).stop()?;
    on_host(host, &["nft", "add table ip xebec-proxy; delete table ip xebec-proxy"])?;

    // Below the host's own cgroup, which the cluster's teardown removes.
    let cgroup_root = format!("xebec/{}-{}", cluster.spec.name, host.name);
    create_cgroup(&cgroup_root)?;
    fs::write(host.dir.join("kubelet.json"), configuration(host, &cgroup_root, purpose).to_string())?;
    fs::write(host.dir.join("kubeconfig"), kubeconfig(cluster).to_string())?;

    let argv = [
        "unshare",
        "--mount",
        "--propagation=unchanged",
        "sh",
        "-ec",
        &kernel_settings_script(host),
        "sh",
        &kubelet.to_string_lossy(),
        &format!("--config={dir}/kubelet.json"),
        &format!("--kubeconfig={dir}/kubeconfig"),
        &format!("--hostname-override={}", host.name),
        &format!("--node-ip={}", host.address),
    ];
    let mut launch = launch(host, &argv);
    launch.argv = in_node(&cluster.spec, host, launch.argv);
    cluster.component(host).start(&launch)?;
    Ok(launch)
}

fn launch(host: &Host, argv: &[&str]) -> Launch {
    Launch {
        argv: argv.iter().map(ToString::to_string).collect(),
        network_namespace: host.network_namespace.clone(),
        env: Vec::new(),
    }
}

/// All settings that kube-proxy changes belong to the host's network namespace.
pub(crate) fn proxy(cluster: &Cluster, host: &Host, program: &Path, purpose: Purpose) -> Launch {
    let argv = [
        &*program.to_string_lossy(),
        if purpose == Purpose::Benchmark { "--proxy-mode=nftables" } else { "--proxy-mode=iptables" },
        "--cluster-cidr=10.244.0.0/16",
        "--conntrack-max-per-core=0",
        "--oom-score-adj=0",
        &format!("--kubeconfig={}", cluster.kubeconfig().display()),
        &format!("--hostname-override={}", host.name),
    ];
    launch(host, &argv)
}

fn kernel_settings_script(host: &Host) -> String {
    let mut script = format!("cd {}\nmkdir -p sysctl\nmount --make-rprivate /proc\n", host.dir.display());
    for (index, (name, value)) in KERNEL_SETTINGS.iter().enumerate() {
        script += &format!("echo {value} >sysctl/{index}\nmount --bind sysctl/{index} /proc/sys/{name}\n");
    }
    script + r#"exec "$@""#
}

pub(crate) fn has_cgroup_v2() -> bool {
    Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

fn create_cgroup(name: &str) -> Result<()> {
    let mount = Path::new("/sys/fs/cgroup");
    if has_cgroup_v2() {
        return Ok(fs::create_dir_all(mount.join(name))?);
    }
    for hierarchy in fs::read_dir(mount)? {
        fs::create_dir_all(hierarchy?.path().join(name))?;
    }
    Ok(())
}

fn configuration(host: &Host, cgroup_root: &str, purpose: Purpose) -> Value {
    let period = if purpose == Purpose::Benchmark { "1m" } else { "10s" };
    let dir = host.dir.display();
    json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": format!("unix://{dir}/containerd.sock"),
        "tlsCertFile": format!("{dir}/{SERVING}.crt"),
        "tlsPrivateKeyFile": format!("{dir}/{SERVING}.key"),
        "authentication": {"x509": {"clientCAFile": format!("{dir}/data/pki/ca.crt")}},
        "volumeStatsAggPeriod": period,
        "volumePluginDir": format!("{dir}/kubelet/volume-plugins"),
        "cgroupRoot": format!("/{cgroup_root}"),
        "clusterDNS": ["10.96.0.10"],
        "clusterDomain": "cluster.local",
        "nodeLeaseDurationSeconds": 8,
        "syncFrequency": period,
        // The machine is not the kubelet's own.
        "protectKernelDefaults": true,
        "makeIPTablesUtilChains": false,
        "failSwapOn": false,
        "failCgroupV1": false,
        "oomScoreAdj": 0,
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"nodefs.available": "1Gi", "memory.available": "100Mi"},
    })
}

fn kubeconfig(cluster: &Cluster) -> Value {
    let server =
        json!({"server": format!("https://{}", cluster.spec.balancer()), "certificate-authority": "data/pki/ca.crt"});
    let user =
        json!({"client-certificate": "data/pki/kubelet-client.crt", "client-key": "data/pki/kubelet-client.key"});
    json!({
        "clusters": [{"name": "own", "cluster": server}],
        "users": [{"name": "own", "user": user}],
        "contexts": [{"name": "own", "context": {"cluster": "own", "user": "own"}}],
        "current-context": "own",
    })
}

#[cfg(test)]
mod tests {
    use super::release;

    #[test]
    fn the_kubelet_and_the_api_server_name_a_release_alike() {
        assert_eq!(release("Kubernetes v1.37.3\n"), Some("1.37"));
        assert_eq!(release("v1.37.0+xebec"), Some("1.37"));
        assert_eq!(release(""), None);
    }
}
