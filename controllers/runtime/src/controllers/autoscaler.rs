//! HorizontalPodAutoscalers.
//!
//! A look that needs the kubelets takes two reconciles: the first starts a [round](crate::pod_metrics), and the second decides.

use std::{collections::BTreeMap, sync::Arc};

use futures::FutureExt;
use http::Request;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{CrossVersionObjectReference, HorizontalPodAutoscaler};
use serde_json::{Value, json};
use tokio::sync::oneshot::error::TryRecvError;
use xebec_api::selector::{LabelSelector, Operator};
use xebec_cached_pod::CachedPod;
use xebec_client::ObjectKey;
use xebec_controllers_core::{
    Action, Failure, Target,
    autoscaler::{self, Scale},
    meta, node,
};

use super::synced;
use crate::{
    adapter_metrics::{AdapterMetrics, is_usage},
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
    pod_metrics::PodsByNode,
};

/// Scales the targets of HorizontalPodAutoscalers by their metrics.
pub(crate) static AUTOSCALER: Controller = Controller {
    name: "horizontal-pod-autoscaler-controller",
    synced: synced!(autoscalers, pods, nodes),
    wake: |context, queue| {
        context.pod_metrics.wake(queue);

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
    decide: Decide::Deferrable(|context, executor, key, failure| look(context, executor, key, failure).boxed()),
    concurrent: true,
};

async fn look(
    context: &Context,
    executor: &Executor,
    key: &ObjectKey,
    failure: Option<Failure>,
) -> Result<Option<Vec<Action>>, kube::Error> {
    let round = context.term.lock().usage_rounds.remove(key);
    let Some(autoscaler) = context.informers.autoscalers.get(key) else {
        context.term.lock().scale_history.remove(key);
        return Ok(Some(Vec::new()));
    };

    let mut usage = None;
    if let Some(mut round) = round {
        match round.try_recv() {
            Ok(collected) => usage = Some(collected),
            Err(TryRecvError::Closed) => {}
            Err(TryRecvError::Empty) => {
                context.term.lock().usage_rounds.insert(key.clone(), round);
                return Ok(None);
            }
        }
    }

    let needs_usage = autoscaler.spec.iter().flat_map(|spec| spec.metrics.iter().flatten()).any(is_usage);
    let resource_api_version =
        if needs_usage { context.resource_metrics_api.installed_version(&executor.client).await? } else { None };
    let needs_round = needs_usage && resource_api_version.is_none() && usage.is_none();

    // With the last known selector, the two reconciles read the scale only once.
    let mut past = context.term.lock().scale_history.get(key).cloned().unwrap_or_default();
    if needs_round && start_round(context, executor, key, &selected_pods(context, key, past.selector())) {
        return Ok(None);
    }

    let reference = autoscaler.spec.as_ref().map(|spec| spec.scale_target_ref.clone()).unwrap_or_default();
    let scale = scale(context, executor, &key.namespace, &reference).await?;
    let selector = scale.as_ref().ok().and_then(|scale| scale.body["status"]["selector"].as_str());
    let selector = selector.and_then(|text| LabelSelector::parse(text).ok());
    let pods = selected_pods(context, key, selector.as_ref());
    if needs_round && start_round(context, executor, key, &pods) {
        return Ok(None);
    }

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
        usage: usage.unwrap_or_default(),
        past,
        metrics: BTreeMap::new(),
        rivals: Vec::new(),
        failure,
        now: Timestamp::now(),
    };
    look_up(context, executor, key, resource_api_version, &mut observed).await?;

    let (actions, past) = autoscaler::reconcile(&observed);
    context.term.lock().scale_history.insert(key.clone(), past);
    Ok(Some(actions))
}

fn selected_pods(context: &Context, key: &ObjectKey, selector: Option<&LabelSelector>) -> Vec<Arc<CachedPod>> {
    let Some(selector) = selector.filter(|selector| !selector.is_empty()) else { return Vec::new() };

    let mut pods = context.informers.pods_with(&key.namespace, Some(&exact_labels(selector)));
    pods.retain(|pod| {
        let labels = serde_json::to_value(&pod.metadata.labels).unwrap_or_default();
        selector.matches(labels.as_object())
    });
    pods
}

/// Returns whether there is a kubelet to ask. That of a node which is not ready would most likely not respond.
fn start_round(context: &Context, executor: &Executor, key: &ObjectKey, pods: &[Arc<CachedPod>]) -> bool {
    let mut by_node = PodsByNode::new();
    for pod in pods.iter().filter(|pod| pod.is_bound()) {
        by_node.entry(pod.node_name.clone()).or_default().push(meta::uid(&**pod).to_owned());
    }

    let nodes = &context.informers.nodes;
    by_node.retain(|name, _| nodes.get(&ObjectKey::cluster(name.as_str())).is_some_and(|found| node::is_ready(&found)));
    if by_node.is_empty() {
        return false;
    }

    let round = context.pod_metrics.start_round(&executor.client, key, by_node);
    context.term.lock().usage_rounds.insert(key.clone(), round);
    true
}

/// Adds the rival autoscalers, and the metrics of adapters.
async fn look_up(
    context: &Context,
    executor: &Executor,
    key: &ObjectKey,
    resource_api_version: Option<&'static str>,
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
    let adapters = AdapterMetrics {
        client: &executor.client,
        catalog: &catalog,
        namespace: &key.namespace,
        pods,
        resource_api_version,
    };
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
