use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use http::Request;
use jiff::Timestamp;
use serde_json::Value;
use xebec_api::GroupResource;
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
        context.garbage.on_gone(move |resource, namespace| {
            let Some(informers) = informers.upgrade() else { return };
            let resource = GroupResource::new(&*resource.group, &*resource.plural);
            for quota in informers.quotas.namespace(namespace).iter().filter(|it| quota::may_limit(it, &resource)) {
                quotas.add(ObjectKey::of(&**quota));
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
        let read = |path: String| async move {
            let request = Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
            let list = executor.client.request_text(request).await?;
            xebec_api::codec::decode_stored_json(list.as_bytes()).map_err(|error| kube::Error::Service(error.into()))
        };

        let quotas = Resource::of::<k8s_openapi::api::core::v1::ResourceQuota>();
        // Its role may list quotas, but not get them.
        let path =
            format!("{}?fieldSelector=metadata.name%3D{}", quotas.path(Some(&key.namespace), None, None), key.name);
        let Some(quota) = read(path).await?.pointer_mut("/items/0").map(Value::take) else { return Ok(Vec::new()) };

        let catalog = context.discovery.catalog(&executor.client).await?;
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
            let path = if need == Need::Number { format!("{path}?limit=1") } else { path };
            let mut list = match read(path).await {
                Ok(list) => list,
                // The resource was removed after discovery.
                Err(error) if failure::is_not_found(&error) => continue,
                // A conversion webhook or an aggregated server is down.
                Err(kube::Error::Api(status)) if !resource.group.is_empty() => {
                    tracing::warn!(%key, %resource, code = status.code, "failed to count a resource for a quota");
                    unlisted.push(resource);
                    continue;
                }
                Err(error) => return Err(error),
            };

            let items = take_items(&mut list);
            let rest = list["metadata"]["remainingItemCount"].as_i64().unwrap_or(0);
            let number = i64::try_from(items.len()).unwrap_or(i64::MAX).saturating_add(rest);
            found.push((resource, if need == Need::Number { Found::Number(number) } else { Found::Objects(items) }));
        }

        let mut observed = quota::Observed { quota, found, unlisted, classes: Vec::new(), now: Timestamp::now() };
        if !observed.objects("resource.k8s.io", "resourceclaims").is_empty() {
            let classes = Resource::of::<k8s_openapi::api::resource::v1::DeviceClass>();
            observed.classes = take_items(&mut read(classes.path(None, None, None)).await?);
        }

        let mut actions = quota::reconcile(&observed);
        actions.push(Action::Wake { after: RECOUNT_PERIOD });
        Ok(actions)
    }
    .boxed()
}

fn take_items(list: &mut Value) -> Vec<Value> {
    match list["items"].take() {
        Value::Array(items) => items,
        _ => Vec::new(),
    }
}
