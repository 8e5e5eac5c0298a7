//! `xebec config apply`, and the rollout that a rollback shares. It asks for restarts and reports the outcome; the masters
//! [do the rest](xebec_installer_core::config_rollout), also if the command is interrupted.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use xebec_installer_core::{
    config_revisions::SharedConfig,
    config_rollout::{self, Base, Masters, Observation, Step},
    harmful_settings,
    plan::{Plan, Refusal},
    survey::{Member, Survey},
};

use super::{
    CheckArgs, config, config_show,
    output::{PlanFlags, carry_out},
    status, upgrade,
};
use crate::{
    backup::destinations,
    error_text::one_line,
    files,
    health::Guard,
    machine::{
        Machine, config_trial,
        keys::Keys,
        records::WRITE_PROBE_KEY,
        shared_config::{self, Revisions},
        store_client::StoreClient,
        survey,
    },
    wait::retry,
};

/// Time for a restart to end that an interrupted command or another master has begun.
const SETTLE_MAX: Duration = Duration::from_secs(20);

/// Flags of `xebec config apply`.
#[derive(Args, Clone, Copy)]
pub struct RolloutFlags {
    #[command(flatten)]
    pub(super) plan: PlanFlags,
    /// Time for each master to become healthy, or to return to its last good configuration, in seconds
    #[arg(long, default_value_t = 360, value_parser = clap::value_parser!(u64).range(10..=86_400))]
    timeout_seconds: u64,
}

/// The cluster at the start of a command.
pub(super) struct Rollout<'a> {
    machine: &'a Machine,
    keys: Keys,
    survey: Survey,
    /// The masters that are down, and that `--force` goes on without.
    excused: Vec<String>,
    masters: Masters,
    pub(super) revisions: Revisions,
}

pub(super) async fn apply(machine: &Machine, flags: RolloutFlags, check_args: CheckArgs) -> Result<()> {
    let _lock = files::lock(&machine.dir)?;
    let rollout = Rollout::observe(machine, flags).await?;
    config::check(&machine.dir, check_args).await.context("refused: this master would not start again")?;

    // Read again: the master may have taken another's revision meanwhile.
    let edited = Machine::load(&machine.dir)?;
    let wanted = shared_config::read(&edited);
    let mut plan = rollout.plan(&wanted, &config_trial::base(&machine.dir)?, flags)?;

    let running = machine.with_config(machine.running_config()?);
    let cluster = exposure(machine).await?;
    plan.require(harmful_settings::check(flags_of(&running), flags_of(&edited), cluster), flags.plan.force)?;
    plan.require(rollout.check_pool(&running, &edited), flags.plan.force)?;
    plan.require(check_backups(&running, &edited).await, flags.plan.force)?;
    plan.require(check_can_be_tried(&running, &edited).await, flags.plan.force)?;

    // An address or a certificate of this master's own can harm as much as a shared setting.
    if plan.steps.is_empty() && has_own_edit(&running, &edited, &wanted)? {
        plan.steps.extend(rollout.survey.own_member().cloned().map(Step::Try));
    }
    if running.config.args.node != edited.config.args.node {
        errln!("warning: args.node is not tried; restart its services to apply it");
    }
    rollout.carry_out(plan, &wanted, flags).await
}

/// Whether a setting has changed that this master has for itself, and does not share.
fn has_own_edit(running: &Machine, edited: &Machine, shared: &SharedConfig) -> Result<bool> {
    let before = shared_config::merged(running, shared)?;
    let mut after = shared_config::merged(edited, shared)?;
    after.args.node.clone_from(&before.args.node);
    Ok(before != after)
}

async fn check_backups(running: &Machine, edited: &Machine) -> Result<(), Refusal> {
    destinations::check_changed(running, edited).await.map_err(|error| {
        Refusal::new(format!("backups would fail ({})", one_line(&error)), "correct the setting, or its destination")
    })
}

/// Only the smoke test shows that the scheduler or the controllers have stopped working.
async fn check_can_be_tried(running: &Machine, edited: &Machine) -> Result<(), Refusal> {
    let [before, after] = [running, edited].map(|machine| &machine.config.args);
    if before.scheduler == after.scheduler && before.controllers == after.controllers {
        return Ok(());
    }

    match crate::health::smoke_test_denial(running).await {
        None => Ok(()),
        Some(denial) => Err(Refusal::new(
            format!("the change could not be tried, since admission denies the smoke test in kube-system ({denial})"),
            "exempt that namespace, or objects with the label xebec.io/smoke-test",
        )),
    }
}

fn flags_of(machine: &Machine) -> harmful_settings::Flags<'_> {
    let args = &machine.config.args;
    harmful_settings::Flags {
        apiserver: &args.apiserver,
        store: &args.store,
        scheduler: &args.scheduler,
        controllers: &args.controllers,
    }
}

/// From the store, since the change may be the repair of the API server.
async fn exposure(machine: &Machine) -> Result<harmful_settings::Cluster> {
    let store = StoreClient::local(machine)?;
    Ok(harmful_settings::Cluster {
        has_several_masters: survey::last_known_members(machine).len() > 1,
        has_nodes: store.has_prefix(&machine.registry_key("minions/")).await?,
        store_bytes: store.status().await?.db_size_in_use.try_into()?,
    })
}

impl<'a> Rollout<'a> {
    fn check_pool(&self, running: &Machine, edited: &Machine) -> Result<(), Refusal> {
        let masters = self.survey.members().iter().map(|member| member.address);
        let in_use: Vec<_> = masters.chain(self.machine.virtual_ip()).collect();
        let [before, after] = [running, edited].map(|machine| &machine.config.cluster.load_balancer_addresses[..]);
        harmful_settings::check_pool(before, after, &in_use)
    }

    pub(super) async fn observe(machine: &'a Machine, flags: RolloutFlags) -> Result<Self> {
        // Another operator may just have saved an edit.
        tokio::time::sleep(status::REPORT_DELAY).await;
        let observe = async |may_excuse: bool| {
            let survey = survey::running(machine).await;
            let excused = if may_excuse { survey.unhealthy() } else { Vec::new() };
            let masters = settled_masters(machine, &survey, &excused).await?;

            let keys = Keys::load(machine)?;
            Ok(Self { machine, survey, excused, masters, revisions: Revisions::read(machine, &keys).await?, keys })
        };

        // Without --force, the plan then refuses, and says that the flag would help.
        let rollout = match retry(SETTLE_MAX, async || observe(flags.plan.force).await).await {
            Ok(rollout) => rollout,
            Err(_) => observe(true).await?,
        };

        // What the masters have published is current only if they can write.
        check_writes(machine).await.context(
            "refused: the store takes no writes, so no master can be asked to restart; see `xebec status`. If your edit is the repair, \
             make it on each master, and restart that. `xebec config rollback` works without writes",
        )?;
        Ok(rollout)
    }

    /// That of an edit which is to replace what the store has now.
    pub(super) fn base(&self) -> Base {
        self.revisions.current.clone().map_or(Base::First, Base::Revision)
    }

    pub(super) fn plan(&self, wanted: &SharedConfig, base: &Base, flags: RolloutFlags) -> Result<Plan<Step>> {
        let seen = Observation {
            survey: &self.survey,
            masters: &self.masters,
            current: self.revisions.current.as_deref(),
            files: &shared_config::digest(wanted, &self.keys),
            base,
        };
        Ok(config_rollout::plan(&seen, flags.plan.force)?)
    }

    pub(super) async fn carry_out(&self, plan: Plan<Step>, wanted: &SharedConfig, flags: RolloutFlags) -> Result<()> {
        let machine = self.machine;
        let limit = Duration::from_secs(flags.timeout_seconds);
        let perform = async |step| match step {
            Step::Try(member) => self.try_here(&member, wanted, limit).await,
            Step::RollOut(member) => {
                self.roll_out(&member, limit).await.context("the rollout has stopped; see `xebec status`")
            }
        };

        let mut guard = self.guard(wanted);
        carry_out(plan, flags.plan.dry_run, async |step| guard.step(perform(step)).await).await?;

        if !flags.plan.dry_run {
            let revisions = Revisions::read(machine, &self.keys).await?;
            let number = config_show::find(&revisions, None)?.number;
            match &self.excused[..] {
                [] => outln!("all masters run revision {number}"),
                down => {
                    outln!("the masters run revision {number}, but for {}, which must return first", down.join(", "))
                }
            }
        }
        Ok(())
    }

    /// Each master judges its own trial by the same list. This catches what it may not take back, or has left to the others.
    fn guard(&self, wanted: &SharedConfig) -> Guard<'a> {
        let encryption = |config| shared_config::encryption_config(self.machine, config, &self.keys).ok();
        let current = self.revisions.history.value().map(|history| &history.current.config);
        if current.is_none_or(|current| encryption(current) == encryption(wanted)) {
            let way_back = "the masters go on to the new revision, and `xebec config rollback` is the way back";
            return Guard::new(self.machine, way_back);
        }

        // Secrets may need the new key, so a master's trial ends as soon as it serves.
        let way_back = "the masters go on to the new revision, since Secrets may need its keys; correct config.yaml, and run \
                        `xebec config apply` again";
        Guard::new(self.machine, way_back).with_smoke_test()
    }

    async fn try_here(&self, own: &Member, wanted: &SharedConfig, limit: Duration) -> Result<()> {
        config_trial::set_base(&self.machine.dir, &self.base())?;
        self.restart(own, limit).await?;

        let recorded = retry(SETTLE_MAX, async || Revisions::read(self.machine, &self.keys).await).await?;
        if config_show::find(&recorded, None)?.config == *wanted {
            return Ok(());
        }

        let digest = shared_config::digest(wanted, &self.keys);
        if let Some(failure) = config_trial::failure(&self.machine.dir)?.filter(|failure| failure.digest == digest) {
            bail!("{} has returned to its last good configuration: {}", own.name, failure.reason);
        }
        bail!("another master's change came first, and this one follows it; your files are kept as NAME.replaced-TIME")
    }

    /// Restarts a master, unless it has taken the current revision by itself.
    async fn roll_out(&self, member: &Member, limit: Duration) -> Result<()> {
        let machine = self.machine;
        let is_current = retry(limit, async || {
            let mut masters = settled_masters(machine, &survey::running(machine).await, &self.excused).await?;
            let running = masters.remove(&member.name).flatten().map(|master| master.running);
            Ok(running == Revisions::read(machine, &Keys::load(machine)?).await?.current)
        });
        if is_current.await? { Ok(()) } else { self.restart(member, limit).await }
    }

    async fn restart(&self, member: &Member, limit: Duration) -> Result<()> {
        let terms = upgrade::Restart { limit, must_reconcile: false, excused: &self.excused };
        upgrade::restart(self.machine, member, &terms).await
    }
}

pub(super) async fn check_writes(machine: &Machine) -> Result<()> {
    StoreClient::local(machine)?.put(WRITE_PROBE_KEY, Vec::new()).await
}

/// What the masters but the `excused` ones have published. Fails unless they are healthy, and none is trying a change.
async fn settled_masters(machine: &Machine, survey: &Survey, excused: &[String]) -> Result<Masters> {
    survey.require_healthy_but(excused)?;

    let mut masters = shared_config::masters(&StoreClient::local(machine)?).await?;
    masters.retain(|name, _| !excused.contains(name));
    config_rollout::require_settled(&masters)?;
    Ok(masters)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::machine;

    #[test]
    fn a_masters_own_address_is_tried_and_a_nodes_flag_is_not() {
        let (_dir, running) = machine("");
        let is_tried = |config: &str| {
            let mut edited = machine(config).1.config;
            edited.data_dir.clone_from(&running.config.data_dir);
            has_own_edit(&running, &running.with_config(edited), &shared_config::read(&running)).unwrap()
        };

        assert!(is_tried("args: {store: ['listen-peer-urls=https://127.0.0.1:2380']}"));
        assert!(!is_tried("args: {node: [max-pods=1]}") && !is_tried(""));
    }
}
