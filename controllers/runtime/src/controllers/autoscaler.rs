use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::{FutureExt, StreamExt, stream};
use http::Request;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{CrossVersionObjectReference, HorizontalPodAutoscaler};
use serde_json::Value;
use xebec_api::selector::LabelSelector;
use xebec_client::{ObjectKey, failure};
use xebec_controllers_core::{
    Action, Target,
    autoscaler::{self, Scale},
    pods,
};

use super::synced;
use crate::{
    adapter_metrics::AdapterMetrics,
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
};

/// Concurrent requests to kubelets.
const KUBELETS_AT_ONCE_MAX: usize = 16;

/// HorizontalPodAutoscalers.
pub(crate) static AUTOSCALER: Controller = Controller {
    name: "horizontal-pod-autoscaler-controller",
    synced: synced!(autoscalers, pods),
    wake: |context, queue| {
        let queue = queue.clone();
        // A change of its own status does not enqueue it.
        context.informers.autoscalers.on_change(move |change| {
            let spec =
                |object: &Option<Arc<HorizontalPodAutoscaler>>| object.as_ref().and_then(|found| found.spec.clone());
            if spec(&change.old) != spec(&change.new) {
                queue.add(change.key.clone());
            }
        });
    },
    keys: |context| context.informers.autoscalers.keys(),
    decide: Decide::Live(|context, executor, key| look(context, executor, key).boxed()),
    concurrent: true,
};

async fn look(context: &Context, executor: &Executor, key: &ObjectKey) -> Result<Vec<Action>, kube::Error> {
    let Some(autoscaler) = context.informers.autoscalers.get(key) else {
        context.term.lock().scale_history.remove(key);
        return Ok(Vec::new());
    };
    let reference = autoscaler.spec.as_ref().map(|spec| spec.scale_target_ref.clone()).unwrap_or_default();
    let scale = scale(context, executor, &key.namespace, &reference).await?;
    let selector = scale.as_ref().ok().and_then(|scale| scale.body["status"]["selector"].as_str());
    let selector = selector.and_then(|text| LabelSelector::parse(text).ok()).filter(|selector| !selector.is_empty());
    let mut pods = context.informers.pods.namespace(&key.namespace);
    pods.retain(|pod| {
        let labels = serde_json::to_value(&pod.metadata.labels).unwrap_or_default();
        selector.as_ref().is_some_and(|selector| selector.matches(labels.as_object()))
    });
    let nodes: BTreeSet<String> =
        pods.iter().map(|pod| pods::node_name(pod).to_owned()).filter(|node| !node.is_empty()).collect();
    let readings =
        stream::iter(nodes).map(|node| async move { context.pod_metrics.read(&executor.client, &node).await });
    let usage: BTreeMap<_, _> = readings.buffer_unordered(KUBELETS_AT_ONCE_MAX).concat().await;
    let mut past = context.term.lock().scale_history.get(key).cloned().unwrap_or_default();
    let replicas = scale.as_ref().ok().and_then(|scale| i32::try_from(scale.body["spec"]["replicas"].as_i64()?).ok());
    if let Some(replicas) = replicas.filter(|_| past == autoscaler::ScaleHistory::default()) {
        past = autoscaler::ScaleHistory::starting_at(Timestamp::now(), replicas);
    }
    let observed = autoscaler::Observed { autoscaler, scale, pods, usage, past, now: Timestamp::now() };
    let lookups = look_up(context, executor, key, &observed).await?;
    let (actions, past) = autoscaler::reconcile_with(&observed, &lookups);
    context.term.lock().scale_history.insert(key.clone(), past);
    Ok(actions)
}

async fn look_up(
    context: &Context,
    executor: &Executor,
    key: &ObjectKey,
    observed: &autoscaler::Observed,
) -> Result<autoscaler::Lookups, kube::Error> {
    let mut lookups = autoscaler::Lookups::default();
    let (Some(spec), Ok(scale)) = (&observed.autoscaler.spec, &observed.scale) else { return Ok(lookups) };
    let catalog = context.discovery.catalog(&executor.client).await?;

    let is_rival = |other: &Arc<HorizontalPodAutoscaler>| {
        let Some(target) = other.spec.as_ref().map(|spec| &spec.scale_target_ref) else { return false };
        other.metadata.name.as_ref() != Some(&key.name)
            && target.name == scale.target.name
            && catalog.find(target.api_version.as_deref().unwrap_or_default(), &target.kind)
                == Some(&scale.target.resource)
    };
    lookups.rival = context
        .informers
        .autoscalers
        .namespace(&key.namespace)
        .into_iter()
        .find(is_rival)
        .and_then(|rival| rival.metadata.name.clone());

    let pods = scale.body["status"]["selector"].as_str().unwrap_or_default();
    let adapters = AdapterMetrics { client: &executor.client, catalog: &catalog, namespace: &key.namespace, pods };
    lookups.metrics = adapters.read(spec.metrics.as_deref().unwrap_or_default()).await;
    Ok(lookups)
}

/// The scale of a workload, or why there is none.
async fn scale(
    context: &Context,
    executor: &Executor,
    namespace: &str,
    reference: &CrossVersionObjectReference,
) -> Result<Result<Scale, String>, kube::Error> {
    let catalog = context.discovery.catalog(&executor.client).await?;
    let version = reference.api_version.as_deref().unwrap_or_default();
    let Some(resource) = catalog.find(version, &reference.kind).cloned() else {
        return Ok(Err(format!("no matches for kind {:?} in version {version:?}", reference.kind)));
    };
    let path = resource.path(Some(namespace), Some(&reference.name), Some("scale"));
    let request = Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
    match executor.client.request::<Value>(request).await {
        Ok(body) => {
            let target = Target { resource, namespace: Some(namespace.to_owned()), name: reference.name.clone() };
            Ok(Ok(Scale { target, body }))
        }
        Err(error) if failure::is_not_found(&error) => Ok(Err(error.to_string())),
        Err(error) => Err(error),
    }
}
