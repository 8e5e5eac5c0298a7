//! A master's part in a [change of the shared configuration](xebec_installer_core::config_rollout): it judges its own
//! trial, records an edit that has passed, and publishes what it runs. [`Follower`] takes the revisions of other masters.
//!
//! A master that restarts itself into changed files is on trial. It passes when it is ready, no child keeps restarting,
//! the store takes its write, and it can read all Secrets. If that does not hold within `TRIAL_MAX`, or if the cluster's
//! [health](crate::health) then stays worse than before the restart, it restarts into its last good files. There is
//! no such fallback once it has served with a changed encryption configuration, since Secrets may need the new key.
//!
//! An edit becomes the cluster's revision only after the trial, and only while its master is healthy. A master that
//! falls behind follows after `FOLLOW_DELAY`, or at once if it has started behind or is asked to. A revision that has
//! failed here is tried again only on request.

use std::{
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use tokio::time::{Instant, sleep};
use xebec_installer_core::{
    config_revisions::{History, SharedConfig},
    config_rollout::{self, Action, Base, MasterConfig, Masters},
    encryption::KeyLoss,
    health::{Comparison, Finding},
    survey::Member,
};
use xebec_machine::supervision;

use super::{State, config_watch, takeover};
use crate::{
    health,
    machine::{
        Machine,
        config_trial::{self, LastGood},
        encryption::{self, SECRETS_PATH},
        keys::Keys,
        named_files::NamedFiles,
        needed_keys,
        records::{SHARED_CONFIG_PREFIX, WRITE_PROBE_KEY},
        shared_config::{self, Record, Revisions},
        store_client::StoreClient,
        survey,
    },
    wait::{retry, within},
};

const POLL: Duration = Duration::from_secs(1);
/// Time for a master to become healthy with a new configuration; kubeadm gives a control plane as long.
const TRIAL_MAX: Duration = Duration::from_secs(240);
/// Time for one check of its health, which reads all Secrets.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);
/// Time in which a child that cannot run exits often enough to be reported.
const STABLE_MIN: Duration = Duration::from_secs(3);
/// Time that a master leaves to a command or a playbook, which restarts the masters in an order of its own.
const FOLLOW_DELAY: Duration = Duration::from_secs(30);
/// An editor may replace the file in two steps.
const LOST_POLLS_MAX: u32 = 3;

/// The shared configuration with which the master has started.
pub(super) struct RunningConfig {
    shared: SharedConfig,
    digest: String,
    /// Its base is that of this run. The one on disk is that of the next, and a command may have changed it.
    last_good: Mutex<LastGood>,
    is_on_trial: AtomicBool,
}

impl RunningConfig {
    pub fn new(machine: &Machine, keys: &Keys, text: &str) -> Result<Self> {
        let shared = shared_config::read(machine);
        let base = config_trial::base(&machine.dir)?;
        Ok(Self {
            digest: shared_config::digest(&shared, keys),
            last_good: Mutex::new(LastGood { text: text.to_owned(), files: NamedFiles(shared.files.clone()), base }),
            is_on_trial: config_trial::is_in_progress(&machine.dir).into(),
            shared,
        })
    }

    pub fn last_good(&self) -> MutexGuard<'_, LastGood> {
        self.last_good.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A named file that has changed since the start. The components may have reloaded it.
    pub fn edited_file(&self, machine: &Machine) -> Option<PathBuf> {
        let mut on_disk = shared_config::read(machine).files.into_iter();
        on_disk.find(|(path, content)| self.shared.files.get(path) != Some(content)).map(|(path, _)| path)
    }

    pub fn is_on_trial(&self) -> bool {
        self.is_on_trial.load(Ordering::Relaxed)
    }

    fn decide(&self, revisions: &Revisions, masters: &Masters) -> Action {
        config_rollout::decide(&self.digest, &self.last_good().base, revisions.current.as_deref(), masters)
    }
}

/// Returns when the master must restart into its last good files.
pub(super) async fn run(state: &State) -> Result<()> {
    tokio::select! {
        result = judge_trial(state) => result,
        result = keep_published(state) => result,
    }
}

async fn judge_trial(state: &State) -> Result<()> {
    let dir = &state.machine.dir;
    if state.running.is_on_trial() {
        let judged = retry(TRIAL_MAX, async || {
            within(HEALTH_TIMEOUT, state.machine.check_ready()).await?;
            keep_new_encryption_keys(state)?;
            check_healthy(&state.machine).await
        });
        let passed = match judged.await {
            Ok(()) => compare_with_before(state).await,
            Err(error) => Err(error.context(format!("it was not healthy within {} s", TRIAL_MAX.as_secs()))),
        };
        if let Err(error) = passed
            && config_trial::fall_back(dir, &format!("{error:#}"))?
        {
            return Ok(());
        }

        if let Err(error) = config_trial::end(dir) {
            tracing::warn!(error = format!("{error:#}"), "failed to end the trial; the next start repeats it");
        }
        state.running.is_on_trial.store(false, Ordering::Relaxed);
    }
    std::future::pending().await
}

/// Another master's failure is excused: this one's configuration is not its cause, and a restart beside it could cost the quorum.
async fn compare_with_before(State { machine, running, .. }: &State) -> Result<()> {
    let Some(before) = config_trial::health_before(&machine.dir)? else { return Ok(()) };
    let mut others: Vec<_> = survey::last_known_members(machine).iter().map(Member::label).collect();
    others.retain(|name| *name != machine.installation.name);

    // A revision that it follows has been tried by another master.
    let is_edit = running.last_good().base != Base::Unknown;
    if is_edit {
        takeover::take_leaderships(machine).await;
    }

    health::wait_for_heartbeats(machine).await;
    let examine = || health::examine_with_smoke_test(machine);
    let log =
        |finding: &Finding| tracing::warn!(finding = finding.message, "the cluster is worse than before the trial");
    health::require_no_worse(examine, Comparison { before: &before, excused: &others }, log).await.map(drop)
}

/// A master that serves may have written Secrets with a new key. From then on only a checked restart may take that key away.
fn keep_new_encryption_keys(State { machine, running, .. }: &State) -> Result<()> {
    match encryption::own_config(machine) {
        Some(path) if !config_trial::keeps_file(&machine.dir, path, running.shared.files.get(path))? => {
            config_trial::end(&machine.dir)
        }
        _ => Ok(()),
    }
}

async fn check_healthy(machine: &Machine) -> Result<()> {
    within(HEALTH_TIMEOUT, machine.check_ready()).await?;
    sleep(STABLE_MIN).await;

    if let Some(child) = supervision::restarting().first() {
        bail!("it keeps restarting its {} process: {}", child.name, child.last_exit);
    }

    let written = StoreClient::local(machine)?.put(WRITE_PROBE_KEY, Vec::new()).await;
    written.context("the store takes no writes")?;
    within(HEALTH_TIMEOUT, machine.get(Ipv4Addr::LOCALHOST.into(), SECRETS_PATH)).await.map(drop)
}

async fn keep_published(state: &State) -> Result<()> {
    state.ready.cancelled().await;
    let mut publisher = Publisher {
        state,
        store: StoreClient::local(&state.machine)?,
        revisions: Revisions::new(&state.machine, &state.keys)?,
        published: None,
        files: (state.running.shared.clone(), state.running.digest.clone()),
        lost_polls: 0,
        unhealthy_since: None,
    };

    loop {
        if let Err(error) = publisher.round().await {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to compare the configuration with the cluster's; retrying"
            );
        }
        sleep(POLL).await;
    }
}

struct Publisher<'a> {
    state: &'a State,
    store: StoreClient,
    revisions: Revisions,
    published: Option<Record>,
    /// What the files last said, and its digest.
    files: (SharedConfig, String),
    lost_polls: u32,
    unhealthy_since: Option<Instant>,
}

impl Publisher<'_> {
    async fn round(&mut self) -> Result<()> {
        let State { machine, keys, running, .. } = self.state;
        self.lost_polls = if config_trial::is_file_lost(&machine.dir) { self.lost_polls.saturating_add(1) } else { 0 };
        if self.lost_polls >= LOST_POLLS_MAX {
            config_trial::recover_lost_file(&machine.dir)?;
        }

        self.revisions.refresh(keys).await?;
        let has_revision = self.revisions.current.is_some();
        let masters = if has_revision { Masters::new() } else { shared_config::masters(&self.store).await? };
        let action = running.decide(&self.revisions, &masters);

        // What all masters run already, or a restore has made, needs no trial.
        let is_edit = action == Action::Propose && matches!(running.last_good().base, Base::Revision(_) | Base::First);
        self.publish(running.is_on_trial() || is_edit).await?;

        match action {
            Action::Propose if !running.is_on_trial() => self.propose(is_edit).await,
            Action::Agree => self.note_base(),
            Action::Propose | Action::Follow | Action::Wait => Ok(()),
        }
    }

    async fn propose(&mut self, is_edit: bool) -> Result<()> {
        let State { machine, running, .. } = self.state;
        // The operator may have restarted the master, and then nothing has checked the edit.
        if is_edit && let Err(error) = self.check_edit().await {
            // It gives the edit up, and so follows the cluster again.
            if self.unhealthy_since.get_or_insert_with(Instant::now).elapsed() > TRIAL_MAX {
                config_trial::set_base(&machine.dir, &Base::Unknown)?;
                running.last_good().base = Base::Unknown;
            }
            return Err(error.context("this master is not healthy with its edit"));
        }

        let stored = &self.revisions.history;
        let name = machine.installation.name.clone();
        let history = History::after(stored.value().cloned(), running.shared.clone(), name, Timestamp::now());
        stored.replace(&history).await?;
        tracing::info!(revision = history.current.number, "shared configuration recorded");
        self.note_base()
    }

    /// The edit must leave this master healthy, and able to read what the current revision's keys have written.
    async fn check_edit(&self) -> Result<()> {
        let State { machine, keys, running, .. } = self.state;
        check_healthy(machine).await?;

        let Some(history) = self.revisions.history.value() else { return Ok(()) };
        let before = shared_config::encryption_config(machine, &history.current.config, keys)?;
        let after = shared_config::encryption_config(machine, &running.shared, keys)?;
        for key in needed_keys::lost_by(machine, &before, &after).await? {
            ensure!(key.loss == KeyLoss::Replaced && !key.is_unreadable(machine).await, "{key}");
        }
        Ok(())
    }

    fn note_base(&self) -> Result<()> {
        let running = &self.state.running;
        let base = Base::Revision(running.digest.clone());
        if running.last_good().base != base {
            config_trial::set_base(&self.state.machine.dir, &base)?;
            running.last_good().base = base;
        }
        Ok(())
    }

    async fn publish(&mut self, is_on_trial: bool) -> Result<()> {
        let State { machine, keys, .. } = self.state;
        // A file that cannot be read is reported by the check.
        let on_disk = if self.lost_polls == 0 { Machine::load(&machine.dir).ok() } else { None };
        if let Some(shared) = on_disk.as_ref().map(shared_config::read)
            && shared != self.files.0
        {
            let digest = shared_config::digest(&shared, keys);
            self.files = (shared, digest);
        }

        let rollout = MasterConfig {
            run_id: self.state.run_id.clone(),
            running: self.state.running.digest.clone(),
            files: on_disk.is_some().then(|| self.files.1.clone()),
            is_on_trial,
            failure: config_trial::failure(&machine.dir)?,
        };
        let record = Record {
            running: self.state.shared_config.clone(),
            files: shared_config::digests(on_disk.as_ref().unwrap_or(machine), keys),
            rollout: Some(rollout),
        };
        if self.published.as_ref() != Some(&record) {
            let key = format!("{SHARED_CONFIG_PREFIX}{}", machine.installation.name);
            self.store.put(&key, serde_json::to_vec(&record)?).await?;
            self.published = Some(record);
        }
        Ok(())
    }
}

/// For the task that restarts the master.
pub(super) struct Follower {
    revisions: Revisions,
    /// When the master was last not behind. One that has started behind follows at once.
    last_current: Option<Instant>,
}

impl Follower {
    pub fn new(state: &State) -> Result<Self> {
        Ok(Self { revisions: Revisions::new(&state.machine, &state.keys)?, last_current: None })
    }

    /// Whether the master should restart into the current revision now. One that has failed is tried again only on request.
    pub async fn is_due(&mut self, state: &State, is_requested: bool) -> Result<bool> {
        self.revisions.refresh(&state.keys).await?;
        if state.running.decide(&self.revisions, &Masters::new()) != Action::Follow {
            self.last_current = Some(Instant::now());
            return Ok(false);
        }

        let failed = config_trial::failure(&state.machine.dir)?.map(|failure| failure.digest);
        let has_waited = self.last_current.is_none_or(|time| time.elapsed() > FOLLOW_DELAY);
        Ok(is_requested || (has_waited && failed != self.revisions.current))
    }

    pub fn is_current(&self, digest: &str) -> bool {
        self.revisions.current.as_deref() == Some(digest)
    }

    /// Writes the current revision into the master's files. Returns whether the master would start with them.
    pub async fn write_files(&self, state: &State) -> Result<bool> {
        let dir = &state.machine.dir;
        // `xebec config apply --force` has chosen the files as they are.
        if config_trial::base(dir)?.may_replace(self.revisions.current.as_deref()) {
            return Ok(config_watch::would_start(state).await);
        }

        let shared = &self.revisions.history.value().context("the store has no revision")?.current.config;
        config_trial::recover_lost_file(dir)?;
        config_trial::begin(dir, shared_config::digest(shared, &state.keys), state.running.last_good().clone())?;
        // After an interruption or a rollback, these files must not count as an edit.
        config_trial::set_base(dir, &Base::Unknown)?;

        let written = shared_config::write(Machine::load(dir).as_ref().unwrap_or(&state.machine), shared);
        let reason = match written.and_then(|()| require_runs(dir, shared)) {
            Err(error) => format!("{error:#}"),
            Ok(()) if config_watch::would_start(state).await => return Ok(true),
            Ok(()) => state.report().config_error.clone().unwrap_or_default(),
        };
        config_trial::fall_back(dir, &reason)?;
        Ok(false)
    }
}

/// A master whose files differ from the revision that they were written from would restart into it without end.
fn require_runs(dir: &Path, revision: &SharedConfig) -> Result<()> {
    ensure!(
        shared_config::read(&Machine::load(dir)?) == *revision,
        "its files would differ from the revision, as when a flag names a file in another master's own directory"
    );
    Ok(())
}

/// Before the master restarts itself, for whatever reason.
pub(super) async fn begin_trial_if_changed(state: &State) -> Result<()> {
    let next = Machine::load(&state.machine.dir)?;
    let shared = shared_config::read(&next);
    if shared == state.running.shared && next.config == state.machine.config {
        return Ok(());
    }

    config_trial::forget_failure(&next.dir)?;
    let before = health::examine_with_smoke_test(&state.machine).await;
    let last_good = state.running.last_good().clone();
    config_trial::begin(&next.dir, shared_config::digest(&shared, &state.keys), last_good)?;
    config_trial::set_health_before(&next.dir, &before)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::machine;

    #[test]
    fn a_revision_that_a_master_cannot_reproduce_is_an_error() {
        let follow = |entry: &str| {
            let (_first_dir, first) = machine(&format!("args: {{apiserver: ['{entry}']}}"));
            std::fs::create_dir_all(first.cert_dir()).unwrap();
            std::fs::write(first.cert_dir().join("ca.key"), "key").unwrap();
            let revision = shared_config::read(&first);

            let (_second_dir, second) = machine("");
            shared_config::write(&second, &revision).unwrap();
            require_runs(&second.dir, &revision)
        };

        follow("anonymous-auth=false").unwrap();
        follow("service-account-signing-key-file=DIR/pki/ca.key").unwrap_err();
    }
}
