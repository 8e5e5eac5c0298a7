//! `xebec status`: asks the masters, and tries what a client would.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use futures::future::join_all;
use jiff::{SignedDuration, Timestamp};
use serde::Serialize;
use serde_json::{Value, json};
use xebec_installer_core::{
    advice::{self, Advice, Observation},
    args::{self, KUBELET_INSECURE_FLAG},
    report::Report,
    settings::VIRTUAL_IP,
    survey::{Member, Response, Survey},
};
use xebec_machine::supervision;

use super::{
    CheckArgs, Location, config,
    control_plane::{ControlPlane, check_reconciling},
    extension_status, hardening, kubernetes_version, member, node_status,
    output::{OutputFlags, one_line, table},
};
use crate::{
    Role,
    machine::{
        Machine, config_check,
        encryption::SECRETS_PATH,
        keys::Keys,
        preflight,
        records::{FORMER_MASTERS_KEY, MASTERS_PREFIX, WRITE_PROBE_KEY},
        service::Service,
        store_client::StoreClient,
        survey,
    },
    maintenance::report,
    wait::{retry, within},
};

/// As long as a client waits for a write.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time in which the virtual IP moves, or a new leader of the control loops begins. A probe that fails is repeated for so long.
const FAILOVER_MAX: Duration = Duration::from_secs(3);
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
    document: Value,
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
    let survey = survey::running(machine).await;
    let mut seen = Observation {
        name: machine.installation.name.clone(),
        log: Service::new(machine, Role::Master).log(),
        has_unverified_kubelets: args::is_on(&machine.config.args.apiserver, KUBELET_INSECURE_FLAG),
        is_rotating: Keys::load(machine).is_ok_and(|keys| keys.shared.rotation.is_some()),
        is_restoring: machine.staged_restore_dir().exists(),
        backup_interval: if machine.is_test_copy() { SignedDuration::ZERO } else { machine.config.backup.interval },
        now: Timestamp::now(),
        ..Observation::default()
    };
    let Probed { control_plane, reconcile_error, outdated_masters, beyond_masters } =
        probe_cluster(machine, &survey, &mut seen).await;

    let own = seen.reports.entry(seen.name.clone()).or_default();
    if let Err(error) = config_check::check_files(&machine.dir, check_args).and_then(|machine| machine.check_address())
    {
        own.config_error = Some(one_line(&error));
    } else if own.config_error.is_some() || machine.running_config().is_ok_and(|running| running != machine.config) {
        // The file may have changed since the master reported.
        own.config_error = failure(config::check(&machine.dir, check_args).await);
    }

    let restarting = supervision::read(&machine.master_dir());
    if !restarting.is_empty() {
        own.restarting_children = report::children(restarting);
    }

    let mut advice = advice::advise(&survey, &seen);
    advice
        .failures
        .extend(reconcile_error.map(|error| format!("Nothing reconciles ({error}): read the masters' logs.")));
    advice.failures.extend(outdated_masters);
    advice.failures.extend(beyond_masters.failures);
    advice.warnings.extend(beyond_masters.warnings);
    advice.warnings.extend(control_plane.slowness());
    if machine.is_test_copy() {
        advice
            .warnings
            .push(format!("This cluster was restored with --without-virtual-ip: {}.", machine.test_copy_notice()));
    }
    if survey.serving().is_some() {
        // A store that cannot be read is reported above.
        let shared = within(PROBE_TIMEOUT, config::advice(machine)).await.unwrap_or_default();
        advice.failures.extend(shared.failures);
        advice.warnings.extend(shared.warnings);
    }

    let is_degraded = !advice.failures.is_empty();
    let has_warnings = !advice.warnings.is_empty();
    let masters = masters(&survey, &seen.reports, &control_plane.leaders);
    let document =
        json!({"healthy": !is_degraded, "masters": masters, "failures": advice.failures, "warnings": advice.warnings});

    let lines = [advice.failures, advice.warnings].concat();
    let conclusion = if lines.is_empty() { "Nothing needs attention.".into() } else { lines.join("\n") };
    Status { text: format!("{}\n{conclusion}", masters_table(masters)), document, is_degraded, has_warnings }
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

fn failure<T>(result: Result<T>) -> Option<String> {
    result.err().as_ref().map(one_line)
}

#[derive(Default)]
struct Probed {
    control_plane: ControlPlane,
    reconcile_error: Option<String>,
    outdated_masters: Vec<String>,
    /// Of the nodes, the webhooks and the aggregated APIs.
    beyond_masters: Advice,
}

/// Completes `seen` if the store has a quorum.
async fn probe_cluster(machine: &Machine, survey: &Survey, seen: &mut Observation) -> Probed {
    let mut healthy: Vec<_> = survey.members().iter().filter(|member| survey.is_healthy(member)).collect();
    healthy.sort_by_key(|member| member.address != survey.address);
    let Some(nearest) = healthy.first() else { return Probed::default() };

    let use_store = async {
        let store = StoreClient::at(machine, nearest.address)?;
        seen.reports = store.list(MASTERS_PREFIX).await?;
        store.put(WRITE_PROBE_KEY, Vec::new()).await
    };
    // First: a member that cannot write then falls behind, and fails its probe.
    seen.write_error = failure(within(PROBE_TIMEOUT, use_store).await);

    let (virtual_ip, servers, former_masters, control_plane) = tokio::join!(
        within(PROBE_TIMEOUT, retry(FAILOVER_MAX, async || probe_virtual_ip(machine, survey).await)),
        join_all(healthy.iter().map(|member| probe_api_server(machine, member.address))),
        within(PROBE_TIMEOUT, running_former_masters(machine, survey, nearest.address)),
        within(PROBE_TIMEOUT, ControlPlane::read(machine, nearest.address)),
    );

    seen.virtual_ip_error = failure(virtual_ip);
    seen.former_masters = former_masters.unwrap_or_default();
    for (member, server) in healthy.iter().zip(servers) {
        match server {
            Ok(ReadyServer { clock_skew, secrets_error }) => {
                seen.clock_skews.insert(member.label(), clock_skew);
                if let Some(error) = secrets_error {
                    seen.secrets_error = Some(format!("on {}: {error}", member.name));
                }
            }
            Err(error) => {
                seen.api_errors.insert(member.label(), one_line(&error));
            }
        }
    }

    healthy.retain(|member| !seen.api_errors.contains_key(&member.label()));
    let outdated = tokio::time::timeout(PROBE_TIMEOUT, kubernetes_version::outdated_masters(machine, &healthy));
    let outdated_masters = Box::pin(outdated).await.unwrap_or_default();

    let mut reconcile_error = None;
    let ready: Vec<_> = healthy.iter().map(|member| member.address).collect();
    let mut beyond_masters = Advice::default();
    if let Some(server) = ready.first() {
        let reconciling = within(PROBE_TIMEOUT, retry(FAILOVER_MAX, async || check_reconciling(machine, &ready).await));
        let (reconciled, advice) = tokio::join!(reconciling, Box::pin(probe_beyond_masters(machine, *server)));
        reconcile_error = failure(reconciled);
        beyond_masters = advice;
    }
    Probed { control_plane: control_plane.unwrap_or_default(), reconcile_error, outdated_masters, beyond_masters }
}

/// What could not be checked is said, since silence would promise health.
async fn probe_beyond_masters(machine: &Machine, server: IpAddr) -> Advice {
    let (nodes, extensions) = tokio::join!(
        within(PROBE_TIMEOUT, node_status::advice(machine, server)),
        within(PROBE_TIMEOUT, extension_status::warnings(machine, server)),
    );
    let unchecked = |what: &str, error| vec![format!("{what} were not checked ({}).", one_line(&error))];

    let mut advice =
        nodes.unwrap_or_else(|error| Advice { warnings: unchecked("The nodes", error), failures: Vec::new() });
    advice.warnings.extend(extensions.unwrap_or_else(|error| unchecked("Webhooks and aggregated APIs", error)));
    advice
}

struct ReadyServer {
    clock_skew: SignedDuration,
    secrets_error: Option<String>,
}

async fn probe_api_server(machine: &Machine, address: IpAddr) -> Result<ReadyServer> {
    within(PROBE_TIMEOUT, machine.get(address, "/readyz")).await?;

    let client = machine.connection_to(address).await?.client()?;
    let clock_skew = within(PROBE_TIMEOUT, preflight::server_time(&client)).await?.duration_since(Timestamp::now());
    Ok(ReadyServer {
        clock_skew,
        secrets_error: failure(within(PROBE_TIMEOUT, machine.get(address, SECRETS_PATH)).await),
    })
}

async fn probe_virtual_ip(machine: &Machine, survey: &Survey) -> Result<()> {
    let settings = config_check::cluster_settings(machine)?.unwrap_or_else(|| machine.config.settings());
    let Some(address) = settings.0.get(VIRTUAL_IP) else { return Ok(()) };

    // A restored copy has the same CA.
    let response = ControlPlane::read(machine, address.parse()?).await?;
    let is_own = survey.members().iter().any(|member| response.served_by == format!("{:x}", member.id));
    ensure!(is_own, "a master of another cluster answers at {address}");
    Ok(())
}

async fn running_former_masters(machine: &Machine, survey: &Survey, store: IpAddr) -> Result<Vec<String>> {
    let mut former: Vec<Member> =
        StoreClient::at(machine, store)?.get_json(FORMER_MASTERS_KEY).await?.unwrap_or_default();
    former.retain(|old| survey.members().iter().all(|member| member.address != old.address));

    let responses = join_all(former.iter().map(|old| survey::ask(machine, old.address))).await;
    let is_other = |response: &Response| match response {
        Response::Status(status) => survey.serving().is_some_and(|own| own.cluster_id != status.cluster_id),
        Response::Unreachable(_) | Response::Failed(_) => false,
    };
    Ok(former.iter().zip(&responses).filter(|(_, response)| is_other(response)).map(|(old, _)| old.label()).collect())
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
