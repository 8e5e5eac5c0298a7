//! Revisions of DaemonSets and StatefulSets: the templates they had, as ControllerRevisions.

use std::sync::Arc;

use k8s_openapi::{
    api::{apps::v1::ControllerRevision, core::v1::PodTemplateSpec},
    apimachinery::pkg::{apis::meta::v1::ObjectMeta, runtime::RawExtension},
};
use serde_json::json;

use crate::{
    action::Action,
    deployment::template_hash,
    meta::{self, Object},
    templates,
};

/// Label of the revision a pod was made from.
pub const REVISION_LABEL: &str = "controller-revision-hash";
/// Label of the hash on a StatefulSet's revision; a DaemonSet's has [`REVISION_LABEL`].
const HASH_LABEL: &str = "controller.kubernetes.io/hash";

/// The revisions of a set, settled for its present template.
#[derive(Debug)]
pub struct Revisions {
    /// Name of the present revision.
    pub name: String,
    /// Hash of the present template, as DaemonSets label pods.
    pub hash: String,
    /// What makes it so.
    pub actions: Vec<Action>,
}

/// Finds or creates the revision of `template`, gives it the highest number, and removes the oldest revisions beyond
/// `limit` that no pod was made from. A negative limit keeps all.
pub fn settle<O: Object>(
    owner: &O,
    template: &PodTemplateSpec,
    labels: Option<std::collections::BTreeMap<String, String>>,
    revisions: &[Arc<ControllerRevision>],
    limit: i32,
    in_use: impl Fn(&ControllerRevision) -> bool,
) -> Revisions {
    let is_stateful = O::KIND == "StatefulSet";
    let hash_label = if is_stateful { HASH_LABEL } else { REVISION_LABEL };
    let data = json!({ "spec": { "template": patch_of(template) } });
    let newest = revisions.iter().map(|revision| revision.revision).max().unwrap_or(0);
    let present = revisions
        .iter()
        .filter(|revision| template_of(revision).as_ref() == Some(template))
        .max_by_key(|revision| revision.revision);

    let mut actions = Vec::new();
    let (name, hash) = match present {
        Some(present) => {
            if present.revision < newest {
                let mut copy = (**present).clone();
                copy.revision = newest.saturating_add(1);
                actions.push(Action::update(&copy));
            }
            let hash = meta::label(&**present, hash_label).unwrap_or_default().to_owned();
            (meta::name(&**present).to_owned(), hash)
        }
        None => {
            let hash = template_hash(template);
            let name = format!("{}-{hash}", meta::name(owner));
            let mut labels = labels.unwrap_or_default();
            labels.insert(hash_label.to_owned(), hash.clone());
            actions.push(Action::create(&ControllerRevision {
                metadata: ObjectMeta {
                    name: Some(name.clone()),
                    namespace: owner.metadata().namespace.clone(),
                    labels: Some(labels),
                    // `kubectl rollout history` reads the change cause from these.
                    annotations: owner.metadata().annotations.clone(),
                    owner_references: Some(vec![meta::controller_reference(owner)]),
                    ..ObjectMeta::default()
                },
                data: Some(RawExtension(data)),
                revision: newest.saturating_add(1),
            }));
            (name, hash)
        }
    };

    let others = revisions.iter().filter(|revision| meta::name(&***revision) != name);
    let (used, mut past): (Vec<_>, Vec<_>) = others.partition(|revision| in_use(revision));
    past.sort_by_key(|revision| revision.revision);
    // As upstream, only a DaemonSet counts the revisions in use against the limit.
    let counted = if is_stateful { past.len() } else { past.len() + used.len() };
    let surplus = counted.saturating_sub(usize::try_from(limit).unwrap_or(usize::MAX));
    actions.extend(past.into_iter().take(surplus).map(|revision| Action::delete(&**revision)));
    Revisions { name, hash, actions }
}

/// The template as `kubectl rollout undo` patches it back.
fn patch_of(template: &PodTemplateSpec) -> serde_json::Value {
    let mut value = serde_json::to_value(template).expect("API types serialize to JSON");
    value["$patch"] = json!("replace");
    value
}

/// A revision's template. Its JSON differs by the writer: up to v1.33 it has `creationTimestamp: null`.
pub(crate) fn template_of(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    templates::decode_pod_template(&revision.data.as_ref()?.0["spec"]["template"])
}
