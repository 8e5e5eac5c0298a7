//! Evictions: deletions that PodDisruptionBudgets have a say in (kubernetes `pkg/registry/core/pod/storage/eviction.go`).

use serde_json::{Value, json};
use xebec_api::selector::LabelSelector;
use xebec_api::status::Cause;
use xebec_api::typed::enums::{ConditionStatus, PodConditionType, PodPhase};
use xebec_api::{GroupResource, Status, meta};

use crate::context::RequestContext;
use crate::subresource::set_condition;

/// Evicted pods that a budget may remember before its controller has confirmed them.
const UNCONFIRMED_MAX: usize = 2_000;
/// Seconds after which a client may ask again for a budget that is not counted yet.
const COUNTING_SECONDS: u32 = 10;
const REFUSAL: &str = "Cannot evict pod as it would violate the pod's disruption budget.";

/// What an eviction needs besides the deletion.
#[derive(Clone, Debug, PartialEq)]
pub enum Permit {
    /// Nothing: no budget covers the pod, or it serves nobody any more.
    Free,
    /// That the pod still is as it was seen: one that becomes healthy meanwhile is covered by its budget again.
    WhileUnchanged,
    /// One of the disruptions that this budget allows; as it is to be stored.
    Spend(Value),
}

/// Whether the budgets of its namespace let a pod go.
///
/// # Errors
/// 429 when the budget is used up or not counted yet, 500 when several budgets select the pod.
pub fn permit(pod: &Value, budgets: &[Value], ctx: &RequestContext) -> Result<Permit, Status> {
    match PodPhase::parse(meta::str_at(pod, &["status", "phase"])) {
        Some(PodPhase::Succeeded | PodPhase::Failed) => return Ok(Permit::Free),
        _ if meta::deletion_timestamp(pod).is_some() => return Ok(Permit::Free),
        Some(PodPhase::Pending) => return Ok(Permit::WhileUnchanged),
        _ => {}
    }

    let selects = |budget: &&Value| {
        let selector = meta::get(budget, &["spec", "selector"]).unwrap_or(&Value::Null);
        LabelSelector::from_object(selector).is_ok_and(|selector| selector.matches(meta::labels(pod)))
    };
    let guarding: Vec<&Value> = budgets.iter().filter(selects).collect();
    let budget = match guarding.as_slice() {
        [] => return Ok(Permit::Free),
        [one] => *one,
        _ => {
            let why =
                "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
            return Err(Status::failure(500, "", why));
        }
    };

    let ready = meta::list_at(pod, &["status", "conditions"]).iter().any(|c| {
        PodConditionType::Ready.is(meta::str_at(c, &["type"])) && ConditionStatus::True.is(meta::str_at(c, &["status"]))
    });
    let number = |field: &str| meta::i64_at(budget, &["status", field]).unwrap_or(0);
    let always = meta::str_at(budget, &["spec", "unhealthyPodEvictionPolicy"]) == "AlwaysAllow";
    let healthy_enough = number("currentHealthy") >= number("desiredHealthy") && number("desiredHealthy") > 0;
    if !ready && (always || healthy_enough) {
        return Ok(Permit::WhileUnchanged);
    }

    spend(pod, budget, ctx).map(Permit::Spend)
}

/// The budget with one disruption less.
fn spend(pod: &Value, budget: &Value, ctx: &RequestContext) -> Result<Value, Status> {
    let name = meta::name(budget);
    let number = |field: &str| meta::i64_at(budget, &["status", field]).unwrap_or(0);
    let refuse = |seconds: u32, message: &str, detail: String| {
        let cause = Cause { reason: "DisruptionBudget".into(), message: detail, field: String::new() };
        Err(Status::too_many_requests(message, seconds).with_cause(cause))
    };

    if number("observedGeneration") < meta::generation(budget) {
        let why = format!("The disruption budget {name} is still being processed by the server.");
        return refuse(COUNTING_SECONDS, REFUSAL, why);
    }

    let forbidden = |why: &str, detail: &str| {
        let message = format!("The disruption budget {name} does not allow evicting pods currently: {detail}");
        let cause = Cause { reason: "DisruptionBudget".into(), message, field: String::new() };
        Err(Status::forbidden(&GroupResource::new("policy", "poddisruptionbudget"), name, why).with_cause(cause))
    };
    if number("disruptionsAllowed") < 0 {
        return forbidden("pdb disruptions allowed is negative", "pdb disruptions allowed is negative");
    }
    let unconfirmed = meta::get(budget, &["status", "disruptedPods"]).and_then(Value::as_object);
    if unconfirmed.is_some_and(|pods| pods.len() > UNCONFIRMED_MAX) {
        return forbidden(
            "DisruptedPods map too big - too many evictions not confirmed by PDB controller",
            "too many pending evictions not confirmed by PDB controller",
        );
    }

    if number("disruptionsAllowed") == 0 {
        return refuse(0, REFUSAL, format!("The disruption budget {name} {}", why_exhausted(budget)));
    }

    let left = number("disruptionsAllowed") - 1;
    let mut updated = budget.clone();
    meta::set(&mut updated, &["status", "disruptionsAllowed"], left.into());
    meta::set(&mut updated, &["status", "disruptedPods", meta::name(pod)], ctx.now_text().into());
    if left == 0 {
        let condition = json!({"type": "DisruptionAllowed", "status": "False", "reason": "InsufficientPods", "message": "",
            "observedGeneration": number("observedGeneration"), "lastTransitionTime": ctx.now_text()});
        set_condition(&mut updated, condition);
    }
    Ok(updated)
}

/// Why a budget allows no disruption. After a failed sync, its counts mean nothing.
fn why_exhausted(budget: &Value) -> String {
    const BLOCKS: &str = "does not allow evicting pods currently";
    let mut conditions = meta::list_at(budget, &["status", "conditions"]).iter();
    let denial = conditions.find(|one| one["type"] == "DisruptionAllowed" && one["status"] == "False");
    let [reason, message] = ["reason", "message"].map(|field| denial.map_or("", |one| meta::str_at(one, &[field])));
    let [desired, current] =
        ["desiredHealthy", "currentHealthy"].map(|field| meta::i64_at(budget, &["status", field]).unwrap_or(0));

    if reason == "SyncFailed" && !message.is_empty() {
        format!("{BLOCKS} because it failed sync: {message}")
    } else if current <= desired || message.is_empty() {
        format!("needs {desired} healthy pods and has {current} currently")
    } else {
        format!("{BLOCKS} ({reason}): {message}")
    }
}

/// The pod that says why it goes.
pub fn mark(pod: &Value, ctx: &RequestContext) -> Value {
    let mut marked = pod.clone();
    let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI",
        "message": "Eviction API: evicting", "lastTransitionTime": ctx.now_text()});
    set_condition(&mut marked, condition);
    marked
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::{User, test_context};

    fn pod(phase: &str, ready: &str) -> Value {
        json!({"metadata": {"name": "p", "labels": {"a": "b"}},
            "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]}})
    }

    fn budget(allowed: i64, healthy: i64) -> Value {
        json!({"metadata": {"name": "b", "generation": 1}, "spec": {"selector": {"matchLabels": {"a": "b"}}}, "status":
            {"observedGeneration": 1, "disruptionsAllowed": allowed, "currentHealthy": healthy, "desiredHealthy": 1}})
    }

    #[test]
    fn a_broken_budget_is_named_as_the_cause() {
        let refused = permit(&pod("Running", "True"), &[budget(-1, 2)], &test_context(User::default())).unwrap_err();

        assert_eq!((refused.code, refused.details.unwrap().causes[0].reason.as_str()), (403, "DisruptionBudget"));
    }

    #[test]
    fn budgets_are_spent_to_the_last() {
        let ctx = test_context(User::default());
        let running = pod("Running", "True");
        let Ok(Permit::Spend(spent)) = permit(&running, &[budget(1, 2)], &ctx) else { panic!("allowed") };
        assert_eq!(spent["status"]["disruptionsAllowed"], json!(0));
        assert_eq!(spent["status"]["conditions"][0]["reason"], json!("InsufficientPods"));
        let refused = permit(&running, &[spent], &ctx).expect_err("used up");
        assert_eq!((refused.code, refused.message.as_str()), (429, REFUSAL));
        let cause = &refused.details.expect("details").causes[0];
        assert_eq!(cause.message, "The disruption budget b needs 1 healthy pods and has 2 currently");
        let mut uncounted = budget(1, 2);
        uncounted["metadata"]["generation"] = json!(2);
        assert_eq!(permit(&running, &[uncounted], &ctx).expect_err("not counted").code, 429);
        assert_eq!(permit(&running, &[budget(1, 2), budget(1, 2)], &ctx).expect_err("two budgets").code, 500);
    }

    #[test]
    fn a_budget_that_failed_to_sync_says_so_in_place_of_its_counts() {
        let mut failed = budget(0, 0);
        failed["status"]["conditions"] =
            json!([{"type": "DisruptionAllowed", "status": "False", "reason": "SyncFailed", "message": "no scale"}]);

        let refused = permit(&pod("Running", "True"), &[failed], &test_context(User::default())).expect_err("blocked");

        let cause = &refused.details.expect("details").causes[0];
        assert!(cause.message.ends_with("because it failed sync: no scale"), "{}", cause.message);
    }

    #[test]
    fn pods_that_serve_nobody_go_without_a_budget() {
        let ctx = test_context(User::default());
        let ask = |pod: &Value, budget: Value| permit(pod, &[budget], &ctx);
        assert_eq!(ask(&pod("Succeeded", "False"), budget(0, 1)), Ok(Permit::Free));
        assert_eq!(ask(&pod("Pending", "False"), budget(0, 1)), Ok(Permit::WhileUnchanged));
        assert_eq!(ask(&pod("Running", "False"), budget(0, 1)), Ok(Permit::WhileUnchanged));
        assert!(ask(&pod("Running", "False"), budget(0, 0)).is_err());
        let mut always = budget(0, 0);
        always["spec"]["unhealthyPodEvictionPolicy"] = json!("AlwaysAllow");
        assert_eq!(ask(&pod("Running", "False"), always), Ok(Permit::WhileUnchanged));
        assert_eq!(permit(&pod("Running", "True"), &[], &ctx), Ok(Permit::Free));
    }
}
