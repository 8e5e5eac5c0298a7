use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::{FutureExt, StreamExt, stream};
use http::Request;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{CrossVersionObjectReference, HorizontalPodAutoscaler};
use serde_json::{Value, json};
use xebec_api::selector::{LabelSelector, Operator};
use xebec_client::ObjectKey;
use xebec_controllers_core::{
    Action, Failure, Target,
    autoscaler::{self, Scale},
    meta,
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

/// Scales the targets of HorizontalPodAutoscalers by their metrics.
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
    decide: Decide::LiveWithFailure(|context, executor, key, failure| look(context, executor, key, failure).boxed()),
    concurrent: true,
};

async fn look(
    context: &Context,
    executor: &Executor,
    key: &ObjectKey,
    failure: Option<Failure>,
) -> Result<Vec<Action>, kube::Error> {
    let Some(autoscaler) = context.informers.autoscalers.get(key) else {
        context.term.lock().scale_history.remove(key);
        return Ok(Vec::new());
    };

    let reference = autoscaler.spec.as_ref().map(|spec| spec.scale_target_ref.clone()).unwrap_or_default();
    let scale = scale(context, executor, &key.namespace, &reference).await?;

    let selector = scale.as_ref().ok().and_then(|scale| scale.body["status"]["selector"].as_str());
    let selector = selector.and_then(|text| LabelSelector::parse(text).ok()).filter(|selector| !selector.is_empty());
    let mut pods = match &selector {
        Some(selector) => context.informers.pods_with(&key.namespace, Some(&exact_labels(selector))),
        None => Vec::new(),
    };
    pods.retain(|pod| {
        let labels = serde_json::to_value(&pod.metadata.labels).unwrap_or_default();
        selector.as_ref().is_some_and(|selector| selector.matches(labels.as_object()))
    });

    let nodes: BTreeSet<String> =
        pods.iter().map(|pod| pod.node_name.clone()).filter(|node| !node.is_empty()).collect();
    let readings =
        stream::iter(nodes).map(|node| async move { context.pod_metrics.read(&executor.client, &node).await });
    let usage: BTreeMap<_, _> = readings.buffer_unordered(KUBELETS_AT_ONCE_MAX).concat().await;

    let mut past = context.term.lock().scale_history.get(key).cloned().unwrap_or_default();
    let replicas = scale.as_ref().ok().and_then(|scale| i32::try_from(scale.body["spec"]["replicas"].as_i64()?).ok());
    if let Some(replicas) = replicas
        && past == autoscaler::ScaleHistory::default()
    {
        past = autoscaler::ScaleHistory::starting_at(Timestamp::now(), replicas);
    }

    let mut observed = autoscaler::Observed {
        autoscaler,
        scale,
        pods,
        usage,
        past,
        metrics: BTreeMap::new(),
        rivals: Vec::new(),
        failure,
        now: Timestamp::now(),
    };
    look_up(context, executor, key, &mut observed).await?;

    let (actions, past) = autoscaler::reconcile(&observed);
    context.term.lock().scale_history.insert(key.clone(), past);
    Ok(actions)
}

/// Adds the rival autoscalers, and the metrics of adapters.
async fn look_up(
    context: &Context,
    executor: &Executor,
    key: &ObjectKey,
    observed: &mut autoscaler::Observed,
) -> Result<(), kube::Error> {
    let (Some(spec), Ok(scale)) = (&observed.autoscaler.spec, &observed.scale) else { return Ok(()) };
    let catalog = context.discovery.catalog(&executor.client).await?;

    let labels: Vec<Value> = observed.pods.iter().map(|pod| json!(pod.metadata.labels)).collect();
    for other in context.informers.autoscalers.namespace(&key.namespace) {
        // The other's selector is known only after its first reconcile, so its target is compared too.
        let has_same_target = other.spec.as_ref().map(|spec| &spec.scale_target_ref).is_some_and(|target| {
            let version = target.api_version.as_deref().unwrap_or_default();
            target.name == scale.target.name && catalog.find(version, &target.kind) == Some(&scale.target.resource)
        });
        let other_key = ObjectKey::of(&*other);
        let selector = context.term.lock().scale_history.get(&other_key).and_then(|past| past.selector().cloned());
        let selects = |labels: &Value| selector.as_ref().is_some_and(|selector| selector.matches(labels.as_object()));
        if other_key != *key && labels.iter().any(|labels| has_same_target || selects(labels)) {
            observed.rivals.push(meta::name(&*other).to_owned());
        }
    }

    let pods = scale.body["status"]["selector"].as_str().unwrap_or_default();
    let adapters = AdapterMetrics { client: &executor.client, catalog: &catalog, namespace: &key.namespace, pods };
    observed.metrics = adapters.read(spec.metrics.as_deref().unwrap_or_default()).await;
    Ok(())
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
        let group = version.rsplit_once('/').map_or("", |(group, _)| group);
        return Ok(Err(format!("no matches for kind {:?} in group {group:?}", reference.kind)));
    };

    let path = resource.path(Some(namespace), Some(&reference.name), Some("scale"));
    let request = Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
    match executor.client.request::<Value>(request).await {
        Ok(body) => {
            let target = Target { resource, namespace: Some(namespace.to_owned()), name: reference.name.clone() };
            Ok(Ok(Scale { target, body }))
        }
        Err(kube::Error::Api(status)) => Ok(Err(status.message.clone())),
        Err(error) => Err(error),
    }
}

/// The labels that every selected pod has.
fn exact_labels(selector: &LabelSelector) -> BTreeMap<String, String> {
    let exact = selector.requirements().iter().filter_map(|wanted| match &wanted.values[..] {
        [value] if wanted.operator == Operator::In => Some((wanted.key.clone(), value.clone())),
        _ => None,
    });
    exact.collect()
}
