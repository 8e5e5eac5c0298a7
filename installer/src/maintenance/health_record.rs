//! Keeps the [record](xebec_installer_core::health::Record) of the cluster's health current, and serves it as metrics.
//!
//! A master makes the checks when the stored record has not changed for `INTERVAL`. The one that wrote it knows that first, so
//! usually one master does the work, and the others take over without an election. If the store takes no writes, each checks for itself.

use std::time::Duration;

use anyhow::Result;
use jiff::Timestamp;
use tokio::time::{Instant, sleep};
use xebec_installer_core::health::{Check, Record, Severity};
use xebec_metrics::Gauge;

use super::State;
use crate::{
    health::{self, probe_token},
    machine::{Machine, records::HEALTH_KEY, store_client::StoreClient},
    wait::within,
};

/// A round lists all Nodes and samples every resource on each master, which an idle cluster notices in its CPU time.
const INTERVAL: Duration = Duration::from_secs(60);
/// Time between two reads of the stored record.
const POLL: Duration = Duration::from_secs(10);
/// As `severity` is in the alert rules.
const SEVERITIES: [(Severity, &str); 2] = [(Severity::Failure, "critical"), (Severity::Warning, "warning")];

static FINDINGS: Gauge = Gauge::new("xebec_health_findings", "What `xebec status` finds, by check and severity");
static LAST_CHECK: Gauge =
    Gauge::new("xebec_health_last_check_timestamp_seconds", "When a master last checked the cluster's health");

pub(super) async fn keep(state: &State) -> Result<()> {
    state.ready.cancelled().await;
    let machine = &state.machine;
    let store = StoreClient::local(machine)?;

    let mut stored: Option<Record> = None;
    let mut due = Instant::now();
    loop {
        sleep(POLL).await;
        if let Err(error) = within(POLL, probe_token::renew(machine)).await {
            tracing::warn!(error = format!("{error:#}"), "failed to request the health check's token; retrying");
        }

        // A record that cannot be read is replaced.
        if let Ok(Some(record)) = store.get_json::<Record>(HEALTH_KEY).await
            && stored.as_ref() != Some(&record)
        {
            set_metrics(&record);
            due = Instant::now() + INTERVAL + POLL;
            stored = Some(record);
        }

        if Instant::now() >= due {
            due = Instant::now() + INTERVAL;
            stored = check(machine, &store).await.or(stored);
        }
    }
}

/// Returns the record as the store has it, if it was written.
async fn check(machine: &Machine, store: &StoreClient) -> Option<Record> {
    let record = Record::new(machine.installation.name.clone(), Timestamp::now(), health::examine(machine).await);
    set_metrics(&record);

    let write = async {
        let value = serde_json::to_vec(&record)?;
        store.put(HEALTH_KEY, value.clone()).await?;
        anyhow::Ok(serde_json::from_slice(&value)?)
    };
    let log =
        |error: &anyhow::Error| tracing::warn!(error = format!("{error:#}"), "failed to store the cluster's health");
    write.await.inspect_err(log).ok()
}

fn set_metrics(record: &Record) {
    LAST_CHECK.set(&[], record.checked.as_second() as f64);
    for check in Check::ALL {
        for (severity, label) in SEVERITIES {
            FINDINGS.set(&[("check", check.name()), ("severity", label)], record.count(check, severity) as f64);
        }
    }
}
