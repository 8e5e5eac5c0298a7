//! Pods that two schedulers want to place.

use std::{sync::Arc, time::Duration};

use rand::{RngExt as _, seq::SliceRandom as _};
use serde_json::{Value, json};
use xebec_chaos_core::history::{Action, Answer};

use super::{WorkloadContext, post, told};
use crate::{api::ApiClient, workloads::Client};

/// Between pods.
const PAUSE: Duration = Duration::from_millis(300);
/// Schedulers that race for one pod.
const RIVALS: usize = 3;
/// A scheduler that does not exist, so that nobody else binds the pods.
const SCHEDULER: &str = "chaos-rivals";

/// Creates pods that no scheduler cares for, and binds each to several nodes at once: one may succeed.
pub async fn run(mut client: Client<ApiClient>, stage: Arc<WorkloadContext>) {
    for number in 0_u64.. {
        if !client.goes_on() || stage.nodes.len() < 2 {
            return;
        }
        let name = format!("b{}-{number}", client.index);
        race(&mut client, &stage, &name).await;
        client.rest(PAUSE * stage.pace).await;
    }
}

/// A pod that anybody may place.
pub(super) fn pod(name: &str, image: &str, scheduler: Option<&str>) -> Value {
    let container = json!({"name": "c", "image": image, "command": ["sleep", "86400"]});
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"chaos": "pod"}},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 0}});
    if let Some(scheduler) = scheduler {
        pod["spec"]["schedulerName"] = json!(scheduler);
    }
    pod
}

async fn race(client: &mut Client<ApiClient>, stage: &WorkloadContext, name: &str) {
    let api = client.at();
    let collection = stage.collection("pods");
    let pod = pod(name, &stage.image, Some(SCHEDULER));
    let action = Action::Create { object: stage.object("pods", name) };
    let work = async move { Ok(told(api.create(&collection, &pod).await)?.0) };
    let Some(uid) = client.perform(action, work).await.and_then(|answer| answer.uid) else { return };

    let mut nodes = stage.nodes.clone();
    nodes.shuffle(&mut client.rng);
    let mut rivals = tokio::task::JoinSet::new();
    for (number, node) in nodes.into_iter().cycle().take(RIVALS).enumerate() {
        let api = if number % 2 == 0 { client.at() } else { client.other() };
        let path = format!("{}/binding", stage.path("pods", name));
        let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name},
            "target": {"apiVersion": "v1", "kind": "Node", "name": node}});
        let action = Action::Bind { pod: format!("{}/{name}/{uid}", stage.namespace), node };
        let recorder = Arc::clone(&client.recorder);
        rivals.spawn(async move { post(&recorder, &api, action, &path, &binding).await });
    }
    while rivals.join_next().await.is_some() {}

    // Some pods stay, so that the checker can see that they never restart.
    if client.rng.random_range(0..4) > 0 {
        let api = client.at();
        let path = stage.path("pods", name);
        let work = async move { told(api.delete(&path).await).map(|_| Answer::default()) };
        client.perform(Action::Remove { object: stage.object("pods", name) }, work).await;
    }
}
