//! Workloads on the control plane: ordinary clients of the API. A new one is a file with a function over a [`Client`] and a
//! [`WorkloadContext`], and an entry in [`all`].

mod bindings;
mod data_path;
mod deployments;
mod evictions;
mod extreme;
mod leadership;
mod objects;
mod probes;
mod quotas;
mod registers;
mod services;
mod undo;

use std::{pin::Pin, sync::Arc, time::Duration};

use serde_json::Value;
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::history::{Action, Answer, Event};

pub(crate) use registers::write_register;

use super::{InformerCaches, Kind, facts::revision};
use crate::{
    api::{ApiClient, Outcome},
    etcd::Failure,
    run::Recorder,
    workloads::Client,
};

/// Between tries to make what a workload needs.
const ESTABLISH_PAUSE: Duration = Duration::from_millis(200);

/// What all clients of a run share.
#[derive(Debug)]
pub struct WorkloadContext {
    /// The namespace of the run's objects.
    pub namespace: String,
    /// What the informers hold.
    pub world: Arc<InformerCaches>,
    /// Nodes that pods can be bound to.
    pub nodes: Vec<String>,
    /// An image that every node has; hollow nodes take any.
    pub image: String,
    /// The network namespace of a node whose Services can be reached, if its containers are real.
    pub node_network: Option<String>,
    /// How many times as long clients rest between things that make containers.
    pub pace: u32,
    /// Cancelled when whatever is still awaited counts as not done.
    pub deadline: CancellationToken,
}

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A kind of workload.
pub struct PlaneWorkload {
    /// As in `--workload`.
    pub name: &'static str,
    /// In one line.
    pub about: &'static str,
    /// Clients at the same time.
    pub clients: u32,
    /// Whether its answers tell how long things take: then `--rate` leaves it alone.
    pub measures: bool,
    /// What each does.
    pub work: fn(Client<ApiClient>, Arc<WorkloadContext>) -> Work,
}

/// The workloads that are harmless to any cluster.
pub const PLANE_WORKLOADS: [PlaneWorkload; 10] = [
    PlaneWorkload {
        name: "api-register",
        about: "ConfigMaps as registers: reads, writes, compare-and-sets by resourceVersion",
        clients: 5,
        measures: false,
        work: |client, stage| Box::pin(registers::run(client, stage)),
    },
    PlaneWorkload {
        name: "objects",
        about: "object lifecycles, with finalizers and owners",
        clients: 4,
        measures: false,
        work: |client, stage| Box::pin(objects::run(client, stage)),
    },
    PlaneWorkload {
        name: "leadership",
        about: "leaders that keep sending fenced writes after they are deposed",
        clients: 3,
        measures: false,
        work: |client, stage| Box::pin(leadership::run(client, stage)),
    },
    PlaneWorkload {
        name: "bindings",
        about: "schedulers that race to bind the same pod",
        clients: 2,
        measures: false,
        work: |client, stage| Box::pin(bindings::run(client, stage)),
    },
    PlaneWorkload {
        name: "services",
        about: "Services that race for addresses and node ports",
        clients: 3,
        measures: false,
        work: |client, stage| Box::pin(services::run(client, stage)),
    },
    PlaneWorkload {
        name: "deployments",
        about: "Deployments that are scaled and replaced",
        clients: 2,
        measures: false,
        work: |client, stage| Box::pin(deployments::run(client, stage)),
    },
    PlaneWorkload {
        name: "quotas",
        about: "objects that race for the rest of a quota",
        clients: 3,
        measures: false,
        work: |client, stage| Box::pin(quotas::run(client, stage)),
    },
    PlaneWorkload {
        name: "evictions",
        about: "evictions that race for what a disruption budget allows",
        clients: 1,
        measures: false,
        work: |client, stage| Box::pin(evictions::run(client, stage)),
    },
    PlaneWorkload {
        name: "data-path",
        about: "requests to a Service of real containers, from a node",
        clients: 1,
        measures: true,
        work: |client, stage| Box::pin(data_path::run(client, stage)),
    },
    PlaneWorkload {
        name: "loops",
        about: "latency of the scheduler and the controllers",
        clients: 3,
        measures: true,
        work: |client, stage| Box::pin(probes::run(client, stage)),
    },
];

/// Could take down a cluster that is not ours, so there it runs only if it is named.
static EXTREME_OBJECTS: PlaneWorkload = PlaneWorkload {
    name: "extreme-objects",
    about: "valid objects with extreme values, from the editor of another namespace",
    clients: 1,
    measures: false,
    work: |client, stage| Box::pin(extreme::run(client, stage)),
};

/// Needs a journal, which earlier releases lack, so it runs only if it is named.
static UNDO: PlaneWorkload = PlaneWorkload {
    name: xebec_chaos_core::checks::undo::WORKLOAD,
    about: "wrong writes among right ones, and their undo; only if it is named",
    clients: 3,
    measures: false,
    work: |client, stage| Box::pin(undo::run(client, stage)),
};

/// The workloads of a cluster of our own, unless others are named.
pub(crate) fn defaults() -> impl Iterator<Item = &'static PlaneWorkload> {
    PLANE_WORKLOADS.iter().chain([&EXTREME_OBJECTS])
}

/// Every workload there is.
pub(crate) fn all() -> impl Iterator<Item = &'static PlaneWorkload> {
    defaults().chain([&UNDO])
}

/// The workload of a name.
pub fn find(name: &str) -> Option<&'static PlaneWorkload> {
    all().find(|workload| workload.name == name)
}

impl WorkloadContext {
    /// The path of a collection in the run's namespace.
    fn collection(&self, resource: &str) -> String {
        Kind::of(resource).collection(&self.namespace)
    }

    /// An object's path.
    fn path(&self, resource: &str, name: &str) -> String {
        format!("{}/{name}", self.collection(resource))
    }

    /// An object's name in the history.
    fn object(&self, resource: &str, name: &str) -> String {
        format!("{}{name}", Kind::of(resource).prefix(&self.namespace))
    }
}

/// Converts an outcome to its history form.
fn told(outcome: Outcome) -> Result<(Answer, Value), Failure> {
    match outcome {
        Outcome::Done(object) => {
            let uid = object.pointer("/metadata/uid").and_then(Value::as_str).map(str::to_owned);
            Ok((Answer { revision: revision(&object), uid, ..Answer::default() }, object))
        }
        Outcome::Refused(code, status) => Err(Failure::Refused(format!("{code} {}", message(&status)))),
        Outcome::Unknown(why) => Err(Failure::Unknown(why)),
    }
}

/// Posts an object as a client of its own, and records what became of it.
async fn post(recorder: &Recorder, api: &ApiClient, op: Action, path: &str, object: &Value) {
    let process = recorder.new_process();
    recorder.record(&Event::Invoke { time: recorder.now(), process, op });
    let outcome = told(api.create(path, object).await);
    let time = recorder.now();
    recorder.record(&match outcome {
        Ok(_) => Event::Ok { time, process, result: Answer::default() },
        Err(Failure::Refused(error)) => Event::Fail { time, process, error },
        Err(Failure::Unknown(error)) => Event::Info { time, process, error },
    });
}

/// Creates an object with retries, and returns it once `is_wanted` holds. `None` if the run ends first.
async fn establish(
    client: &mut Client<ApiClient>,
    collection: &str,
    object: &Value,
    is_wanted: fn(&Value) -> bool,
) -> Option<Value> {
    let path = format!("{collection}/{}", object["metadata"]["name"].as_str()?);
    while client.goes_on() {
        let api = client.at();
        // An attempt whose answer was lost may have made it.
        told(api.create(collection, object).await).ok();
        if let Ok((_, found)) = told(api.get(&path).await)
            && is_wanted(&found)
        {
            return Some(found);
        }

        client.move_on();
        client.rest(ESTABLISH_PAUSE).await;
    }
    None
}

/// Deletes at once, outside the history. Tries one server after the other, until the run's deadline.
async fn remove(client: &mut Client<ApiClient>, stage: &WorkloadContext, path: &str) {
    let path = format!("{path}?gracePeriodSeconds=0&propagationPolicy=Background");
    while !stage.deadline.is_cancelled() {
        if let Outcome::Done(_) | Outcome::Refused(404, _) = client.at().delete(&path).await {
            return;
        }
        client.move_on();
        tokio::time::sleep(ESTABLISH_PAUSE).await;
    }
}

fn message(status: &Value) -> &str {
    status["reason"].as_str().or(status["message"].as_str()).unwrap_or_default()
}
