//! Makes a change wait after each step until the list is [no worse](xebec_installer_core::health::Comparison) than before it.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Result, anyhow, bail};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::Lease;
use kube::{Api, ResourceExt as _, api::ListParams};
use tokio::time::{Instant, sleep};
use xebec_installer_core::health::{Check, Comparison, Finding, Health, Verdict, WORSE_MAX};

use super::{examine, examine_with_smoke_test};
use crate::{machine::Machine, wait::within};

/// Pause between two lists, and between two reads of the nodes' Leases.
const POLL: Duration = Duration::from_secs(2);
const NODE_LEASES_NAMESPACE: &str = "kube-node-lease";

/// The steps of one command.
pub struct Guard<'a> {
    machine: &'a Machine,
    /// What the operator is told if a step does harm.
    way_back: String,
    /// `None` before the first step, so that a dry run probes nothing.
    before: Option<Health>,
    has_smoke_test: bool,
    forced: Option<Check>,
}

impl<'a> Guard<'a> {
    pub fn new(machine: &'a Machine, way_back: impl Into<String>) -> Self {
        Self { machine, way_back: way_back.into(), before: None, has_smoke_test: false, forced: None }
    }

    /// For a change that the masters do not try themselves.
    pub fn with_smoke_test(self) -> Self {
        Self { has_smoke_test: true, ..self }
    }

    /// For a change with which the operator means to fail this check.
    pub fn force(&mut self, check: Check) {
        self.forced = Some(check);
    }

    /// As [`Self::step`], for one that changes what the masters do with the nodes' requests.
    pub async fn step_of_masters(&mut self, step: impl Future<Output = Result<()>>) -> Result<()> {
        let machine = self.machine;
        let step = Box::pin(step);
        let with_heartbeats = async {
            step.await?;
            wait_for_heartbeats(machine).await;
            Ok(())
        };
        self.step(with_heartbeats).await
    }

    /// Performs `step`, and fails if something then stays worse.
    pub async fn step(&mut self, step: impl Future<Output = Result<()>>) -> Result<()> {
        let step = Box::pin(step);
        let Self { machine, has_smoke_test, forced, .. } = *self;
        let examine = || async move {
            let mut health =
                if has_smoke_test { Box::pin(examine_with_smoke_test(machine)).await } else { examine(machine).await };
            health.findings.retain(|finding| Some(finding.check) != forced);
            health
        };

        let before = match self.before.take() {
            Some(before) => before,
            None => examine().await,
        };
        step.await?;

        let say =
            |finding: &Finding| errln!("waiting, for up to {} s, for this to pass: {finding}", WORSE_MAX.as_secs());
        let after = require_no_worse(examine, Comparison { before: &before, excused: &[] }, say).await;
        self.before = Some(after.map_err(|worse| anyhow!("stopped: {worse}.\nnote: {}", self.way_back))?);
        Ok(())
    }
}

/// Returns the first list that is no worse. `on_wait` is told once what is waited for.
pub async fn require_no_worse<List: Future<Output = Health>>(
    examine: impl Fn() -> List,
    comparison: Comparison<'_>,
    on_wait: impl FnOnce(&Finding),
) -> Result<Health> {
    let mut on_wait = Some(on_wait);
    let first = Instant::now();
    loop {
        let waited = first.elapsed();
        let after = examine().await;

        match comparison.judge(&after, waited) {
            Verdict::Pass => return Ok(after),
            Verdict::Wait(worse) => {
                if let Some(say) = on_wait.take() {
                    say(&worse[0]);
                }
            }
            Verdict::Stop(worse) => {
                let lines: Vec<_> = worse.iter().map(|finding| finding.message.as_str()).collect();
                let text = lines.join(" ");
                bail!(
                    "the cluster has been worse than before for {} s: {}",
                    WORSE_MAX.as_secs(),
                    text.trim_end_matches('.')
                );
            }
        }
        sleep(POLL).await;
    }
}

/// Returns when each live node has renewed its Lease, or when one that cannot has had time to be marked as not ready. Until then the
/// list would show the nodes as they were before the step.
pub async fn wait_for_heartbeats(machine: &Machine) {
    let renewed = async {
        let mut waiting = live_leases(machine).await?;
        while !waiting.is_empty() {
            sleep(POLL).await;
            let now = live_leases(machine).await?;
            waiting.retain(|node, version| now.get(node) == Some(version));
        }
        Ok(())
    };

    // The list says what is wrong.
    if let Err(error) = within(WORSE_MAX, renewed).await {
        tracing::debug!(error = format!("{error:#}"), "failed to see a heartbeat of each node");
    }
}

/// By node, the resourceVersion of its Lease, unless that has expired.
async fn live_leases(machine: &Machine) -> Result<BTreeMap<String, Option<String>>> {
    let api = Api::<Lease>::namespaced(machine.client().await?, NODE_LEASES_NAMESPACE);
    let leases = api.list(&ListParams::default()).await?;

    let live = leases.iter().filter(|lease| is_live(lease, Timestamp::now()));
    Ok(live.map(|lease| (lease.name_any(), lease.resource_version())).collect())
}

/// The node controller's grace period is a little longer than a Lease.
fn is_live(lease: &Lease, now: Timestamp) -> bool {
    let Some(spec) = &lease.spec else { return false };
    let duration = SignedDuration::from_secs(spec.lease_duration_seconds.unwrap_or(0).into());
    spec.renew_time.as_ref().is_some_and(|renewed| now.duration_since(renewed.0) < duration * 3 / 2)
}
