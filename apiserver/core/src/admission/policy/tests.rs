use serde_json::{Value, json};
use xebec_api::GroupVersionKind;

use super::*;
use crate::cel::AccessDecisions;
use crate::registry::{ResourceDescriptor, StatusRule};

fn validating(mut spec: Value) -> Value {
    let rule = json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments", "deployments/scale"]});
    spec["matchConstraints"] = json!({"resourceRules": [rule]});
    json!({ "spec": spec })
}

fn mutating(mutation: Value) -> Value {
    json!({"spec": {"mutations": [mutation]}})
}

fn apply_configuration(expression: &str) -> Value {
    mutating(json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}))
}

fn json_patch(expression: &str) -> Value {
    mutating(json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}))
}

fn inputs(object: &Value) -> Inputs<'_> {
    Inputs { object, old_object: &Value::Null, request: &Value::Null, namespace: &Value::Null, params: &Value::Null }
}

#[test]
fn a_false_condition_decides_whatever_errors_the_others_have() {
    let evaluate = |expressions: &[&str]| {
        let conditions: Vec<Value> = expressions.iter().map(|expression| json!({ "expression": expression })).collect();
        let conditions = MatchConditions::compile(&json!({ "matchConditions": conditions }));
        conditions.evaluate(&inputs(&json!({"n": 1})), &AccessDecisions::new()).unwrap()
    };
    assert_eq!(evaluate(&["object.n == 1", "oldObject == null"]), Ok(true));
    assert_eq!(evaluate(&["object.gone", "false"]), Ok(false));
    assert_eq!(
        evaluate(&["true", "object.gone"]),
        Err("expression 'object.gone' resulted in error: no such key: gone".into())
    );
    assert!(evaluate(&["object.n"]).unwrap_err().contains("must evaluate to bool but got int"));
    assert!(evaluate(&["params.n == 1"]).unwrap_err().starts_with("compilation error"));
}

#[test]
fn expressions_are_compiled_when_a_policy_is_written() {
    let validation = |expression: &str| validating(json!({"validations": [{"expression": expression}]}));
    let variables = json!([{"name": "a", "expression": "variables.b"}, {"name": "b", "expression": "1"}]);
    let message = json!([{"expression": "true", "messageExpression": "authorizer.path('/').check('get').reason()"}]);

    for (policy, field, detail) in [
        (validation("1 +"), "spec.validations[0].expression", "Syntax error"),
        (validation("'a'"), "spec.validations[0].expression", "must evaluate to bool"),
        (validation("params.a"), "spec.validations[0].expression", "undeclared reference to 'params'"),
        (validation("request.user == ''"), "spec.validations[0].expression", "undefined field 'user'"),
        (validation(&format!("1{} > 0", "+1".repeat(20_000))), "spec.validations[0].expression", "recursion limit"),
        (validating(json!({"variables": variables})), "spec.variables[0].expression", "undeclared reference"),
        (validating(json!({"validations": message})), "spec.validations[0].messageExpression", "'authorizer'"),
        (
            validating(json!({"matchConditions": [{"name": "a", "expression": "1"}]})),
            "spec.matchConditions[0].expression",
            "bool",
        ),
        (apply_configuration("[]"), "spec.mutations[0].applyConfiguration.expression", "must evaluate to Object"),
        (json_patch("[JSONPatch{po: 'add'}]"), "spec.mutations[0].jsonPatch.expression", "undefined field 'po'"),
        (
            json!({"webhooks": [{"matchConditions": [{"expression": "x"}]}]}),
            "webhooks[0].matchConditions[0].expression",
            "'x'",
        ),
    ] {
        let errors = expression_errors(&policy);
        assert!(errors[0].field.as_str() == field && errors[0].detail.contains(detail), "{field}: {errors:?}");
    }

    assert_eq!(expression_errors(&validation("object.spec.replicas > 1 && namespaceObject.metadata.name != ''")), []);
}

#[test]
fn type_checking_names_the_kind_and_the_expression() {
    let policy =
        validating(json!({"variables": [{"name": "pod", "expression": "object.spec.template.spec"}], "validations": [
        {"expression": "variables.pod.containers.all(c, has(c.resources.limits.cpu) && c.image.startsWith('a'))"},
        {"expression": "object.spec.replicas > '1'", "messageExpression": "variables.pod.hostname + 1"}]}));
    let gvk = GroupVersionKind::new("apps", "v1", "Deployment");
    assert_eq!(type_checked_resources(&policy).len(), 1);
    let checked = type_checking(&policy, vec![KindSchema { gvk: &gvk, schema: None }; 2], None);
    let warning = "apps/v1, Kind=Deployment: ERROR: <input>:1:22: found no matching overload for '_>_' applied to \
                   '(int, string)'\n | object.spec.replicas > '1'\n | .....................^\n";
    let warnings = checked["expressionWarnings"].as_array().unwrap();
    assert_eq!(warnings[0], json!({"fieldRef": "spec.validations[1].expression", "warning": warning}));
    assert_eq!((warnings.len(), &warnings[1]["fieldRef"]), (2, &json!("spec.validations[1].messageExpression")));
}

#[test]
fn mutations_merge_by_the_schema_and_stop_at_a_failed_test() {
    let pod = json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "app", "image": "i"}]}});
    let gvk = GroupVersionKind::new("", "v1", "Pod");
    let pods = ResourceDescriptor::new(gvk.clone(), "pods", true, StatusRule::Subresource);
    let mutate = |policy: Value| {
        assert_eq!(expression_errors(&policy), []);
        let policy = Policy::compile(&policy);
        policy.patch(&policy.mutations[0], &inputs(&pod), &AccessDecisions::new()).unwrap()?.apply_to(&pods, &gvk, &pod)
    };

    let containers =
        |fields: &str| format!("Object{{spec: Object.spec{{containers: [Object.spec.containers{{{fields}}}]}}}}");
    let merged = mutate(apply_configuration(&containers("name: 'app', tty: true"))).unwrap();
    assert_eq!(merged["spec"]["containers"], json!([{"name": "app", "image": "i", "tty": true}]));

    let error = mutate(apply_configuration(&containers("name: 'app', args: ['a']"))).unwrap_err();
    assert!(error.contains("may not mutate atomic arrays, maps or structs") && error.ends_with(".args"), "{error}");

    let guarded = |name: &str, path: &str| {
        json_patch(&format!(
            "[JSONPatch{{op: 'add', path: '/spec/hostname', value: 'h'}}, \
             JSONPatch{{op: 'test', path: '/metadata/name', value: '{name}'}}, JSONPatch{{op: 'remove', path: '{path}'}}]"
        ))
    };
    assert_eq!(mutate(guarded("a", "/spec/containers")).unwrap()["spec"], json!({"hostname": "h"}));
    assert_eq!(mutate(guarded("b", "/spec/gone")), Ok(pod.clone()));
    assert!(mutate(guarded("a", "/spec/gone")).unwrap_err().starts_with("JSON Patch: "));
}
