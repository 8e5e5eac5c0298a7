//! A stock kubelet in place of a host's node agent, with that agent's certificate and CNI configuration.
//!
//! It shares a mount namespace with its containerd. There its fixed paths lead into the host's directory, and the kernel
//! settings that it would change for the whole machine are plain files. The machine's own containerd is out of its reach.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use xebec_cluster::{Cluster, Host};
use xebec_machine::{
    process::{Launch, wait_for},
    shell,
};

use crate::api::{Api, text};

const START_MAX: Duration = Duration::from_secs(120);
/// Where the kubelet's cAdvisor looks for containerd. No setting changes that, and no comparison needs its statistics.
const MACHINE_SOCKET: &str = "/run/containerd/containerd.sock";
/// The values that the kubelet wants below `/proc/sys`.
const KERNEL_SETTINGS: [(&str, u32); 6] = [
    ("vm/overcommit_memory", 1),
    ("vm/panic_on_oom", 0),
    ("kernel/panic", 10),
    ("kernel/panic_on_oops", 1),
    ("kernel/keys/root_maxkeys", 1_000_000),
    ("kernel/keys/root_maxbytes", 25_000_000),
];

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
pub(crate) fn start(cluster: &Cluster, host: &Host, kubelet: &Path) -> Result<Launch> {
    let dir = host.dir.display();
    let socket = format!("{dir}/containerd.sock");
    let has_images = || {
        let images = shell::run("ctr", &["--address", &socket, "--namespace=k8s.io", "images", "list", "--quiet"]);
        Ok(images.ok().filter(|images| images.contains("busybox") && images.contains("pause")))
    };
    wait_for(START_MAX, "the agent to import the images", has_images)?;
    cluster.component(host).stop()?;

    let runtime = cluster.runtime(host);
    runtime.stop()?;
    runtime.start(&launch(host, &["unshare", "--mount", "sh", "-ec", &runtime_script(host)]))?;
    wait_for(START_MAX, "the kubelet's containerd", || runtime.ensure_running().and_then(|()| has_images()))?;

    // Below the host's own cgroup, which the cluster's teardown removes.
    let cgroup_root = format!("xebec/{}-{}", cluster.spec.name, host.name);
    create_cgroup(&cgroup_root)?;
    fs::write(host.dir.join("kubelet.json"), configuration(host, &cgroup_root).to_string())?;
    fs::write(host.dir.join("kubeconfig"), kubeconfig(cluster).to_string())?;

    let argv = [
        "nsenter",
        &format!("--mount=/proc/{}/ns/mnt", runtime.pid().context("containerd has exited")?),
        &kubelet.to_string_lossy(),
        &format!("--config={dir}/kubelet.json"),
        &format!("--kubeconfig={dir}/kubeconfig"),
        &format!("--root-dir={dir}/kubelet"),
        &format!("--hostname-override={}", host.name),
        &format!("--node-ip={}", host.address),
    ];
    let launch = launch(host, &argv);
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

fn runtime_script(host: &Host) -> String {
    let mut script = format!("cd {}\nmkdir -p log kubelet sysctl /var/lib/kubelet\n", host.dir.display());
    for (index, (name, value)) in KERNEL_SETTINGS.iter().enumerate() {
        script += &format!("echo {value} >sysctl/{index}\nmount --bind sysctl/{index} /proc/sys/{name}\n");
    }
    script += &format!("[ ! -S {MACHINE_SOCKET} ] || mount --bind /dev/null {MACHINE_SOCKET}\n");
    script
        + "mount --bind log /var/log\nmount --bind kubelet /var/lib/kubelet\nmount --make-rshared /\nexec containerd --config containerd.toml"
}

fn create_cgroup(name: &str) -> Result<()> {
    let mount = Path::new("/sys/fs/cgroup");
    if mount.join("cgroup.controllers").exists() {
        return Ok(fs::create_dir_all(mount.join(name))?);
    }
    for hierarchy in fs::read_dir(mount)? {
        fs::create_dir_all(hierarchy?.path().join(name))?;
    }
    Ok(())
}

fn configuration(host: &Host, cgroup_root: &str) -> Value {
    let dir = host.dir.display();
    json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": format!("unix://{dir}/containerd.sock"),
        "podLogsDir": format!("{dir}/log/pods"),
        "volumePluginDir": format!("{dir}/kubelet/volume-plugins"),
        "cgroupRoot": format!("/{cgroup_root}"),
        "clusterDNS": ["10.96.0.10"],
        "clusterDomain": "cluster.local",
        "nodeLeaseDurationSeconds": 8,
        "syncFrequency": "10s",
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
