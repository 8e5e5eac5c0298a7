//! `cargo xtask lifecycle`: a cluster is installed, repaired, rotated, upgraded, backed up, destroyed and restored with the documented
//! commands, while a client writes and a Service is polled.

mod client;
pub mod fleet;
pub mod hosts;

use std::{fs, path::PathBuf, sync::atomic::Ordering, thread, time::Duration};

use anyhow::{Context as _, Result, ensure};
use xebec_machine::preflight;

use crate::{
    build::{self, Need, Profile},
    conformance::{
        cluster::{Background, start_registry},
        programs,
    },
    dist, vm, wait,
};
use client::Client;
use hosts::{Host, Network};

const VIRTUAL_IP: &str = "10.78.0.100";
const STEP_MAX: Duration = Duration::from_secs(120);
const CONTAINERD: &str = r#"version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "localhost:5000/pause:1"
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
"#;
const CONTAINERS: &str =
    "get pods --output=jsonpath={.items[*].status.containerStatuses[*]['containerID','restartCount']}";

struct Run {
    dir: PathBuf,
    package: PathBuf,
    client: Client,
    network: Network,
}

/// Runs the scenario. The hosts' disks and logs stay in the cache until the next run.
pub fn run() -> Result<()> {
    prepare()?.scenario()
}

fn prepare() -> Result<Run> {
    ensure!(preflight::is_root(), "the hosts are namespaces, which need root");
    build::install_missing(Need::Cluster)?;
    let xebec = build::xebec(Profile::Release)?;
    let kubectl = programs::kubectl()?;

    let network = Network::create()?;
    let dir = std::path::absolute(build::cache_dir().join("lifecycle"))?;
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    vm::write_images(&dir.join("images"))?;

    let client =
        Client { kubectl, kubeconfig: dir.join("kubeconfig"), history: Default::default(), is_done: false.into() };
    let package = dist::package(&xebec, &dir)?.deb;
    Ok(Run { dir, package, client, network })
}

impl Run {
    fn boot(&self, name: &str, number: u8) -> Result<Host> {
        let install = format!("dpkg --no-triggers --force-unsafe-io --install {:?}", self.package);
        self.network.boot(name, number, &self.dir, &install)
    }

    fn scenario(&self) -> Result<()> {
        let mut masters = vec![self.boot("m1", 11)?, self.boot("m2", 12)?, self.boot("m3", 13)?];
        let printed = masters[0].run(&format!("xebec init --tls-san api.example.com --virtual-ip {VIRTUAL_IP}"))?;
        let joins: Vec<_> = printed.lines().filter(|line| line.starts_with("xebec join")).collect();
        ensure!(joins.len() == 3, "init printed {} join commands", joins.len());

        masters[1].run(joins[0])?;
        ensure!(
            masters[2].run(joins[0]).is_err_and(|error| error.to_string().contains("used by m2")),
            "a token was used twice"
        );
        masters[2].run(joins[1])?;
        masters[2].run(joins[1]).context("a join cannot be repeated")?;

        let nodes = [self.join_node("n1", 21, joins[2])?, self.join_node("n2", 22, joins[2])?];
        self.copy_kubeconfig(&masters[0])?;
        println!("installed:\n{}", masters[0].run("xebec status")?);

        let result = self.deploy(&nodes[0].0).and_then(|url| {
            thread::scope(|scope| {
                scope.spawn(|| self.client.work(&url));
                let result = self.operate(&mut masters);
                self.client.is_done.store(true, Ordering::Relaxed);
                result
            })
        });

        // Also after a failure: the pods' cgroups outlive the hosts' namespaces.
        let reset = nodes.iter().map(|(node, _)| node).chain(&masters).map(reset).collect::<Vec<_>>();
        result?;
        reset.into_iter().collect::<Result<()>>()?;
        println!("reset left nothing");
        Ok(())
    }

    fn join_node(&self, name: &str, number: u8, join: &str) -> Result<(Host, Background)> {
        let node = self.boot(name, number)?;
        let registry = start_registry(&node.namespace, &self.dir.join("images"), &self.dir, &[])?;
        ensure!(
            node.run(join).is_err_and(|error| error.to_string().contains("start containerd")),
            "a node joined without a runtime"
        );

        start_runtime(&node)?;
        node.run(join)?;
        Ok((node, registry))
    }

    fn copy_kubeconfig(&self, master: &Host) -> Result<()> {
        let staged = self.dir.join("kubeconfig.new");
        fs::write(&staged, master.run("cat /etc/xebec/admin.kubeconfig")?)?;
        Ok(fs::rename(staged, &self.client.kubeconfig)?)
    }

    /// Starts a web server, and returns the URL of its node port.
    fn deploy(&self, node: &Host) -> Result<String> {
        self.client
            .kubectl("create deployment web --replicas=2 --image=localhost:5000/private:1 -- httpd -f -h /etc")?;
        self.client.kubectl("create service nodeport web --tcp=80 --node-port=30080")?;
        self.client.kubectl("rollout status deployment/web --timeout=2m")?;
        let url = format!("http://{}:30080/hostname", node.address);
        wait::until("the Service responds", STEP_MAX, || Client::get(&url))?;
        Ok(url)
    }

    fn operate(&self, masters: &mut Vec<Host>) -> Result<()> {
        let containers = self.client.kubectl(CONTAINERS)?;
        drop(masters.remove(0));
        wait::until("the dead master is removed", STEP_MAX, || masters[0].run("xebec member remove m1"))?;
        masters.push(self.join_master(&masters[0], "m4", 14)?);
        masters[0].run("xebec member transfer-leader m4")?;
        self.report("the first master was killed and replaced")?;

        self.rotate(&masters[0])?;
        self.report("all certificates and keys were rotated")?;

        masters[0].run("xebec upgrade")?;
        self.report("the masters were restarted into their package")?;

        let acknowledged = self.client.history().acknowledged.clone();
        let archive = masters[1].run("xebec backup")?;
        let leaked =
            masters[1].run(&format!("tar -xzOf {archive} snapshot.db | grep -a -c plaintext-marker || true"))?;
        ensure!(leaked == "0", "Secrets are not encrypted at rest");
        let archive = masters[1].dir.join(archive.replace("/var/", ""));

        masters.clear();
        masters.push(self.boot("m5", 15)?);
        masters[0].run(&format!("xebec restore {}", archive.display()))?;
        masters.push(self.join_master(&masters[0], "m6", 16)?);
        self.report("all masters were destroyed, and restored at other addresses")?;

        drop(masters.pop());
        wait::until("the survivor takes over", STEP_MAX, || masters[0].run("xebec restore --from-this-master"))?;
        self.report("the quorum was lost, and restored from the surviving master")?;
        // The store that the restore moved aside: only the operator deletes it.
        masters[0].run("rm -r /var/lib/xebec/replaced-*")?;

        let secrets = wait::until("the API responds", STEP_MAX, || self.client.kubectl("get secrets --output=name"))?;
        let lost: Vec<_> =
            acknowledged.iter().filter(|name| !secrets.lines().any(|line| line == format!("secret/{name}"))).collect();
        ensure!(!acknowledged.is_empty() && lost.is_empty(), "acknowledged writes were lost: {lost:?}");

        wait::until("a kubelet accepts the restored master", STEP_MAX, || {
            self.client.kubectl("exec deployment/web -- true")
        })?;
        ensure!(self.client.kubectl(CONTAINERS)? == containers, "containers were restarted");
        self.client.kubectl("scale deployment/web --replicas=4")?;
        self.client.kubectl("rollout status deployment/web --timeout=2m")?;

        let history = self.client.history();
        ensure!(history.failed_polls == 0, "{} of {} polls of the Service failed", history.failed_polls, history.polls);
        println!(
            "{} writes before the backup are there; {} polls succeeded; no container restarted",
            acknowledged.len(),
            history.polls
        );
        Ok(())
    }

    fn join_master(&self, existing: &Host, name: &str, number: u8) -> Result<Host> {
        let master = self.boot(name, number)?;
        master.run(&existing.run("xebec token create --role master")?)?;
        Ok(master)
    }

    fn rotate(&self, master: &Host) -> Result<()> {
        let old = self.dir.join("kubeconfig.old");
        fs::copy(&self.client.kubeconfig, &old)?;

        thread::scope(|scope| {
            let rotation = scope.spawn(|| master.run("xebec certs rotate --ca --service-account-key --encryption-key"));
            while !rotation.is_finished() {
                self.copy_kubeconfig(master)?;
                thread::sleep(Duration::from_secs(1));
            }
            rotation.join().ok().context("the rotation's thread panicked")?
        })?;
        self.copy_kubeconfig(master)?;

        wait::until("the old CA's certificate is rejected", STEP_MAX, || {
            let result = self.client.kubectl(&format!("get nodes --kubeconfig={}", old.display()));
            ensure!(
                result.is_err_and(|error| error.to_string().contains("unknown certificate authority")),
                "it is not"
            );
            Ok(())
        })
    }

    /// Waits for one more write, which ends the step's last gap.
    fn report(&self, step: &str) -> Result<()> {
        let writes = || self.client.history().acknowledged.len();
        let before = writes();
        wait::until("a write succeeds", STEP_MAX, || (writes() > before).then_some(()).context("none did"))?;
        let gap = std::mem::take(&mut self.client.history().longest_write_gap);
        println!("{step}; longest time between two writes: {gap:.1?}");
        Ok(())
    }
}

fn reset(host: &Host) -> Result<()> {
    // The logs are kept for a failed run.
    host.run("cp /var/lib/xebec/*.log /var/log/; xebec reset --yes --purge")?;
    let left = host.run(
        "ls -d /etc/xebec /var/lib/xebec /run/xebec/* /var/log/pods/* /var/log/containers/* /sys/fs/cgroup/*/xebec-lifecycle-$(hostname) 2>/dev/null
         nft list tables | grep xebec; ip route list proto 88; ip -o link | grep -v -e ' lo:' -e ' eth0@'; grep -l '[h]ttpd\\|[x]ebec.run' /proc/[0-9]*/cmdline; true",
    )?;
    ensure!(left.is_empty(), "reset left on {}: {left}", host.name);
    Ok(())
}

fn start_runtime(node: &Host) -> Result<()> {
    // The hosts share one cgroup tree.
    let flags = format!("cgroup-root=/xebec-lifecycle-{}, eviction-hard=nodefs.available<1Gi", node.name);
    node.run(&format!(
        "mkdir -p /etc/xebec /etc/containerd; echo 'args: {{node: [{flags}]}}' >/etc/xebec/config.yaml
         echo '{CONTAINERD}' >/etc/containerd/config.toml; setsid containerd >/var/log/containerd.log 2>&1 &"
    ))?;
    wait::until("containerd responds", STEP_MAX, || node.run("ctr version")).map(drop)
}
