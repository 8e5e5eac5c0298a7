//! `xebec chaos --installed --matrix`: each gray failure of the master that holds the virtual IP, as its clients see it
//! (`docs/testing/gray-failures.md`).
//!
//! All cells run on one cluster, which must become healthy by itself after each.

use std::{
    net::Ipv4Addr,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use xebec_chaos_core::matrix::{Measurement, OUTAGE_MAX, REQUEST_TIMEOUT, Service};

use super::{
    cluster::{Cluster, SERVE_MAX, STEP_MAX, words},
    host::{Host, VIRTUAL_IP},
    operator,
};
use crate::{
    api::{ApiClient, Outcome},
    etcd::Etcd,
    matrix::{
        self,
        cell::{Attempt, Cell, Role},
        clients::{self, Window},
        faults::{Fault, Victim},
        report,
    },
    names,
    run::Flags,
};

const WARM_UP: Duration = Duration::from_secs(1);
/// For so long a store member counts as slow after its timers were late. The next cell would have two ill masters.
const LATENESS_MEMORY: Duration = Duration::from_secs(20);
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// More than the requests in flight, so that no two of them conflict.
const OBJECTS: u64 = 32;
/// The bridge, from which the clients connect.
const CLIENTS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
const HOLDER_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Plan {
    cells: Vec<Cell>,
    cell_time: Duration,
}

struct Matrix<'cluster> {
    cluster: &'cluster Cluster,
    /// Its thread is in the run's network namespace, as the thread that created it.
    runtime: Runtime,
    cell_time: Duration,
}

impl Plan {
    pub(super) fn of(flags: &Flags) -> Result<Self> {
        let faults = names::chosen("--matrix --faults", &flags.faults)?;
        let cell_time = flags.matrix.installed_cell_time()?;
        matrix::faults::check_possible(&faults)?;
        Ok(Self { cells: Cell::all(&faults, flags.matrix.victim, &[3]), cell_time })
    }

    pub(super) fn run(&self, cluster: &Cluster, folder: &Path) -> Result<()> {
        println!("machine: {}\n{} cells", xebec_machine::describe(), self.cells.len());
        operator::install(cluster).context("the masters do not start")?;

        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let matrix = Matrix { cluster, runtime, cell_time: self.cell_time };
        matrix.create_objects()?;

        let mut outcomes = Vec::new();
        for &cell in &self.cells {
            outcomes.push(cell.judge(|_| matrix.attempt(cell)).with_context(|| format!("failed to measure {cell}"))?);
        }
        cluster.hosts.iter().try_for_each(Host::check_no_panic)?;
        report::conclude(&outcomes, folder)
    }
}

impl Matrix<'_> {
    fn client(&self) -> Result<ApiClient> {
        let kubeconfig = self.cluster.hosts[0].config_dir().join("admin.kubeconfig");
        let server = format!("https://{VIRTUAL_IP}:6443");
        self.runtime.block_on(ApiClient::open_with_timeout(&kubeconfig, Some(&server), REQUEST_TIMEOUT))
    }

    fn create_objects(&self) -> Result<()> {
        let api = self.client()?;
        for number in 0..OBJECTS {
            self.cluster.retry(SERVE_MAX, || {
                match self.runtime.block_on(api.create(CONFIG_MAPS, &object(number))) {
                    Outcome::Done(_) | Outcome::Refused(409, _) => Ok(()),
                    failed => bail!("failed to create a ConfigMap: {failed:?}"),
                }
            })?;
        }
        Ok(())
    }

    fn attempt(&self, cell: Cell) -> Result<Attempt> {
        let holder = self.cluster.retry(STEP_MAX, || self.prepare(cell.role))?;
        let xebec = self.measure(cell, holder)?;
        let attempt = Attempt { violations: xebec.violations_at_virtual_ip(), xebec, etcd: None };
        report::print_attempt(cell, &attempt);

        // As systemd would: a master exits when its store does.
        let recover = || holder.start().and_then(|()| self.check_healthy());
        self.cluster.retry(SERVE_MAX, recover).context("the cluster does not recover by itself")?;
        if matches!(cell.fault, Fault::Stalls | Fault::Cpu) {
            thread::sleep(LATENESS_MEMORY);
        }
        Ok(attempt)
    }

    fn check_healthy(&self) -> Result<()> {
        let status = self.cluster.run(&self.cluster.hosts[0], &words("status"))?.output;
        ensure!(status.contains(operator::CONTENT), "{status}");
        Ok(())
    }

    /// Returns the holder, if its store member has this role. Otherwise it moves the leadership, and fails.
    fn prepare(&self, role: Role) -> Result<&Host> {
        let hosts = &self.cluster.hosts;
        let [holder] = self.cluster.holders()?[..] else { bail!("the virtual IP has no single holder") };
        let holder = hosts.iter().position(|host| host.name == holder).context("the holder is unknown")?;

        self.runtime.block_on(async {
            let members: Vec<Etcd> = hosts.iter().map(Host::store_client).collect::<Result<_>>()?;
            let (leader, _) = matrix::leader(&members).await.context("the store has no leader")?;
            if (leader == holder) == (role == Role::Leader) {
                return Ok(&hosts[holder]);
            }

            let successor = if role == Role::Leader { holder } else { (holder + 1) % hosts.len() };
            let status = members[successor].status().await.map_err(|failure| anyhow!("{failure:?}"))?;
            let moved = members[leader].move_leader(status.header.unwrap_or_default().member_id).await;
            bail!("the store's leadership does not move to {}: {moved:?}", hosts[successor].name)
        })
    }

    fn measure(&self, cell: Cell, holder: &Host) -> Result<Measurement> {
        let api = self.client()?;
        let window = Window { start: Instant::now() + WARM_UP, length: self.cell_time };
        let client = self.runtime.spawn(clients::send_on_schedule(window, move |number| write(api.clone(), number)));
        thread::sleep(WARM_UP);

        let peers = self.cluster.hosts.iter().map(|host| host.address).filter(|address| *address != holder.address);
        let others = peers.chain([CLIENTS, VIRTUAL_IP]).collect();
        let process = &holder.service();
        let victim = Victim { namespace: &holder.namespace, link: &holder.name, others, disk: &holder.disk, process };

        let is_over = || self.cluster.stop.is_cancelled() || client.is_finished();
        let changes = thread::scope(|scope| {
            let moves = scope.spawn(|| self.count_moves(&holder.name, &is_over));
            cell.fault.hold(&victim, &is_over)?;
            moves.join().map_err(|_| anyhow!("a thread of the run panicked"))?
        })?;
        ensure!(!self.cluster.stop.is_cancelled(), "interrupted");

        let service = Service::of(VIRTUAL_IP.to_string(), &self.runtime.block_on(client)?, OUTAGE_MAX);
        Ok(Measurement { services: vec![service.context("no request was sent")?], changes })
    }

    /// How often the virtual IP gets another single holder.
    fn count_moves(&self, first: &str, is_over: &(impl Fn() -> bool + Sync)) -> Result<usize> {
        let mut last = first;
        let mut moves = 0;
        while !is_over() {
            if let [holder] = self.cluster.holders()?[..]
                && holder != last
            {
                last = holder;
                moves += 1;
            }
            thread::sleep(HOLDER_POLL_INTERVAL);
        }
        Ok(moves)
    }
}

fn name(number: u64) -> String {
    format!("matrix-{}", number % OBJECTS)
}

fn object(number: u64) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name(number)}, "data": {"value": clients::value()}})
}

async fn write(api: ApiClient, number: u64) -> bool {
    matches!(api.replace(&format!("{CONFIG_MAPS}/{}", name(number)), &object(number)).await, Outcome::Done(_))
}
