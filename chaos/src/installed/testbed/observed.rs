//! The cluster while its clients run, and what they have seen.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use serde_json::json;
use tokio::runtime::Builder;
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::diagnosis::{
    harm::{Attempts, Harm},
    status::Status,
};

use super::{Api, Nodes, clients::Client, pods::Pods, workloads};
use crate::installed::{
    cluster::{Cluster, SERVE_MAX, STEP_MAX, words},
    host::{Host, VIRTUAL_IP},
    operator,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Clients that are neither all served nor harmed for long are watched for so many times the time of harm, and a minute.
const OBSERVATION_FACTOR: u32 = 2;
/// Longer than any run.
const TOKEN_SECONDS: u32 = 7 * 86_400;

pub(in crate::installed) struct Testbed<'run> {
    pub cluster: &'run Cluster,
    pub nodes: Nodes,
    pub api: Api,
    pub(super) pods: Pods,
    /// Of a ServiceAccount, issued at the start or when it was renewed.
    token: Mutex<String>,
    attempts: Mutex<BTreeMap<Client, Attempts>>,
    /// A node that the operator has given up. Its own clients do not count.
    retired_node: Mutex<Option<String>>,
    are_clients_paused: AtomicBool,
    started: Instant,
    over: CancellationToken,
}

impl<'run> Testbed<'run> {
    /// Installs the masters and the nodes, and calls `judge` once every client is served.
    pub fn run<T>(
        cluster: &'run Cluster,
        program: PathBuf,
        folder: &Path,
        judge: impl FnOnce(&Self) -> Result<T>,
    ) -> Result<T> {
        let started = Instant::now();
        Nodes::check_possible()?;
        operator::install(cluster).context("the masters do not start")?;
        let nodes = Nodes::start(&cluster.hosts[0], program, folder).context("the nodes do not start")?;

        // Its thread is in the run's network namespace, as the thread that created it.
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let api = Api::new(runtime.handle().clone(), nodes.kubeconfig());
        cluster.retry(SERVE_MAX, || workloads::deploy(&api, &nodes)).context("failed to create the workloads")?;
        let token = cluster.retry(SERVE_MAX, || request_token(&api))?;

        let servers = cluster.hosts.iter().map(|host| host.address).chain([VIRTUAL_IP]);
        let clients = Client::all(servers, &nodes.members.iter().map(|node| node.name.clone()).collect::<Vec<_>>());
        let testbed = Self {
            cluster,
            pods: Pods::new(nodes.run_name()),
            nodes,
            api,
            token: Mutex::new(token),
            attempts: Mutex::new(clients.iter().map(|client| (client.clone(), Attempts::default())).collect()),
            retired_node: Mutex::default(),
            are_clients_paused: AtomicBool::new(false),
            started,
            over: cluster.stop.child_token(),
        };

        let judged = thread::scope(|scope| {
            let _stop_guard = testbed.over.drop_guard_ref();
            for client in &clients {
                scope.spawn(|| testbed.keep_attempting(client));
            }

            testbed.wait_until_served(STEP_MAX).context("the new cluster does not serve")?;
            testbed.report(&format!("{} clients are served", clients.len()));
            judge(&testbed)
        })?;
        cluster.hosts.iter().try_for_each(Host::check_no_panic)?;
        Ok(judged)
    }

    fn keep_attempting(&self, client: &Client) {
        while !self.is_over() {
            if self.are_clients_paused.load(Ordering::Relaxed) {
                thread::sleep(POLL_INTERVAL);
                continue;
            }

            let began = self.now();
            let result = client.attempt(self).map_err(|error| format!("{error:#}"));

            let mut attempts = lock(&self.attempts);
            let own = attempts.entry(client.clone()).or_default();
            own.record(began, self.now(), result);
            // The end of harm is confirmed without a pause.
            let is_recovering = own.harm().is_some_and(|harm| harm.last_began < began);
            drop(attempts);

            if !is_recovering {
                thread::sleep(client.pause());
            }
        }
    }

    /// Paused clients begin no attempt.
    pub fn pause_clients(&self, are_paused: bool) {
        self.are_clients_paused.store(are_paused, Ordering::Relaxed);
    }

    pub(super) fn token(&self) -> String {
        lock(&self.token).clone()
    }

    /// For when the hosts' clocks have passed its end.
    pub fn renew_token(&self) -> Result<()> {
        let token = request_token(&self.api)?;
        *lock(&self.token) = token;
        Ok(())
    }

    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub fn is_over(&self) -> bool {
        self.over.is_cancelled()
    }

    pub fn report(&self, text: &str) {
        println!("{:>4} s  {text}", self.now().as_secs());
    }

    /// Returns the node that was retired before.
    pub fn set_retired_node(&self, node: Option<String>) -> Option<String> {
        std::mem::replace(&mut lock(&self.retired_node), node)
    }

    fn counted_attempts(&self) -> BTreeMap<Client, Attempts> {
        let mut attempts = lock(&self.attempts).clone();
        if let Some(node) = &*lock(&self.retired_node) {
            attempts.retain(|client, _| !client.needs_node(node));
        }
        attempts
    }

    /// The harm that has not ended, by client, the longest first.
    pub fn harms(&self) -> Vec<(String, Harm)> {
        let attempts = self.counted_attempts();
        let harmed = attempts.iter().filter_map(|(client, own)| Some((client.to_string(), own.harm()?.clone())));
        let mut harms: Vec<_> = harmed.collect();
        harms.sort_by_key(|(_, harm)| std::cmp::Reverse(harm.length()));
        harms
    }

    pub fn is_served_since(&self, time: Duration) -> bool {
        self.counted_attempts().values().all(|own| own.is_served_since(time))
    }

    /// Waits until each client has succeeded with an attempt that began after this call.
    pub fn wait_until_served(&self, limit: Duration) -> Result<()> {
        let since = self.now();
        if self.wait(limit, || self.is_served_since(since))? {
            return Ok(());
        }

        match &self.harms()[..] {
            [] => bail!("after {limit:?}, a client still waits for a response"),
            [(client, harm), others @ ..] => bail!("{client} and {} more fail: {}", others.len(), harm.error),
        }
    }

    /// Watches the clients for at least `harm_time`, and describes the harm of one that fails for so long.
    pub fn wait_for_harm(&self, harm_time: Duration) -> Result<Option<String>> {
        let end = self.now() + harm_time;
        let mut found = None;
        self.wait(harm_time * OBSERVATION_FACTOR + SERVE_MAX, || {
            if let [(client, harm), others @ ..] = &self.harms()[..]
                && harm.length() >= harm_time
            {
                found = Some(format!("{client} and {} more fail: {}", others.len(), harm.error));
            }
            found.is_some() || self.is_served_since(end)
        })?;
        Ok(found)
    }

    /// Returns whether `is_done` held within `limit`; fails if the run is interrupted.
    pub fn wait(&self, limit: Duration, mut is_done: impl FnMut() -> bool) -> Result<bool> {
        let started = Instant::now();
        while !is_done() {
            ensure!(!self.is_over(), "interrupted");
            if started.elapsed() >= limit {
                return Ok(false);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(true)
    }

    pub fn status(&self, master: &Host) -> Result<Status> {
        let ended = self.cluster.wait(&mut master.spawn(&words("status"))?, SERVE_MAX);
        match ended {
            Ok(ended) => Ok(Status::parse(&master.name, &ended.output)),
            Err(error) if self.is_over() => Err(error),
            Err(error) => Ok(Status::parse(&master.name, &format!("{error:#}"))),
        }
    }

    /// Runs `xebec status` on all masters at once.
    pub fn statuses(&self) -> Result<Vec<Status>> {
        thread::scope(|scope| {
            let running = self.cluster.hosts.each_ref().map(|master| scope.spawn(|| self.status(master)));
            running.into_iter().map(|task| task.join().map_err(|_| anyhow!("a thread of the run panicked"))?).collect()
        })
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn request_token(api: &Api) -> Result<String> {
    let request = json!({"spec": {"expirationSeconds": TOKEN_SECONDS}});
    let issued = api.create(&format!("{}/serviceaccounts/client/token", workloads::CORE), &request)?;
    Ok(issued["status"]["token"].as_str().context("no token was issued")?.to_owned())
}
