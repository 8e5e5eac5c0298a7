//! The node authorizer (KEP-279, kubernetes `plugin/pkg/auth/authorizer/node`): a kubelet reads what its own pods
//! need, and nothing else. Unlike upstream's, it also lets a node read and annotate its own local volumes (ADR 0170).

use xebec_api::selector::FieldSelector;
use xebec_api::typed::csi::LOCAL_DRIVER;
use xebec_api::typed::local_volume::{DRIVER_FIELD, NODE_FIELD};

use super::attributes::{Attributes, Decision};
use super::node_graph::NodeGraph;
use super::rule::Rule;

/// Asks the node authorizer. Users that are no kubelet get no opinion, with no reason. `node_rules` are the static
/// rules of the `system:node` role ([`super::bootstrap::node_rules`]). A node may list only with a `selector` that has
/// its name in `spec.nodeName` (KEP-4601).
pub fn authorize_node_selecting(
    graph: &NodeGraph,
    node_rules: &[Rule],
    asked: &Attributes<'_>,
    selector: &FieldSelector,
) -> Decision {
    let Some(node) = asked.user.node_name() else { return Decision::NoOpinion(String::new()) };

    if asked.resource_request {
        let selects_own = selector.exact("spec.nodeName") == Some(node);
        match (asked.api_group, asked.resource) {
            ("", "pods") if asked.subresource.is_empty() && matches!(asked.verb, "get" | "list" | "watch") => {
                return read_pods(graph, node, asked, selects_own);
            }
            ("resource.k8s.io", "resourceslices") => return resource_slices(graph, node, asked, selects_own),
            ("certificates.k8s.io", "podcertificaterequests") => {
                return certificate_requests(graph, node, asked, selects_own);
            }
            ("", "secrets") => return read_needed(graph, node, asked, "secrets"),
            ("", "configmaps") => return read_needed(graph, node, asked, "configmaps"),
            ("", "persistentvolumeclaims") if asked.subresource == "status" => {
                return status_of_needed(graph, node, asked);
            }
            ("", "persistentvolumeclaims") => return get_needed(graph, node, asked, "persistentvolumeclaims"),
            ("", "persistentvolumes") => return persistent_volumes(graph, node, asked, selector),
            ("storage.k8s.io", "volumeattachments") => return get_needed(graph, node, asked, "volumeattachments"),
            ("resource.k8s.io", "resourceclaims") => return get_needed(graph, node, asked, "resourceclaims"),
            ("", "serviceaccounts") if asked.subresource == "token" => return create_token(graph, node, asked),
            ("", "serviceaccounts") => return get_needed(graph, node, asked, "serviceaccounts"),
            ("coordination.k8s.io", "leases") => return lease(node, asked),
            ("storage.k8s.io", "csinodes") => return own_csi_node(node, asked),
            ("", "nodes") if asked.subresource.is_empty() || asked.subresource == "status" => {
                return own_node(node, asked);
            }
            _ => {}
        }
    }

    if node_rules.iter().any(|rule| rule.allows(asked)) {
        Decision::Allow(String::new())
    } else {
        Decision::NoOpinion(String::new())
    }
}

fn no(reason: String) -> Decision {
    Decision::NoOpinion(reason)
}

fn yes() -> Decision {
    Decision::Allow(String::new())
}

fn read_pods(graph: &NodeGraph, node: &str, asked: &Attributes<'_>, selects_own: bool) -> Decision {
    match asked.verb {
        "list" | "watch" if selects_own => yes(),
        "list" | "watch" if asked.name.is_empty() => {
            no("can only list/watch pods with spec.nodeName field selector".into())
        }
        _ => related(graph, node, asked, "pods"),
    }
}

fn persistent_volumes(graph: &NodeGraph, node: &str, asked: &Attributes<'_>, selector: &FieldSelector) -> Decision {
    let is_own = match asked.verb {
        "list" | "watch" => {
            selector.exact(DRIVER_FIELD) == Some(LOCAL_DRIVER) && selector.exact(NODE_FIELD) == Some(node)
        }
        // NodeRestriction checks what a patch changes.
        "get" | "patch" => graph.has_local_volume(node, asked.name),
        _ => false,
    };
    if is_own && asked.subresource.is_empty() { yes() } else { get_needed(graph, node, asked, "persistentvolumes") }
}

fn resource_slices(graph: &NodeGraph, node: &str, asked: &Attributes<'_>, selects_own: bool) -> Decision {
    match asked.verb {
        _ if !asked.subresource.is_empty() => no("cannot authorize ResourceSlice subresources".into()),
        // NodeRestriction checks the new object's node.
        "create" => yes(),
        "get" | "update" | "patch" | "delete" => related(graph, node, asked, "resourceslices"),
        "list" | "watch" | "deletecollection" if selects_own => yes(),
        _ => no("can only list/watch/deletecollection resourceslices with nodeName field selector".into()),
    }
}

fn certificate_requests(graph: &NodeGraph, node: &str, asked: &Attributes<'_>, selects_own: bool) -> Decision {
    match asked.verb {
        _ if !asked.subresource.is_empty() => no("cannot authorize PodCertificateRequest subresources".into()),
        // NodeRestriction checks the new object's node and pod.
        "create" => yes(),
        "get" => related(graph, node, asked, "podcertificaterequests"),
        "list" | "watch" if selects_own => yes(),
        "list" | "watch" => no("can only list/watch podcertificaterequests with nodeName field selector".into()),
        verb => no(format!("nodes may not {verb} podcertificaterequests")),
    }
}

/// get, list and watch of one named object.
fn read_needed(graph: &NodeGraph, node: &str, asked: &Attributes<'_>, kind: &'static str) -> Decision {
    if !matches!(asked.verb, "get" | "list" | "watch") || !asked.subresource.is_empty() {
        return no("can only read resources of this type".into());
    }
    if asked.name.is_empty() {
        return no("No Object name found".into());
    }
    related(graph, node, asked, kind)
}

fn get_needed(graph: &NodeGraph, node: &str, asked: &Attributes<'_>, kind: &'static str) -> Decision {
    if asked.verb != "get" {
        return no("can only get individual resources of this type".into());
    }
    if !asked.subresource.is_empty() {
        return no("cannot get subresource".into());
    }
    related(graph, node, asked, kind)
}

fn related(graph: &NodeGraph, node: &str, asked: &Attributes<'_>, kind: &'static str) -> Decision {
    if graph.needs(node, kind, asked.namespace, asked.name) {
        return yes();
    }
    no(format!("no relationship found between node '{node}' and this object"))
}

fn status_of_needed(graph: &NodeGraph, node: &str, asked: &Attributes<'_>) -> Decision {
    if !matches!(asked.verb, "get" | "update" | "patch") {
        return no("can only get/update/patch this type".into());
    }
    related(graph, node, asked, "persistentvolumeclaims")
}

fn create_token(graph: &NodeGraph, node: &str, asked: &Attributes<'_>) -> Decision {
    if asked.verb != "create" || asked.name.is_empty() {
        return no("can only create tokens for individual service accounts".into());
    }
    related(graph, node, asked, "serviceaccounts")
}

fn lease(node: &str, asked: &Attributes<'_>) -> Decision {
    if !matches!(asked.verb, "get" | "create" | "update" | "patch" | "delete") {
        return no("can only get, create, update, patch, or delete a node lease".into());
    }
    if asked.namespace != "kube-node-lease" {
        return no("can only access leases in the \"kube-node-lease\" system namespace".into());
    }
    // A create's name is known only to admission (NodeRestriction), where it is checked.
    if asked.verb != "create" && asked.name != node {
        return no("can only access node lease with the same name as the requesting node".into());
    }
    yes()
}

fn own_csi_node(node: &str, asked: &Attributes<'_>) -> Decision {
    if !matches!(asked.verb, "get" | "create" | "update" | "patch" | "delete") {
        return no("can only get, create, update, patch, or delete a CSINode".into());
    }
    if asked.verb != "create" && asked.name != node {
        return no("can only access CSINode with the same name as the requesting node".into());
    }
    yes()
}

/// KEP-4601's selectors are followed by the name alone: a field selector on `metadata.name` arrives as the name.
fn own_node(node: &str, asked: &Attributes<'_>) -> Decision {
    match asked.verb {
        "create" if asked.subresource.is_empty() => yes(),
        "get" | "list" | "watch" | "update" | "patch" if asked.name == node => yes(),
        // The service proxy and the routes to other nodes are part of the node agent: it may read all Nodes.
        "get" | "list" | "watch" if asked.subresource.is_empty() => yes(),
        _ => no(format!("node '{node}' cannot {} this node", asked.verb)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::User;
    use serde_json::json;

    fn graph() -> NodeGraph {
        let mut graph = NodeGraph::default();
        graph.apply_pod(&json!({"metadata": {"namespace": "ns", "name": "p"}, "spec": {"nodeName": "n1", "serviceAccountName": "sa",
            "containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "s1"}}}], "envFrom": [{"configMapRef": {"name": "c1"}}]}],
            "volumes": [{"projected": {"sources": [{"configMap": {"name": "kube-root-ca.crt"}}]}},
                        {"persistentVolumeClaim": {"claimName": "claim"}}]}}));
        graph.apply_volume(
            &json!({"metadata": {"name": "pv"}, "spec": {"claimRef": {"namespace": "ns", "name": "claim"}}}),
        );
        graph
    }

    fn ask(node: &str, line: &str) -> bool {
        let user = User::new(&format!("system:node:{node}"), &["system:nodes"]);
        let mut words = line.split(' ');
        let mut next = || words.next().unwrap_or("").trim_matches('-');
        let (verb, group, resource, namespace, name) = (next(), next(), next(), next(), next());
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let asked =
            Attributes { subresource, ..Attributes::of_resource(&user, verb, group, resource, namespace, name) };
        authorize_node_selecting(&graph(), &super::super::bootstrap::node_rules(), &asked, &FieldSelector::default())
            .is_allowed()
    }

    #[test]
    fn a_node_reads_what_its_pods_need() {
        for line in [
            "get - secrets ns s1",
            "watch - configmaps ns c1",
            "get - configmaps ns kube-root-ca.crt",
            "get - persistentvolumeclaims ns claim",
            "get - persistentvolumes - pv",
            "get - serviceaccounts ns sa",
            "create - serviceaccounts/token ns sa",
        ] {
            assert!(ask("n1", line), "{line}");
            assert!(!ask("n2", line), "another node: {line}");
        }
        for line in
            ["list - secrets ns -", "update - secrets ns s1", "get - secrets ns other", "delete - configmaps ns c1"]
        {
            assert!(!ask("n1", line), "{line}");
        }
    }

    #[test]
    fn a_node_writes_itself_and_its_lease_only() {
        for (line, allowed) in [
            ("update - nodes/status - n1", true),
            ("patch - nodes - n2", false),
            ("create - nodes - -", true),
            ("delete - nodes - n1", false),
            ("update coordination.k8s.io leases kube-node-lease n1", true),
            ("update coordination.k8s.io leases kube-node-lease n2", false),
            ("get coordination.k8s.io leases kube-system kube-scheduler", false),
            ("list - pods - -", false),
            ("get - pods ns p", true),
            ("get - pods ns other", false),
            ("create certificates.k8s.io certificatesigningrequests - -", true),
            ("create - events default -", true),
        ] {
            assert_eq!(ask("n1", line), allowed, "{line}");
        }
    }

    #[test]
    fn a_node_lists_pods_and_resource_slices_of_its_own_only() {
        let user = User::new("system:node:n1", &["system:nodes"]);
        let mut graph = graph();
        for node in ["n1", "n2"] {
            graph.apply_resource_slice(&json!({"metadata": {"name": node}, "spec": {"nodeName": node}}));
        }
        for (verb, group, resource, name, selector, allowed) in [
            ("watch", "", "pods", "", "spec.nodeName=n1", true),
            ("list", "", "pods", "", "spec.nodeName=n2", false),
            ("list", "", "pods", "", "spec.nodeName!=n1", false),
            ("deletecollection", "resource.k8s.io", "resourceslices", "", "spec.nodeName=n1", true),
            ("deletecollection", "resource.k8s.io", "resourceslices", "", "", false),
            ("update", "resource.k8s.io", "resourceslices", "n1", "", true),
            ("update", "resource.k8s.io", "resourceslices", "n2", "", false),
        ] {
            let asked = Attributes::of_resource(&user, verb, group, resource, "", name);
            let fields = FieldSelector::parse(selector).expect("a selector");
            let decision = authorize_node_selecting(&graph, &super::super::bootstrap::node_rules(), &asked, &fields);
            assert_eq!(decision.is_allowed(), allowed, "{verb} {resource} {name} {selector}");
        }
    }

    #[test]
    fn a_node_lists_and_patches_only_its_own_local_volumes() {
        let user = User::new("system:node:n1", &["system:nodes"]);
        let mut graph = graph();
        for (name, driver, node) in [
            ("own", LOCAL_DRIVER, "n1"),
            ("gone", LOCAL_DRIVER, "n1"),
            ("other", LOCAL_DRIVER, "n2"),
            ("disk", "d", "n1"),
        ] {
            let csi = json!({"driver": driver, "volumeAttributes": {"node": node}});
            graph.apply_volume(&json!({"metadata": {"name": name}, "spec": {"csi": csi}}));
        }
        graph.remove_volume("gone");

        for (verb, subresource, name, selector, allowed) in [
            ("get", "", "own", "", true),
            ("patch", "", "own", "", true),
            ("patch", "status", "own", "", false),
            ("update", "", "own", "", false),
            ("delete", "", "own", "", false),
            ("patch", "", "gone", "", false),
            ("patch", "", "other", "", false),
            ("patch", "", "disk", "", false),
            ("patch", "", "pv", "", false),
            ("watch", "", "", "spec.csi.driver=local.xebec.io,spec.csi.volumeAttributes.node=n1", true),
            ("list", "", "", "spec.csi.driver=local.xebec.io,spec.csi.volumeAttributes.node=n2", false),
            ("list", "", "", "spec.csi.driver=local.xebec.io", false),
            ("list", "", "", "spec.csi.volumeAttributes.node=n1", false),
        ] {
            let asked =
                Attributes { subresource, ..Attributes::of_resource(&user, verb, "", "persistentvolumes", "", name) };
            let fields = FieldSelector::parse(selector).expect("a selector");
            let decision = authorize_node_selecting(&graph, &[], &asked, &fields);
            assert_eq!(decision.is_allowed(), allowed, "{verb} {subresource} {name} {selector}");
        }
    }

    #[test]
    fn a_node_creates_pod_certificate_requests_and_reads_its_own() {
        let user = User::new("system:node:n1", &["system:nodes"]);
        let mut graph = graph();
        for node in ["n1", "n2"] {
            let request = json!({"metadata": {"namespace": "ns", "name": node}, "spec": {"nodeName": node}});
            graph.apply_certificate_request(&request);
        }

        for (verb, name, selector, allowed) in [
            ("create", "", "", true),
            ("get", "n1", "", true),
            ("get", "n2", "", false),
            ("watch", "", "spec.nodeName=n1", true),
            ("list", "", "spec.nodeName=n2", false),
            ("list", "", "", false),
            ("delete", "n1", "", false),
        ] {
            let asked =
                Attributes::of_resource(&user, verb, "certificates.k8s.io", "podcertificaterequests", "ns", name);
            let fields = FieldSelector::parse(selector).expect("a selector");
            let decision = authorize_node_selecting(&graph, &[], &asked, &fields);
            assert_eq!(decision.is_allowed(), allowed, "{verb} {name} {selector}");
        }
    }

    #[test]
    fn a_node_reads_the_node_secrets_of_its_volumes_and_none_of_a_mirror_pod() {
        let mut graph = graph();
        graph.apply_volume(
            &json!({"metadata": {"name": "pv"}, "spec": {"claimRef": {"namespace": "ns", "name": "claim"},
            "csi": {"nodeStageSecretRef": {"namespace": "csi", "name": "stage"},
                "controllerPublishSecretRef": {"namespace": "csi", "name": "controller"}}}}),
        );
        assert!(graph.needs("n1", "secrets", "csi", "stage"));
        assert!(!graph.needs("n2", "secrets", "csi", "stage") && !graph.needs("n1", "secrets", "csi", "controller"));
        graph.apply_pod(
            &json!({"metadata": {"namespace": "ns", "name": "m", "annotations": {"kubernetes.io/config.mirror": "x"}},
            "spec": {"nodeName": "n1", "volumes": [{"secret": {"secretName": "wanted"}}]}}),
        );
        assert!(graph.runs("n1", "ns", "m") && !graph.needs("n1", "secrets", "ns", "wanted"));
    }
}
