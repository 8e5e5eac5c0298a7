//! Fields that field selectors may name, by kind (kubernetes `pkg/registry/*/strategy.go`, `ToSelectableFields`).

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::Value;
use xebec_api::meta;
use xebec_api::selector::FieldSelector;
use xebec_api::typed::local_volume;

/// Dotted paths selectable for a kind, besides `metadata.name` and `metadata.namespace`.
pub fn selectable(group: &str, kind: &str) -> &'static [&'static str] {
    match (group, kind) {
        ("", "Pod") => &[
            "spec.nodeName",
            "spec.host",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "spec.hostNetwork",
            "status.phase",
            "status.podIP",
            "status.podIPs",
            "status.nominatedNodeName",
        ],
        ("", "Event") => &[
            "involvedObject.kind",
            "involvedObject.namespace",
            "involvedObject.name",
            "involvedObject.uid",
            "involvedObject.apiVersion",
            "involvedObject.resourceVersion",
            "involvedObject.fieldPath",
            "reason",
            "reportingComponent",
            "source",
            "type",
        ],
        ("events.k8s.io", "Event") => &[
            "regarding.kind",
            "regarding.namespace",
            "regarding.name",
            "regarding.uid",
            "regarding.apiVersion",
            "regarding.resourceVersion",
            "regarding.fieldPath",
            "reason",
            "reportingController",
            "type",
        ],
        ("", "Secret") => &["type"],
        ("", "Node") => &["spec.unschedulable"],
        ("", "Namespace") => &["status.phase"],
        ("", "Service") => &["spec.clusterIP", "spec.type"],
        // Not upstream's: a node lists its local volumes by them.
        ("", "PersistentVolume") => &[local_volume::DRIVER_FIELD, local_volume::NODE_FIELD],
        ("", "ReplicationController") => &["status.replicas"],
        ("batch", "Job") => &["status.successful"],
        ("certificates.k8s.io", "CertificateSigningRequest") => &["spec.signerName"],
        ("certificates.k8s.io", "ClusterTrustBundle") => &["spec.signerName"],
        ("certificates.k8s.io", "PodCertificateRequest") => &["spec.signerName", "spec.podName", "spec.nodeName"],
        ("resource.k8s.io", "ResourceSlice") => &["spec.nodeName", "spec.driver", "spec.pool.name"],
        _ => &[],
    }
}

/// Everything a stored object may be selected by. Events are one object with two sets of names, whichever of the two
/// groups asks first.
pub fn of_stored(group: &str, kind: &str, object: &Value) -> BTreeMap<String, String> {
    let other = match (group, kind) {
        ("", "Event") => selectable("events.k8s.io", kind),
        ("events.k8s.io", "Event") => selectable("", kind),
        _ => &[],
    };
    let names = ["metadata.name", "metadata.namespace"].iter().chain(selectable(group, kind)).chain(other);
    names.map(|name| ((*name).to_owned(), value(object, name).into_owned())).collect()
}

/// A field's value as selectors compare it: absent is `""`, booleans and numbers print.
pub fn value<'a>(object: &'a Value, field: &str) -> Cow<'a, str> {
    let group = meta::api_version(object).rsplit_once('/').map_or("", |(group, _)| group);
    let path: Vec<&str> = match field {
        // A custom resource's fields are their own paths.
        _ if group.contains('.') && group != "events.k8s.io" => field.split('.').collect(),
        "status.successful" => vec!["status", "succeeded"],
        "spec.host" => vec!["spec", "nodeName"],
        "source" => vec!["source", "component"],
        // Events are stored with the names of the core group.
        "reportingController" => vec!["reportingComponent"],
        _ => match field.strip_prefix("regarding.") {
            Some(rest) => vec!["involvedObject", rest],
            None => field.split('.').collect(),
        },
    };

    let found = match meta::get(object, &path) {
        // A field path of core events may name the source by either of its two fields.
        None if field == "source" => meta::get(object, &["reportingComponent"]),
        found => found,
    };

    match found {
        Some(Value::String(text)) => Cow::Borrowed(text),
        Some(Value::Bool(flag)) => Cow::Owned(flag.to_string()),
        Some(Value::Number(number)) => Cow::Owned(number.to_string()),
        Some(Value::Array(items)) => {
            let ips = items.iter().map(|item| meta::str_at(item, &["ip"]));
            Cow::Owned(ips.collect::<Vec<_>>().join(","))
        }
        _ => Cow::Borrowed(match field {
            "spec.unschedulable" | "spec.hostNetwork" => "false",
            "status.replicas" | "status.successful" => "0",
            _ => "",
        }),
    }
}

/// Checks that a selector names selectable fields only; `defined` are a custom kind's own.
///
/// # Errors
/// Upstream's text for 400.
pub fn check(
    selector: &FieldSelector,
    group: &str,
    _version: &str,
    kind: &str,
    defined: Option<&[String]>,
) -> Result<(), String> {
    let known = selectable(group, kind);
    for requirement in selector.requirements() {
        let field = requirement.field.as_str();
        // Cluster-scoped kinds with fields of their own do not know a namespace.
        let is_cluster_scoped =
            matches!(kind, "Namespace" | "Node" | "CertificateSigningRequest" | "ClusterTrustBundle" | "ResourceSlice");
        let generic =
            field == "metadata.name" || (field == "metadata.namespace" && (known.is_empty() || !is_cluster_scoped));
        if !generic && !known.contains(&field) && !defined.is_some_and(|defined| defined.iter().any(|d| d == field)) {
            let has_none_upstream = known.is_empty() || kind == "PersistentVolume";
            if has_none_upstream && defined.is_none() {
                return Err(format!(
                    "{field:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
                ));
            }
            return Err(format!("field label not supported: {field}"));
        }
    }
    Ok(())
}

/// Whether an object fits a checked selector.
pub fn matches(selector: &FieldSelector, object: &Value) -> bool {
    let values: Vec<(String, Cow<'_, str>)> =
        selector.requirements().iter().map(|r| (r.field.clone(), value(object, &r.field))).collect();
    selector.matches(|field| values.iter().find(|(name, _)| name == field).map(|(_, value)| value.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn fits(selector: &str, object: Value) -> bool {
        matches(&FieldSelector::parse(selector).expect("parses"), &object)
    }

    #[test]
    fn pods_are_selected_by_node_and_phase() {
        let pod = json!({"metadata": {"name": "a"}, "spec": {"nodeName": "n1"}, "status": {"phase": "Running", "podIPs": [{"ip": "10.0.0.1"}]}});
        assert!(fits("spec.nodeName=n1,status.phase!=Failed", pod.clone()));
        assert!(!fits("spec.nodeName=", pod.clone()));
        assert!(fits("metadata.name=a,status.podIPs=10.0.0.1", pod));
        assert!(fits("spec.unschedulable=false", json!({})));
        assert!(fits("spec.nodeName=", json!({"spec": {}})));
    }

    #[test]
    fn a_resource_slice_is_selected_by_its_pool() {
        let fields = of_stored("resource.k8s.io", "ResourceSlice", &json!({"spec": {"pool": {"name": "p"}}}));
        assert_eq!(fields["spec.pool.name"], "p");
    }

    #[test]
    fn a_custom_resources_fields_have_no_aliases() {
        let object =
            |api_version: &str| json!({"apiVersion": api_version, "spec": {"host": "own", "nodeName": "alias"}});
        assert!(fits("spec.host=alias", object("v1")) && fits("spec.host=own", object("example.com/v1")));
    }

    #[test]
    fn a_stored_event_is_selected_by_the_names_of_both_its_groups() {
        let event = json!({"involvedObject": {"name": "p"}, "reportingComponent": "kubelet", "type": "Normal"});
        for group in ["", "events.k8s.io"] {
            let fields = of_stored(group, "Event", &event);
            for (name, expected) in [
                ("involvedObject.name", "p"),
                ("regarding.name", "p"),
                ("reportingController", "kubelet"),
                ("source", "kubelet"),
                ("type", "Normal"),
            ] {
                assert_eq!(fields.get(name).map(String::as_str), Some(expected), "{group} {name}");
            }
        }
    }

    #[test]
    fn unknown_fields_are_refused() {
        let selector = FieldSelector::parse("spec.foo=1").expect("parses");
        assert_eq!(check(&selector, "", "v1", "Pod", None), Err("field label not supported: spec.foo".into()));
        assert!(check(&selector, "e.com", "v1", "W", Some(&["spec.foo".into()])).is_ok());
        assert!(check(&selector, "", "v1", "ConfigMap", None).is_err());
    }
}
