//! What an undo does to one object.
//!
//! The object to return to is the one that the first undone edit or deletion found.
//!
//! | the key now holds | write |
//! |---|---|
//! | that object | its edits are reverted |
//! | that object, terminating | the deletion is cancelled |
//! | nothing | it is restored as it was when its deletion began |
//! | another Namespace or CRD, or what a control loop has made in its place | that stays, and gets what people had added |
//! | any other object, also a StatefulSet's new claim | a conflict |
//!
//! No write changes the UID of a stored object, which no client expects: an object in the way is deleted first, if that is asked for.

use super::kinds::{self, is_container};
use super::merge::{Edit, Winner, copy_field, revert};
use super::selector::{is_released, is_volume};
use super::{Change, Effect, History, Role};
use crate::documents::{Conflict, ConflictPolicy, FieldDifference, FieldPath, LossReason, StepAction, UndoOptions};
use crate::{Entry, Scope, differences, get};
use serde_json::Value;
use xebec_api::meta;

/// What the user has asked for, and has seen.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// What the undo may do beyond the default.
    pub options: UndoOptions,
    /// The revision of the plan. No later change is overwritten.
    pub horizon: i64,
}

/// What the store holds under a key.
#[derive(Clone, Copy)]
pub struct Live<'a> {
    /// In the form of the history's values.
    pub object: &'a Value,
    /// The revision of its last change.
    pub revision: i64,
}

/// One object's write.
pub struct Write {
    /// Its kind.
    pub action: StepAction,
    /// The object to store but for its edits, or to delete. It is a version that the API server has accepted.
    pub base: Value,
    /// `base` without the selected edits, if that differs. It has yet to be validated as an update of `base`.
    pub edited: Option<Value>,
    /// For a restore: the UID of the object that must be deleted first.
    pub replaces: Option<String>,
}

/// The outcome for one object.
#[derive(Default)]
pub struct Decision {
    /// `None` if nothing is to be done, or can be.
    pub write: Option<Write>,
    /// With the values of a Secret.
    pub conflict: Option<Conflict>,
    /// What does not return.
    pub losses: Vec<LossReason>,
    /// The UID by which dependents name the object to return to.
    pub uid: String,
    /// The UID that it has instead.
    pub new_uid: Option<String>,
    /// Whether its creation is selected, and it stays.
    pub is_kept_creation: bool,
    /// Whether it did not exist when the selection began.
    pub is_created: bool,
    /// Whether it is gone, and left to its controller.
    pub is_derived: bool,
    /// The change that has reversed its last undo.
    pub repetition: Option<Entry>,
}

/// Compares an object's history with what the store holds.
pub fn decide(history: &History, live: Option<Live<'_>>, terms: Terms) -> Decision {
    let mut case = Case { history, terms, lineage: Vec::new(), decision: Decision::default() };
    case.run(live);
    let mut decision = case.decision;

    // To write again would only start a fight with that client, and nobody has confirmed it.
    decision.repetition = history.repetition().map(|change| change.entry.clone());
    if let Some(entry) = decision.repetition.as_ref().filter(|entry| entry.revision > terms.horizon) {
        decision.write = None;
        decision.conflict = Some(conflict(history, Some(entry), Vec::new(), false));
    }
    decision
}

fn conflict(
    history: &History,
    later: Option<&Entry>,
    differences: Vec<FieldDifference>,
    is_overwritten: bool,
) -> Conflict {
    Conflict {
        object: history.object.clone(),
        differences,
        differences_omitted: 0,
        change: later.map(|entry| entry.revision),
        time: later.map(|entry| entry.time),
        author: later.and_then(|entry| entry.author.as_deref().cloned()),
        is_overwritten,
    }
}

fn is_edited(before: &Value, after: &Value) -> bool {
    !differences(before, after, Scope::default()).is_empty()
}

fn is_terminating(object: &Value) -> bool {
    meta::deletion_timestamp(object).is_some()
}

struct Case<'a> {
    history: &'a History,
    terms: Terms,
    /// The UIDs of the object to return to. A credential gets another in each undo.
    lineage: Vec<String>,
    decision: Decision,
}

impl<'a> Case<'a> {
    fn run(&mut self, live: Option<Live<'_>>) {
        let history = self.history;
        let deletes = self.terms.options.delete_created;
        let undone = || history.changes.iter().filter(|change| change.is_undone());
        let is_taken_back = |change: &&Change| deletes || change.effect != Effect::Appeared;
        if let Some(why) = undone().filter(is_taken_back).find_map(|change| change.unreadable) {
            self.decision.losses.push(LossReason::Unreadable { why });
        }

        let readable = || undone().filter(|change| change.unreadable.is_none());
        if readable().next().is_some_and(|first| first.effect == Effect::Appeared) {
            self.decision.is_created = true;
            let created = live.filter(|live| !is_terminating(live.object));
            match created {
                Some(live) if deletes => return self.delete(live),
                None if deletes => return,
                _ => self.decision.is_kept_creation = created.is_some(),
            }
        }

        let Some(original) = readable().find(|change| change.effect != Effect::Appeared) else { return };
        self.trace(original);
        match live.filter(|live| self.is_ours(meta::uid(live.object))) {
            Some(live) => self.keep(original, live),
            None => self.bring_back(original, live),
        }
    }

    /// Finds the UIDs under which `original` has lived on.
    fn trace(&mut self, original: &Change) {
        original.uid().clone_into(&mut self.decision.uid);
        self.lineage.push(original.uid().to_owned());
        if !kinds::is_credential(&self.history.object, &original.before) {
            return;
        }

        for change in &self.history.changes {
            if change.effect == Effect::Disappeared && self.is_ours(change.uid()) {
                self.lineage.push(kinds::successor_uid(change.uid(), change.entry.revision));
            }
        }
    }

    fn is_ours(&self, uid: &str) -> bool {
        self.lineage.iter().any(|ours| ours == uid)
    }

    fn last(&self, effect: Effect) -> Option<&'a Change> {
        let history = self.history;
        history.last(effect, |change| self.is_ours(change.uid()))
    }

    /// Records a conflict of the whole object, and returns whether the undo wins it.
    fn overrides(&mut self, later: Option<&Entry>) -> bool {
        let is_seen = later.is_some_and(|entry| entry.revision <= self.terms.horizon);
        let is_overwritten = is_seen && self.terms.options.conflicts == ConflictPolicy::Overwrite;
        self.decision.conflict = Some(conflict(self.history, later, Vec::new(), is_overwritten));
        is_overwritten
    }

    /// The object's last deletion, if the undo may take it back.
    fn deletion(&mut self) -> Option<&'a Change> {
        let deletion = self.last(Effect::Disappeared);
        if deletion.is_some_and(Change::is_undone) || self.overrides(deletion.map(|change| &change.entry)) {
            return deletion;
        }
        None
    }

    /// A volume's last release, if its claim's deletion is undone and it still names that claim.
    fn release(&self, volume: &Value) -> Option<&'a Change> {
        let claim = |volume: &Value| meta::str_at(volume, &["spec", "claimRef", "uid"]).to_owned();
        self.last(Effect::Released).filter(|change| change.is_undone() && claim(&change.before) == claim(volume))
    }

    /// The store still has the object.
    fn keep(&mut self, original: &Change, live: Live<'_>) {
        let object = &self.history.object;
        let uid = meta::uid(live.object);
        self.decision.new_uid = (uid != original.uid()).then(|| uid.to_owned());

        let release = self.release(live.object).filter(|_| is_released(live.object) || is_terminating(live.object));
        let mut base = live.object.clone();
        if is_terminating(live.object) {
            if object.is("", "pods") {
                return self.leave_to_controller(live.object);
            }
            let Some(deletion) = self.deletion() else { return };
            if kinds::is_credential(object, live.object) && !self.terms.options.keep_service_account_uids {
                return self.decision.losses.push(LossReason::CredentialTerminating);
            }
            base = kinds::without_deletion(object, live.object, &deletion.before, &deletion.after);
            self.decision.losses.extend(kinds::finalizers_ran(&deletion.before, Some(live.object)));
        } else if release.is_none() {
            if let Some(edited) = self.without_edits(&base, live.revision) {
                self.decision.write =
                    Some(Write { action: StepAction::Revert, base, edited: Some(edited), replaces: None });
            }
            return;
        }

        self.revive(StepAction::CancelDeletion, base, release, live.revision);
    }

    /// The store has no object under the key, or `other`.
    fn bring_back(&mut self, original: &Change, other: Option<Live<'_>>) {
        let object = &self.history.object;
        if kinds::is_derived(object, &original.before) {
            return self.leave_to_controller(&original.before);
        }
        let Some(deletion) = self.deletion() else { return };
        let mut base = deletion.before.clone();

        if let Some(other) = other
            && !self.may_replace(&base, other)
        {
            return;
        }

        let options = self.terms.options;
        let was_released = is_released(&base) || self.last(Effect::Removed).is_some_and(|it| is_released(&it.before));
        if let Some(loss) = kinds::obstacle(object, &base, was_released, options.keep_service_account_uids) {
            return self.decision.losses.push(loss);
        }

        if kinds::is_credential(object, &base) && !options.keep_service_account_uids {
            let uid = kinds::successor_uid(deletion.uid(), deletion.entry.revision);
            kinds::renew(&mut base, &uid);
            self.decision.losses.push(LossReason::TokensRevoked);
        }
        self.decision.new_uid = (meta::uid(&base) != original.uid()).then(|| meta::uid(&base).to_owned());
        self.decision.losses.extend(kinds::finalizers_ran(&base, None));
        kinds::prepare_restore(object, &mut base);
        if let Some(began) = self.history.namespace_deletion
            && object.is("batch", "jobs")
        {
            kinds::forget_failure(&mut base, began);
        }

        let release = self.release(&base);
        self.revive(StepAction::Restore, base, release, deletion.entry.revision);
        if let Some(write) = &mut self.decision.write {
            write.replaces = other.map(|other| meta::uid(other.object).to_owned());
        }
    }

    /// Ends a restore or a cancellation. `base` is of `revision`.
    fn revive(&mut self, action: StepAction, mut base: Value, release: Option<&Change>, revision: i64) {
        if let Some(release) = release.filter(|_| is_volume(&self.history.object)) {
            kinds::bind_again(&mut base, Some(&release.before));
            self.decision.losses.extend(kinds::data_at_risk(&base));
        }

        let generation = meta::generation(&base).max(self.history.generation_max());
        if generation > 0 {
            meta::set_generation(&mut base, generation.saturating_add(1));
        }

        let edited = self.without_edits(&base, revision);
        self.decision.write = Some(Write { action, base, edited, replaces: None });
    }

    fn leave_to_controller(&mut self, value: &Value) {
        let is_deleted = self.last(Effect::Disappeared).is_some_and(Change::is_undone);
        if is_deleted && self.history.object.is("", "pods") && meta::controller_of(value).is_none() {
            self.decision.losses.push(LossReason::PodWithoutController);
        } else {
            self.decision.is_derived = true;
        }
    }

    /// Decides on `other`, which has the name of `old`. Returns whether it is to be deleted.
    fn may_replace(&mut self, old: &Value, other: Live<'_>) -> bool {
        let history = self.history;
        let object = &history.object;
        if is_terminating(other.object) {
            self.decision.losses.push(LossReason::NameInUse);
            return false;
        }

        // A StatefulSet's new claim is empty, so it is not as good as the old one.
        let creation = history.last(Effect::Appeared, |change| change.uid() == meta::uid(other.object));
        let is_as_good = creation.is_some_and(Change::is_by_control_plane) && !object.is("", "persistentvolumeclaims");
        if !is_as_good && !is_container(object) {
            if self.holds_older_volume() {
                return false;
            }
            let is_selected = creation.is_some_and(|change| change.role == Role::Selected);
            if is_selected && self.terms.options.delete_created {
                return self.may_delete(other);
            }
            let is_overwritten = self.overrides(creation.map(|change| &change.entry));
            self.decision.is_kept_creation = (self.decision.is_kept_creation || is_selected) && !is_overwritten;
            return is_overwritten;
        }

        let edited = kinds::carry_over(object, &revert(&self.edits(), old, Winner::LaterChange), other.object);
        if is_edited(other.object, &edited) {
            let base = other.object.clone();
            self.decision.write =
                Some(Write { action: StepAction::Revert, base, edited: Some(edited), replaces: None });
        }
        self.decision.losses.extend(is_container(object).then_some(LossReason::CreatedAgain));
        self.decision.new_uid = Some(meta::uid(other.object).to_owned());
        false
    }

    /// The key is to hold nothing.
    fn delete(&mut self, live: Live<'_>) {
        let history = self.history;
        let creation = history.last(Effect::Appeared, |change| change.uid() == meta::uid(live.object));
        let is_allowed = match creation {
            Some(creation) if creation.role == Role::Selected => !self.holds_older_volume() && self.may_delete(live),
            // The object of the selected creation is gone.
            _ => false,
        };

        if is_allowed {
            let base = live.object.clone();
            self.decision.write = Some(Write { action: StepAction::Delete, base, edited: None, replaces: None });
        }
    }

    /// No option lets an undo destroy data that is older than the object which it deletes.
    fn holds_older_volume(&mut self) -> bool {
        let Some(volume) = self.history.older_volume.clone() else { return false };
        self.decision.losses.push(LossReason::HoldsOlderVolume { volume });
        true
    }

    /// Whether nobody else has edited a created object, or created or edited anything in it.
    fn may_delete(&mut self, created: Live<'_>) -> bool {
        let history = self.history;
        let is_foreign = |change: &Change| {
            change.role == Role::Other && !change.is_by_control_plane() && change.uid() == meta::uid(created.object)
        };

        let edit = history.last(Effect::Edited, is_foreign).map(|change| &change.entry);
        match edit.into_iter().chain(&history.later_content).max_by_key(|entry| entry.revision) {
            Some(later) => self.overrides(Some(later)),
            None => true,
        }
    }

    fn edits(&self) -> Vec<Edit<'a>> {
        let history = self.history;
        let is_wanted =
            |change: &&Change| change.effect == Effect::Edited && change.is_undone() && self.is_ours(change.uid());
        let edits = history.changes.iter().filter(is_wanted).map(|change| (&change.before, &change.after));
        edits.filter(|(before, _)| !kinds::is_unfinished(&history.object, before)).collect()
    }

    /// Whether another client was the last to change a field. Its value may be the selected edit's all the same.
    fn is_set_again(&self, path: &FieldPath) -> bool {
        let counts = |change: &Change| change.is_undone() || !(change.is_by_control_plane() || change.is_by_undo());
        let sets =
            |change: &Change| self.is_ours(change.uid()) && get(&change.before, path) != get(&change.after, path);
        self.history.last(Effect::Edited, |change| counts(change) && sets(change)).is_some_and(|last| !last.is_undone())
    }

    /// `current`, which is of `revision`, without the selected edits; `None` if that is the same.
    fn without_edits(&mut self, current: &Value, revision: i64) -> Option<Value> {
        let history = self.history;
        let edits = self.edits();
        if edits.is_empty() {
            return None;
        }

        let mut reverted = revert(&edits, current, Winner::LaterChange);
        for FieldDifference { path, .. } in differences(current, &reverted, Scope::default()) {
            if self.is_set_again(&path) {
                copy_field(current, &mut reverted, &path.0);
            }
        }

        let overwritten = revert(&edits, current, Winner::Undo);
        let contested = differences(&reverted, &overwritten, Scope::default());
        if !contested.is_empty() {
            let differ =
                |one: &Value, other: &Value| contested.iter().any(|it| get(one, &it.path) != get(other, &it.path));
            let later = history.last(Effect::Edited, |it| it.role == Role::Other && differ(&it.before, &it.after));

            // The live object may be newer than the history.
            let horizon = self.terms.horizon;
            let is_recorded = self.last(Effect::Edited).is_some_and(|last| !differ(&last.after, current));
            let is_seen = revision <= horizon || (is_recorded && later.is_some_and(|it| it.entry.revision <= horizon));
            let is_overwritten = is_seen && self.terms.options.conflicts == ConflictPolicy::Overwrite;

            self.decision.conflict = Some(conflict(history, later.map(|it| &it.entry), contested, is_overwritten));
            if is_overwritten {
                reverted = overwritten;
            }
        }

        // The volume may be released by now, or by this very undo, and would then lose its data.
        if is_volume(&history.object) && kinds::is_retained(current) && !kinds::is_retained(&reverted) {
            meta::set(&mut reverted, &kinds::RECLAIM_POLICY, "Retain".into());
            self.decision.losses.push(LossReason::VolumeRetained);
        }
        is_edited(current, &reverted).then_some(reverted)
    }
}
