//! The two runs: years of uninterrupted service, and a cluster that is switched off.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use xebec_chaos_clock::Time;
use xebec_pki::CertificateSummary;

use super::{
    checks,
    deadlines::{Credential, DAY_SECONDS, Deadlines},
    webhook::Webhook,
};
use crate::installed::{
    cluster::{SERVE_MAX, STEP_MAX, words},
    testbed::{Nodes, Testbed, workloads::CORE},
};

const ROTATION: &str = "certs rotate --ca";
/// Its steps wait for every node.
const ROTATION_MAX: Duration = Duration::from_secs(1_200);

struct Calendar<'run> {
    testbed: &'run Testbed<'run>,
    webhook: Webhook,
    /// Of a token Secret from the first day.
    lasting_token: String,
    time: Time,
}

pub(in crate::installed) fn live_through(
    testbed: &Testbed<'_>,
    years: u16,
    mut deadlines: Deadlines,
    dir: &Path,
) -> Result<()> {
    let mut calendar = Calendar::begin(testbed, dir)?;
    let end = calendar.now().as_second() + i64::from(years) * 366 * DAY_SECONDS;

    let mut stops = 0;
    loop {
        for (credential, summary) in calendar.certificates()? {
            deadlines.add(credential, summary.not_before_unix_seconds, summary.not_after_unix_seconds);
        }
        let Some(stop) = deadlines.next(calendar.now().as_second()).filter(|stop| stop.time <= end) else { break };

        calendar.step_to(stop.time)?;
        testbed.report(&format!("day {}: {stop}", calendar.day()));
        calendar.renew_and_check().with_context(|| format!("violated on day {}, {stop}", calendar.day()))?;
        stops += 1;
    }

    println!("passed: {stops} stops, the last on day {}", calendar.day());
    Ok(())
}

pub(in crate::installed) fn switch_off_for(testbed: &Testbed<'_>, days: u16, dir: &Path) -> Result<()> {
    let Testbed { cluster, nodes, api, .. } = testbed;
    let mut calendar = Calendar::begin(testbed, dir)?;
    let join_token = nodes.create_lasting_token(api)?;

    nodes.members.iter().try_for_each(|node| nodes.power_off(node))?;
    cluster.hosts.iter().try_for_each(|master| master.service().stop())?;
    calendar.step_to(calendar.now().as_second() + i64::from(days) * DAY_SECONDS)?;
    cluster.hosts.iter().try_for_each(|master| master.start())?;
    testbed.report(&format!("day {days}: the machines are on again"));
    calendar.await_masters().context("the masters do not return by themselves")?;

    for node in &nodes.members {
        let has_ended = summary(&Nodes::certificates(node).join("kubelet-client.crt"))?.not_after_unix_seconds
            <= calendar.now().as_second();
        if has_ended { nodes.join_with(node, join_token.clone())? } else { nodes.power_on(node)? }
    }
    calendar.renew_and_check().with_context(|| format!("violated after {days} days off"))?;

    println!("passed");
    Ok(())
}

fn summary(path: &Path) -> Result<CertificateSummary> {
    Ok(CertificateSummary::from_pem(&fs::read_to_string(path)?)?)
}

impl<'run> Calendar<'run> {
    fn begin(testbed: &'run Testbed<'run>, dir: &Path) -> Result<Self> {
        let Testbed { cluster, nodes, api, .. } = testbed;
        nodes.copy_credentials_for_any_date(&cluster.hosts[0])?;
        // They take more CPU time than the cluster, and count only at the stops.
        testbed.pause_clients(true);

        let metadata = json!({"name": "pipeline", "annotations": {"kubernetes.io/service-account.name": "client"}});
        api.create(
            &format!("{CORE}/secrets"),
            &json!({"metadata": metadata, "type": "kubernetes.io/service-account-token"}),
        )?;
        let lasting_token = cluster.retry(SERVE_MAX, || {
            let secret = api.get(&format!("{CORE}/secrets/pipeline"))?;
            let token = secret["data"]["token"].as_str().context("the token Secret is not filled")?;
            Ok(String::from_utf8(STANDARD.decode(token)?)?)
        })?;

        Ok(Self { testbed, webhook: Webhook::start(api, dir)?, lasting_token, time: Time::default() })
    }

    fn now(&self) -> Timestamp {
        Timestamp::now() + SignedDuration::from_secs(self.time.ahead_seconds)
    }

    fn day(&self) -> i64 {
        self.time.ahead_seconds / DAY_SECONDS
    }

    fn step_to(&mut self, unix_seconds: i64) -> Result<()> {
        let Testbed { cluster, nodes, .. } = self.testbed;
        self.time.ahead_seconds = unix_seconds - Timestamp::now().as_second();

        cluster.hosts.iter().try_for_each(|master| master.clock.set(self.time))?;
        Ok(nodes.members.iter().try_for_each(|node| node.clock().set(self.time))?)
    }

    fn certificates(&self) -> Result<Vec<(Credential, CertificateSummary)>> {
        let Testbed { cluster, nodes, .. } = self.testbed;
        let mut found = vec![(Credential::Authority, summary(&cluster.hosts[0].config_dir().join("pki/ca.crt"))?)];
        for master in &cluster.hosts {
            found.push((Credential::Master, summary(&master.config_dir().join("pki/admin.crt"))?));
        }
        for node in &nodes.members {
            for name in ["kubelet-client.crt", "kubelet-server.crt"] {
                found.push((Credential::Node, summary(&Nodes::certificates(node).join(name))?));
            }
        }
        Ok(found)
    }

    fn is_due(&self, wanted: Credential) -> Result<bool> {
        let is_due = |(credential, summary): &(Credential, CertificateSummary)| {
            *credential == wanted
                && credential.renewal(summary.not_before_unix_seconds, summary.not_after_unix_seconds)
                    < self.now().as_second()
        };
        Ok(self.certificates()?.iter().any(is_due))
    }

    /// Waits for their renewal, and takes the administrator's new certificate.
    fn await_masters(&self) -> Result<()> {
        let Testbed { cluster, nodes, .. } = self.testbed;
        cluster.retry(STEP_MAX, || {
            ensure!(!self.is_due(Credential::Master)?, "a master has not renewed its certificates");
            nodes.copy_credentials_for_any_date(&cluster.hosts[0])?;
            self.testbed.renew_token()
        })
    }

    fn renew_and_check(&self) -> Result<()> {
        let testbed = self.testbed;
        let cluster = testbed.cluster;
        self.await_masters()?;
        cluster.retry(STEP_MAX, || {
            ensure!(!self.is_due(Credential::Node)?, "a node has not renewed its certificates");
            Ok(())
        })?;
        if self.is_due(Credential::Authority)? {
            self.rotate()?;
        }

        let calls = self.webhook.calls();
        cluster.retry(SERVE_MAX, || checks::nodes_report(testbed, self.now()))?;
        testbed.pause_clients(false);
        testbed.wait_until_served(STEP_MAX)?;
        testbed.pause_clients(true);
        ensure!(self.webhook.calls() > calls, "the webhook is no longer called");

        cluster.retry(STEP_MAX, || checks::exec_and_pod_token_work(testbed))?;
        let is_accepted = cluster.retry(SERVE_MAX, || checks::is_accepted(testbed, &self.lasting_token))?;
        ensure!(is_accepted, "the token of a token Secret is rejected");
        checks::backup_restores(testbed, self.time, self.now())?;

        cluster.retry(STEP_MAX, || {
            let findings = testbed.status(&cluster.hosts[0])?.findings;
            ensure!(findings.is_empty(), "`xebec status` says: {}", findings.join(" "));
            Ok(())
        })
    }

    fn rotate(&self) -> Result<()> {
        let testbed = self.testbed;
        let master = &testbed.cluster.hosts[0];
        testbed.cluster.retry(STEP_MAX, || {
            let findings = testbed.status(master)?.findings;
            let is_asked = matches!(&findings[..], [only] if only.contains(ROTATION));
            ensure!(is_asked, "a year before the CA's end, `xebec status` says: {findings:?}");
            Ok(())
        })?;

        testbed.report(&format!("xebec {ROTATION}"));
        let rotated = testbed.cluster.wait(&mut master.spawn(&words(ROTATION))?, ROTATION_MAX)?;
        ensure!(rotated.is_success, "the rotation has failed: {}", rotated.output);
        self.await_masters()
    }
}
