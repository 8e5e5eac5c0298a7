//! What an object of a built-in kind must be beyond its schema, in upstream's words (kubernetes
//! `pkg/apis/*/validation`).
//!
//! Formats, ranges, enums, unions and immutability are data: `api/schema/kubernetes.rules`. Rules that relate several fields
//! are functions of the modules here, which that file names. Both expect an object that is defaulted and in canonical
//! form, so that an empty optional field is an absent one.

/// Declares the functions of a module that the rules file may name.
macro_rules! checks {
    ($($name:ident),* $(,)?) => {
        pub(super) const CHECKS: &[(&str, super::Check)] = &[$((stringify!($name), $name)),*];
    };
}

mod admission_registration;
mod autoscaler;
mod certificates;
mod cluster;
mod config;
mod container;
mod container_restart;
mod crd_conversion;
mod cursor;
mod definition;
mod devices;
mod downward_api;
mod event;
mod flow_control;
mod formats;
pub mod gated;
mod ingress;
mod job;
mod job_status;
mod later_functions;
mod network;
mod pod;
mod pod_certificates;
mod pod_resize;
mod pod_update;
mod quota;
mod ratchet;
mod rbac;
mod resource_health;
mod resources;
mod rules;
mod scheduling;
mod schema;
mod security;
mod storage;
mod structural;
#[cfg(test)]
mod tests;
mod volume;
mod walk;
mod workload;

pub(crate) use admission_registration::reserved_name_problem;
pub(crate) use certificates::pem_blocks;
pub(crate) use cluster::SYSTEM_PRIORITIES;
pub use definition::{custom_resource_definition, custom_resource_definition_update};
pub(crate) use formats::RELAXED_SERVICE_NAMES;
pub(crate) use gated::{drop_unserved, lost_fields};
pub(crate) use ingress::ip_address_name;
pub use job::cron_job_name;
pub(crate) use ratchet::ratchet;

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::schema::{Type, built_in_schema};
use xebec_api::{Features, Release, meta};

use cursor::{Cursor, Report};
use rules::RuleError;

/// A rule in code.
type Check = fn(&Cursor<'_>);

fn named_check(name: &'static str) -> Result<Check, RuleError> {
    let modules = [
        admission_registration::CHECKS,
        autoscaler::CHECKS,
        certificates::CHECKS,
        cluster::CHECKS,
        config::CHECKS,
        container::CHECKS,
        container_restart::CHECKS,
        definition::CHECKS,
        devices::CHECKS,
        downward_api::CHECKS,
        event::CHECKS,
        flow_control::CHECKS,
        formats::CHECKS,
        ingress::CHECKS,
        job::CHECKS,
        job_status::CHECKS,
        later_functions::CHECKS,
        network::CHECKS,
        pod::CHECKS,
        pod_certificates::CHECKS,
        pod_resize::CHECKS,
        pod_update::CHECKS,
        quota::CHECKS,
        rbac::CHECKS,
        resource_health::CHECKS,
        resources::CHECKS,
        scheduling::CHECKS,
        security::CHECKS,
        storage::CHECKS,
        volume::CHECKS,
        workload::CHECKS,
    ];
    match modules.into_iter().flatten().filter(|(known, _)| *known == name).collect::<Vec<_>>()[..] {
        [(_, check)] => Ok(*check),
        [] => Err(RuleError::UnknownCheck(name)),
        _ => Err(RuleError::AmbiguousCheck(name)),
    }
}

/// The features of the functions that take none.
pub const OLDEST: Features = Features::of(Release::OLDEST);

/// Validates the spec of a pod in canonical form by the oldest release's rules, and names its fields from `path` on.
pub fn pod_spec_at(pod: &Value, path: &Path) -> Vec<Error> {
    run(OLDEST, pod, &Value::Null, |_, pod| pod.with(&pod.value["spec"], path.clone()).validate_as("core.v1.PodSpec"))
}

/// Runs `check` on an object by its own `apiVersion` and `kind`. A kind outside the schema has no rules.
fn run(features: Features, new: &Value, old: &Value, check: impl FnOnce(&'static Type, &Cursor<'_>)) -> Vec<Error> {
    let report = Report::new(features);
    if let Some(ty) = meta::gvk(new).ok().and_then(|gvk| built_in_schema().kind(&gvk)) {
        check(ty, &Cursor::new(new, Path::root(), old, &report));
    }
    report.into_errors()
}

/// What is wrong with an object beyond its metadata and status, in the oldest release.
pub fn object(object: &Value) -> Vec<Error> {
    object_with(OLDEST, object)
}

/// What an update of the object itself may not change, in the oldest release.
pub fn update(new: &Value, old: &Value) -> Vec<Error> {
    update_with(OLDEST, new, old)
}

/// What is wrong with an update of the status, in the oldest release.
pub fn status_update(new: &Value, old: &Value) -> Vec<Error> {
    status_update_with(OLDEST, new, old)
}

pub(crate) fn object_with(features: Features, object: &Value) -> Vec<Error> {
    run(features, object, &Value::Null, walk::walk)
}

pub(crate) fn update_with(features: Features, new: &Value, old: &Value) -> Vec<Error> {
    run(features, new, old, |ty, cursor| {
        walk::walk_immutable(ty, cursor, old);
        walk::run_checks(ty, "update", cursor);
    })
}

pub(crate) fn status_update_with(features: Features, new: &Value, old: &Value) -> Vec<Error> {
    run(features, new, old, |ty, cursor| {
        walk::walk_status(ty, cursor);
        walk::run_checks(ty, "status", cursor);
    })
}

/// What is wrong with a `create`, or with a write to the subresource of this name, besides what [`object`] finds.
pub(crate) fn operation(features: Features, name: &str, new: &Value, old: &Value) -> Vec<Error> {
    run(features, new, old, |ty, cursor| walk::run_checks(ty, name, cursor))
}

/// The value must be as it was.
fn immutable(new: &Value, old: &Value, steps: &[&str]) -> Vec<Error> {
    let report = Report::default();
    let path = steps.join(".");
    Cursor::new(new, Path::root(), old, &report).immutable(&path, &path);
    report.into_errors()
}
