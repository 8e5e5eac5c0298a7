//! A whole run on slow hardware: the start, the time in which the masters must serve, and the verdict.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::verdict::Judgement;

use super::{
    SlowFlags,
    clients::{self, REQUEST_TIMEOUT, Writers},
    conditions::Applied,
    observers,
    record::{ROLES, Record, SharedRecord, VIRTUAL_IP},
    statuses,
    verdict::{ROLLOUT_MAX, Window, findings},
};
use crate::{
    api::ApiClient,
    installed::{
        cluster::{Cluster, SERVE_MAX, STEP_MAX},
        host::Host,
        operator,
    },
    slowdown::Slowdown,
};

/// How often the virtual IP is looked for. That costs the masters nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// With `--mid-run`, the time before the slowness and that after it are each this fraction of it.
const MARGIN_DIVISOR: u32 = 5;

struct Run<'cluster> {
    cluster: &'cluster Cluster,
    record: SharedRecord,
    /// Its thread is in the run's network namespace, as the thread that created it.
    runtime: Runtime,
    writers: Writers,
    /// Ends the observers and the rollouts.
    observing: CancellationToken,
}

/// `time` is how long the masters must serve under the conditions.
pub(in crate::installed) fn run(cluster: &Cluster, flags: &SlowFlags, time: Duration) -> Result<()> {
    let writers = if flags.waiting_clients { Writers::Waiting } else { Writers::OnSchedule };
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let run = Run { cluster, record: SharedRecord::new(), runtime, writers, observing: CancellationToken::new() };

    if flags.conditions.iter().any(|condition| matches!(condition, Slowdown::Cpu { .. })) {
        cluster.hosts.iter().try_for_each(Host::create_cpu_group)?;
    }
    let from_start = if flags.mid_run { None } else { Some(run.apply(&flags.conditions)?) };

    operator::install(cluster).context("the masters do not start")?;
    run.record.report("three masters are installed");
    let _node = run.start().context("the cluster does not begin to serve")?;

    let window = run.serve(flags, time)?;

    // What the observers see after the conditions have ended does not count.
    run.observing.cancel();
    let record = std::mem::take(&mut *run.record.lock());
    drop(from_start);
    run.conclude(&record, &window)
}

impl<'cluster> Run<'cluster> {
    fn apply(&self, conditions: &[Slowdown]) -> Result<Applied<'cluster>> {
        let names: Vec<String> = conditions.iter().map(ToString::to_string).collect();
        self.record.report(&format!("from now on: {}", names.join(", ")));
        Applied::new(self.cluster, conditions)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(self.observing.clone().run_until_cancelled_owned(task));
    }

    /// A client of the virtual IP, with connections of its own.
    fn client(&self) -> Result<ApiClient> {
        let kubeconfig = self.cluster.hosts[0].config_dir().join("admin.kubeconfig");
        let server = format!("https://{}:6443", crate::installed::host::VIRTUAL_IP);
        self.runtime.block_on(ApiClient::open_with_timeout(&kubeconfig, Some(&server), REQUEST_TIMEOUT))
    }

    /// Starts the observers, and a node with a Deployment if one is to roll. Returns when every role is held and the
    /// Deployment has its pods.
    fn start(&self) -> Result<Option<Host>> {
        let members = {
            let _context = self.runtime.enter();
            let named = |host: &Host| Ok((host.name.clone(), host.store_client()?));
            self.cluster.hosts.iter().map(named).collect::<Result<_>>()?
        };
        self.spawn(observers::follow_store(members, self.record.clone()));
        let logs = self.cluster.hosts.iter().map(|host| (host.name.clone(), host.log())).collect();
        self.spawn(observers::follow_control_loops(logs, self.record.clone()));

        let is_held =
            |record: &Record| ROLES.iter().all(|name| record.roles.get(name).is_some_and(|role| role.is_held()));
        ensure!(self.wait(STEP_MAX, is_held)?, "one of {} has no holder after {STEP_MAX:?}", ROLES.join(", "));
        if self.writers == Writers::Waiting {
            return Ok(None);
        }

        let node = self.cluster.hosts[0].start_hollow_node()?;
        self.spawn(clients::keep_rolling(self.client()?, self.record.clone()));
        let has_pods = |record: &Record| record.rollouts.len() > 1;
        ensure!(self.wait(STEP_MAX, has_pods)?, "a Deployment has no available pods after {STEP_MAX:?}");
        Ok(Some(node))
    }

    fn serve(&self, flags: &SlowFlags, time: Duration) -> Result<Window> {
        let stop = self.cluster.stop.child_token();
        let mut writers = Vec::new();
        for index in 0..self.writers.count() {
            writers.push(self.runtime.spawn(self.writers.run(
                index,
                self.client()?,
                self.record.clone(),
                stop.clone(),
            )));
        }
        let start = self.record.now();
        self.record.report(&format!("{} clients write", writers.len()));

        let (changes, end) = thread::scope(|scope| {
            let _stop_asking = stop.drop_guard_ref();
            scope.spawn(|| statuses::keep_asking(self.cluster, &self.record, &stop));
            let changes = self.pass_under_conditions(flags, time)?;
            anyhow::Ok((changes, self.record.now()))
        })?;

        self.wait(REQUEST_TIMEOUT * 2, |_| writers.iter().all(|writer| writer.is_finished()))?;
        self.wait_for_loose_ends(end)?;
        Ok(Window { start, changes, end })
    }

    /// Returns when the conditions began and ended, if they did so in mid-run.
    fn pass_under_conditions(&self, flags: &SlowFlags, time: Duration) -> Result<Vec<Duration>> {
        if !flags.mid_run {
            self.pass(time)?;
            return Ok(Vec::new());
        }

        self.pass(time / MARGIN_DIVISOR)?;
        let began = self.record.now();
        let applied = self.apply(&flags.conditions)?;

        self.pass(time)?;
        let ended = self.record.now();
        drop(applied);
        self.record.report("from now on: full speed");

        self.pass(time / MARGIN_DIVISOR)?;
        Ok(vec![began, ended])
    }

    /// Waits for the last rollout, and for a last look at every role. The verdict notices if either is missing.
    fn wait_for_loose_ends(&self, end: Duration) -> Result<()> {
        self.wait(ROLLOUT_MAX, |record| {
            let is_overdue = |began| self.record.now() > began + ROLLOUT_MAX;
            record.rollouts.last().is_none_or(|last| last.began > end || is_overdue(last.began))
        })?;
        self.wait(SERVE_MAX, |record| record.roles.values().all(|role| role.last_seen >= end)).map(drop)
    }

    fn pass(&self, time: Duration) -> Result<()> {
        self.wait(time, |_| false).map(drop)
    }

    /// Follows the virtual IP until `is_done` or for `limit`; returns whether it was done.
    fn wait(&self, limit: Duration, is_done: impl Fn(&Record) -> bool) -> Result<bool> {
        let started = Instant::now();
        loop {
            ensure!(!self.cluster.stop.is_cancelled(), "interrupted");
            let holder = match self.cluster.holders()?[..] {
                [only] => Some(only.to_owned()),
                _ => None,
            };
            self.record.observe(VIRTUAL_IP, holder);

            if is_done(&self.record.lock()) {
                return Ok(true);
            }
            if started.elapsed() >= limit {
                return Ok(false);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn conclude(&self, record: &Record, window: &Window) -> Result<()> {
        let api = self.client()?;
        let existing = self.cluster.retry(SERVE_MAX, || self.runtime.block_on(clients::written(&api)));
        let existing = existing.inspect_err(|error| println!("{error:#}")).ok();
        let findings = findings(record, window, self.writers, existing.as_ref());
        for finding in &findings {
            println!("{finding}");
        }

        let failed = findings.iter().filter(|finding| finding.outcome != Judgement::Holds);
        let failed: Vec<&str> = failed.map(|finding| finding.check).collect();
        self.cluster.hosts.iter().try_for_each(Host::check_no_panic)?;
        ensure!(failed.is_empty(), "checks failed: {}", failed.join(", "));

        println!("passed");
        Ok(())
    }
}
