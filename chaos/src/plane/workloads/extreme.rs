//! A tenant that submits valid, extreme objects, as the editor of a namespace of its own.
//!
//! Its requests are not in the history. What is checked is that nobody else notices: no process panics or exits, and the other
//! workloads' Deployments converge.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use rand::RngExt as _;
use serde_json::{Value, json};
use xebec_api::{meta, resource};

use super::{WorkloadContext, establish, remove};
use crate::{
    api::{ApiClient, Outcome},
    workloads::Client,
};

const EDITOR: &str = "chaos-editor";
/// Objects that exist together. They have fixed names, and refer to each other.
const ROUND_OBJECTS: usize = 5;
/// Time that the control loops get with the objects of a round.
const ROUND_TIME: Duration = Duration::from_secs(3);

pub async fn run(mut client: Client<ApiClient>, stage: Arc<WorkloadContext>) {
    let namespace = format!("{}-extreme", stage.namespace);
    let is_prepared = prepare(&mut client, &namespace).await.is_some();

    let mut submitted = 0;
    let mut created = 0;
    while is_prepared && client.goes_on() {
        let mut paths = BTreeSet::new();
        for _ in 0..ROUND_OBJECTS {
            let seed = client.rng.random();
            let generated = tokio::task::spawn_blocking(move || xebec_extreme_objects::generate(seed));
            let object = generated.await.expect("the generator does not panic");
            let collection = collection(&object, &namespace).expect("generated objects are of built-in kinds");

            let outcome = client.at().impersonating(EDITOR).create(&collection, &object).await;
            submitted += 1;
            created += u64::from(matches!(outcome, Outcome::Done(_)));
            paths.insert(format!("{collection}/{}", meta::name(&object)));
        }

        client.rest(ROUND_TIME * stage.pace).await;
        // The pods too, whose grace periods may be years.
        let pods = format!("/api/v1/namespaces/{namespace}/pods");
        for path in paths.iter().chain([&pods]) {
            remove(&mut client, &stage, path).await;
        }
    }

    remove(&mut client, &stage, &format!("/api/v1/namespaces/{namespace}")).await;
    eprintln!("extreme-objects: {created} of {submitted} were created");
}

/// Makes the namespace as an administrator would for a tenant. `None`: the run ends.
async fn prepare(client: &mut Client<ApiClient>, namespace: &str) -> Option<Value> {
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    let object = json!({"metadata": {"name": namespace, "labels": labels}});
    establish(client, "/api/v1/namespaces", &object, |_| true).await?;

    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": EDITOR},
        "roleRef": {"kind": "ClusterRole", "name": "edit"}, "subjects": [{"kind": "User", "name": EDITOR}]});
    establish(client, &collection(&binding, namespace)?, &binding, |_| true).await?;

    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "tenant"},
        "spec": {"hard": {"count/pods": "5", "persistentvolumeclaims": "5", "services.nodeports": "5"}}});
    establish(client, &collection(&quota, namespace)?, &quota, |quota| quota.pointer("/status/used").is_some()).await
}

fn collection(object: &Value, namespace: &str) -> Option<String> {
    let resource = resource::find_kind(&meta::gvk(object).ok()?)?;
    let root = if resource.group.is_empty() { "api" } else { "apis" };
    Some(format!("/{root}/{}/namespaces/{namespace}/{}", object["apiVersion"].as_str()?, resource.plural))
}
