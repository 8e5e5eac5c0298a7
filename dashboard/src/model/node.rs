//! A node's health, and what its pods have requested of it.

use std::collections::HashMap;

use serde_json::Value;
use xebec_api::{meta, typed::enums::NodeConditionType};

use super::{
    health::{Health, State, condition, is_true},
    pod::PodSummary,
    text::plain,
    usage::Amounts,
};

pub fn state(node: &Value) -> State {
    let ready = condition(node, NodeConditionType::Ready.as_str());
    let conditions = meta::list_at(node, &["status", "conditions"]);
    if !is_true(ready) {
        State::new(Health::Failed, "NotReady").because(plain(&ready["message"]))
    } else if let Some(adverse) = conditions.iter().find(|condition| Health::of_condition(condition) == Health::Failed)
    {
        State::new(Health::Warning, plain(&adverse["type"])).because(plain(&adverse["message"]))
    } else if is_cordoned(node) {
        State::new(Health::Warning, "Cordoned").because("No new pods are scheduled to this node.")
    } else {
        State::new(Health::Healthy, "Ready")
    }
}

pub fn is_cordoned(node: &Value) -> bool {
    node["spec"]["unschedulable"] == true
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    pub pods: usize,
    pub requests: Amounts,
}

/// By the node's name.
pub fn loads<'a>(pods: impl Iterator<Item = &'a PodSummary>) -> HashMap<&'a str, Load> {
    let mut loads = HashMap::<&str, Load>::new();
    for pod in pods.filter(|pod| !pod.is_finished) {
        let load = loads.entry(&pod.node).or_default();
        load.pods += 1;
        load.requests += pod.requests;
    }
    loads
}
