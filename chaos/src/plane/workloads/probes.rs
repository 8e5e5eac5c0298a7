//! How long the control loops take: a pod to be placed and to run, a Deployment's change to be seen by its controller.

use std::{sync::Arc, time::Duration};

use serde_json::{Value, json};
use tokio::task::JoinSet;
use xebec_chaos_core::history::{Action, Answer, Event, Facts};

use super::{WorkloadContext, bindings::pod, deployments::deployment, message, told};
use crate::{
    api::{ApiClient, Outcome},
    run::Recorder,
    workloads::Client,
};

/// Between two things to do: the resolution of the figures. Pods come as slowly as the stage's pace has it.
const PERIOD: Duration = Duration::from_millis(250);
/// Pods that are awaited at the same time; more are not begun.
const AWAITED_MAX: usize = 60;

/// Pods of the Deployment whose changes are awaited: enough for every worker host to have some, which are missed when it is lost.
const REPLICAS: u32 = 4;

/// Pods to be scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pods {
    /// They run, at the stage's pace.
    Run,
    /// No node fits them. Scheduling them starts no container, so they can be created as often as the measurement needs.
    SuitNoNode,
}

/// Two clients give the scheduler something to do, the third the controllers.
pub async fn run(client: Client<ApiClient>, stage: Arc<WorkloadContext>) {
    match client.index {
        0 => schedule(client, stage, Pods::Run).await,
        1 => reconcile(client, stage).await,
        _ if stage.pace > 1 => schedule(client, stage, Pods::SuitNoNode).await,
        // Real ones come as often.
        _ => {}
    }
}

/// Records how long something takes; whether it happened before the run's end.
async fn wait(
    recorder: &Recorder,
    stage: &WorkloadContext,
    task: &str,
    object: &str,
    holds: impl Fn(&Facts) -> bool,
) -> bool {
    let process = recorder.new_process();
    let op = Action::Await { task: task.to_owned(), object: object.to_owned() };
    recorder.record(&Event::Invoke { time: recorder.now(), process, op });

    let done = tokio::select! {
        () = stage.world.until(object, holds) => true,
        () = stage.deadline.cancelled() => false,
    };

    let time = recorder.now();
    let event = if done {
        Event::Ok { time, process, result: Answer::default() }
    } else {
        Event::Fail { time, process, error: "not done when the run ended".to_owned() }
    };
    recorder.record(&event);
    done
}

async fn schedule(mut client: Client<ApiClient>, stage: Arc<WorkloadContext>, pods: Pods) {
    let mut awaited = JoinSet::new();
    let (prefix, period) = match pods {
        Pods::Run => ("p", PERIOD * stage.pace),
        Pods::SuitNoNode => ("n", PERIOD),
    };

    for number in 0_u64.. {
        client.rest(period).await;
        while awaited.try_join_next().is_some() {}
        if !client.goes_on() {
            break;
        }
        if awaited.len() >= AWAITED_MAX {
            continue;
        }

        let name = format!("{prefix}{number}");
        let api = client.at();
        let collection = stage.collection("pods");
        let mut body = pod(&name, &stage.image, None);
        if pods == Pods::SuitNoNode {
            body["spec"]["nodeSelector"] = json!({"chaos": "nowhere"});
        }

        let object = stage.object("pods", &name);
        let work = async move { Ok(told(api.create(&collection, &body).await)?.0) };
        if client.perform(Action::Create { object: object.clone() }, work).await.is_none() {
            continue;
        }

        let stage = Arc::clone(&stage);
        let recorder = Arc::clone(&client.recorder);
        let api = client.at();
        awaited.spawn(async move {
            let judged = |facts: &Facts| !facts.node.is_empty() || facts.unschedulable;
            let runs = |facts: &Facts| facts.phase == "Running";
            if wait(&recorder, &stage, "scheduled", &object, judged).await && pods == Pods::Run {
                wait(&recorder, &stage, "running", &object, runs).await;
            }
            remove(&recorder, &stage, &api, &name, object).await;
        });
    }

    while awaited.join_next().await.is_some() {}
}

/// Deletes a probe's pod, retrying until the outcome is known or the run ends.
async fn remove(recorder: &Recorder, stage: &WorkloadContext, api: &ApiClient, name: &str, object: String) {
    let process = recorder.new_process();
    recorder.record(&Event::Invoke { time: recorder.now(), process, op: Action::Remove { object } });

    let refusal = loop {
        match api.delete(&stage.path("pods", name)).await {
            Outcome::Unknown(_) | Outcome::Refused(0 | 429, _) => tokio::select! {
                () = tokio::time::sleep(PERIOD) => {}
                () = stage.deadline.cancelled() => return,
            },
            // 404: an earlier attempt succeeded.
            Outcome::Done(_) | Outcome::Refused(404, _) => break None,
            Outcome::Refused(code, status) => break Some(format!("{code} {}", message(&status))),
        }
    };

    let time = recorder.now();
    recorder.record(&match refusal {
        None => Event::Ok { time, process, result: Answer::default() },
        Some(error) => Event::Fail { time, process, error },
    });
}

/// One change at a time. The controller's status write conflicts with every later change, as upstream, so changes that follow
/// each other faster than a write takes would keep it from ever being stored.
async fn reconcile(mut client: Client<ApiClient>, stage: Arc<WorkloadContext>) {
    let name = "probe";
    let object = stage.object("deployments", name);
    let mut created = false;

    for number in 0_u64.. {
        client.rest(PERIOD).await;
        if !client.goes_on() {
            break;
        }

        let api = client.at();
        let collection = stage.collection("deployments");
        let path = stage.path("deployments", name);
        let generation = Arc::new(std::sync::atomic::AtomicU64::new(0));
        let place = Arc::clone(&generation);
        let body = deployment(name, &stage.image, REPLICAS);
        let change = json!({"spec": {"progressDeadlineSeconds": 600 + number % 2}});
        let action = if created {
            Action::Update { object: object.clone(), based_on: None }
        } else {
            Action::Create { object: object.clone() }
        };

        let work = async move {
            let outcome = if created { api.patch(&path, &change).await } else { api.create(&collection, &body).await };
            let (answer, object) = told(outcome)?;
            let made = object.pointer("/metadata/generation").and_then(Value::as_u64).unwrap_or(0);
            place.store(made, std::sync::atomic::Ordering::Relaxed);
            Ok(answer)
        };
        if client.perform(action, work).await.is_none() {
            // Perhaps it was made after all.
            created |= stage.world.object(&object).is_some();
            continue;
        }
        created = true;

        let wanted = generation.load(std::sync::atomic::Ordering::Relaxed);
        let seen = |facts: &Facts| facts.generations.is_some_and(|(_, observed)| observed >= wanted);
        wait(&client.recorder, &stage, "reconciled", &object, seen).await;
    }
}
