//! `podFailurePolicy` and `successPolicy`: what single pods and indexes mean for the whole Job.

use k8s_openapi::api::batch::v1::{
    JobSpec, PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule,
};
use xebec_cached_pod::{CachedPod, ContainerState};

use super::indexes::Indexes;
use crate::meta;

/// What a failed pod means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PolicyAction {
    /// It counts towards the limits.
    Count,
    /// It counts for nothing.
    Ignore,
    /// Its index has failed.
    FailIndex,
    /// The Job has failed; why.
    FailJob(String),
}

/// The verdict of the first rule that matches.
pub(super) fn evaluate(policy: Option<&PodFailurePolicy>, pod: &CachedPod) -> PolicyAction {
    let rules = policy.iter().flat_map(|policy| &policy.rules).enumerate();
    let matched = rules.filter_map(|(index, rule)| Some((index, rule, cause(rule, pod)?))).next();
    let Some((index, rule, cause)) = matched else { return PolicyAction::Count };
    match rule.action.as_str() {
        "Ignore" => PolicyAction::Ignore,
        "FailIndex" => PolicyAction::FailIndex,
        "FailJob" => PolicyAction::FailJob(format!("{cause} matching FailJob rule at index {index}")),
        _ => PolicyAction::Count,
    }
}

/// The message for the exit code or condition of the pod that the rule matches, if any.
fn cause(rule: &PodFailurePolicyRule, pod: &CachedPod) -> Option<String> {
    let namespace = meta::namespace(pod);
    let name = meta::name(pod);
    let status = &pod.status;
    if let Some(wanted) = &rule.on_exit_codes {
        return status.containers.iter().chain(&status.init_containers).find_map(|container| {
            let ContainerState::Terminated { exit_code: code, .. } = container.state else { return None };
            let named = wanted.container_name.as_ref().is_none_or(|name| *name == container.name);
            let text = format!("Container {} for pod {namespace}/{name} failed with exit code {code}", container.name);
            (code != 0 && named && has_code(wanted, code)).then_some(text)
        });
    }

    let wanted = |type_: &str, status: &str| {
        rule.on_pod_conditions
            .iter()
            .flatten()
            .any(|pattern| pattern.type_ == type_ && pattern.status.as_deref().unwrap_or("True") == status)
    };
    let found = status
        .conditions
        .iter()
        .find(|condition| condition.status.is_some_and(|status| wanted(&condition.type_, status.as_str())))?;
    Some(format!("Pod {namespace}/{name} has condition {}", found.type_))
}

fn has_code(wanted: &PodFailurePolicyOnExitCodesRequirement, code: i32) -> bool {
    match wanted.operator.as_str() {
        "In" => wanted.values.contains(&code),
        "NotIn" => !wanted.values.contains(&code),
        _ => false,
    }
}

/// Which rule declares the Job successful with these indexes, if one does.
pub(super) fn success(spec: &JobSpec, succeeded: &Indexes) -> Option<String> {
    if succeeded.count() == 0 {
        return None;
    }

    let completions = spec.completions.unwrap_or(i32::MAX);
    let met = spec.success_policy.as_ref()?.rules.iter().position(|rule| {
        let wanted = rule.succeeded_indexes.as_deref().map(|text| Indexes::parse(text, completions));
        let have = wanted.as_ref().map_or(succeeded.count(), |wanted| wanted.count_shared(succeeded));
        have > 0 && rule.succeeded_count.or(wanted.map(|wanted| wanted.count())).is_some_and(|enough| have >= enough)
    })?;
    Some(format!("Matched rules at index {met}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_first_matching_rule_judges_a_failed_pod() {
        let policy = json!({ "rules": [
            { "action": "Ignore", "onPodConditions": [{ "type": "DisruptionTarget", "status": "True" }] },
            { "action": "FailIndex", "onExitCodes": { "operator": "In", "values": [3], "containerName": "side" } },
            { "action": "FailJob", "onExitCodes": { "operator": "NotIn", "values": [1] } },
        ] });
        let policy: PodFailurePolicy = serde_json::from_value(policy).unwrap();
        let judged = |container: &str, code: i32, condition: &str| {
            let pod = json!({ "metadata": { "name": "p", "namespace": "a" }, "status": {
                "conditions": [{ "type": condition, "status": "True" }],
                "containerStatuses": [{ "name": container, "image": "", "imageID": "", "ready": false, "restartCount": 0,
                    "state": { "terminated": { "exitCode": code } } }] } });
            evaluate(Some(&policy), &serde_json::from_value(pod).unwrap())
        };
        assert_eq!(judged("main", 3, "DisruptionTarget"), PolicyAction::Ignore);
        assert_eq!(judged("side", 3, "Ready"), PolicyAction::FailIndex);
        assert_eq!(judged("main", 1, "Ready"), PolicyAction::Count);
        let why = "Container main for pod a/p failed with exit code 3 matching FailJob rule at index 2";
        assert_eq!(judged("main", 3, "Ready"), PolicyAction::FailJob(why.into()));
    }

    #[test]
    fn success_needs_the_indexes_or_the_number_of_a_rule() {
        let check = |rule: serde_json::Value, succeeded: &[i32], met: bool| {
            let spec = json!({ "template": {}, "successPolicy": { "rules": [rule] } });
            let spec: JobSpec = serde_json::from_value(spec).unwrap();
            let mut indexes = Indexes::default();
            indexes.extend(succeeded.iter().copied());
            assert_eq!(success(&spec, &indexes).is_some(), met, "{succeeded:?}");
        };
        check(json!({ "succeededIndexes": "0,2" }), &[0, 1], false);
        check(json!({ "succeededIndexes": "0,2" }), &[0, 2], true);
        check(json!({ "succeededIndexes": "0-3", "succeededCount": 2 }), &[1, 3], true);
        check(json!({ "succeededCount": 2 }), &[7], false);
        check(json!({ "succeededCount": 2 }), &[7, 9], true);
    }
}
