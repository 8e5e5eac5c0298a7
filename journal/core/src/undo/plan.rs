//! Joins the outlines of all objects to one plan.

use super::order::{Providers, groups};
use super::outline::json_bytes;
use super::{Need, Outline, Relation, is_container};
use crate::documents::{Loss, LossReason, Repetition, Step, StepAction, UndoPlan};
use crate::{Entry, ObjectRef};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The steps of a response, and likewise the differences of its conflicts, in bytes.
const SHOWN_BYTES_MAX: usize = 4 << 20;

/// One write, as the server needs to know it.
#[derive(Clone, Debug)]
pub struct PlannedStep {
    /// The full key.
    pub key: String,
    /// Its object.
    pub object: ObjectRef,
    /// The kind of write.
    pub action: StepAction,
    /// Steps of one group are to share a transaction.
    pub group: usize,
    /// The keys of earlier steps without which it must not be written.
    pub after: Vec<String>,
    /// Whether the steps behind it must be planned again. Controllers go on deleting until a container's deletion is cancelled,
    /// and an object in the way may wait for finalizers.
    pub changes_plan: bool,
}

/// What is to be done.
pub struct Plan {
    /// For the user. It lacks the digest, the gaps, and what the selector has ignored.
    pub document: UndoPlan,
    /// All writes, in order.
    pub steps: Vec<PlannedStep>,
    /// By their old UIDs, the new ones of owners.
    pub new_uids: BTreeMap<String, String>,
}

impl Plan {
    /// What the outlines need, and none of them brings back. The server looks these up.
    pub fn outside_needs(outlines: &[Outline]) -> BTreeSet<Need> {
        let providers = Providers::of(outlines);
        let needs = outlines.iter().flat_map(|outline| &outline.needs);
        needs.filter(|need| providers.find(need).is_none()).cloned().collect()
    }

    /// `present` are those of [`Self::outside_needs`] that exist.
    pub fn of(mut outlines: Vec<Outline>, present: &BTreeSet<Need>) -> Self {
        let renamed = outlines.iter().filter_map(|outline| Some((outline.uid.clone(), outline.new_uid.clone()?)));
        let mut plan = Self { document: UndoPlan::default(), steps: Vec::new(), new_uids: renamed.collect() };

        let mut lacking = BTreeMap::new();
        plan.add_writes(&outlines, present, &mut lacking);
        plan.add_deletions(&outlines, &lacking);
        for (index, need) in lacking {
            drop_write(&mut outlines[index], need);
        }

        plan.describe(outlines);
        plan
    }

    /// Adds all steps but the deletions. `lacking` gets the outlines that cannot be written, with what they need.
    fn add_writes(&mut self, outlines: &[Outline], present: &BTreeSet<Need>, lacking: &mut BTreeMap<usize, Need>) {
        let providers = Providers::of(outlines);
        let is_put =
            |index: &usize| outlines[*index].step.as_ref().is_some_and(|step| step.action != StepAction::Delete);
        let members: Vec<usize> = (0..outlines.len()).filter(is_put).collect();

        for (group, indexes) in groups(outlines, &members, &providers).into_iter().enumerate() {
            for index in indexes {
                let outline = &outlines[index];
                let provider = |need: &Need| providers.find(need).filter(|provider| !lacking.contains_key(provider));
                let is_renamed = |need: &Need| providers.find(need).is_none() && self.new_uids.contains_key(&need.uid);
                let is_met = |need: &Need| provider(need).is_some() || present.contains(need) || is_renamed(need);

                // One owner is enough.
                let has_owner = outline.needs.iter().any(|need| need.relation == Relation::Owner && is_met(need));
                let is_fine = |need: &Need| is_met(need) || (need.relation == Relation::Owner && has_owner);
                let unmet = outline.needs.iter().find(|need| !is_fine(need)).cloned();
                let after =
                    outline.needs.iter().filter_map(provider).map(|index| outlines[index].key.clone()).collect();

                match (unmet, &outline.step) {
                    (Some(need), _) => {
                        lacking.insert(index, need);
                    }
                    (None, Some(step)) => self.steps.push(PlannedStep {
                        key: outline.key.clone(),
                        object: outline.object.clone(),
                        action: step.action,
                        group,
                        after,
                        changes_plan: step.action == StepAction::CancelDeletion && is_container(&outline.object),
                    }),
                    (None, None) => {}
                }
            }
        }
    }

    /// What is in the way goes first. Created objects go last, and in the reverse order.
    fn add_deletions(&mut self, outlines: &[Outline], lacking: &BTreeMap<usize, Need>) {
        let deletion = |outline: &Outline| PlannedStep {
            key: outline.key.clone(),
            object: outline.object.clone(),
            action: StepAction::Delete,
            group: usize::MAX,
            after: Vec::new(),
            changes_plan: outline.is_replacing,
        };

        let replacing =
            outlines.iter().enumerate().filter(|(index, it)| it.is_replacing && !lacking.contains_key(index));
        let mut steps: Vec<PlannedStep> = replacing.map(|(_, outline)| deletion(outline)).collect();
        steps.append(&mut self.steps);

        let is_deleted =
            |outline: &&Outline| outline.step.as_ref().is_some_and(|step| step.action == StepAction::Delete);
        let mut created: Vec<&Outline> = outlines.iter().filter(is_deleted).collect();
        created.sort_by_key(|outline| Reverse(outline.rank));
        steps.extend(created.into_iter().map(deletion));
        self.steps = steps;
    }

    fn describe(&mut self, outlines: Vec<Outline>) {
        let document = &mut self.document;
        let written = outlines.iter().filter(|outline| outline.step.is_some());
        document.reversed_undo = written.filter_map(|outline| outline.reversed_undo).min();

        let mut shown: BTreeMap<String, Step> = BTreeMap::new();
        let mut bytes = 0;
        for outline in outlines {
            if outline.is_created && outline.returns() {
                document.restored_creations.push(outline.object.clone());
            }

            let Outline { key, object, step, conflict, losses, repetition, .. } = outline;
            if outline.is_derived {
                document.ignored.derived += 1;
            } else if outline.is_kept_creation {
                document.kept_creations.push(object.clone());
            } else if step.is_none() && conflict.is_none() && losses.is_empty() {
                document.unchanged += 1;
            }

            if let Some(mut conflict) = conflict {
                bytes += json_bytes(&conflict.differences);
                if bytes > SHOWN_BYTES_MAX {
                    conflict.differences_omitted += std::mem::take(&mut conflict.differences).len();
                }
                document.conflicts.push(conflict);
            }
            if let Some(entry) = repetition {
                add_repetition(&mut document.repetitions, &entry, &object);
            }
            document.losses.extend(losses.into_iter().map(|reason| Loss { object: object.clone(), reason }));
            shown.extend(step.map(|step| (key, step)));
        }

        let mut bytes = 0;
        for PlannedStep { key, object, action, .. } in &self.steps {
            let plain =
                || Step { action: *action, object: object.clone(), differences: Vec::new(), differences_omitted: 0 };
            let step = shown.get(key).filter(|step| step.action == *action).cloned().unwrap_or_else(plain);
            bytes += json_bytes(&step);
            if bytes > SHOWN_BYTES_MAX {
                break;
            }
            document.steps.push(step);
        }
        document.steps_omitted = self.steps.len() - document.steps.len();
    }
}

fn drop_write(outline: &mut Outline, need: Need) {
    let object = &outline.object;
    let is_revision = object.is("apps", "replicasets") || object.is("apps", "controllerrevisions");
    let is_of_pod = need.object.kind == "Pod" && !object.is("", "persistentvolumeclaims");
    outline.is_derived = need.relation == Relation::Owner && (is_revision || is_of_pod);

    outline.step = None;
    outline.conflict = None;
    outline.losses.clear();
    if !outline.is_derived {
        outline.losses.push(LossReason::DependencyGone { needs: need.object });
    }
}

fn add_repetition(repetitions: &mut Vec<Repetition>, entry: &Entry, object: &ObjectRef) {
    let Some(author) = entry.author.as_deref() else { return };
    match repetitions.iter_mut().find(|known| known.author.user == author.user) {
        Some(known) => {
            known.objects += 1;
            known.time = known.time.max(entry.time);
        }
        None => repetitions.push(Repetition {
            author: author.clone(),
            time: entry.time,
            object: object.clone(),
            objects: 1,
        }),
    }
}
