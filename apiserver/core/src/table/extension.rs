//! Cells of admission policies, flow control, devices and storage versions.

use jiff::Timestamp;
use serde_json::{Value, json};
use xebec_api::meta;

use super::cells::{NONE, UNSET, count, group_resource, labels, name_and_creation, or_none, strings, text};
use super::detail::shortened;
use crate::age::since;

pub(super) fn cells(group: &str, kind: &str, o: &Value, name: Value, age: Value, now: Timestamp) -> Vec<Value> {
    let spec = &o["spec"];
    let texts = |holder: &Value, keys: &[&str]| keys.iter().map(|key| text(holder, &[key])).collect::<Vec<_>>();
    match (group, kind) {
        ("admissionregistration.k8s.io", "ValidatingAdmissionPolicy") => {
            vec![name, json!(count(spec, "validations")), param_kind(spec), age]
        }
        ("admissionregistration.k8s.io", "MutatingAdmissionPolicy") => {
            vec![name, json!(count(spec, "mutations")), param_kind(spec), age]
        }
        ("admissionregistration.k8s.io", _) => vec![name, text(spec, &["policyName"]), param_ref(spec), age],
        ("flowcontrol.apiserver.k8s.io", "FlowSchema") => flow_schema(o, name, age),
        ("flowcontrol.apiserver.k8s.io", _) => priority_level(spec, name, age),
        ("internal.apiserver.k8s.io", "StorageVersion") => storage_version(&o["status"], name, age),
        ("resource.k8s.io", "ResourceClaim") => vec![name, json!(claim_state(o)), age],
        ("resource.k8s.io", "ResourceSlice") => {
            vec![name, text(spec, &["nodeName"]), text(spec, &["driver"]), text(spec, &["pool", "name"]), age]
        }
        ("resource.k8s.io", "DeviceTaintRule") => {
            let added = spec["taint"]["timeAdded"].as_str().map_or_else(String::new, |time| since(Some(time), now));
            [vec![name], texts(&spec["taint"], &["key", "value", "effect"]), vec![json!(added), age]].concat()
        }
        ("resource.k8s.io", _) | (_, "Workload") => vec![name, age],
        ("storagemigration.k8s.io", _) => {
            let state = last_condition(o, &["Running", "Failed", "Succeeded"]).unwrap_or("Unknown");
            vec![name, json!(group_resource(&spec["resource"])), json!(state)]
        }
        (_, "ClusterTrustBundle") => vec![name, or_none(meta::str_at(spec, &["signerName"]))],
        (_, "PodCertificateRequest") => {
            let state = last_condition(o, &["Issued", "Denied", "Failed"]).unwrap_or("Pending");
            let names = texts(spec, &["podName", "serviceAccountName", "nodeName", "signerName"]);
            [vec![name], names, vec![json!(state), labels(&spec["unverifiedUserAnnotations"])]].concat()
        }
        (_, "LeaseCandidate") => {
            [vec![name], texts(spec, &["leaseName", "binaryVersion", "emulationVersion"]), vec![age]].concat()
        }
        _ => name_and_creation(o, name),
    }
}

/// The type of the last true condition among `types`.
fn last_condition<'a>(o: &'a Value, types: &[&str]) -> Option<&'a str> {
    let holding = meta::list_at(o, &["status", "conditions"]).iter().filter(|condition| condition["status"] == "True");
    holding.map(|condition| meta::str_at(condition, &["type"])).rfind(|found| types.contains(found))
}

fn param_kind(spec: &Value) -> Value {
    let kind = &spec["paramKind"];
    if !kind.is_object() {
        return json!(UNSET);
    }
    json!(format!("{}/{}", meta::api_version(kind), meta::kind(kind)))
}

fn param_ref(spec: &Value) -> Value {
    let reference = &spec["paramRef"];
    match (meta::str_at(reference, &["namespace"]), meta::str_at(reference, &["name"])) {
        (_, "") => json!(reference.get("selector").map_or_else(|| UNSET.to_owned(), go_selector)),
        ("", name) => json!(format!("*/{name}")),
        (namespace, name) => json!(format!("{namespace}/{name}")),
    }
}

/// A LabelSelector as its generated Go code prints it, which is what upstream's cell holds.
fn go_selector(selector: &Value) -> String {
    let labels = selector["matchLabels"].as_object().into_iter().flatten();
    let labels: String = labels.map(|(key, value)| [key, ": ", value.as_str().unwrap_or(""), ","].concat()).collect();

    let requirement = |one: &Value| {
        let key = meta::str_at(one, &["key"]);
        let operator = meta::str_at(one, &["operator"]);
        format!(
            "LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{}],}},",
            strings(&one["values"]).join(" ")
        )
    };
    let requirements: String = meta::list_at(selector, &["matchExpressions"]).iter().map(requirement).collect();

    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{{requirements}}},}}"
    )
}

fn flow_schema(o: &Value, name: Value, age: Value) -> Vec<Value> {
    let dangling =
        meta::list_at(o, &["status", "conditions"]).iter().find(|c| meta::str_at(c, &["type"]) == "Dangling");
    vec![
        name,
        or_none(meta::str_at(o, &["spec", "priorityLevelConfiguration", "name"])),
        json!(meta::i64_at(o, &["spec", "matchingPrecedence"]).unwrap_or(0)),
        or_none(meta::str_at(o, &["spec", "distinguisherMethod", "type"])),
        age,
        json!(dangling.map_or("?", |condition| meta::str_at(condition, &["status"]))),
    ]
}

fn priority_level(spec: &Value, name: Value, age: Value) -> Vec<Value> {
    let limited = &spec["limited"];
    let queuing = &limited["limitResponse"]["queuing"];
    let shown = |value: &Value| if value.is_null() { json!(NONE) } else { value.clone() };
    vec![
        name,
        text(spec, &["type"]),
        shown(&limited["nominalConcurrencyShares"]),
        shown(&queuing["queues"]),
        shown(&queuing["handSize"]),
        shown(&queuing["queueLengthLimit"]),
        age,
    ]
}

fn storage_version(status: &Value, name: Value, age: Value) -> Vec<Value> {
    let common = meta::str_at(status, &["commonEncodingVersion"]);
    let servers = meta::list_at(status, &["storageVersions"]).iter();
    let versions: Vec<String> = servers
        .map(|server| {
            format!("{}={}", meta::str_at(server, &["apiServerID"]), meta::str_at(server, &["encodingVersion"]))
        })
        .collect();
    let common = if common.is_empty() { UNSET } else { common };
    vec![name, json!(common), shortened(&versions), age]
}

fn claim_state(claim: &Value) -> String {
    let deleting = meta::deletion_timestamp(claim).is_some();
    let allocated = claim["status"].get("allocation").is_some_and(|allocation| !allocation.is_null());
    let reserved = allocated && !meta::list_at(claim, &["status", "reservedFor"]).is_empty();
    let states =
        [("deleted", deleting), ("pending", !allocated && !deleting), ("allocated", allocated), ("reserved", reserved)];
    states.iter().filter(|(_, holds)| *holds).map(|(state, _)| *state).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(group: &str, kind: &str, o: Value, expected: &[Value]) {
        assert_eq!(cells(group, kind, &o, json!("x"), json!("5s"), Timestamp::UNIX_EPOCH), expected, "{kind}");
    }

    #[test]
    fn rows_read_as_upstream() {
        let admission = "admissionregistration.k8s.io";
        let policy = json!({"spec": {"validations": [{}], "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}}});
        check(
            admission,
            "ValidatingAdmissionPolicy",
            policy,
            &[json!("x"), json!(1), json!("v1/ConfigMap"), json!("5s")],
        );

        let binding = json!({"spec": {"policyName": "p", "paramRef": {"namespace": "a", "name": "b"}}});
        check(
            admission,
            "ValidatingAdmissionPolicyBinding",
            binding,
            &[json!("x"), json!("p"), json!("a/b"), json!("5s")],
        );

        let schema = json!({"spec": {"priorityLevelConfiguration": {"name": "exempt"}, "matchingPrecedence": 2}});
        check(
            "flowcontrol.apiserver.k8s.io",
            "FlowSchema",
            schema,
            &[json!("x"), json!("exempt"), json!(2), json!(NONE), json!("5s"), json!("?")],
        );

        let claim = json!({"status": {"allocation": {}, "reservedFor": [{}]}});
        check("resource.k8s.io", "ResourceClaim", claim, &[json!("x"), json!("allocated,reserved"), json!("5s")]);
        check("resource.k8s.io", "ResourceClaim", json!({}), &[json!("x"), json!("pending"), json!("5s")]);
    }
}
