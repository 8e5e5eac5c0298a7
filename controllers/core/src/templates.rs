//! Fields of templates that a newer API server has and our types lack.
//!
//! Such a field must reach the objects that are made from its template, and a change of it must start a rollout. So [`decode`]
//! records it in an annotation of the decoded template. The controllers hash, compare and copy annotations anyway, and need not
//! know of this one. [`expand`] turns it back into fields in each write.
//!
//! A template without such fields gets no annotation, and keeps its hash. The annotation's key is invalid, so that the API server
//! would refuse a pod with it, and no user can put it on an object.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{Action, unknown_fields};

/// Its value is a JSON pair: the template's `spec` with all its fields, and with those that our types have.
const ANNOTATION: &str = "fields that our types lack";

/// The JSON pointers of an object's templates. Each has `metadata` and `spec`, which its objects inherit.
fn templates_of(kind: &str, object: &Value) -> Vec<String> {
    let indexes = |list: &str| 0..object["spec"][list].as_array().map_or(0, Vec::len);
    match kind {
        "DaemonSet" | "Deployment" | "Job" | "ReplicaSet" | "ReplicationController" => {
            vec!["/spec/template".to_owned()]
        }
        "StatefulSet" => {
            let claims = indexes("volumeClaimTemplates").map(|index| format!("/spec/volumeClaimTemplates/{index}"));
            claims.chain(["/spec/template".to_owned()]).collect()
        }
        "CronJob" => vec!["/spec/jobTemplate".to_owned()],
        "ResourceClaimTemplate" => vec!["/spec".to_owned()],
        "Pod" => {
            indexes("volumes").map(|index| format!("/spec/volumes/{index}/ephemeral/volumeClaimTemplate")).collect()
        }
        _ => Vec::new(),
    }
}

/// An object whose templates carry their unknown fields; `None` if it is not a `K`.
#[must_use]
pub fn decode<K: k8s_openapi::Resource + Serialize + DeserializeOwned>(stored: &Value) -> Option<K> {
    decode_with(stored, &templates_of(K::KIND, stored))
}

/// As [`decode`], for the template in a ControllerRevision.
pub(crate) fn decode_pod_template(stored: &Value) -> Option<PodTemplateSpec> {
    decode_with(stored, &[String::new()])
}

fn decode_with<K: Serialize + DeserializeOwned>(stored: &Value, templates: &[String]) -> Option<K> {
    let object = K::deserialize(stored).ok()?;
    let mut known = serde_json::to_value(&object).ok()?;

    let mut is_changed = false;
    for pointer in templates {
        let (Some(template), Some(stored)) = (known.pointer_mut(pointer), stored.pointer(pointer)) else { continue };
        // The annotations of some templates are not validated.
        is_changed |= take_annotation(template).is_some();

        let mut complete = template["spec"].clone();
        add_unknown(&mut complete, &stored["spec"]);
        if complete != template["spec"] {
            let record = json!([complete, template["spec"]]).to_string();
            template["metadata"]["annotations"][ANNOTATION] = record.into();
            is_changed = true;
        }
    }

    if is_changed { K::deserialize(&known).ok() } else { Some(object) }
}

/// Adds the fields that only `stored` has. All else keeps the form that our types give it, so that the same template has the same
/// record from any encoder. The depth is bounded by that of our types.
fn add_unknown(known: &mut Value, stored: &Value) {
    match (known, stored) {
        (Value::Object(known), Value::Object(stored)) => {
            for (field, value) in stored.iter().filter(|(_, value)| !value.is_null()) {
                match known.get_mut(field) {
                    Some(known) => add_unknown(known, value),
                    None => drop(known.insert(field.clone(), value.clone())),
                }
            }
        }
        (Value::Array(known), Value::Array(stored)) => {
            for (known, stored) in known.iter_mut().zip(stored) {
                add_unknown(known, stored);
            }
        }
        _ => {}
    }
}

fn take_annotation(template: &mut Value) -> Option<Value> {
    let metadata = template.get_mut("metadata")?.as_object_mut()?;
    let annotations = metadata.get_mut("annotations")?.as_object_mut()?;
    let record = annotations.remove(ANNOTATION)?;
    if annotations.is_empty() {
        metadata.remove("annotations");
    }
    Some(record)
}

/// Puts back the fields that a written object carries: in its templates, and in itself if it is made from one.
pub fn expand(action: &mut Action) {
    let is_new = matches!(action, Action::Create { .. });
    let (Action::Create { target, body } | Action::Update { target, body, .. }) = action else { return };

    let mut places = templates_of(&target.resource.kind, body);
    if is_new {
        let copy = if target.resource.kind == "ControllerRevision" { "/data/spec/template" } else { "" };
        places.push(copy.to_owned());
    }

    for pointer in places {
        let Some(holder) = body.pointer_mut(&pointer) else { continue };
        let record = take_annotation(holder);
        let pair = record.and_then(|record| serde_json::from_str::<(Value, Value)>(record.as_str()?).ok());
        if let Some((complete, known)) = pair
            && let Some(spec) = holder.get_mut("spec")
        {
            unknown_fields::restore(spec, &complete, &known);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k8s_openapi::api::{
        apps::v1::{ControllerRevision, DaemonSet, Deployment, StatefulSet},
        batch::v1::{CronJob, Job},
        core::v1::Pod,
    };

    use super::*;
    use crate::{
        deployment::template_hash,
        pods, set_revision,
        testing::{parse, written},
    };

    /// A workload whose container has the field `future`, unless that is null.
    fn workload(future: &Value) -> Value {
        let container = json!({ "name": "c", "resources": {}, "future": future });
        let template = json!({ "metadata": { "creationTimestamp": null }, "spec": { "containers": [container] } });
        json!({ "metadata": { "name": "w" }, "spec": { "selector": {}, "template": template } })
    }

    fn expanded(mut action: Action) -> Value {
        expand(&mut action);
        let body = written(&[action]).clone();
        assert!(!body.to_string().contains(ANNOTATION), "{body}");
        body
    }

    #[test]
    fn only_an_unknown_field_changes_a_templates_hash() {
        let hash =
            |future: Value| template_hash(&decode::<Deployment>(&workload(&future)).unwrap().spec.unwrap().template);
        let plain: Arc<Deployment> = parse(workload(&Value::Null));

        assert_eq!(hash(Value::Null), template_hash(&plain.spec.as_ref().unwrap().template));
        assert_ne!(hash(json!(1)), hash(Value::Null));
        assert_ne!(hash(json!(1)), hash(json!(2)));
    }

    #[test]
    fn a_pod_gets_the_field_beside_what_its_controller_sets() {
        let set: DaemonSet = decode(&workload(&json!(1))).unwrap();
        let mut pod: Pod = pods::from_template(&set.spec.as_ref().unwrap().template, &set);
        pod.spec.as_mut().unwrap().containers[0].image = Some("set".to_owned());

        let body = expanded(Action::create(&pod));
        assert_eq!(body["spec"]["containers"], json!([{ "name": "c", "image": "set", "resources": {}, "future": 1 }]));
        assert!(body["metadata"]["annotations"].is_null());
    }

    #[test]
    fn a_revision_keeps_the_field_and_is_found_again() {
        let set: DaemonSet = decode(&workload(&json!(1))).unwrap();
        let template = &set.spec.as_ref().unwrap().template;
        let settle = |revisions: &[Arc<ControllerRevision>]| {
            set_revision::settle(&set, template, None, revisions, 10, |_| false).actions
        };

        let revision = expanded(settle(&[]).remove(0));
        assert_eq!(revision["data"]["spec"]["template"]["spec"]["containers"][0]["future"], 1);
        assert!(settle(&[parse(revision)]).is_empty());
    }

    #[test]
    fn an_update_of_the_owner_has_its_templates_as_they_are_stored() {
        let mut stored = workload(&json!(1));
        stored["spec"]["volumeClaimTemplates"] = json!([{ "metadata": { "name": "data" }, "spec": { "future": 2 } }]);

        let body = expanded(Action::update(&decode::<StatefulSet>(&stored).unwrap()));
        assert_eq!(body["spec"]["template"]["spec"]["containers"][0]["future"], 1);
        assert_eq!(body["spec"]["volumeClaimTemplates"][0]["spec"], json!({ "future": 2 }));
    }

    #[test]
    fn a_job_gets_the_fields_of_both_levels_and_no_forged_ones() {
        let job_of = |template: Value| {
            let cron_job: CronJob =
                decode(&json!({ "spec": { "schedule": "@daily", "jobTemplate": template } })).unwrap();
            let template = cron_job.spec.unwrap().job_template;
            let job = Job { metadata: template.metadata.unwrap_or_default(), spec: template.spec, status: None };
            expanded(Action::create(&job))["spec"].take()
        };

        let spec = json!({ "future": 1, "template": { "spec": { "containers": [], "future": 2 } } });
        assert_eq!(job_of(json!({ "spec": spec })), spec);

        let plain = json!({ "template": {} });
        let forged = json!({ ANNOTATION: json!([{ "suspend": true }, plain]).to_string() });
        assert_eq!(job_of(json!({ "metadata": { "annotations": forged }, "spec": plain })), plain);
    }
}
