//! Cordon and drain.

use http::Method;
use serde_json::{Value, json};
use xebec_api::meta;

use super::object::{MERGE_PATCH, Outcome, Target};
use crate::{
    client::{ApiError, Collection, Selection},
    model::{
        discovery::pod_path,
        drain::{Consent, Decision, decide},
        text::counted,
        url::{ObjectRef, Parameters},
    },
};

/// Pods that an error names.
const NAMED_PODS_MAX: usize = 5;

pub async fn cordon(node: &Target<'_>, is_cordoned: bool) -> Result<Outcome, ApiError> {
    let warnings =
        node.patch("", MERGE_PATCH, &json!({"spec": {"unschedulable": is_cordoned.then_some(true)}})).await?;
    let verb = if is_cordoned { "Cordoned" } else { "Uncordoned" };
    Ok(Outcome::message(format!("{verb} {}.", node.object.name), &warnings))
}

/// Cordons the node first, so that no pod arrives after the list, then asks once for the eviction of each pod.
pub async fn drain(node: &Target<'_>, form: &Parameters) -> Result<Outcome, ApiError> {
    cordon(node, true).await?;

    let api = &node.user.api;
    let name = &node.object.name;
    let selection = Selection::of("/api/v1/pods".to_owned()).with_fields(format!("spec.nodeName={name}"));
    let (pods, _) = Collection::<Value>::list(api, &selection).await?;

    let consent = Consent { unmanaged: form.has("unmanaged"), empty_dirs: form.has("empty-dirs") };
    let mut evictable = Vec::new();
    let mut obstacles = Vec::new();
    for pod in pods.iter() {
        match decide(pod, consent) {
            Decision::Evict => evictable.push(pod),
            Decision::Skip => {}
            Decision::Reject(reason) => {
                obstacles.push(format!("{}/{} {reason}", meta::namespace(pod), meta::name(pod)))
            }
        }
    }
    refuse(&format!("{name} is cordoned, but no pod was evicted"), &obstacles)?;

    for pod in &evictable {
        let object = ObjectRef::new("pods", meta::namespace(pod), meta::name(pod));
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"namespace": object.namespace, "name": object.name},
            "deleteOptions": {"preconditions": {"uid": meta::uid(pod)}},
        });
        let result = api.write(Method::POST, &pod_path(&object, "eviction"), "application/json", &eviction).await;
        if let Err(error) = result
            && error.code() != 404
        {
            obstacles.push(format!("{}/{}: {error}", object.namespace, object.name));
        }
    }

    let evicted = counted(evictable.len() - obstacles.len(), "pod");
    refuse(&format!("Evicted {evicted}; drain {name} again for the rest"), &obstacles)?;
    Ok(Outcome::message(format!("Cordoned {name}, and evicted {evicted}."), &[]))
}

fn refuse(summary: &str, obstacles: &[String]) -> Result<(), ApiError> {
    let named = obstacles[..obstacles.len().min(NAMED_PODS_MAX)].join("; ");
    match obstacles.len() {
        0 => Ok(()),
        1..=NAMED_PODS_MAX => Err(ApiError::rejected(409, format!("{summary}: {named}"))),
        count => Err(ApiError::rejected(409, format!("{summary}: {named}; and {} more", count - NAMED_PODS_MAX))),
    }
}
