//! Restarts for new keys, renewed certificates, settings or a package, one master at a time. A restart also ends every connection that
//! was made with an old certificate.
//!
//! A restart needs a configuration that the installed program accepts, all masters healthy with no other on trial, and
//! the restart lock in the store. The master releases the lock when it is ready again and its trial is over. If it does
//! not return, the lock expires with its lease. A forced command excuses the masters that were down at its start.
//!
//! Otherwise the restart is postponed, with three exceptions. A full store grants no lock, so a master that alone is behind the cluster's
//! configuration follows without it. A master that runs with invalid certificates cannot reach
//! the store, so it restarts without the lock. Certificates that are about to expire are renewed in place.

use std::time::Duration;

use anyhow::{Result, ensure};
use jiff::Timestamp;
use tokio::time::Instant;
use xebec_installer_core::restart::{self, Action, Observation};

use super::{
    State,
    config_rollout::{self, Follower},
    config_watch,
};
use crate::machine::{
    Machine, READY_PATH,
    keys::{Keys, SharedKeys},
    preflight,
    records::{KEYRING_KEY, RESTART_LOCK_KEY, RESTART_REQUESTS_PREFIX},
    shared_config,
    store_client::StoreClient,
    survey,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two inspections of certificates that needed nothing. Parsing them all is much of an idle master's work.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(10);
/// Time for a master to restart before another one may.
const LOCK_TTL_SECONDS: i64 = 120;

/// What the store has for this master.
#[derive(Default)]
struct Pending {
    newer_keys: Option<SharedKeys>,
    is_restart_requested: bool,
    /// The masters that the request does not need healthy.
    excused: Vec<String>,
    is_lock_free: bool,
    must_follow_config: bool,
}

impl Pending {
    fn wants_restart(&self) -> bool {
        self.newer_keys.is_some() || self.is_restart_requested || self.must_follow_config
    }
}

/// Returns when the master should restart. It does not wait for the API server, which invalid certificates keep from being ready.
pub(super) async fn wait_until_due(state: &State) -> Result<()> {
    let store = StoreClient::local(&state.machine)?;
    let mut follower = Follower::new(state)?;
    let mut next_inspection = Instant::now();
    loop {
        let was_ready = state.ready.is_cancelled();
        match check(state, &store, &mut follower, &mut next_inspection).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) => tracing::warn!(error = format!("{error:#}"), "failed to check the certificates; retrying"),
        }

        tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            // The next master waits for the lock.
            () = state.ready.cancelled(), if !was_ready => {}
        }
    }
}

async fn check(
    state: &State,
    store: &StoreClient,
    follower: &mut Follower,
    next_inspection: &mut Instant,
) -> Result<bool> {
    let State { machine, keys, .. } = state;
    preflight::check_clock_is_set()?;

    let mut pending = Pending::default();
    // A master on trial keeps the lock, since it may have to restart once more.
    if state.ready.is_cancelled() && !state.running.is_on_trial() {
        match read_pending(state, store, follower).await {
            Ok(found) => pending = found,
            Err(error) => tracing::warn!(error = format!("{error:#}"), "failed to check the cluster's keys; retrying"),
        }
    }

    if !pending.wants_restart() && Instant::now() < *next_inspection {
        return Ok(false);
    }

    // The configuration is checked once more: it may have changed since the last report.
    let may_restart = match restart::decide(observe(state, &pending).await?) {
        Action::None => {
            *next_inspection = Instant::now() + INSPECTION_INTERVAL;
            false
        }
        Action::Postpone => {
            tracing::warn!("restart postponed until all masters are healthy and `xebec config check` passes");
            false
        }
        Action::RenewInPlace => {
            keys.renew(machine)?;
            false
        }
        Action::RestartNow => config_watch::would_start(state).await,
        Action::RestartInTurn if pending.must_follow_config => {
            let has_turn = pending.is_lock_free
                && match lock(state, store).await {
                    Err(_) if is_spare_in_full_store(state, store, follower).await? => true,
                    locked => locked?,
                };
            has_turn && follow_config(state, store, follower).await?
        }
        Action::RestartInTurn => {
            pending.is_lock_free && config_watch::would_start(state).await && lock(state, store).await?
        }
    };
    if !may_restart {
        return Ok(false);
    }

    // Before the restart: if the disk is full, the master stays up.
    match pending.newer_keys.take() {
        Some(shared) => Keys { sealing_key: keys.sealing_key.clone(), shared }.save(machine)?,
        None => keys.renew(machine)?,
    }
    if !state.running.is_on_trial() {
        config_rollout::begin_trial_if_changed(state).await?;
    }

    let cause = match pending {
        Pending { must_follow_config: true, .. } => "the cluster's configuration",
        Pending { is_restart_requested: true, .. } => "an upgrade",
        Pending { .. } => "new certificates",
    };
    tracing::info!("restarting for {cause}");
    Ok(true)
}

/// A master that was down during a rollback may bring back the quota that fills the store, which then grants no lock. It needs none if
/// a majority runs the current revision: none of those restarts meanwhile.
async fn is_spare_in_full_store(state: &State, store: &StoreClient, follower: &Follower) -> Result<bool> {
    if !store.status().await?.errors.iter().any(|alarm| alarm.contains("NOSPACE")) {
        return Ok(false);
    }

    let masters = shared_config::masters(store).await?;
    let others = masters.iter().filter(|(name, _)| **name != state.machine.installation.name);
    let current =
        others.filter(|(_, config)| config.as_ref().is_some_and(|config| follower.is_current(&config.running)));
    Ok(current.count() > masters.len() / 2)
}

/// A request is good for one attempt.
async fn follow_config(state: &State, store: &StoreClient, follower: &Follower) -> Result<bool> {
    let would_start = follower.write_files(state).await?;
    if !would_start {
        store.delete(&format!("{RESTART_REQUESTS_PREFIX}{}", state.machine.installation.name)).await?;
    }
    Ok(would_start)
}

async fn observe(state: &State, pending: &Pending) -> Result<Observation> {
    let now = Timestamp::now().as_second();
    let certificates = state.machine.certificates()?;
    let first_end =
        certificates.summaries().into_iter().flatten().map(|(_, summary)| summary.not_after_unix_seconds).min();
    state.report().certificates_expire = first_end.map(Timestamp::from_second).transpose()?;

    let validity = certificates.validity().unwrap_or_default();
    let is_renewal = certificates.needs_renewal(now) || validity != state.certificates_validity;
    let is_wanted = is_renewal || pending.wants_restart();
    // The cluster's configuration may be the remedy, and is checked once it is written.
    let would_start = pending.must_follow_config || state.report().config_error.is_none();

    Ok(Observation {
        is_wanted,
        are_certificates_valid: state.certificates_validity.contains(&now),
        seconds_left: if validity.contains(&now) { validity.end - now } else { 0 },
        would_start,
        are_all_healthy: is_wanted && would_start && check_all_healthy(&state.machine, &pending.excused).await.is_ok(),
    })
}

async fn check_all_healthy(machine: &Machine, excused: &[String]) -> Result<()> {
    let survey = survey::running(machine).await;
    survey.require_healthy_but(excused)?;

    // A trial may outlast the lock, and end in another restart.
    let mut others = shared_config::masters(&StoreClient::local(machine)?).await?;
    others.retain(|name, _| *name != machine.installation.name && !excused.contains(name));
    ensure!(others.values().flatten().all(|other| !other.is_on_trial), "another master is trying a change");

    // The lock of a master whose store came back without its API server expires.
    for peer in survey.peers.iter().filter(|peer| !excused.contains(&peer.member.label())) {
        machine.get(peer.member.address, READY_PATH).await?;
    }
    Ok(())
}

async fn read_pending(state: &State, store: &StoreClient, follower: &mut Follower) -> Result<Pending> {
    let name = &state.machine.installation.name;
    let newer_keys = newer_keys(&state.keys, store).await?;
    let request = store.get(&format!("{RESTART_REQUESTS_PREFIX}{name}")).await?;

    // This master has finished its restart, and one that was removed never will.
    let mut is_lock_free = true;
    if let Some(lock) = store.get(RESTART_LOCK_KEY).await? {
        is_lock_free =
            !store.members().await?.iter().any(|member| member.name != *name && lock.value == member.name.as_bytes());
        if is_lock_free {
            // By its lease, so that a lock that another master has taken meanwhile stays.
            store.revoke_lease(lock.lease).await?;
        }
    }

    let excused =
        request.and_then(|found| restart::read_request(&String::from_utf8_lossy(&found.value), &state.run_id));
    let is_restart_requested = excused.is_some();
    let must_follow_config = follower.is_due(state, is_restart_requested).await?;
    Ok(Pending {
        newer_keys,
        is_restart_requested,
        excused: excused.unwrap_or_default(),
        is_lock_free,
        must_follow_config,
    })
}

async fn lock(state: &State, store: &StoreClient) -> Result<bool> {
    let lease = store.grant_lease(LOCK_TTL_SECONDS).await?;
    store.compare_and_put(RESTART_LOCK_KEY, 0, state.machine.installation.name.clone().into_bytes(), lease).await
}

/// The store's keys if they are newer than this master's. If they are older or absent, as in a new or restored cluster, this
/// master's replace them.
async fn newer_keys(keys: &Keys, store: &StoreClient) -> Result<Option<SharedKeys>> {
    match keys.fetch(store).await? {
        Some((shared, _)) if shared.generation > keys.shared.generation => return Ok(Some(shared)),
        Some((shared, _)) if shared.generation == keys.shared.generation => {}
        older => {
            let revision = older.map_or(0, |(_, revision)| revision);
            store.compare_and_put(KEYRING_KEY, revision, keys.seal(&keys.shared)?, 0).await?;
        }
    }
    Ok(None)
}
