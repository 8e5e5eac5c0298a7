//! `xebec config rollback`. It is a [rollout](super::config_apply) of an earlier revision.
//!
//! A rollout needs the store. While that takes no writes, the command restarts its own master into the revision, and is run on one
//! master after the other. Each then has the revision as an edit, and the first that is healthy records it.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use xebec_installer_core::{config_revisions::Revision, config_rollout::Base, survey::Member};

use super::{
    CheckArgs, config,
    config_apply::{Rollout, RolloutFlags, check_writes},
    config_show,
};
use crate::{
    Role, files,
    machine::{
        Machine, config_trial,
        keys::Keys,
        service::Service,
        shared_config::{self, Revisions},
        survey,
    },
    wait::retry,
};

/// Longer than a failover of the store.
const WRITES_REFUSED_MIN: Duration = Duration::from_secs(10);
/// Time for a restarted master to serve, for its alarm to clear, and then for it to record its edit.
const RECOVERY_MAX: Duration = Duration::from_secs(40);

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

impl Rollback {
    pub(super) async fn run(self, machine: &Machine, check_args: CheckArgs) -> Result<()> {
        let _lock = files::lock(&machine.dir)?;
        let keys = &Keys::load(machine)?;
        if self.edit {
            return drop_edit(machine, keys).await;
        }

        let refusal = retry(WRITES_REFUSED_MIN, async || check_writes(machine).await).await.err();
        let mut number = self.revision;
        let is_local_first = refusal.is_some();
        if let Some(error) = refusal {
            errln!("warning: the store takes no writes ({error:#}), so only this master can be rolled back from here");
            let revisions = Revisions::read_serializable(machine, keys).await?;
            // A master that has missed a rollback already runs the revision before the current one.
            let is_current = revisions.current == Some(shared_config::digest(&shared_config::read(machine), keys));
            let wanted = if is_current { find(&revisions, number)? } else { config_show::find(&revisions, number)? };
            if self.rollout.plan.dry_run {
                outln!("1. restart this master into revision {}\ndry run: nothing was changed", wanted.number);
                return Ok(());
            }

            number = Some(wanted.number);
            roll_this_master_back(machine, keys, &revisions, wanted, check_args).await?;
        }

        let machine = &Machine::load(&machine.dir).unwrap_or_else(|_| machine.clone());
        let rollout = Rollout::observe(machine, self.rollout).await?;
        let wanted = find(&rollout.revisions, number)?;
        let plan =
            rollout.plan(&wanted.config, &rollout.base(), self.rollout).map_err(|error| {
                match is_local_first {
            false => error,
            true => error.context(format!(
                "this master runs revision {0} again, and the store takes writes; to restart the others into it, run \
                 `xebec config rollback {0}` again",
                wanted.number
            )),
        }
            })?;
        announce(wanted);

        if !self.rollout.plan.dry_run {
            write_checked(machine, wanted, check_args).await?;
        }
        rollout.carry_out(plan, &wanted.config, self.rollout).await
    }
}

/// By default, the one before the current one.
fn find(revisions: &Revisions, number: Option<u64>) -> Result<&Revision> {
    let current = config_show::find(revisions, None)?;
    config_show::find(revisions, number.or(Some(current.number - 1)))
}

fn announce(wanted: &Revision) {
    errln!("returning to revision {0}; after an interruption, run `xebec config rollback {0}`", wanted.number);
}

async fn drop_edit(machine: &Machine, keys: &Keys) -> Result<()> {
    let revisions = match Revisions::read(machine, keys).await {
        Ok(revisions) => revisions,
        // If they are stale, the master follows the current one when it has a quorum again.
        Err(_) => Revisions::read_serializable(machine, keys).await?,
    };
    let current = config_show::find(&revisions, None)?;

    // The API server may have reloaded the edit, and written with its key.
    let after = shared_config::encryption_config(machine, &current.config, keys)?;
    let checked = config::check_dropped_keys(machine, keys, &after).await;
    checked.context("refused: the edit's encryption key is in use; `xebec config apply` keeps it")?;

    // The edit may also be of a setting that this master has for itself. The node's flags are no part of one.
    let mut running = machine.running_config()?;
    running.args.node.clone_from(&machine.config.args.node);
    shared_config::write(&machine.with_config(running), &current.config)?;
    outln!("this master's files have revision {}", current.number);
    Ok(())
}

/// Writes a revision into this master's files, unless the master would not start with it.
async fn write_checked(machine: &Machine, wanted: &Revision, check_args: CheckArgs) -> Result<()> {
    let before = shared_config::read(machine);
    shared_config::write(machine, &wanted.config)?;

    // It may lack a key with which objects have been written since.
    let Err(error) = config::check(&machine.dir, check_args).await else { return Ok(()) };
    shared_config::write(machine, &before)?;
    Err(error.context(format!("refused: this master would not start with revision {}", wanted.number)))
}

/// Succeeds only if the store then takes writes, and has recorded the revision.
async fn roll_this_master_back(
    machine: &Machine,
    keys: &Keys,
    revisions: &Revisions,
    wanted: &Revision,
    check_args: CheckArgs,
) -> Result<()> {
    announce(wanted);
    write_checked(machine, wanted, check_args).await?;
    // A trial in progress would bring other files back.
    config_trial::end(&machine.dir)?;
    config_trial::set_base(&machine.dir, &revisions.current.clone().map_or(Base::First, Base::Revision))?;

    errln!("restarting this master");
    Service::new(machine, Role::Master).restart()?;
    let written = retry(RECOVERY_MAX, async || check_writes(machine).await).await;
    written.with_context(|| next_step(machine, wanted))?;

    let digest = shared_config::digest(&wanted.config, keys);
    retry(RECOVERY_MAX, async || {
        let is_recorded = Revisions::read(machine, keys).await?.current.as_ref() == Some(&digest);
        ensure!(is_recorded, "the store takes writes again, but has not recorded the rollback; see `xebec status`");
        Ok(())
    })
    .await
}

fn next_step(machine: &Machine, wanted: &Revision) -> String {
    let mut others: Vec<_> = survey::last_known_members(machine).iter().map(Member::label).collect();
    others.retain(|name| *name != machine.installation.name);

    let number = wanted.number;
    let outcome = format!("this master was restarted into revision {number}, and the store still takes no writes");
    if others.is_empty() {
        return format!("{outcome}; see `xebec status`");
    }
    format!(
        "{outcome}: run `xebec config rollback {number}` on {} too, one at a time; after that, see `xebec status`",
        others.join(", ")
    )
}
