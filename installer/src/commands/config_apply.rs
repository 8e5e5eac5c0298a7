//! `xebec config apply` and `xebec config rollback`. They ask for restarts and report the outcome; the masters
//! [do the rest](xebec_installer_core::config_rollout), also if the command is interrupted.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use xebec_installer_core::{
    config_revisions::SharedConfig,
    config_rollout::{self, Base, Masters, Observation, Step},
    plan::Plan,
    survey::{Member, Survey},
};

use super::{
    CheckArgs, config, config_show,
    output::{PlanFlags, carry_out},
    status, upgrade,
};
use crate::{
    files,
    machine::{
        Machine, config_trial,
        keys::Keys,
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
    plan: PlanFlags,
    /// Time for each master to become healthy, or to return to its last good configuration, in seconds
    #[arg(long, default_value_t = 360, value_parser = clap::value_parser!(u64).range(10..=86_400))]
    timeout_seconds: u64,
}

/// Flags of `xebec config rollback`.
#[derive(Args)]
pub struct Rollback {
    /// A revision that `xebec config show` lists [default: the one before the current one]
    revision: Option<u64>,
    /// Only drop this master's edit: write the current revision into its files, and restart nothing
    #[arg(long, conflicts_with_all = ["revision", "dry_run", "force", "timeout_seconds"])]
    edit: bool,
    #[command(flatten)]
    rollout: RolloutFlags,
}

/// The cluster at the start of a command.
struct Rollout<'a> {
    machine: &'a Machine,
    keys: Keys,
    survey: Survey,
    masters: Masters,
    revisions: Revisions,
}

pub(super) async fn apply(machine: &Machine, flags: RolloutFlags, check_args: CheckArgs) -> Result<()> {
    let _lock = files::lock(&machine.dir)?;
    let rollout = Rollout::observe(machine).await?;
    config::check(&machine.dir, check_args).await.context("refused: this master would not start again")?;

    // Read again: the master may have taken another's revision meanwhile.
    let edited = Machine::load(&machine.dir)?;
    let wanted = shared_config::read(&edited);
    let plan = rollout.plan(&wanted, &config_trial::base(&machine.dir)?, flags)?;

    let running = machine.with_config(machine.running_config()?);
    if plan.steps.is_empty() && shared_config::merged(&running, &wanted)? != shared_config::merged(&edited, &wanted)? {
        eprintln!(
            "warning: config.yaml changes only settings of this machine's own; restart its services to apply them"
        );
    }
    rollout.carry_out(plan, &wanted, flags).await
}

impl Rollback {
    pub(super) async fn run(self, machine: &Machine, check_args: CheckArgs) -> Result<()> {
        let _lock = files::lock(&machine.dir)?;
        if self.edit {
            let keys = Keys::load(machine)?;
            let revisions = Revisions::read(machine, &keys).await?;
            let current = config_show::find(&revisions, None)?;

            // The API server may have reloaded the edit, and written with its key.
            let after = shared_config::encryption_config(machine, &current.config, &keys)?;
            let checked = config::check_dropped_keys(machine, &keys, &after).await;
            checked.context("refused: the edit's encryption key is in use; `xebec config apply` keeps it")?;

            shared_config::write(machine, &current.config)?;
            println!("this master's files have revision {}", current.number);
            return Ok(());
        }

        let rollout = Rollout::observe(machine).await?;
        let current = config_show::find(&rollout.revisions, None)?;
        let wanted = config_show::find(&rollout.revisions, self.revision.or(Some(current.number - 1)))?;
        let plan = rollout.plan(&wanted.config, &rollout.base(), self.rollout)?;
        eprintln!("returning to revision {0}; after an interruption, run `xebec config rollback {0}`", wanted.number);

        if !self.rollout.plan.dry_run {
            let before = shared_config::read(machine);
            shared_config::write(machine, &wanted.config)?;
            // It may lack a key with which objects have been written since.
            if let Err(error) = config::check(&machine.dir, check_args).await {
                shared_config::write(machine, &before)?;
                return Err(
                    error.context(format!("refused: this master would not start with revision {}", wanted.number))
                );
            }
        }
        rollout.carry_out(plan, &wanted.config, self.rollout).await
    }
}

impl<'a> Rollout<'a> {
    async fn observe(machine: &'a Machine) -> Result<Self> {
        // Another operator may just have saved an edit.
        tokio::time::sleep(status::REPORT_DELAY).await;
        retry(SETTLE_MAX, async || {
            let survey = survey::running(machine).await;
            survey.require_all_healthy()?;
            let masters = shared_config::masters(&StoreClient::local(machine)?).await?;
            config_rollout::require_settled(&masters)?;

            let keys = Keys::load(machine)?;
            Ok(Self { machine, survey, masters, revisions: Revisions::read(machine, &keys).await?, keys })
        })
        .await
    }

    /// That of an edit which is to replace what the store has now.
    fn base(&self) -> Base {
        self.revisions.current.clone().map_or(Base::First, Base::Revision)
    }

    fn plan(&self, wanted: &SharedConfig, base: &Base, flags: RolloutFlags) -> Result<Plan<Step>> {
        let seen = Observation {
            survey: &self.survey,
            masters: &self.masters,
            current: self.revisions.current.as_deref(),
            files: &shared_config::digest(wanted, &self.keys),
            base,
        };
        Ok(config_rollout::plan(&seen, flags.plan.force)?)
    }

    async fn carry_out(&self, plan: Plan<Step>, wanted: &SharedConfig, flags: RolloutFlags) -> Result<()> {
        let machine = self.machine;
        let limit = Duration::from_secs(flags.timeout_seconds);
        carry_out(plan, flags.plan.dry_run, async |step| match step {
            Step::Try(member) => self.try_here(&member, wanted, limit).await,
            Step::RollOut(member) => {
                roll_out(machine, &member, limit).await.context("the rollout has stopped; see `xebec status`")
            }
        })
        .await?;

        if !flags.plan.dry_run {
            let revisions = Revisions::read(machine, &self.keys).await?;
            println!("all masters run revision {}", config_show::find(&revisions, None)?.number);
        }
        Ok(())
    }

    async fn try_here(&self, own: &Member, wanted: &SharedConfig, limit: Duration) -> Result<()> {
        config_trial::set_base(&self.machine.dir, &self.base())?;
        upgrade::restart(self.machine, own, limit, false).await?;

        let recorded = retry(SETTLE_MAX, async || Revisions::read(self.machine, &self.keys).await).await?;
        ensure!(
            config_show::find(&recorded, None)?.config == *wanted,
            "another master's change came first, and this one follows it; your files are kept as NAME.replaced-TIME"
        );
        Ok(())
    }
}

/// Restarts a master, unless it has taken the current revision by itself.
async fn roll_out(machine: &Machine, member: &Member, limit: Duration) -> Result<()> {
    let is_current = retry(limit, async || {
        survey::running(machine).await.require_all_healthy()?;
        let mut masters = shared_config::masters(&StoreClient::local(machine)?).await?;
        config_rollout::require_settled(&masters)?;

        let running = masters.remove(&member.name).flatten().map(|master| master.running);
        Ok(running == Revisions::read(machine, &Keys::load(machine)?).await?.current)
    });
    if is_current.await? { Ok(()) } else { upgrade::restart(machine, member, limit, false).await }
}
