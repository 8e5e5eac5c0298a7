//! `xebec status`: shows the masters, and the [list of what must work](crate::health).

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};
use xebec_installer_core::{
    health::{Check, Severity, recovery_point},
    report::Report,
    survey::{Member, Survey},
};

use super::{
    CheckArgs, Location, config, hardening, member,
    output::{OutputFlags, one_line, table},
};
use crate::{
    health::Evidence,
    machine::{Machine, config_check, records::MASTERS_PREFIX, store_client::StoreClient, survey},
    wait::retry,
};

/// Time in which a master notices a change of its files, and reports it.
pub(super) const REPORT_DELAY: Duration = Duration::from_secs(3);
/// Time for a master to come back from a restart that an interrupted command caused.
const RESTART_MAX: Duration = Duration::from_secs(10);

const LEADERSHIPS: [(&str, &str); 3] =
    [("scheduler", "kube-scheduler"), ("controllers", "kube-controller-manager"), ("virtual-ip", "xebec-virtual-ip")];

/// Flags of `xebec status`.
#[derive(Args)]
pub struct StatusFlags {
    #[command(flatten)]
    location: Location,
    #[command(flatten)]
    output: OutputFlags,
    /// Check the controls of the CIS Kubernetes Benchmark instead; on a node, those of its files
    #[arg(long)]
    hardening: bool,
    /// Exit with 1 also for a warning, such as a node that is down
    #[arg(long, conflicts_with = "hardening")]
    fail_on_warnings: bool,
}

impl From<Location> for StatusFlags {
    fn from(location: Location) -> Self {
        Self { location, output: OutputFlags::default(), hardening: false, fail_on_warnings: false }
    }
}

pub(super) struct Status {
    pub text: String,
    pub document: Value,
    is_degraded: bool,
    has_warnings: bool,
}

pub(super) async fn run(flags: StatusFlags, check_args: CheckArgs) -> Result<()> {
    let dir = &flags.location.config_dir;
    if flags.hardening {
        return hardening::run(&Machine::load(dir)?, flags.output).await;
    }

    let status = read(&Machine::load_master(dir)?, check_args).await;
    flags.output.print(&status.text, &status.document);
    ensure!(!status.is_degraded, "the control plane is degraded");
    ensure!(!(flags.fail_on_warnings && status.has_warnings), "there are warnings");
    Ok(())
}

pub(super) async fn read(machine: &Machine, check_args: CheckArgs) -> Status {
    let mut evidence = Box::pin(Evidence::gather(machine)).await;

    let own = evidence.own_report();
    if let Err(error) = config_check::check_files(&machine.dir, check_args).and_then(|machine| machine.check_address())
    {
        own.config_error = Some(one_line(&error));
    } else if own.config_error.is_some() || machine.running_config().is_ok_and(|running| running != machine.config) {
        // The file may have changed since the master reported.
        own.config_error = config::check(&machine.dir, check_args).await.err().as_ref().map(one_line);
    }

    let health = evidence.health();
    let failures = health.messages(Severity::Failure);
    let warnings = health.messages(Severity::Warning);
    let masters = masters(&evidence.survey, &evidence.seen.reports, &evidence.leaders);
    let last_backup = masters.iter().filter_map(|master| master.last_backup).max();
    let points = &evidence.recovery_points;
    let recovery = recovery_point::describe(points, last_backup);
    let newest_point = points.iter().map(|point| point.time).chain(last_backup).max();

    let document = json!({
        "healthy": failures.is_empty(),
        "masters": masters,
        "failures": failures,
        "warnings": warnings,
        "checks": Check::ALL.map(|check| json!({"name": check, "state": health.state(check)})),
        "findings": health.findings,
        "largestNamespaces": evidence.largest_namespaces,
        "recoveryPoint": newest_point,
        "recoveryPoints": points,
    });

    Status {
        text: format!("{}\n{recovery}\n{health}", masters_table(masters)),
        document,
        is_degraded: !failures.is_empty(),
        has_warnings: !warnings.is_empty(),
    }
}

/// The state from which a rolling restart is planned.
pub(super) async fn before_restarts(
    machine: &Machine,
    check_args: CheckArgs,
) -> Result<(Survey, BTreeMap<String, Report>)> {
    config::check(&machine.dir, check_args).await.context("refused: this master would not start again")?;

    let read = async || {
        let survey = survey::running(machine).await;
        survey.require_all_healthy()?;
        anyhow::Ok((survey, StoreClient::local(machine)?.list::<Report>(MASTERS_PREFIX).await?))
    };
    let (survey, reports) = retry(RESTART_MAX, read).await?;
    if reports.values().all(|report| report.config_error.is_none()) {
        return Ok((survey, reports));
    }

    // The operator may just have fixed it.
    tokio::time::sleep(REPORT_DELAY).await;
    retry(RESTART_MAX, read).await
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct MasterStatus {
    name: String,
    address: IpAddr,
    store: &'static str,
    /// In entries of the store's log.
    lag: Option<u64>,
    version: String,
    certificates_end: Option<Timestamp>,
    last_backup: Option<Timestamp>,
    leads: Vec<&'static str>,
}

fn masters(
    survey: &Survey,
    reports: &BTreeMap<String, Report>,
    leaders: &BTreeMap<String, String>,
) -> Vec<MasterStatus> {
    let applied = |member: &Member| survey.status_of(member).map(|status| status.applied_index);
    let newest = survey.members().iter().filter_map(applied).max().unwrap_or(0);

    let row = |member: &Member| {
        let report = reports.get(&member.name).cloned().unwrap_or_default();
        let leads: Vec<_> = LEADERSHIPS
            .iter()
            .filter(|(_, name)| leaders.get(*name) == Some(&member.name))
            .map(|(what, _)| *what)
            .collect();
        MasterStatus {
            name: member.label(),
            address: member.address,
            store: member::role(survey, member),
            lag: applied(member).map(|index| newest - index),
            version: report.version,
            certificates_end: report.certificates_expire,
            last_backup: report.last_backup,
            leads,
        }
    };
    survey.members().iter().map(row).collect()
}

fn masters_table(masters: Vec<MasterStatus>) -> String {
    let row = |master: MasterStatus| {
        let cells = [
            Some(master.name),
            Some(master.store.to_owned()),
            master.lag.map(|lag| lag.to_string()),
            Some(master.version),
            master.certificates_end.map(|end| end.strftime("%Y-%m-%d").to_string()),
            master.last_backup.map(|taken| format!("{taken:.0}")),
            Some(master.leads.join(",")),
        ];
        cells.map(|cell| cell.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".into()))
    };

    table(
        ["MASTER", "STORE", "LAG", "VERSION", "CERTIFICATES END", "LAST BACKUP", "LEADS"],
        masters.into_iter().map(row),
    )
}
