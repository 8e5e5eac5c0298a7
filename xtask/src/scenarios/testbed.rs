//! The machines of one scenario, on a network without a way out.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use xebec_machine::{cgroups, preflight};

use crate::{
    build::{self, Need, Profile},
    conformance::{
        cluster::{Background, start_registry},
        programs,
    },
    lifecycle::hosts::{Host, Network},
    wait,
};

pub const STEP_MAX: Duration = Duration::from_secs(180);
/// The hosts share the machine's cgroup tree; each has a part of this.
pub const CGROUP: &str = "/xebec-scenario";
/// Pulls go to the host's own registry, with no fallback.
const START_CONTAINERD: &str = r#"
for registry in docker.io registry.k8s.io xebec.local; do
    mkdir -p /etc/containerd/certs.d/$registry
    printf 'server = "http://localhost:5000"\n[host."http://localhost:5000"]\n' >/etc/containerd/certs.d/$registry/hosts.toml
done
cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "xebec.local/pause:1"
  restrict_oom_score_adj = true
  cni.bin_dir = "/usr/lib/cni"
  registry.config_path = "/etc/containerd/certs.d"
END
setsid containerd >/var/log/containerd.log 2>&1 &"#;

#[derive(Args)]
pub struct Flags {
    /// At the end, print how to enter each machine, and wait for Enter before removing them
    #[arg(long)]
    pause: bool,
    /// The `xebec` to test [default: a release build of this checkout]
    #[arg(long, value_name = "BINARY")]
    binary: Option<PathBuf>,
}

pub struct Testbed {
    /// Every host sees it. The hosts' disks and logs stay in it until the next run.
    pub dir: PathBuf,
    pub xebec: PathBuf,
    images: PathBuf,
    started: Instant,
    registries: Vec<Background>,
    hosts: Vec<Arc<Host>>,
    network: Network,
}

impl Testbed {
    pub fn run(name: &str, flags: &Flags, images: &Path, scenario: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        ensure!(preflight::is_root(), "the hosts are namespaces, which need root");
        build::install_missing(Need::Cluster)?;
        let xebec = flags.binary.clone().map_or_else(|| build::xebec(Profile::Release), Ok)?;
        let xebec = xebec.canonicalize().with_context(|| format!("failed to find {}", xebec.display()))?;

        let network = Network::create()?;
        let dir = std::path::absolute(build::cache_dir().join("scenarios").join(name))?;
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }

        let mut testbed = Self {
            dir,
            xebec,
            images: images.to_owned(),
            started: Instant::now(),
            registries: Vec::new(),
            hosts: Vec::new(),
            network,
        };
        let result =
            scenario(&mut testbed).with_context(|| format!("the hosts' logs are in {}", testbed.dir.display()));
        if flags.pause {
            testbed.pause(&result)?;
        }

        drop(testbed);
        result.and(wait::until("the pods' cgroups are removed", STEP_MAX, remove_cgroups))?;
        println!("passed");
        Ok(())
    }

    fn pause(&self, result: &Result<()>) -> Result<()> {
        if let Err(error) = result {
            println!("failed: {error:#}");
        }
        for host in &self.hosts {
            println!("{}: {}", host.name, host.entrance().unwrap_or_default());
        }

        println!("press Enter to remove the machines");
        Ok(io::stdin().read_line(&mut String::new()).map(drop)?)
    }

    pub fn report(&self, fact: &str) {
        println!("{:>4} s  {fact}", self.started.elapsed().as_secs());
    }

    /// Boots a machine with `xebec` and kubectl, at the subnet's address `number`.
    pub fn boot(&mut self, name: &str, number: u8) -> Result<Arc<Host>> {
        let install = format!(
            "ln -sf {:?} /usr/local/bin/xebec; ln -sf {:?} /usr/local/bin/kubectl
             rm -rf /etc/xebec /etc/kubernetes /etc/cni /etc/resolv.conf /etc/hosts
             echo nameserver 10.78.0.1 >/etc/resolv.conf; echo 127.0.0.1 localhost >/etc/hosts
             mkdir /var/lib/.kube; ln -s /etc/xebec/admin.kubeconfig /var/lib/.kube/config",
            self.xebec,
            programs::kubectl()?
        );
        let host = Arc::new(self.network.boot(name, number, &self.dir, &install)?);
        self.hosts.push(host.clone());
        Ok(host)
    }

    pub fn boot_with_containerd(&mut self, name: &str, number: u8) -> Result<Arc<Host>> {
        let host = self.boot(name, number)?;
        self.registries.push(start_registry(&host.namespace, &self.images, &self.dir, &[])?);
        host.script(START_CONTAINERD)?;
        host.eventually("ctr version")?;
        Ok(host)
    }

    /// A power failure.
    pub fn kill(&mut self, host: Arc<Host>) -> Result<()> {
        self.hosts.retain(|other| other.name != host.name);
        Arc::into_inner(host).map(drop).context("the host is still in use")
    }
}

fn remove_cgroups() -> Result<()> {
    for cgroup in cgroups::find(CGROUP) {
        cgroups::remove(&cgroup);
        ensure!(!cgroup.exists(), "{} is in use", cgroup.display());
    }
    Ok(())
}

impl Host {
    /// Runs commands until one fails. The output includes their error output.
    pub fn script(&self, commands: &str) -> Result<String> {
        self.run(&format!("exec 2>&1; set -e; cd\n{commands}"))
    }

    pub fn eventually(&self, commands: &str) -> Result<String> {
        wait::until(&format!("`{commands}` succeeds"), STEP_MAX, || self.script(commands))
    }

    /// Keeps a node agent off what the hosts share: the cgroup tree, the disk, and the kernel's settings.
    pub fn configure_node(&self) -> Result<()> {
        let cgroup = format!("cgroup-root={CGROUP}/xebec-{}", self.name);
        let others = "eviction-hard=nodefs.available<1Gi, image-gc-high-threshold=100, conntrack-max-per-core=0";
        self.script(&format!(
            "mkdir -p /etc/xebec; echo 'args: {{node: [{cgroup}, {others}]}}' >/etc/xebec/config.yaml"
        ))
        .map(drop)
    }

    /// What `systemctl stop xebec-SERVICE` does on a machine with systemd.
    pub fn stop_service(&self, service: &str) -> Result<()> {
        self.end_service(service, "kill $pid")
    }

    /// Kills the service's process group.
    pub fn kill_service(&self, service: &str) -> Result<()> {
        self.end_service(service, "kill -KILL -$pid")
    }

    fn end_service(&self, service: &str, kill: &str) -> Result<()> {
        let end = format!(
            "pid=$(grep -Po 'pid.:\\K[0-9]+' /var/lib/xebec/{service}.pid); {kill}; timeout 60 tail -s 0.05 --pid=$pid -f /dev/null"
        );
        self.script(&end).map(drop)
    }

    /// Starts a stopped service from the installed program, with the PID file that the installer would write.
    pub fn start_service(&self, service: &str) -> Result<()> {
        let start = format!(
            r#"setsid xebec run {service} </dev/null >>/var/lib/xebec/{service}.log 2>&1 &
               printf '{{"pid":%s,"start_ticks":%s}}' $! $(cut -d' ' -f22 /proc/$!/stat) >/var/lib/xebec/{service}.pid"#
        );
        self.script(&start).map(drop)
    }

    /// The IDs and restart counts of the containers on a node, as this host's kubectl sees them.
    pub fn containers_on(&self, node: &str) -> Result<String> {
        let path = r#"{range .items[*].status.containerStatuses[*]}{.name} {.containerID} {.restartCount}{"\n"}{end}"#;
        let found =
            self.script(&format!("kubectl get pods -A --field-selector spec.nodeName={node} -o jsonpath='{path}'"))?;
        ensure!(found.contains("containerd://"), "{node} has no containers");
        Ok(found)
    }
}

/// The commands that `xebec init` printed: two for masters, and one for nodes.
pub fn join_commands(printed: &str) -> Result<[&str; 3]> {
    let commands: Vec<_> = printed.lines().filter(|line| line.starts_with("xebec join")).collect();
    commands.try_into().ok().context("init did not print three join commands")
}
