//! A reconcile reads what concerns it: a change costs as much beside 40 other objects as beside 4.
//!
//! Where a controller must read a whole collection, its case is crowded with other kinds, and a comment says why.

mod case;
mod cluster;
mod credentials;
mod network;
mod nodes;
mod objects;
mod storage;
mod workloads;

use std::collections::BTreeSet;

use crate::controllers::ALL_CONTROLLERS;

/// The controllers that cannot have a case, each with the reason.
const WITHOUT_CASE: &[(&str, &str)] = &[];

#[test]
fn every_controller_has_a_case_or_a_reason() {
    let cases = [
        cluster::cases(),
        credentials::cases(),
        network::cases(),
        nodes::cases(),
        storage::cases(),
        workloads::cases(),
    ];
    let mut covered: BTreeSet<&str> = cases.iter().flatten().filter_map(case::Case::reconciler).collect();

    for &(controller, reason) in WITHOUT_CASE {
        assert!(!reason.is_empty(), "{controller} needs a reason");
        assert!(covered.insert(controller), "{controller} has a case; remove it from WITHOUT_CASE");
    }

    for controller in ALL_CONTROLLERS {
        assert!(covered.remove(controller.name), "{} needs a case, or a reason in WITHOUT_CASE", controller.name);
    }
    assert!(covered.is_empty(), "not registered: {covered:?}");
}
