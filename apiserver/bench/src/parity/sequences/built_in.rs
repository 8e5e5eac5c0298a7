//! The life of a few objects of one built-in kind.

use serde_json::Value;
use xebec_api::meta;

use super::{
    script::{Resource, Script},
    step::Step,
};

/// Operations of a sequence. One is up to five requests.
const OPERATIONS: usize = 20;

/// `kinds` are the entries of `kinds.yaml`.
pub fn draw(script: &mut Script, kinds: &[Value]) {
    let kind = script.rng.pick(kinds);
    let entries = std::iter::once(kind).chain(meta::list_at(kind, &["otherVersions"]));
    let mut versions: Vec<Resource> = entries
        .map(|entry| Resource {
            api_version: meta::api_version(entry).to_owned(),
            kind: meta::kind(kind).to_owned(),
            plural: meta::str_at(kind, &["plural"]).to_owned(),
            is_namespaced: !meta::bool_at(kind, &["clusterScoped"]),
            has_other_versions: kind.get("otherVersions").is_some(),
            replicas_field: "replicas",
            templates: entry.clone(),
        })
        .collect();

    // Upstream keeps an autoscaler's metrics that an applier gives up if any manager uses the other version. So a sequence has
    // either one version, or no applies to the object itself.
    if versions.len() > 1 && script.rng.one_in(2) {
        versions = vec![script.rng.pick(&versions).clone()];
    }
    script.applies_to_objects = versions.len() == 1;

    let watched = script.rng.pick(&versions);
    script.steps.push(Step::Watch(script.collection(watched)));
    script.create(&versions[0], &script.name("a"));
    for _ in 0..OPERATIONS {
        let version = script.rng.pick(&versions);
        script.operate(version);
    }
    script.compare_events(&versions[0]);
}
