//! What one request has written, and what has failed.

use std::collections::{BTreeMap, BTreeSet};
use xebec_journal_core::ObjectRef;
use xebec_journal_core::documents::{Loss, StepAction, StepFailure, UndoPlan, UndoResult};
use xebec_journal_core::undo::{Plan, PlannedStep};

/// A longer message of a failure is cut, in bytes.
const MESSAGE_BYTES_MAX: usize = 1024;

pub(super) struct Progress {
    result: UndoResult,
    written: BTreeSet<(String, StepAction)>,
    failed: BTreeSet<String>,
    /// The keys whose object was in the way of a restore, and has been deleted.
    vacated: BTreeMap<String, ObjectRef>,
    /// The losses that the response names so far, as text.
    named: BTreeSet<String>,
}

fn text_of(loss: &Loss) -> String {
    format!("{}: {}", loss.object, loss.reason)
}

impl Progress {
    /// `plan` is the one of the response.
    pub(super) fn new(id: &str, plan: &UndoPlan) -> Self {
        Self {
            result: UndoResult { id: id.to_owned(), ..UndoResult::default() },
            written: BTreeSet::new(),
            failed: BTreeSet::new(),
            vacated: BTreeMap::new(),
            named: plan.losses.iter().map(text_of).collect(),
        }
    }

    /// The steps of a new plan that are still to be tried. No step is written twice: something else writes against it.
    pub(super) fn pending(&mut self, plan: &Plan) -> Vec<PlannedStep> {
        self.add_losses(plan.document.losses.iter().cloned());

        let mut pending = Vec::new();
        for step in &plan.steps {
            if self.written.contains(&(step.key.clone(), step.action)) {
                self.fail(
                    step,
                    "it was written, and is not as wanted: a controller has changed it again, or a field is fixed",
                );
            } else if !self.failed.contains(&step.key) {
                pending.push(step.clone());
            }
        }
        pending
    }

    /// Whether an earlier step, without which this one must not be written, has failed.
    pub(super) fn blocks(&self, step: &PlannedStep) -> bool {
        step.after.iter().any(|key| self.failed.contains(key))
    }

    /// Whether the steps on this key have made its object exist.
    pub(super) fn has_revived(&self, key: &str) -> bool {
        [StepAction::Restore, StepAction::CancelDeletion]
            .into_iter()
            .any(|action| self.written.contains(&(key.to_owned(), action)))
    }

    pub(super) fn done(&mut self, step: &PlannedStep) {
        self.result.done += 1;
        self.written.insert((step.key.clone(), step.action));
        if step.action == StepAction::Delete && step.changes_plan {
            self.vacated.insert(step.key.clone(), step.object.clone());
        } else {
            self.vacated.remove(&step.key);
        }
    }

    pub(super) fn fail(&mut self, step: &PlannedStep, message: &str) {
        if self.failed.insert(step.key.clone()) {
            self.report(&step.object, message);
        }
    }

    /// A failure after which the object is usable all the same.
    pub(super) fn report(&mut self, object: &ObjectRef, message: &str) {
        let message = message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned();
        self.result.failures.push(StepFailure { object: object.clone(), message });
    }

    pub(super) fn add_losses(&mut self, losses: impl IntoIterator<Item = Loss>) {
        for loss in losses {
            if self.named.insert(text_of(&loss)) {
                self.result.losses.push(loss);
            }
        }
    }

    /// `plan` was made after the last write.
    pub(super) fn finish(mut self, plan: &Plan, remaining: usize, change: Option<i64>) -> UndoResult {
        for (key, object) in std::mem::take(&mut self.vacated) {
            if plan.steps.iter().all(|step| step.key != key) {
                self.report(
                    &object,
                    "the object in its way was deleted, but the name is not free; undo again when it is",
                );
            }
        }

        UndoResult { remaining, change, repetitions: plan.document.repetitions.clone(), ..self.result }
    }
}
