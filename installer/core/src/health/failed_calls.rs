//! What follows from the calls of API servers to kubelets and to conversion webhooks.

use std::collections::BTreeMap;

use super::{
    Check, Finding,
    finding::{bounded, printable},
    servers::{FailedCalls, Servers},
};
use crate::names::listed;

/// By what is called, and then by master.
type Failing<'a> = BTreeMap<&'a String, BTreeMap<&'a String, &'a FailedCalls>>;

/// A master that fails at several nodes and reaches no other is named itself. Otherwise each node is.
pub(super) fn of_kubelets(servers: &Servers) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut by_node = Failing::new();
    for (master, server) in servers {
        let kubelets = &server.self_check.kubelets;
        if kubelets.reaches_others || kubelets.unreachable.len() < 2 {
            for (node, calls) in &kubelets.unreachable {
                by_node.entry(node).or_default().insert(master, calls);
            }
        } else if let Some(first) = earliest(kubelets.unreachable.values()) {
            let message = format!(
                "{master} can call no kubelet ({}), so logs, exec and webhooks fail there: check its routes to port 10250, and run \
                 `xebec certs check` there.",
                printable(&first.error)
            );
            findings.push(Finding::warning(Check::Kubelets, message).of(master).since(Some(first.since)));
        }
    }

    let of_nodes = describe_each(&by_node, Check::Kubelets, |node, masters, error| {
        format!(
            "The node {node} is ready, but calls from {masters} to its kubelet fail ({error}), and so do its pods' logs and exec: check \
             its firewall for port 10250, and its serving certificate."
        )
    });
    findings.extend(bounded(of_nodes, |rest| {
        format!("{rest} more kubelets cannot be called: run `xebec status -o json` for their names.")
    }));
    findings
}

pub(super) fn of_conversions(servers: &Servers) -> Vec<Finding> {
    let mut by_definition = Failing::new();
    for (master, server) in servers {
        for (definition, calls) in &server.self_check.failing_conversions {
            by_definition.entry(definition).or_default().insert(master, calls);
        }
    }

    let findings = describe_each(&by_definition, Check::Webhooks, |definition, masters, error| {
        format!(
            "The CRD {definition} is not served in all its versions, since calls from {masters} to its conversion webhook fail ({error}): \
             repair that. `kubectl get crd {definition} -o yaml` shows it in spec.conversion."
        )
    });
    bounded(findings, |rest| {
        format!("{rest} more conversion webhooks fail: run `xebec status -o json` for their CRDs.")
    })
}

/// `describe` gets what is called, the masters that call it, and the first error.
fn describe_each(failing: &Failing<'_>, check: Check, describe: impl Fn(&str, &str, &str) -> String) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, by_master) in failing {
        let Some(first) = earliest(by_master.values().copied()) else { continue };
        let message = describe(&printable(name), &listed(by_master.keys().copied()), &printable(&first.error));
        findings.push(Finding::warning(check, message).of(*name).since(Some(first.since)));
    }
    findings
}

fn earliest<'a>(calls: impl Iterator<Item = &'a FailedCalls>) -> Option<&'a FailedCalls> {
    calls.min_by_key(|calls| calls.since)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::health::servers::Server;

    fn failing(names: &[&str]) -> Value {
        names.iter().map(|name| (*name, json!({"since": "1970-01-01T00:00:00Z", "error": "timed out"}))).collect()
    }

    /// The masters are m1, m2 and so on.
    fn servers(self_checks: impl IntoIterator<Item = Value>) -> Servers {
        let server = |response| Server { self_check: serde_json::from_value(response).unwrap(), ..Server::default() };
        (1..).map(|number| format!("m{number}")).zip(self_checks.into_iter().map(server)).collect()
    }

    fn blamed(masters: &[(&[&str], bool)]) -> Vec<String> {
        let self_check = |(nodes, reaches_others): &(&[&str], bool)| json!({"kubelets": {"unreachable": failing(nodes), "reachesOthers": reaches_others}});
        of_kubelets(&servers(masters.iter().map(self_check))).into_iter().flat_map(|finding| finding.subjects).collect()
    }

    #[test]
    fn a_master_is_blamed_only_if_it_reaches_no_kubelet_of_several() {
        assert_eq!(blamed(&[(&["n2"], true), (&["n2"], true)]), ["n2"]);
        assert_eq!(blamed(&[(&["n1", "n2"], true)]), ["n1", "n2"]);
        assert_eq!(blamed(&[(&["n1"], false)]), ["n1"], "the only node");
        assert_eq!(blamed(&[(&[], false), (&["n1", "n2"], false)]), ["m2"]);
    }

    #[test]
    fn a_conversion_webhook_is_named_once_by_its_crd() {
        let self_check = json!({"failingConversions": failing(&["orders.example.com"])});

        let [finding] = &of_conversions(&servers([self_check.clone(), json!({}), self_check]))[..] else {
            panic!("expected one")
        };

        assert_eq!(finding.subjects, ["orders.example.com"]);
        assert!(finding.message.contains("calls from m1, m3 to its conversion webhook fail (timed out)"), "{finding}");
    }
}
