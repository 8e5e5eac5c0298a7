//! Packs an undo's steps into transactions, and commits them.
//!
//! Each attempt reads its objects and decides on them again. So a status that changes all the time does not keep an object from
//! being reverted, and an edit that was just made is a conflict like any other.

use super::Undo;
use super::planning::READ_AT_ONCE;
use super::progress::Progress;
use super::write::{Definitions, Part, StepError};
use crate::freshness::announce_change;
use crate::storage::commit::{Commit, commit};
use crate::store::{Compare, Txn};
use std::collections::VecDeque;
use std::sync::Arc;
use xebec_api::Status;
use xebec_journal_core::documents::{Loss, StepAction};
use xebec_journal_core::undo::{Plan, PlannedStep};

/// Steps of one transaction.
const STEPS_MAX: usize = 64;
/// Its compares, and likewise its writes. The store allows 128, and the epoch, the author and admission need one each.
const OPERATIONS_MAX: usize = 120;
/// Its values, in bytes, unless it is one step. The store takes 1.5 MiB.
const BYTES_MAX: usize = 1 << 20;
/// Attempts at one transaction. The later half has only its first step, so that a busy object holds up no other.
const ATTEMPTS_MAX: usize = 12;

/// A transaction while it is packed.
#[derive(Default)]
struct Batch {
    txn: Txn,
    /// The number of steps that it has looked at.
    taken: usize,
    /// By the position of their steps. They hold their allocations until the commit.
    parts: Vec<(usize, Part)>,
    failures: Vec<(usize, String)>,
}

impl Batch {
    fn writes(&self, key: &str) -> bool {
        self.txn.puts.iter().any(|(put, _)| put == key) || self.txn.deletes.iter().any(|deleted| deleted == key)
    }

    fn has_room_for(&self, other: &Txn) -> bool {
        let bytes = |txn: &Txn| txn.puts.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        let writes = |txn: &Txn| txn.puts.len() + txn.deletes.len();
        let mut keys = other.puts.iter().map(|(key, _)| key).chain(&other.deletes);

        self.parts.is_empty()
            || (bytes(&self.txn) + bytes(other) <= BYTES_MAX
                && writes(&self.txn) + writes(other) <= OPERATIONS_MAX
                && self.txn.checks.len() + other.checks.len() <= OPERATIONS_MAX
                && !keys.any(|key| self.writes(key)))
    }

    fn add(&mut self, position: usize, mut part: Part) {
        let Txn { checks, puts, deletes, .. } = std::mem::take(&mut part.txn);
        for check in checks {
            // A Namespace may be restored in this very transaction.
            let is_met = matches!(check, Compare::Present { .. }) && self.writes(check.key());
            if !is_met && !self.txn.checks.contains(&check) {
                self.txn.checks.push(check);
            }
        }
        self.txn.puts.extend(puts);
        self.txn.deletes.extend(deletes);
        self.parts.push((position, part));
    }
}

/// The first steps that may share a transaction: those of one group.
///
/// A watch that is cut between two objects with one resourceVersion resumes behind both. Only the dependents of one owner take that
/// risk, since its operator would otherwise make them anew.
fn candidates(steps: &[PlannedStep]) -> &[PlannedStep] {
    let is_joined = |step: &&PlannedStep| step.action != StepAction::Delete && step.group == steps[0].group;
    &steps[..steps.iter().take(STEPS_MAX).take_while(is_joined).count()]
}

impl Undo<'_> {
    /// Commits the first of `steps`, which is no deletion, and those behind it that fit. Returns how many are dealt with; 0 if
    /// a new plan is needed.
    pub(super) async fn commit_first(
        &self,
        steps: &[PlannedStep],
        plan: &Plan,
        progress: &mut Progress,
    ) -> Result<usize, Status> {
        for attempt in 0..ATTEMPTS_MAX {
            let steps = if attempt < ATTEMPTS_MAX / 2 { candidates(steps) } else { &steps[..1] };
            let batch = Box::pin(self.pack(steps, plan, progress)).await?;

            if !batch.parts.is_empty() {
                match commit(&self.pipeline.objects, self.complete(&batch, steps), None).await {
                    Ok(Commit::Done(_)) => {}
                    // A Namespace or a CRD has gone since the plan was made.
                    Ok(Commit::Refused(index))
                        if matches!(batch.txn.checks.get(index), Some(Compare::Present { .. })) =>
                    {
                        return Ok(0);
                    }
                    Ok(Commit::Refused(_)) => continue,
                    Err(status) if status.code == 413 && steps.len() > 1 => continue,
                    Err(status) if status.code == 413 => {
                        progress.fail(&steps[0], &status.message);
                        return Ok(1);
                    }
                    Err(status) => return Err(status),
                }
            }

            for (position, part) in batch.parts {
                let step = &steps[position];
                progress.done(step);
                progress.add_losses(part.losses.into_iter().map(|reason| Loss { object: step.object.clone(), reason }));
                if let Some(message) = part.unreverted {
                    progress.report(&step.object, &format!("it is back, but its edits are not reverted: {message}"));
                }
            }
            for (position, message) in batch.failures {
                progress.fail(&steps[position], &message);
            }
            return Ok(batch.taken);
        }

        progress.fail(&steps[0], "it changes too often to be written");
        Ok(1)
    }

    /// The batch's transaction, with its author and with what admission must hear of.
    fn complete(&self, batch: &Batch, steps: &[PlannedStep]) -> Txn {
        let mut announcements = Txn::default();
        for served in batch.parts.iter().filter_map(|(position, _)| self.built_in(&steps[*position].key)) {
            announce_change(served, &mut announcements);
        }

        let mut txn = Txn { author: Some(Arc::clone(&self.author)), ..batch.txn.clone() };
        txn.puts.extend(announcements.puts.pop());
        txn
    }

    async fn pack(&self, steps: &[PlannedStep], plan: &Plan, progress: &Progress) -> Result<Batch, Status> {
        let mut batch = Batch::default();
        let mut definitions = Definitions::default();
        let mut stored = VecDeque::new();

        for (position, step) in steps.iter().enumerate() {
            if stored.is_empty() {
                let keys: Vec<&str> =
                    steps[position..].iter().take(READ_AT_ONCE).map(|step| step.key.as_str()).collect();
                stored.extend(self.pipeline.objects.store.get_encrypted(&keys).await?);
            }
            let case = self.case(&step.key, stored.pop_front().flatten()).await?;

            // A custom resource is judged by its stored CRD, and all node ports have one lock.
            let needs_definition = case.history.is_custom && batch.writes(&self.definition_key(&step.object));
            if needs_definition
                || (case.touches_node_ports() && batch.parts.iter().any(|(_, part)| part.holds_node_ports))
            {
                break;
            }

            // What it needs may have been skipped, since it had changed. The next plan then has both again, or neither.
            let is_next = |key: &String| steps[position..].iter().any(|later| later.key == *key);
            let is_ready = step.after.iter().all(|key| progress.has_revived(key) || batch.writes(key) || is_next(key));
            if progress.blocks(step) {
                batch.failures.push((position, "an object that it needs could not be written".to_owned()));
            } else if is_ready {
                match self.prepare(step, case, plan, &mut definitions).await {
                    Ok(Some(part)) if !batch.has_room_for(&part.txn) => break,
                    Ok(Some(part)) => batch.add(position, part),
                    Ok(None) => {}
                    Err(StepError::Rejected(message)) => batch.failures.push((position, message)),
                    Err(StepError::Unavailable(status)) => return Err(status),
                }
            }
            batch.taken = position + 1;
        }
        Ok(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use xebec_journal_core::ObjectRef;

    fn steps(groups: impl IntoIterator<Item = usize>) -> Vec<PlannedStep> {
        let step = |group| PlannedStep {
            key: String::new(),
            object: ObjectRef::default(),
            action: StepAction::Restore,
            group,
            after: Vec::new(),
            changes_plan: false,
        };
        groups.into_iter().map(step).collect()
    }

    #[test]
    fn a_transaction_has_one_group_or_as_much_of_it_as_fits() {
        assert_eq!(candidates(&steps(0..10)).len(), 1);
        assert_eq!(candidates(&steps((0..200).map(|index| index / 50))).len(), 50);
        assert_eq!(candidates(&steps([0; 200])).len(), STEPS_MAX);
    }
}
