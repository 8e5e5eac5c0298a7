//! `xebec member`: the masters as members of the store.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, Subcommand};
use serde_json::json;
use xebec_installer_core::{
    plans::remove::{self, Removal},
    survey::{Local, Member as StoreMember, Survey},
};

use super::{
    Location,
    output::{OutputFlags, carry_out},
};
use crate::{
    machine::{Machine, STORE_PEER_PORT, records::MASTERS_PREFIX, store_client::StoreClient, survey, url},
    wait::retry,
};

/// The store rejects a removal until the remaining members have been in contact for 5 s, and a new leader counts again.
const REMOVAL_MAX: Duration = Duration::from_secs(15);

/// Flags of `xebec member`.
#[derive(Args)]
pub struct Member {
    #[command(flatten)]
    location: Location,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List the masters
    List(OutputFlags),
    /// Remove a master for good; the store refuses if that would cost its quorum
    Remove {
        /// The master's name, or its ID in hex
        name: String,
        /// Print the plan, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Make a master the store's leader
    TransferLeader {
        /// The master's name
        name: String,
    },
}

pub(super) fn role(survey: &Survey, member: &StoreMember) -> &'static str {
    match survey.status_of(member) {
        None => "unreachable",
        Some(_) if member.is_learner => "learner",
        Some(status) if status.is_leader => "leader",
        Some(_) => "follower",
    }
}

pub(super) async fn run(flags: Member) -> Result<()> {
    let machine = Machine::load_master(&flags.location.config_dir)?;
    match flags.action {
        Action::List(output) => list(&survey::running(&machine).await, output),
        Action::Remove { name, dry_run } => {
            let plan = remove::plan(&survey::thorough(&machine).await, &name)?;
            carry_out(plan, dry_run, async |removal| {
                remove(&machine, &removal).await?;
                outln!("{name} removed; if the machine still exists, run `xebec reset` on it, or join it again");
                Ok(())
            })
            .await
        }
        Action::TransferLeader { name } => {
            let survey = survey::thorough(&machine).await;
            let target = survey.find(&name)?;
            ensure!(survey.is_healthy(target), "{name} is not a healthy voter");

            let leader = survey.leader().context("the store has no leader")?;
            StoreClient::at(&machine, leader.address)?.move_leader(target.id).await?;
            outln!("{name} leads the store");
            Ok(())
        }
    }
}

fn list(survey: &Survey, output: OutputFlags) -> Result<()> {
    if let Local::Unknown(error) = &survey.local
        && survey.members().is_empty()
    {
        bail!("neither this master nor another one responds: {error}");
    }

    let item = |member: &StoreMember| {
        json!({
            "name": member.label(),
            "id": format!("{:x}", member.id),
            "peerURL": url(member.address, STORE_PEER_PORT),
            "store": role(survey, member),
        })
    };
    let items: Vec<_> = survey.members().iter().map(item).collect();
    output.print_items([("NAME", "name"), ("ID", "id"), ("PEER URL", "peerURL"), ("STORE", "store")], &items);
    Ok(())
}

pub(super) async fn remove(machine: &Machine, Removal { member, through }: &Removal) -> Result<()> {
    let store = StoreClient::at(machine, through.address)?;
    let removed = retry(REMOVAL_MAX, async || {
        // An earlier attempt may have succeeded without a response.
        if store.members().await?.iter().any(|listed| listed.id == member.id) {
            store.remove_member(member.id).await?;
        }
        store.delete(&format!("{MASTERS_PREFIX}{}", member.name)).await.map(drop)
    });
    removed.await.with_context(|| format!("asked {} to remove {}", through.label(), member.label()))
}
