//! `xebec upgrade`.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::Args;
use xebec_api::Release;
use xebec_installer_core::{
    config_rollout::{self, MasterConfig},
    plan::Plan,
    plans::upgrade::{self, Step},
    report::Report,
    restart,
    survey::Member,
};

use super::{
    CheckArgs, Location, certs,
    kubernetes_version::{self, Cluster},
    output::{OutputFlags, PlanFlags, carry_out},
    status,
    upgrade_nodes::{self, NodeUpgradeFlags},
};
use crate::{
    backup,
    health::{
        Guard,
        control_plane::{check_reconciling, wait_for_reconciling},
    },
    machine::{
        Machine, READY_PATH,
        keys::Keys,
        records::{MASTERS_PREFIX, RESTART_REQUESTS_PREFIX},
        shared_config::{self, Revisions},
        store_client::StoreClient,
        survey,
    },
    wait::retry,
};

/// Time for which a restarted master must stay up before the next one follows.
const STABLE_MIN: Duration = Duration::from_secs(3);
const MASTER_MAX: Duration = Duration::from_secs(60);
const NODE_MAX: Duration = Duration::from_secs(600);
const STOPPED: &str =
    "the upgrade has stopped; see `xebec status`, and \"A bad upgrade\" on the disaster recovery page";
const WAY_BACK: &str =
    "to go back, install the previous package on the masters and run `xebec upgrade`; to go on, run it as it is";

/// Flags of `xebec upgrade`.
#[derive(Args)]
#[command(mut_arg("output", |output| {
    output.requires("kubernetes").requires("dry_run").help("With --kubernetes and --dry-run: the rehearsal's format")
}))]
pub struct Upgrade {
    #[command(flatten)]
    location: Location,
    #[command(flatten)]
    plan: PlanFlags,
    /// Time for each machine to restart and become healthy, and for a node's drain, in seconds [default: 60, and 600 with --nodes]
    #[arg(long, value_parser = clap::value_parser!(u64).range(10..=86_400))]
    timeout_seconds: Option<u64>,
    #[command(flatten)]
    nodes: NodeUpgradeFlags,
    /// Change the cluster's Kubernetes version, up or down, and restart nothing. With --dry-run, a rehearsal
    #[arg(long, value_name = "VERSION")]
    kubernetes: Option<Release>,
    /// With --kubernetes: an administrator's kubeconfig, for a cluster that `init` did not set up. No backup is taken
    #[arg(long, value_name = "FILE", requires = "kubernetes")]
    kubeconfig: Option<PathBuf>,
    #[command(flatten)]
    output: OutputFlags,
}

pub(super) async fn run(flags: Upgrade, check_args: CheckArgs) -> Result<()> {
    let limit = flags.timeout_seconds.map(Duration::from_secs);
    if flags.nodes.nodes {
        let machine = Machine::load_master(&flags.location.config_dir)?;
        return upgrade_nodes::run(&machine, &flags.nodes, flags.plan, limit.unwrap_or(NODE_MAX)).await;
    }

    let limit = limit.unwrap_or(MASTER_MAX);
    if let Some(target) = flags.kubernetes {
        let cluster = match &flags.kubeconfig {
            Some(kubeconfig) => Cluster::of_kubeconfig(kubeconfig).await?,
            None => Cluster::installed(Machine::load_master(&flags.location.config_dir)?, flags.plan.force).await?,
        };
        return kubernetes_version::change(&cluster, target, flags.plan, flags.output, limit).await;
    }

    let machine = &Machine::load_master(&flags.location.config_dir)?;
    let version = xebec_machine::version::describe();

    // The package may just have been installed.
    tokio::time::sleep(status::REPORT_DELAY).await;
    let (survey, reports) = status::before_restarts(machine, check_args).await?;
    let mut plan = upgrade::plan(&survey, &reports, version, flags.plan.force)?;
    put_edit_first(machine, &mut plan, flags.plan.force).await?;

    // A new package may be the remedy, so `--force` goes on, and then cannot require it of the restarted masters either.
    let servers: Vec<_> = survey.members().iter().map(|member| member.address).collect();
    let reconciling = retry(STABLE_MIN, async || check_reconciling(machine, &servers).await).await;
    let must_reconcile = reconciling.is_ok();
    if !flags.plan.force {
        reconciling.context("refused: nothing reconciles; see `xebec status` (--force overrides this check)")?;
    }

    let mut guard = Guard::new(machine, WAY_BACK);
    carry_out(plan, flags.plan.dry_run, async |step| match step {
        Step::Backup => {
            backup::take_unless_test_copy(machine).await.context("failed to take a backup, so no master was restarted")
        }
        Step::Restart(member) => {
            let terms = Restart { limit, must_reconcile, excused: &[] };
            guard.step_of_masters(async { restart(machine, &member, &terms).await.context(STOPPED) }).await
        }
        Step::RestartThroughKeyring => {
            let limit = limit * u32::try_from(survey.members().len())?;
            guard.step_of_masters(async { certs::restart_masters(machine, limit).await.context(STOPPED) }).await
        }
    })
    .await?;
    if flags.plan.dry_run {
        return Ok(());
    }

    for member in survey.members() {
        let report = retry(limit, async || report_of(machine, member).await).await?;
        ensure!(
            flags.plan.force
                || (report.version == version && report.program.is_some_and(|program| !program.is_replaced)),
            "{} still runs {}; install the package there, and run `xebec upgrade` again",
            member.name,
            report.version
        );
    }
    outln!(
        "the masters run their installed package; now run `xebec upgrade --nodes`, or install it on each node and restart xebec-node"
    );
    Ok(())
}

/// A master with an edit of the shared configuration restarts first, so that the others take it with their one restart.
async fn put_edit_first(machine: &Machine, plan: &mut Plan<Step>, force: bool) -> Result<()> {
    let Some(current) = Revisions::read(machine, &Keys::load(machine)?).await?.current else { return Ok(()) };
    let masters = shared_config::masters(&StoreClient::local(machine)?).await?;
    let edits = config_rollout::edits(&masters, Some(&current));
    let Some(first) = edits.first() else { return Ok(()) };

    plan.require(config_rollout::require_one_edit(&masters, Some(&current), *first), force)?;
    plan.warnings.push(format!("the edit of the configuration on {} becomes that of all masters", first.0));
    plan.steps.sort_by_key(
        |step| matches!(step, Step::Restart(member) if edits.iter().all(|(name, _)| *name != member.name)),
    );
    Ok(())
}

/// `None` for a master of an earlier release.
async fn config_of(store: &StoreClient, member: &Member) -> Result<Option<MasterConfig>> {
    Ok(shared_config::masters(store).await?.remove(&member.name).flatten())
}

async fn report_of(machine: &Machine, member: &Member) -> Result<Report> {
    let key = format!("{MASTERS_PREFIX}{}", member.name);
    StoreClient::local(machine)?.get_json(&key).await?.with_context(|| format!("{} has not reported", member.name))
}

fn run_id(report: &Report) -> String {
    report.program.as_ref().map(|program| program.run_id.clone()).unwrap_or_default()
}

/// What a restart requires.
pub(super) struct Restart<'a> {
    /// For each of its steps.
    pub limit: Duration,
    pub must_reconcile: bool,
    /// The masters that need not be healthy.
    pub excused: &'a [String],
}

/// Restarts a master, and waits until it is healthy.
pub(super) async fn restart(machine: &Machine, member: &Member, terms: &Restart<'_>) -> Result<()> {
    let Restart { limit, must_reconcile, excused } = *terms;
    let name = &member.name;
    // Another master may be restarting into the cluster's configuration.
    let all_healthy = async || {
        let survey = survey::thorough(machine).await;
        survey.require_healthy_but(excused)?;
        Ok(survey)
    };
    let survey = retry(limit, all_healthy).await?;
    let old_run = run_id(&report_of(machine, member).await?);

    // A handover is quicker than the election that follows otherwise.
    if survey.leader() == Some(member)
        && let Some(successor) = survey.voters().find(|other| *other != member && survey.is_healthy(other))
        && let Err(error) = StoreClient::at(machine, member.address)?.move_leader(successor.id).await
    {
        errln!("warning: failed to move the leadership first: {error:#}");
    }

    // It names the run, so it restarts the master once, and it expires if this command is interrupted.
    let request = format!("{RESTART_REQUESTS_PREFIX}{name}");
    let store = StoreClient::local(machine)?;
    let old_failure = retry(limit, async || config_of(&store, member).await).await?.and_then(|config| config.failure);
    retry(limit, async || store.put_for(&request, restart::request(&old_run, excused).into_bytes(), limit).await)
        .await?;

    let new_failure = |config: Option<MasterConfig>| {
        let failure = config?.failure.filter(|failure| Some(failure) != old_failure.as_ref())?;
        Some(anyhow!(
            "{}. It runs its last good configuration again, and keeps the other as NAME.replaced-TIME",
            failure.reason
        ))
    };
    let healthy = retry(limit, async || {
        if let Some(failure) = new_failure(config_of(&store, member).await?) {
            return Ok(Err(failure));
        }

        let report = report_of(machine, member).await?;
        if run_id(&report) == old_run {
            let error = report.config_error.context("it has not come back from its restart")?;
            store.delete(&request).await?;
            return Ok(Err(anyhow!("it would not start again: {error}")));
        }
        check_stable(machine, member, &run_id(&report)).await?;
        let config = config_of(&store, member).await?;
        ensure!(config.as_ref().is_none_or(|config| !config.is_on_trial), "it is still trying its configuration");
        if must_reconcile {
            wait_for_reconciling(machine, member.address).await?;
        }
        Ok(new_failure(config).map_or(Ok(()), Err))
    });
    healthy.await.flatten().with_context(|| format!("{name} did not become healthy"))
}

async fn check_stable(machine: &Machine, member: &Member, run: &str) -> Result<()> {
    tokio::time::sleep(STABLE_MIN).await;
    machine.get(member.address, READY_PATH).await?;

    let report = report_of(machine, member).await?;
    ensure!(run_id(&report) == run, "it keeps restarting");
    if let Some(child) = report.restarting_children.first() {
        bail!("it keeps restarting its {} process: {}", child.name, child.last_exit);
    }
    Ok(())
}
