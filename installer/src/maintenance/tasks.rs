//! The start and the end of the maintenance tasks, and what they share.

use std::{
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, stream::FuturesUnordered};
use jiff::Timestamp;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use xebec_installer_core::{
    report::{Program, Report},
    settings::Settings,
    shared_config::Digests,
    survey::Member,
};

use super::{
    backup,
    backup_journal::{self, Bases},
    config_rollout::{self, RunningConfig},
    config_watch, health_record, join_server, local_node, local_records, manifests, report, restart, virtual_ip,
};
use crate::machine::{Machine, config, config_check, config_file, keys::Keys, shared_config};

/// Time for the tasks to end, above all to release the virtual IP. One that is stuck in a file system is left behind.
const STOP_MAX: Duration = Duration::from_secs(3);

/// The maintenance of one run of a master.
pub struct Maintenance {
    state: Arc<State>,
}

/// Why maintenance ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It was told to.
    Stopped,
    /// The master must restart to take new keys, certificates, settings or a new package; the other masters wait meanwhile.
    Restart,
}

/// What the master started with, and what its tasks have found since.
pub(super) struct State {
    pub machine: Machine,
    pub config_text: String,
    pub shared_config: Digests,
    pub running: RunningConfig,
    pub keys: Keys,
    pub certificates_validity: Range<i64>,
    pub run_id: String,
    /// Cancelled when the API server has first been ready.
    pub ready: CancellationToken,
    pub cluster: watch::Sender<ClusterView>,
    pub bases: watch::Sender<Bases>,
    report: Mutex<Report>,
}

/// What was last read from the store.
#[derive(Clone)]
pub(super) struct ClusterView {
    pub settings: Option<Settings>,
    pub members: Vec<Member>,
    /// The Kubernetes version, unless it is the oldest.
    pub raised_version: Option<String>,
}

impl State {
    /// Each task keeps its own fields up to date.
    pub fn report(&self) -> MutexGuard<'_, Report> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Maintenance {
    /// Checks that the master may start, and brings its certificate files up to date. Call it before the components start.
    ///
    /// # Errors
    /// The machine is no master, has lost its data, its configuration contradicts the cluster's, or it has no
    /// valid certificates.
    pub fn prepare(machine: &Machine) -> Result<Self> {
        ensure!(machine.installation.master.is_some(), "this machine is not a master");
        ensure!(!machine.staged_restore_dir().exists(), "a restore was interrupted; run it again");
        config_check::check_start(machine)?;

        let keys = Keys::load(machine)?;
        let certificates_validity = write_certificates(machine, &keys)?;

        let run_id = format!("{:016x}", rand::random::<u64>());
        let version = xebec_machine::version::describe();
        let report = Report {
            version: version.to_owned(),
            generation: keys.shared.generation,
            settings: Some(machine.config.settings()),
            program: Some(Program {
                run_id: run_id.clone(),
                installed_version: version.to_owned(),
                is_replaced: false,
            }),
            ..Report::default()
        };

        let config_text = config_file::read_text(&machine.dir.join(config::FILE_NAME))?.unwrap_or_default();
        let state = State {
            machine: machine.clone(),
            running: RunningConfig::new(machine, &keys, &config_text)?,
            config_text,
            shared_config: shared_config::digests(machine, &keys),
            keys,
            certificates_validity,
            run_id,
            ready: CancellationToken::new(),
            cluster: watch::Sender::new(ClusterView {
                settings: config_check::cluster_settings(machine)?,
                members: Vec::new(),
                raised_version: None,
            }),
            bases: watch::Sender::new(Bases::default()),
            report: Mutex::new(report),
        };
        Ok(Self { state: Arc::new(state) })
    }

    /// Runs until `stop` is cancelled or the master must restart.
    ///
    /// # Errors
    /// A task cannot be set up. Failures after that are logged and retried.
    pub async fn run(&self, stop: &CancellationToken) -> Result<End> {
        let tasks_stop = stop.child_token();
        let stop_guard = tasks_stop.drop_guard_ref();
        let address_stop = tasks_stop.clone();
        let mut tasks = FuturesUnordered::from_iter([
            // Not dropped at the stop, since it has to release the address.
            self.spawn("virtual-ip", &CancellationToken::new(), async move |state| {
                virtual_ip::run(state, &address_stop).await
            })?,
            self.spawn("report", &tasks_stop, report::publish)?,
            self.spawn("health", &tasks_stop, health_record::keep)?,
            self.spawn("local-records", &tasks_stop, local_records::keep)?,
            self.spawn("config-watch", &tasks_stop, config_watch::run)?,
            self.spawn("shared-config", &tasks_stop, config_rollout::run)?,
            self.spawn("restart", &tasks_stop, restart::wait_until_due)?,
            self.spawn("backup", &tasks_stop, backup::on_schedule)?,
            self.spawn("backup-journal", &tasks_stop, backup_journal::follow)?,
            self.spawn("manifests", &tasks_stop, manifests::keep_applied)?,
            self.spawn("join", &tasks_stop, join_server::serve)?,
            self.spawn("local-node", &tasks_stop, local_node::keep_certified)?,
        ]);

        // Before the stop, a task returns without an error only for a restart.
        let first = stop.run_until_cancelled(tasks.select_next_some()).await;
        drop(stop_guard);
        if tokio::time::timeout(STOP_MAX, tasks.count()).await.is_err() {
            tracing::warn!("a maintenance task did not stop in time");
        }

        first.transpose().context("a maintenance task panicked")?.transpose()?;
        Ok(if stop.is_cancelled() { End::Stopped } else { End::Restart })
    }

    fn spawn(
        &self,
        name: &str,
        stop: &CancellationToken,
        task: impl AsyncFnOnce(&State) -> Result<()> + Send + 'static,
    ) -> Result<oneshot::Receiver<Result<()>>> {
        let state = self.state.clone();
        let stop = stop.clone();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(stop.run_until_cancelled(Box::pin(task(&state)))).unwrap_or(Ok(()))
        };

        let (sender, receiver) = oneshot::channel();
        thread::Builder::new().name(name.to_owned()).spawn(move || sender.send(run()).ok())?;
        Ok(receiver)
    }
}

/// Returns the certificates' validity. While they are valid, a failed renewal, as on a full disk, does not stop the master.
fn write_certificates(machine: &Machine, keys: &Keys) -> Result<Range<i64>> {
    keys.write_required_files(machine)?;
    let renewed = keys.renew(machine);

    let validity = machine.certificates()?.validity()?;
    match renewed {
        Err(error) if validity.contains(&Timestamp::now().as_second()) => {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to renew the certificates; starting with the old ones"
            );
        }
        renewed => renewed.context("the certificates are not valid now")?,
    }
    Ok(validity)
}
