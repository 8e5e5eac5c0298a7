//! `--force-new-cluster`: the last surviving member continues alone (etcd `server/etcdserver/bootstrap.go`).
//!
//! Before Raft starts, a membership with only this member is appended to its log in a new term. The existing entries
//! stay, committed or not; etcd drops those not known to be committed, which may have been acknowledged. Applying the
//! membership records the others as removed, so any that returns is rejected and exits. Invariant: forcing never
//! shortens the log.
//!
//! The flag tends to stay set, in a service unit or when the process re-executes itself. That must not remove members
//! added since, with the writes they acknowledged, so the data directory records it (`MemberMetadata::is_force_spent`).
//! Invariant: of consecutive starts with the flag, only the first forces.

use std::path::Path;

use openraft::{EntryPayload, Membership, impls::leader_id_std::LeaderId};

use crate::{
    cluster::{
        identity::{MemberMetadata, Stage},
        members::ClusterMembers,
    },
    error::StartError,
    state::machine::Machine,
    storage::log_store::{StoredEntry, flushed},
    types::{Entry, LogId, MemberId, MemberNode, StoredMembership, Vote, log_id},
    wire,
};

/// Bytes of log read at once.
const READ_BYTES_MAX: usize = 1 << 20;

/// Applies `--force-new-cluster` unless the previous start had it too, and returns the persisted metadata. Must run
/// before Raft starts.
pub(crate) async fn apply_flag(
    is_given: bool,
    machine: &Machine,
    dir: &Path,
    metadata: MemberMetadata,
) -> Result<MemberMetadata, StartError> {
    // A member that was never active has no others to remove. The flag still counts as spent, since it may join a
    // cluster now.
    if is_given && metadata.stage == Stage::Active {
        if metadata.is_force_spent {
            tracing::warn!(
                "--force-new-cluster ignored: it was also set at the previous start, and members added since \
                 are kept. Remove the flag. To force a new cluster again, start once without it, then with it"
            );
        } else {
            remove_other_members(machine, metadata.identity.member).await?;
        }
    }

    if metadata.is_force_spent == is_given {
        return Ok(metadata);
    }

    // Persist exactly here: after forcing, so that an interrupted attempt is repeated, and before Raft starts and
    // members can be added.
    let metadata = MemberMetadata { is_force_spent: is_given, ..metadata };
    metadata.write(dir)?;
    Ok(metadata)
}

/// Appends a membership with only this member, unless it is already alone.
async fn remove_other_members(machine: &Machine, own: MemberId) -> Result<(), StartError> {
    let failed = |error: &dyn std::error::Error| StartError::Raft(format!("failed to force a new cluster: {error}"));
    let membership = effective_membership(machine)?;
    let Some(node) = membership.membership().get_node(&own) else {
        return Err(StartError::Config(format!(
            "failed to force a new cluster: member {own:x} is not in the stored membership"
        )));
    };

    let node = MemberNode { is_voter_to_be: false, ..node.clone() };
    let alone =
        Membership::new(vec![[own].into()], [(own, node)].into_iter().collect::<std::collections::BTreeMap<_, _>>())
            .map_err(|error| failed(&error))?;
    if *membership.membership() == alone {
        return Ok(());
    }

    let vote: Option<Vote> =
        machine.log.vote().map(|bytes| wire::decode(&bytes)).transpose().map_err(|e| failed(&e))?;
    let applied = machine.keyspace.view().position();
    if let Some(applied) = &applied
        && machine.log.last_index().is_none_or(|last| last < applied.index)
    {
        // The keyspace is ahead of the log (see `LogEnd`). Raft continues after the keyspace's position, so the
        // membership must be appended there.
        let marker = wire::encode(&log_id(applied)).map_err(|error| failed(&error))?;
        machine.log.purge(applied.index, marker)?;
    }

    // A new term, so that the forced entry follows everything this member has stored or voted for.
    let known = last_term(machine)?.max(applied.map_or(0, |applied| applied.term));
    let term = vote.map_or(0, |vote| vote.leader_id.term).max(known) + 1;
    let vote = Vote { leader_id: LeaderId { term, voted_for: own }, committed: false };
    let (done, voted) = flushed();
    machine.log.save_vote(wire::encode(&vote).map_err(|error| failed(&error))?, done)?;
    voted.await.map_err(|error| failed(&error))?;

    let index = machine.log.last_index().map_or(0, |last| last + 1);
    let at = LogId { leader_id: term.into(), index };
    let (done, appended) = flushed();
    machine.log.append(vec![StoredEntry(Entry { log_id: at, payload: EntryPayload::Membership(alone) })], done)?;
    appended.await.map_err(|error| failed(&error))?;

    let left: Vec<String> =
        membership.membership().nodes().filter(|(id, _)| **id != own).map(|(id, _)| format!("{id:x}")).collect();
    tracing::warn!(removed = left.join(","), term, index, "forced a new cluster with this member as the only one");
    Ok(())
}

/// The last membership in the log, or else the applied one.
fn effective_membership(machine: &Machine) -> Result<StoredMembership, StartError> {
    let mut membership = ClusterMembers::clone(&machine.cluster_members.borrow()).membership;
    let mut next = membership.log_id().map_or(0, |id| id.index + 1).max(machine.log.first_index());
    loop {
        let entries = machine.log.read(next..u64::MAX, READ_BYTES_MAX)?;
        let Some(last) = entries.last() else {
            return Ok(membership);
        };
        next = last.0.log_id.index + 1;
        for entry in entries {
            if let EntryPayload::Membership(found) = entry.0.payload {
                membership = StoredMembership::new(Some(entry.0.log_id), found);
            }
        }
    }
}

fn last_term(machine: &Machine) -> Result<u64, StartError> {
    let Some(last) = machine.log.last_index() else {
        return Ok(0);
    };
    let entries = machine.log.read(last..last + 1, READ_BYTES_MAX)?;
    Ok(entries.first().map_or(0, |entry| entry.0.log_id.committed_leader_id().term))
}
