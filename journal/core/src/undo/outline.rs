//! What a plan keeps of a decision. It has no whole object and no value of a Secret, so that a plan of many objects stays small.

use super::kinds::{self, CRD_GROUP};
use super::selector::is_volume;
use super::{Decision, History, Write};
use crate::documents::{Conflict, FieldDifference, FieldValue, LossReason, Step, StepAction};
use crate::{Entry, ObjectRef, Scope, differences, redact_differences};
use xebec_api::meta;

/// A larger value is not shown, in bytes.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// The differences of one step or conflict, in bytes.
const DIFFERENCES_BYTES_MAX: usize = 64 << 10;
/// Owners of one object that are looked for.
const OWNERS_MAX: usize = 8;

/// Why one object needs another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relation {
    /// It is its Namespace or its CRD.
    Container,
    /// Without any of its owners, the garbage collector deletes it.
    Owner,
    /// Without its claim, a volume is released.
    Claim,
}

/// An object that must exist, and not be terminating, before another is written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    /// Why.
    pub relation: Relation,
    /// An owner has no resource, and the namespace of its dependent even if it is cluster-scoped.
    pub object: ObjectRef,
    /// Empty if any will do.
    pub uid: String,
}

/// One object's part of a plan.
pub struct Outline {
    /// The full key.
    pub key: String,
    /// Its object.
    pub object: ObjectRef,
    /// What its write needs.
    pub needs: Vec<Need>,
    /// What does not return. The server adds the addresses that are taken.
    pub losses: Vec<LossReason>,
    pub(super) step: Option<Step>,
    pub(super) is_replacing: bool,
    pub(super) rank: u8,
    pub(super) uid: String,
    pub(super) new_uid: Option<String>,
    pub(super) conflict: Option<Conflict>,
    pub(super) is_kept_creation: bool,
    pub(super) is_created: bool,
    pub(super) is_derived: bool,
    pub(super) repetition: Option<Entry>,
    pub(super) reversed_undo: Option<i64>,
}

impl Outline {
    /// Of the decision on `history`.
    pub fn of(history: &History, decision: Decision) -> Self {
        let object = &history.object;
        let step = decision.write.as_ref().map(|write| {
            let found = write.edited.as_ref().map(|edited| differences(&write.base, edited, Scope::default()));
            let (differences, differences_omitted) = shown(object, found.unwrap_or_default());
            Step { action: write.action, object: object.clone(), differences, differences_omitted }
        });
        let conflict = decision.conflict.map(|conflict| {
            let (differences, differences_omitted) = shown(object, conflict.differences);
            Conflict { differences, differences_omitted, ..conflict }
        });

        Self {
            key: history.key.clone(),
            object: object.clone(),
            needs: decision.write.as_ref().map(|write| needs(history, write)).unwrap_or_default(),
            losses: decision.losses,
            step,
            is_replacing: decision.write.is_some_and(|write| write.replaces.is_some()),
            rank: kinds::rank(object, history.is_custom),
            uid: decision.uid,
            new_uid: decision.new_uid,
            conflict,
            is_kept_creation: decision.is_kept_creation,
            is_created: decision.is_created,
            is_derived: decision.is_derived,
            repetition: decision.repetition,
            reversed_undo: history.reversed_undo(),
        }
    }

    /// Whether its write makes it exist, or ends its deletion.
    pub(super) fn returns(&self) -> bool {
        self.step.as_ref().is_some_and(|step| matches!(step.action, StepAction::Restore | StepAction::CancelDeletion))
    }
}

fn needs(history: &History, write: &Write) -> Vec<Need> {
    let object = &history.object;
    let value = write.edited.as_ref().unwrap_or(&write.base);
    let need = |relation, [group, resource, kind, namespace, name, uid]: [&str; 6]| {
        let [group, resource, kind, namespace, name] = [group, resource, kind, namespace, name].map(str::to_owned);
        Need { relation, object: ObjectRef { group, resource, kind, namespace, name }, uid: uid.to_owned() }
    };

    let returns = matches!(write.action, StepAction::Restore | StepAction::CancelDeletion);
    let mut needs = Vec::new();
    if returns && !object.namespace.is_empty() {
        needs.push(need(Relation::Container, ["", "namespaces", "Namespace", "", object.namespace.as_str(), ""]));
    }
    if returns && history.is_custom {
        let name = object.qualified_resource();
        let definition = [CRD_GROUP, "customresourcedefinitions", "CustomResourceDefinition", "", name.as_str(), ""];
        needs.push(need(Relation::Container, definition));
    }

    let claim = |field: &str| meta::str_at(value, &["spec", "claimRef", field]);
    if returns && is_volume(object) && value["status"]["phase"] == "Bound" && !claim("uid").is_empty() {
        let claim =
            ["", "persistentvolumeclaims", "PersistentVolumeClaim", claim("namespace"), claim("name"), claim("uid")];
        needs.push(need(Relation::Claim, claim));
    }

    let owners = meta::owner_references(value);
    if returns || owners != meta::owner_references(&write.base) {
        for owner in owners.into_iter().take(OWNERS_MAX) {
            let group = owner.api_version.split_once('/').map_or("", |(group, _)| group);
            needs
                .push(need(Relation::Owner, [group, "", owner.kind, object.namespace.as_str(), owner.name, owner.uid]));
        }
    }
    needs
}

/// The differences that a response may have, and the number of the others.
fn shown(object: &ObjectRef, mut differences: Vec<FieldDifference>) -> (Vec<FieldDifference>, usize) {
    redact_differences(object, &mut differences);
    for side in differences.iter_mut().flat_map(|difference| [&mut difference.before, &mut difference.after]) {
        let bytes = if let FieldValue::Value(value) = &*side { value.to_string().len() } else { 0 };
        if bytes > VALUE_BYTES_MAX {
            *side = FieldValue::TooLarge(bytes);
        }
    }

    let mut bytes = 0;
    let fits = |difference: &&FieldDifference| {
        bytes += json_bytes(*difference);
        bytes <= DIFFERENCES_BYTES_MAX
    };
    let count = differences.iter().take_while(fits).count();
    let omitted = differences.len() - count;
    differences.truncate(count);
    (differences, omitted)
}

pub(super) fn json_bytes(document: &impl serde::Serialize) -> usize {
    serde_json::to_vec(document).map_or(0, |json| json.len())
}
