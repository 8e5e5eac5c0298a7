//! Restarts for new keys or renewed certificates, one master at a time. A restart also ends every connection that was made with an
//! old certificate.

use std::{sync::PoisonError, time::Duration};

use anyhow::Result;
use jiff::Timestamp;
use xebec_metrics::Gauge;

use super::{Maintenance, backup};
use crate::machine::{
    keys::{Keys, SharedKeys},
    records::{KEYRING_KEY, MASTERS_PREFIX, MasterStatus, RESTART_LOCK_KEY},
    store_client::{MemberState, StoreClient},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time for a master to restart before another one may.
const LOCK_TTL_SECONDS: i64 = 120;
/// With less validity than this left, a master restarts even if that interrupts the quorum for some seconds.
const URGENT_SECONDS: i64 = 14 * 24 * 3600;

static CERTIFICATES_EXPIRE: Gauge = Gauge::new(
    "xebec_certificate_expiration_timestamp_seconds",
    "When the first of this master's certificates expires",
);
static LAST_BACKUP: Gauge =
    Gauge::new("xebec_backup_last_timestamp_seconds", "When this master took its newest backup");
static BACKUP_FAILING: Gauge =
    Gauge::new("xebec_backup_failing", "1 if the last scheduled backup or its upload failed");

/// Reports the master's status, and returns when it should restart and holds the lock for that.
pub(super) async fn wait_until_due(maintenance: &Maintenance) -> Result<()> {
    let store = StoreClient::local(&maintenance.machine)?;
    let (mut reported, mut ticks) = (None, tokio::time::interval(CHECK_INTERVAL));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        match check(maintenance, &store, &mut reported).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) => tracing::warn!(error = format!("{error:#}"), "failed to check the cluster's keys; retrying"),
        }
    }
}

async fn check(maintenance: &Maintenance, store: &StoreClient, reported: &mut Option<MasterStatus>) -> Result<bool> {
    let Maintenance { machine, keys, .. } = maintenance;
    let name = &machine.installation.name;
    let newer = newer_keys(keys, store).await?;
    if reported.is_none() && store.get(RESTART_LOCK_KEY).await?.is_some_and(|lock| lock.value == name.as_bytes()) {
        store.delete(RESTART_LOCK_KEY).await?;
    }
    let status = status(maintenance)?;
    if reported.as_ref() != Some(&status) {
        let seconds = |time: Option<Timestamp>| time.map_or(0.0, |time| time.as_second() as f64);
        CERTIFICATES_EXPIRE.set(&[], seconds(status.certificates_expire));
        LAST_BACKUP.set(&[], seconds(status.last_backup));
        BACKUP_FAILING.set(&[], f64::from(status.backup_error.is_some()));
        store.put(&format!("{MASTERS_PREFIX}{name}"), serde_json::to_vec(&status)?).await?;
        *reported = Some(status.clone());
    }
    let now = Timestamp::now().as_second();
    if newer.is_none() && !machine.certificates()?.needs_renewal(now) {
        return Ok(false);
    }
    let is_urgent = status.certificates_expire.is_some_and(|end| end.as_second() - now < URGENT_SECONDS);
    if !is_urgent && !store.member_states().await?.iter().all(MemberState::is_healthy) {
        tracing::warn!("restart for new certificates postponed until all store members are healthy");
        return Ok(false);
    }
    if store.get(RESTART_LOCK_KEY).await?.is_some() {
        return Ok(false);
    }
    let lease = store.grant_lease(LOCK_TTL_SECONDS).await?;
    if !store.compare_and_put(RESTART_LOCK_KEY, 0, name.clone().into_bytes(), lease).await? {
        return Ok(false);
    }
    if let Some(shared) = newer {
        Keys { sealing_key: keys.sealing_key.clone(), shared }.save(machine)?;
    }
    tracing::info!("restarting for new certificates");
    Ok(true)
}

/// The store's keys if they are newer than this master's. If they are older or absent, as in a new or restored cluster, this
/// master's replace them.
async fn newer_keys(keys: &Keys, store: &StoreClient) -> Result<Option<SharedKeys>> {
    let found = store.get(KEYRING_KEY).await?;
    match found.as_ref().map(|found| keys.unseal(&found.value)).transpose()? {
        Some(shared) if shared.generation > keys.shared.generation => return Ok(Some(shared)),
        Some(shared) if shared.generation == keys.shared.generation => {}
        _ => {
            let revision = found.map_or(0, |found| found.mod_revision);
            store.compare_and_put(KEYRING_KEY, revision, keys.seal(&keys.shared)?, 0).await?;
        }
    }
    Ok(None)
}

fn status(Maintenance { machine, keys, backup_error }: &Maintenance) -> Result<MasterStatus> {
    let first_end =
        machine.certificates()?.summaries()?.iter().map(|(_, summary)| summary.not_after_unix_seconds).min();
    Ok(MasterStatus {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        generation: keys.shared.generation,
        certificates_expire: first_end.map(Timestamp::from_second).transpose()?,
        // An unreadable directory fails the next backup, which is reported.
        last_backup: backup::archives(machine).ok().and_then(|archives| Some(archives.last()?.taken)),
        backup_error: backup_error.lock().unwrap_or_else(PoisonError::into_inner).clone(),
    })
}
