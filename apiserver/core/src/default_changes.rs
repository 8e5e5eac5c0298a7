//! The defaults in which two releases differ for one object, for a rehearsal.
//!
//! The object is defaulted as a new one under both, and the results are compared. So no default needs a description.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use xebec_api::field::Path;
use xebec_api::pod_resources::qos_class;
use xebec_api::{Features, GroupVersionKind, meta};

use crate::patch::without_managed_fields;
use crate::registry::write::WriteRules;
use crate::registry::{ResourceDescriptor, StatusRule};
use crate::warnings::pod_template;

/// Each change, as the end of a sentence about the object. Those of the pods from its template are included.
pub(crate) fn default_changes(
    descriptor: &ResourceDescriptor,
    object: &Value,
    from: Features,
    to: Features,
) -> Vec<String> {
    let own = changes(descriptor, &without_managed_fields(object), from, to).into_iter();
    let mut found: Vec<_> = own.map(|change| format!("{change} if it were created again")).collect();

    if let Some((template, _)) = pod_template(object)
        && !descriptor.is("", "Pod")
    {
        let pods =
            ResourceDescriptor::new(GroupVersionKind::new("", "v1", "Pod"), "pods", true, StatusRule::Subresource);
        let of_pods = changes(&pods, &json!({"spec": template["spec"]}), from, to).into_iter();
        found.extend(of_pods.map(|change| format!("makes pods that {change}")));
    }
    found
}

fn changes(descriptor: &ResourceDescriptor, object: &Value, from: Features, to: Features) -> Vec<String> {
    let [before, after] = [from, to].map(|features| {
        let mut new = object.clone();
        WriteRules::new(descriptor, features).default_admitted(&mut new);
        if descriptor.is("", "Pod") {
            let class = qos_class(&new);
            meta::set(&mut new, &["status", "qosClass"], class.into());
        }
        new
    });

    let mut found = Vec::new();
    compare(&before, &after, &Path::root(), &mut found);
    found
}

/// The decoders bound the depth of an object, and so this recursion.
fn compare(before: &Value, after: &Value, path: &Path, found: &mut Vec<String>) {
    match (before, after) {
        _ if before == after => {}
        (Value::Object(old), Value::Object(new)) => {
            for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
                compare(&before[name], &after[name], &path.child(name), found);
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                compare(old, new, &path.index(index), found);
            }
        }
        (_, Value::Null) => found.push(format!("would no longer get the default {}: {before}", path.as_str())),
        _ => found.push(format!("would get the default {}: {after}", path.as_str())),
    }
}
