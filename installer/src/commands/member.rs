//! `xebec member`: the masters as members of the store.

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use xebec_proto::etcdserverpb;

use super::{Location, print_table};
use crate::machine::{
    Machine,
    records::MASTERS_PREFIX,
    store_client::{MemberState, StoreClient},
};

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
    List,
    /// Remove a master for good; the store refuses if that would cost its quorum
    Remove {
        /// The master's name, or its ID in hex
        name: String,
    },
    /// Make a master the store's leader
    TransferLeader {
        /// The master's name
        name: String,
    },
}

/// A member's name; its ID until it has started.
pub(super) fn name(member: &etcdserverpb::Member) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}

pub(super) fn role(state: &MemberState) -> &'static str {
    match () {
        () if state.status.is_err() => "unreachable",
        () if state.member.is_learner => "learner",
        () if state.is_leader() => "leader",
        () => "follower",
    }
}

pub(super) async fn run(flags: Member) -> Result<()> {
    let store = StoreClient::local(&Machine::load_master(&flags.location.config_dir)?)?;
    let states = store.member_states().await?;
    let find = |wanted: &str| {
        let found =
            states.iter().find(|state| state.member.name == wanted || format!("{:x}", state.member.id) == wanted);
        found.with_context(|| format!("there is no master {wanted}; `xebec member list` names them"))
    };
    match flags.action {
        Action::List => print_table(
            ["NAME", "ID", "PEER URL", "STORE"],
            states.iter().map(|state| {
                [
                    name(&state.member),
                    format!("{:x}", state.member.id),
                    state.member.peer_ur_ls.join(","),
                    role(state).into(),
                ]
            }),
        ),
        Action::Remove { name } => {
            remove(&store, &states, &find(&name)?.member).await?;
            println!("{name} removed; if the machine still exists, run `xebec reset` on it");
        }
        Action::TransferLeader { name } => {
            let target = find(&name)?;
            ensure!(target.is_healthy(), "{name} is not a healthy voter");
            let leader = states.iter().find(|state| state.is_leader()).context("the store has no leader")?;
            store.of(&leader.member)?.move_leader(target.member.id).await?;
            println!("{name} leads the store");
        }
    }
    Ok(())
}

/// Removes a member through another one, which outlives the change.
pub(super) async fn remove(store: &StoreClient, states: &[MemberState], member: &etcdserverpb::Member) -> Result<()> {
    let other = states.iter().find(|state| state.member.id != member.id && state.is_healthy());
    let store = store
        .of(&other.context("no other master is healthy; after a lost quorum, see `xebec restore --help`")?.member)?;
    store.remove_member(member.id).await?;
    // The removed member may have been the leader.
    let key = format!("{MASTERS_PREFIX}{}", member.name);
    super::retry(std::time::Duration::from_secs(10), async || store.delete(&key).await).await.map(drop)
}
