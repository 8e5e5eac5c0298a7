//! Graphs of owners across kinds, deleted in each propagation mode.

use serde_json::json;
use xebec_apiserver_core::request::Propagation;

use super::{Builder, Step, Target, objects::object};

const KINDS: [&str; 3] = ["ConfigMap", "PodDisruptionBudget", "Pod"];
const OBJECTS: usize = 8;

fn target(number: usize) -> Target {
    Target::named(KINDS[number % KINDS.len()], &name(number))
}

/// A budget's name need not be safe in a URL.
fn name(number: usize) -> String {
    if KINDS[number % KINDS.len()] == "PodDisruptionBudget" {
        format!("Team #{number}: all?")
    } else {
        format!("object{number}")
    }
}

/// Owners have lower numbers than their dependents: where the collector breaks a cycle is a tie.
fn add_owner(builder: &mut Builder, number: usize) {
    let owner = if number == 0 { builder.any("Node") } else { target(builder.rng.below(number)) };
    // An owner that is not blocked races with its dependents.
    let blocks = builder.rng.percent(60) || !builder.has_ties;
    // A known difference: upstream overlooks a dependent that is added while its owner waits for the others.
    builder.push(Step::Own { dependent: target(number), owner, blocks, skips_waiting_owner: !builder.has_ties });
}

fn create(builder: &mut Builder, number: usize) {
    let name = name(number);
    let object = match target(number).kind() {
        "Pod" => builder.pod(&name, "web", &json!({})),
        kind => object(kind, &name, json!({})),
    };
    builder.create(object);
    add_owner(builder, number);
}

fn delete(builder: &mut Builder, number: usize) {
    let step = match builder.propagation() {
        // A known difference: upstream takes a waiting descendant for a cycle, and lets the owner go before its dependents.
        Propagation::Foreground if !builder.has_ties => Step::FirstForegroundDelete(target(number)),
        propagation => Step::Delete(target(number), propagation),
    };
    builder.push(step);
}

pub fn generate(builder: &mut Builder) {
    for number in 0..OBJECTS {
        create(builder, number);
    }

    builder.operations(|builder| {
        let number = builder.rng.below(OBJECTS);
        match builder.rng.below(14) {
            0..=2 => create(builder, number),
            3..=5 => add_owner(builder, number),
            6..=9 => delete(builder, number),
            10 => builder.patch(&target(number), json!({"metadata": {"finalizers": ["example.com/hold"]}})),
            11 => {
                let absent = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "object0", "uid": builder.scoped("absent")});
                builder.patch(&target(number), json!({"metadata": {"ownerReferences": [absent]}}));
            }
            _ => builder.patch(&target(number), json!({"metadata": {"$deleteFromPrimitiveList/finalizers": ["example.com/hold"]}})),
        }
    });
}
