//! One turn's masters and hollow nodes, and its figures.

use std::{
    cell::{Cell, RefCell},
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;

use super::{
    masters::{self, Master},
    observer::Observer,
    report::{Figure, rounded},
    stock,
    usage::Usage,
};
use crate::{
    api::Api,
    compare::side::Programs,
    credentials::{Credentials, connect},
    processes::{Process, command, settle},
    version,
};

pub const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
/// Time without one more ready node or pod after which a run fails.
pub const STALL_MAX: Duration = Duration::from_secs(180);
/// Time for which a busy master may be silent before a client reconnects; the same as a node's.
pub const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// Hollow nodes in one process, which keeps it below common limits of open files.
const NODES_PER_PROCESS: usize = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Time for a restarted master to fill its caches. It ends earlier once the master is idle.
const WARM_UP_MAX: Duration = Duration::from_secs(60);
/// The Leases of the elections.
const LEADERSHIPS: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];

pub struct Cluster {
    name: String,
    dir: PathBuf,
    pub is_stock: bool,
    pub credentials: Credentials,
    pub servers: Vec<String>,
    pub kubeconfig: String,
    pub api: Api,
    pub observer: Observer,
    nodes: Vec<Process>,
    pub masters: Vec<Master>,
    pub figures: RefCell<Vec<Figure>>,
    /// The pods that were asked for so far.
    expected_pods: Cell<usize>,
    /// Elections that the run has caused so far.
    expected_terms: usize,
}

impl Cluster {
    /// Starts the masters, with their logs and data in `parent/name`. `arguments` are further ones of `xebec master`.
    pub async fn start(programs: Programs<'_>, parent: &Path, name: &str, arguments: &[&str]) -> Result<Self> {
        let dir = parent.join(name);
        fs::create_dir(&dir)?;
        let credentials = Credentials::create(&dir)?;
        let masters = masters::start(programs, &dir, &credentials, arguments)?;

        let servers: Vec<_> = masters.iter().map(|master| masters::url(master.api_port)).collect();
        let kubeconfig = credentials.kubeconfig(&servers[0], "bench", "system:masters")?;
        for server in servers.chunks(1) {
            let master = Api(connect(&kubeconfig, server).await?.client()?);
            master.until_ready().await?;
            version::require(&master, programs.release()).await?;
        }

        let api = Api(connect(&kubeconfig, &servers).await?.with_ping_timeout(PING_TIMEOUT).client()?);
        Ok(Self {
            name: name.to_owned(),
            dir,
            is_stock: matches!(programs, Programs::Stock { .. }),
            credentials,
            servers,
            kubeconfig,
            observer: Observer::start(&api.0),
            api,
            nodes: Vec::new(),
            masters,
            figures: RefCell::default(),
            expected_pods: Cell::new(0),
            expected_terms: LEADERSHIPS.len(),
        })
    }

    /// Lets the nodes exit by themselves, and then the masters.
    pub async fn stop(self) -> Result<()> {
        drop(self.observer);
        try_join_all(self.nodes.into_iter().map(Process::stop)).await?;
        try_join_all(self.masters.into_iter().flat_map(|master| master.processes).map(Process::stop)).await?;
        Ok(())
    }

    pub fn progress(&self, text: &str) {
        eprintln!("{} {}: {text}", jiff::Timestamp::now().strftime("%T"), self.name);
    }

    /// Announces a phase, with the pids to which a profiler can attach.
    pub fn begin(&self, phase: &str) -> Result<()> {
        let pids: Vec<_> =
            self.usage()?.processes.iter().map(|process| format!("{}={}", process.name, process.pid)).collect();
        self.progress(&format!("phase {phase}; pids: {}", pids.join(" ")));
        Ok(())
    }

    pub fn record(&self, name: &'static str, value: f64) {
        self.progress(&format!("{name}: {}", rounded(value)));
        self.figures.borrow_mut().push(Figure { name, value });
    }

    pub fn usage(&self) -> Result<Usage> {
        Usage::read(&self.masters, &self.nodes)
    }

    /// Starts hollow nodes, which join with a bootstrap token as real ones do, and waits until they are ready.
    pub async fn join(&mut self, xebec: &Path, count: usize) -> Result<()> {
        self.progress(&format!("logs in {}; kubeconfig {}", self.dir.display(), self.kubeconfig));
        self.begin("join")?;
        if self.is_stock {
            stock::authorize_nodes(&self.api).await?;
        }

        let started = Instant::now();
        self.start_nodes(xebec, count)?;
        self.until_ready("nodes", Observer::ready_nodes, count).await?;
        self.record("All nodes ready, s", started.elapsed().as_secs_f64());

        if self.is_stock {
            stock::approve_serving_certificates(&self.api, count).await?;
        }
        Ok(())
    }

    fn start_nodes(&mut self, xebec: &Path, count: usize) -> Result<()> {
        let program = xebec.display().to_string();
        let token = xebec_machine::shell::run(&program, &["token", "create", "--kubeconfig", &self.kubeconfig])?;

        for first in (0..count).step_by(NODES_PER_PROCESS) {
            let name = format!("hollow{}", self.nodes.len());
            let agent = command(
                xebec,
                Some("node"),
                &[
                    ("hollow", &NODES_PER_PROCESS.min(count - first).to_string()),
                    ("node-name", &name),
                    ("data-dir", &self.dir.join(&name).display().to_string()),
                    ("server", &self.servers.join(",")),
                    ("ca-cert-hash", &self.credentials.authorities.ca_hash()?),
                ],
            );

            // Real nodes have CPUs of their own. Starved of CPU time, these would miss their heartbeats.
            let mut nodes = Command::new("nice");
            nodes.args(["-n", "-10"]).arg(xebec).args(agent.get_args());
            nodes.arg("--hollow-watches").env("XEBEC_TOKEN", token.trim());
            self.nodes.push(Process::start(&self.dir, &name, &mut nodes)?);
        }
        Ok(())
    }

    pub fn expect_more_pods(&self, count: usize) {
        self.expected_pods.set(self.expected_pods.get() + count);
    }

    pub async fn until_pods_are_ready(&self) -> Result<()> {
        self.until_ready("pods", Observer::ready_pods, self.expected_pods.get()).await
    }

    /// Waits until `count` reaches `wanted`.
    async fn until_ready(&self, what: &str, count: fn(&Observer) -> usize, wanted: usize) -> Result<()> {
        let mut highest = 0;
        let mut advanced = Instant::now();
        let mut reported = Instant::now();
        loop {
            let ready = count(&self.observer);
            if ready >= wanted {
                return Ok(());
            }

            if ready > highest {
                highest = ready;
                advanced = Instant::now();
            }
            ensure!(advanced.elapsed() < STALL_MAX, "{}: only {ready} of {wanted} {what} became ready", self.name);

            if reported.elapsed() >= PROGRESS_INTERVAL {
                let losses = format!("{} nodes, {} leaderships", self.lost_nodes(), self.lost_leaderships()?);
                self.progress(&format!("{ready} of {wanted} {what} are ready; lost: {losses}"));
                reported = Instant::now();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub fn lost_nodes(&self) -> usize {
        self.observer.lost_nodes()
    }

    pub fn lost_leaderships(&self) -> Result<usize> {
        let terms = self.masters.iter().map(Master::terms).sum::<Result<usize>>()?;
        Ok(terms.saturating_sub(self.expected_terms))
    }

    /// The index of the master whose controllers lead. The caller kills it, so its successors' elections are no losses.
    pub async fn depose_leader(&mut self) -> Result<usize> {
        let mut holders = Vec::new();
        for name in LEADERSHIPS {
            let lease =
                self.api.get(&format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{name}")).await?;
            let index = self.masters.iter().position(|master| lease["spec"]["holderIdentity"] == master.name);
            holders.push(index.with_context(|| format!("no master holds the Lease {name}"))?);
        }

        self.expected_terms += holders.iter().filter(|holder| **holder == holders[0]).count();
        Ok(holders[0])
    }

    pub async fn connect_to(&self, master: usize) -> Result<Api> {
        Ok(Api(connect(&self.kubeconfig, &self.servers[master..=master]).await?.client()?))
    }

    /// Starts a killed master again, and waits until it is ready.
    pub async fn restart(&mut self, master: usize) -> Result<()> {
        self.masters[master].start(&self.dir)?;
        self.connect_to(master).await?.until_ready().await
    }

    /// Lets a restarted master fill its caches, so that the next measurement does not pay for that.
    pub async fn until_warm(&self, master: usize) -> Result<()> {
        settle(&self.masters[master].processes, WARM_UP_MAX).await
    }
}
