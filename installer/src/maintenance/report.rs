//! Publishes the master's report, and keeps the cluster's settings in the store.

use std::time::Duration;

use anyhow::Result;
use jiff::Timestamp;
use xebec_installer_core::{
    report::{Report, RestartingChild},
    settings::Settings,
};
use xebec_machine::supervision;
use xebec_metrics::Gauge;

use super::{State, tasks::ClusterView};
use crate::machine::{
    kubernetes_version,
    records::{MASTERS_PREFIX, SETTINGS_KEY},
    store_client::StoreClient,
};

const INTERVAL: Duration = Duration::from_secs(1);

static CERTIFICATES_EXPIRE: Gauge = Gauge::new(
    "xebec_certificate_expiration_timestamp_seconds",
    "When the first of this master's certificates expires",
);
static LAST_BACKUP: Gauge =
    Gauge::new("xebec_backup_last_timestamp_seconds", "When this master took its newest backup");
static BACKUP_FAILING: Gauge =
    Gauge::new("xebec_backup_failing", "1 if the last scheduled backup or its upload failed");

pub(super) async fn publish(state: &State) -> Result<()> {
    state.ready.cancelled().await;
    let store = StoreClient::local(&state.machine)?;

    loop {
        let report = Report { restarting_children: children(supervision::restarting()), ..state.report().clone() };
        let seconds = |time: Option<Timestamp>| time.map_or(0.0, |time| time.as_second() as f64);
        CERTIFICATES_EXPIRE.set(&[], seconds(report.certificates_expire));
        LAST_BACKUP.set(&[], seconds(report.last_backup));
        BACKUP_FAILING.set(&[], f64::from(report.backup_error.is_some()));

        if let Err(error) = exchange(state, &store, report).await {
            tracing::warn!(error = format!("{error:#}"), "failed to publish the master's report; retrying");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

pub fn children(restarting: Vec<supervision::RestartingChild>) -> Vec<RestartingChild> {
    restarting
        .into_iter()
        .map(|child| RestartingChild { name: child.name, restarts: child.restarts, last_exit: child.last_exit })
        .collect()
}

async fn exchange(state: &State, store: &StoreClient, report: Report) -> Result<()> {
    let name = &state.machine.installation.name;
    let mut reports = store.list::<Report>(MASTERS_PREFIX).await?;
    if reports.get(name) != Some(&report) {
        store.put(&format!("{MASTERS_PREFIX}{name}"), serde_json::to_vec(&report)?).await?;
        reports.insert(name.clone(), report);
    }

    let members = store.members().await?;
    let mut settings: Option<Settings> = store.get_json(SETTINGS_KEY).await?;
    let own = state.machine.config.settings();
    if own.replace(settings.as_ref(), members.iter().map(|member| reports.get(&member.name)?.settings.as_ref())) {
        store.put(SETTINGS_KEY, serde_json::to_vec(&own)?).await?;
        let pairs: Vec<String> = own.0.iter().map(|(key, value)| format!("{key}={value}")).collect();
        tracing::info!(settings = pairs.join(" "), "cluster settings recorded");
        settings = Some(own);
    }

    let raised_version = kubernetes_version::raised_version(&state.machine, store).await?;
    state.cluster.send_replace(ClusterView { settings, members, raised_version });
    Ok(())
}
