use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use jiff::Timestamp;
use serde_json::Value;
use xebec_api::url::Url;
use xebec_api::{GroupResource, meta};
use xebec_client::{ObjectKey, cache::Cached, failure};
use xebec_controllers_core::{
    Action, Resource,
    meta::Object,
    quota::{self, Found, Need},
};

use super::synced;
use crate::{
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
    informer::Informer,
    informers::Informers,
    pages::{self, Part},
    work_queue::WorkQueue,
};

/// Time between two recounts without a trigger (upstream's `--resource-quota-sync-period`).
const RECOUNT_PERIOD: Duration = Duration::from_secs(300);

/// Recounts `status.used` of ResourceQuotas.
pub(crate) static RESOURCE_QUOTA: Controller = Controller {
    name: "resourcequota-controller",
    synced: synced!(quotas),
    wake: |context, queue| {
        context
            .informers
            .quotas
            .feed_with(queue, |quota| if quota::is_outdated(quota) { vec![ObjectKey::of(quota)] } else { Vec::new() });

        // Admission only increases usage, so whatever decreases it must enqueue the quota.
        let informers = Arc::downgrade(&context.informers);
        let quotas = queue.clone();
        let wake = move |resource: &Resource, namespace: &str| {
            let Some(informers) = informers.upgrade() else { return };
            let resource = GroupResource::new(&*resource.group, &*resource.plural);
            for quota in informers.quotas.namespace(namespace).iter().filter(|it| quota::may_limit(it, &resource)) {
                quotas.add(ObjectKey::of(&**quota));
            }
        };
        context.garbage.on_gone(wake.clone());

        // What an undo restores passes no admission. It restores no pods.
        context.garbage.on_arrived(move |resource, namespace| {
            if resource.plural != "pods" {
                wake(resource, namespace);
            }
        });

        let informers = Arc::downgrade(&context.informers);
        let quotas = queue.clone();
        context.garbage.on_listed(move || {
            let Some(informers) = informers.upgrade() else { return };
            for quota in informers.quotas.keys() {
                quotas.add(quota);
            }
        });

        wake_by(context, queue, |informers| &informers.pods, quota::may_use_less);
        wake_by(context, queue, |informers| &informers.services, |old, new| old.spec != new.spec);
        wake_by(
            context,
            queue,
            |informers| &informers.claims,
            |old, new| old.spec != new.spec || old.status != new.status,
        );
    },
    keys: |context| context.informers.quotas.keys(),
    decide: Decide::Live(count),
    concurrent: true,
};

fn wake_namespace(informers: &Informers, queue: &WorkQueue, namespace: &str) {
    for quota in informers.quotas.namespace(namespace) {
        queue.add(ObjectKey::of(&*quota));
    }
}

/// Enqueues a namespace's quotas when an object's usage may have decreased.
fn wake_by<K: Cached + Object>(
    context: &Arc<Context>,
    queue: &WorkQueue,
    kind: fn(&Informers) -> &Arc<Informer<K>>,
    matters: fn(&K, &K) -> bool,
) {
    let informers = Arc::downgrade(&context.informers);
    let queue = queue.clone();
    kind(&context.informers).on_change(move |change| {
        let (Some(old), Some(new), Some(informers)) = (&change.old, &change.new, informers.upgrade()) else { return };
        if queue.is_open() && matters(old, new) {
            wake_namespace(&informers, &queue, &change.key.namespace);
        }
    });
}

fn count<'a>(
    context: &'a Context,
    executor: &'a Executor,
    key: &'a ObjectKey,
) -> BoxFuture<'a, Result<Vec<Action>, kube::Error>> {
    async move {
        let client = &executor.client;
        let quotas = Resource::of::<k8s_openapi::api::core::v1::ResourceQuota>();
        // Its role may list quotas, but not get them.
        let path = Url::from_escaped(quotas.path(Some(&key.namespace), None, None))
            .query("fieldSelector", format_args!("metadata.name={}", key.name));
        let Some(quota) = pages::take_items(&mut pages::read(client, &path, Part::Whole).await?).into_iter().next()
        else {
            return Ok(Vec::new());
        };

        let catalog = context.discovery.catalog(client).await?;
        let mut found = Vec::new();
        let mut seen = BTreeSet::new();
        let mut unlisted = Vec::new();
        for served in catalog.kinds.iter().filter(|served| served.resource.namespaced && served.allows(&["list"])) {
            let resource = GroupResource::new(&*served.resource.group, &*served.resource.plural);
            let Some(need) = quota::need(&quota, &resource) else { continue };
            if !seen.insert(resource.clone()) {
                continue;
            }

            let path = served.resource.path(Some(&key.namespace), None, None);
            match find(client, &path, &resource, need).await {
                Ok(objects) => found.push((resource, objects)),
                // The resource was removed after discovery.
                Err(error) if failure::is_not_found(&error) => {}
                // A conversion webhook or an aggregated server is down.
                Err(kube::Error::Api(status)) if !resource.group.is_empty() => {
                    tracing::warn!(%key, %resource, code = status.code, "failed to count a resource for a quota");
                    unlisted.push(resource);
                }
                Err(error) => return Err(error),
            }
        }

        let mut observed = quota::Observed { quota, found, unlisted, classes: Vec::new(), now: Timestamp::now() };
        if !observed.objects("resource.k8s.io", "resourceclaims").is_empty() {
            let classes = Resource::of::<k8s_openapi::api::resource::v1::DeviceClass>().path(None, None, None);
            pages::visit(client, &classes, Part::Whole, |class: Value| observed.classes.push(class)).await?;
        }

        let mut actions = quota::reconcile(&observed);
        actions.push(Action::Wake { after: RECOUNT_PERIOD });
        Ok(actions)
    }
    .boxed()
}

async fn find(client: &kube::Client, path: &str, resource: &GroupResource, need: Need) -> Result<Found, kube::Error> {
    if need == Need::Number {
        let mut list = pages::read(client, &format!("{path}?limit=1"), Part::Whole).await?;
        let listed = i64::try_from(pages::take_items(&mut list).len()).unwrap_or(i64::MAX);
        return Ok(Found::Number(listed.saturating_add(list["metadata"]["remainingItemCount"].as_i64().unwrap_or(0))));
    }

    let mut objects = Vec::new();
    let keep = |object: Value| {
        objects.push(without_content(resource, object));
        Ok(())
    };
    pages::visit_values(client, path, Part::Whole, keep).await?;
    Ok(Found::Objects(objects))
}

/// Drops the fields that can be large and that no quota looks at, since all objects are held until they are summed.
fn without_content(resource: &GroupResource, mut object: Value) -> Value {
    meta::remove(&mut object, &["metadata", "managedFields"]);
    match (resource.group.as_str(), resource.resource.as_str()) {
        ("", "pods") => meta::remove(&mut object, &["metadata", "annotations"]),
        ("", "services" | "persistentvolumeclaims") | ("resource.k8s.io", "resourceclaims") => return object,
        // Only their number counts.
        _ => return Value::Null,
    };

    for list in ["/spec/containers", "/spec/initContainers", "/spec/ephemeralContainers"] {
        for container in object.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            for field in ["env", "command", "args"] {
                meta::remove(container, &[field]);
            }
        }
    }
    object
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_object_without_its_content_is_small_and_uses_the_same() {
        let large = "a".repeat(10_000);
        let container =
            json!({"name": "a", "env": [{"name": "A", "value": large}], "resources": {"requests": {"cpu": "1"}}});
        let pod = json!({"metadata": {"annotations": {"a": large}}, "spec": {"containers": [container]}});

        for (plural, object) in [("pods", pod), ("secrets", json!({"data": {"a": large}}))] {
            let resource = GroupResource::new("", plural);
            let usage = |object: &Value| xebec_api::quota::usage(&resource, object, Timestamp::UNIX_EPOCH);
            let kept = without_content(&resource, object.clone());

            assert!(kept.to_string().len() < 200, "{plural}");
            assert_eq!(usage(&kept), usage(&object), "{plural}");
        }
    }
}
