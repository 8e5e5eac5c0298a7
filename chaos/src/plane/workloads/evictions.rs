//! Evictions that race for what a PodDisruptionBudget allows.

use std::{sync::Arc, time::Duration};

use rand::seq::IndexedRandom as _;
use serde_json::json;
use xebec_chaos_core::history::{Action, Answer};

use super::{WorkloadContext, deployments::deployment, establish, post};
use crate::{api::ApiClient, workloads::Client};

/// The Deployment's and the budget's name.
const NAME: &str = "evicted";
/// Pods there are, and pods that have to stay.
const REPLICAS: u32 = 5;
const LEAST: usize = 4;
/// Evictions at the same time.
const RIVALS: usize = 2;
/// Between two times.
const PAUSE: Duration = Duration::from_millis(400);

/// Evicts several pods at once, through different servers, where one at most may go.
pub async fn run(mut client: Client<ApiClient>, stage: Arc<WorkloadContext>) {
    let budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": NAME},
        "spec": {"minAvailable": LEAST, "selector": {"matchLabels": {"app": NAME}}}});
    let budgets = format!("/apis/policy/v1/namespaces/{}/poddisruptionbudgets", stage.namespace);
    let pods = deployment(NAME, &stage.image, REPLICAS);
    let is_counted = |budget: &serde_json::Value| budget.pointer("/status/observedGeneration").is_some();
    if establish(&mut client, &budgets, &budget, is_counted).await.is_none()
        || establish(&mut client, &stage.collection("deployments"), &pods, |_| true).await.is_none()
    {
        return;
    }

    let prefix = stage.object("pods", &format!("{NAME}-"));
    let limit = Action::Limit { objects: prefix.clone(), most: None, least: Some(LEAST) };
    client.perform(limit, async { Ok(Answer::default()) }).await;

    while client.goes_on() {
        client.rest(PAUSE * stage.pace).await;
        let ready = stage.world.ready_pods(&prefix);
        let mut rivals = tokio::task::JoinSet::new();
        for (number, object) in ready.sample(&mut client.rng, RIVALS).enumerate() {
            let api = if number % 2 == 0 { client.at() } else { client.other() };
            let name = object.rsplit('/').next().unwrap_or_default();
            let path = format!("{}/eviction", stage.path("pods", name));
            let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
            let recorder = Arc::clone(&client.recorder);
            let action = Action::Remove { object: object.clone() };
            rivals.spawn(async move { post(&recorder, &api, action, &path, &eviction).await });
        }

        while rivals.join_next().await.is_some() {}
        client.move_on();
    }
}
