//! What follows from the work that each master was given, and from what its API server knows of its own.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::Deserialize;

use super::{
    Check, Finding, failed_calls,
    finding::{bounded, printable},
    journal::{self, Journal},
    space::{self, Space},
};
use crate::names::listed;

/// The response of `/xebec.io/v1/selfcheck`. Release 0.4 has none, which is as an empty one.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SelfCheck {
    pub stale_caches: Vec<String>,
    /// By resource, the error.
    pub unfilled_caches: BTreeMap<String, String>,
    /// By resource, the error.
    pub unreadable: BTreeMap<String, String>,
    pub failing_webhooks: Vec<FailingWebhook>,
    /// By CRD.
    pub failing_conversions: BTreeMap<String, FailedCalls>,
    pub kubelets: Kubelets,
    pub space: Space,
    /// `RESOURCE/NAME` of the control loops' roles and bindings that lack something built in.
    pub incomplete_roles: Vec<String>,
    /// By node, when the certificate that it uses expires, in seconds since the epoch.
    pub expiring_nodes: BTreeMap<String, i64>,
    pub revoked_nodes: BTreeSet<String>,
    pub denied_writes: Vec<DeniedWrite>,
    /// The path of an audit log whose rotated files from an earlier release are past the retention.
    pub old_audit_logs: Option<String>,
    /// `None` if the server keeps no journal.
    pub journal: Option<Journal>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Kubelets {
    /// By node.
    pub unreachable: BTreeMap<String, FailedCalls>,
    pub reaches_others: bool,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailingWebhook {
    pub name: String,
    /// Of its configuration when the calls failed.
    pub resource_version: String,
    pub failures: FailedCalls,
}

/// A write of a controller, the scheduler or a node that admission keeps denying.
#[derive(Clone, Debug, Deserialize)]
pub struct DeniedWrite {
    pub namespace: String,
    pub resource: String,
    pub since: Timestamp,
    pub message: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct FailedCalls {
    pub since: Timestamp,
    pub error: String,
}

/// The evidence of one master whose API server is ready.
#[derive(Clone, Debug, Default)]
pub struct Server {
    pub self_check: SelfCheck,
    /// The node whose heartbeat it would not authorize.
    pub refused_node: Option<String>,
    /// Whether it has rejected a token that it should still accept.
    pub rejects_token: bool,
    /// The Kubernetes version that it serves.
    pub kubernetes: Kubernetes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Kubernetes {
    #[default]
    Unknown,
    /// A master of release 0.3, which serves only this one.
    Fixed(String),
    OfCluster(String),
}

/// By master.
pub type Servers = BTreeMap<String, Server>;

/// For the masters that failed a write while another committed one.
pub fn of_writes(errors: &BTreeMap<String, String>) -> Vec<Finding> {
    let finding = |(name, error): (&String, &String)| {
        let message = format!(
            "{name} commits no write, although another master does ({error}): check its disk, and its links on port 2380 with large \
             packets; then run `systemctl restart xebec-master` there."
        );
        Finding::failure(Check::StoreWrites, message).of(name)
    };
    errors.iter().map(finding).collect()
}

pub fn findings(servers: &Servers, now: Timestamp) -> Vec<Finding> {
    let mut findings = unreadable(servers);
    for (name, server) in servers {
        if !server.self_check.stale_caches.is_empty() {
            let message = format!(
                "{name} serves stale watches of {}, since its caches do not follow the store: run `systemctl restart xebec-master` there.",
                listed(&server.self_check.stale_caches)
            );
            findings.push(Finding::failure(Check::WatchCaches, message).of(name));
        }
        if let Some(error) = server.self_check.unfilled_caches.values().next() {
            let message = format!(
                "{name} serves no watches of {}, since it cannot fill their caches ({}): check its link to the store and its load, \
                 with `journalctl -u xebec-master` there.",
                listed(server.self_check.unfilled_caches.keys()),
                printable(error),
            );
            findings.push(Finding::failure(Check::WatchCaches, message).of(name));
        }
        if let Some(path) = &server.self_check.old_audit_logs {
            let message = format!(
                "{name} keeps rotated files of {} that an earlier release wrote, and that are past the default retention: move or \
                 delete them, or set audit-log-maxage=0 and audit-log-maxbackup=0 to keep all.",
                printable(path)
            );
            findings.push(Finding::warning(Check::Configuration, message).of(name));
        }
    }

    findings.extend(refused_credentials(servers));
    findings.extend(incomplete_roles(servers));
    findings.extend(failed_calls::of_kubelets(servers));
    findings.extend(failed_calls::of_conversions(servers));
    findings.extend(space::finding(servers));
    findings.extend(journal::findings(servers, now));
    findings.extend(expiring_nodes(servers, now));
    findings.extend(revoked_nodes(servers));
    findings.extend(outdated(servers));
    findings
}

/// One finding for the masters that fail on the same resources: a lost key is usually lost on all.
fn unreadable(servers: &Servers) -> Vec<Finding> {
    let mut by_resources = BTreeMap::<Vec<&String>, (&String, Vec<String>)>::new();
    for (name, Server { self_check: SelfCheck { unreadable, .. }, .. }) in servers {
        if let Some(error) = unreadable.values().next() {
            by_resources.entry(unreadable.keys().collect()).or_insert((error, Vec::new())).1.push(name.clone());
        }
    }

    let finding = |(resources, (error, masters)): (Vec<&String>, (&String, Vec<String>))| {
        let message = format!(
            "{} cannot read the stored {} ({}): if a key has left the encryption-provider-config, put it back and run \
             `xebec config apply`; otherwise delete or restore that object.",
            listed(&masters),
            listed(resources),
            printable(error),
        );
        Finding { subjects: masters, ..Finding::failure(Check::StoredObjects, message) }
    };
    by_resources.into_iter().map(finding).collect()
}

/// The masters share their configuration, so these concern the cluster, also while only some of them run it.
fn refused_credentials(servers: &Servers) -> Vec<Finding> {
    let masters =
        |has_it: fn(&Server) -> bool| listed(servers.iter().filter(|(_, one)| has_it(one)).map(|(name, _)| name));
    let mut findings = Vec::new();

    if let Some(node) = servers.values().find_map(|server| server.refused_node.as_ref()) {
        let message = format!(
            "The heartbeats of nodes such as {node} are forbidden on {}: put `Node` back into the authorization-mode, or run \
             `xebec config rollback`.",
            masters(|server| server.refused_node.is_some())
        );
        findings.push(Finding::failure(Check::NodeAccess, message));
    }
    if servers.values().any(|server| server.rejects_token) {
        let message = format!(
            "ServiceAccount tokens that pods still use are rejected on {}: if a setting has changed their issuer, audience or key, run \
             `xebec config rollback`. Otherwise restart the pods; kubelets replace the tokens, and this ends, within 48 minutes.",
            masters(|server| server.rejects_token)
        );
        findings.push(Finding::failure(Check::Tokens, message));
    }
    findings
}

fn incomplete_roles(servers: &Servers) -> Option<Finding> {
    let mut lists = servers.values().map(|server| &server.self_check.incomplete_roles);
    let subjects = lists.find(|list| !list.is_empty())?.clone();

    let message = format!(
        "The scheduler or a controller lacks permissions, since {} was changed or deleted: run `systemctl restart xebec-master` on one \
         master, which restores it.",
        listed(&subjects)
    );
    Some(Finding { subjects, ..Finding::warning(Check::ControlLoopAccess, message) })
}

fn expiring_nodes(servers: &Servers, now: Timestamp) -> Vec<Finding> {
    let all = servers.values().flat_map(|server| &server.self_check.expiring_nodes);
    let ends: BTreeMap<_, _> = all.filter_map(|(node, end)| Some((node, Timestamp::from_second(*end).ok()?))).collect();

    let finding = |(node, end): (&String, Timestamp)| {
        let message = format!(
            "The node {} uses a certificate that {} at {end:.0}: run `systemctl restart xebec-node` there. If it has no newer one, \
             run `xebec join` there again.",
            printable(node),
            if end <= now { "expired" } else { "expires" },
        );
        Finding::warning(Check::NodeCertificates, message).of(node).since((end <= now).then_some(end))
    };
    bounded(ends.into_iter().map(finding).collect(), |rest| {
        format!(
            "{rest} more nodes use a certificate that is about to expire: run `xebec status -o json` for their names."
        )
    })
}

fn revoked_nodes(servers: &Servers) -> Vec<Finding> {
    let nodes: BTreeSet<_> = servers.values().flat_map(|server| &server.self_check.revoked_nodes).collect();

    let finding = |node: &String| {
        let message = format!(
            "The node {} is refused, since its certificate is revoked: turn it off if it is retired, or else run `xebec join` there again.",
            printable(node)
        );
        Finding::warning(Check::NodeCertificates, message).of(node)
    };
    bounded(nodes.into_iter().map(finding).collect(), |rest| {
        format!("{rest} more nodes use a revoked certificate: run `xebec certs revoked`.")
    })
}

/// Masters of release 0.3 that run beside others at a later version.
fn outdated(servers: &Servers) -> Vec<Finding> {
    let of_cluster = |server: &'_ Server| match &server.kubernetes {
        Kubernetes::OfCluster(version) => Some(version.clone()),
        Kubernetes::Fixed(_) | Kubernetes::Unknown => None,
    };
    let versions: BTreeSet<_> = servers.values().filter_map(of_cluster).collect();

    let mut findings = Vec::new();
    for (name, server) in servers {
        if let Kubernetes::Fixed(oldest) = &server.kubernetes
            && let Some(raised) = versions.iter().find(|version| *version != oldest)
        {
            let remedy = "install the other masters' package there, and restart it";
            let message = format!("{name} serves Kubernetes {oldest} in a cluster at {raised}: {remedy}.");
            findings.push(Finding::failure(Check::Masters, message).of(name));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn with_self_check(response: Value) -> Server {
        Server { self_check: serde_json::from_value(response).unwrap(), ..Server::default() }
    }

    fn found(servers: [Server; 3]) -> Vec<Finding> {
        let servers = ["m1", "m2", "m3"].map(String::from).into_iter().zip(servers).collect();
        findings(&servers, Timestamp::from_second(100).unwrap())
    }

    #[track_caller]
    fn assert_only(servers: [Server; 3], check: Check, start: &str) {
        let findings = found(servers);
        assert!(matches!(&findings[..], [one] if one.check == check && one.message.starts_with(start)), "{findings:?}");
    }

    #[test]
    fn masters_without_evidence_cause_no_finding() {
        let old = Server { kubernetes: Kubernetes::Fixed("1.35".into()), ..Server::default() };
        let new = Server { kubernetes: Kubernetes::OfCluster("1.35".into()), ..with_self_check(json!({})) };
        assert_eq!(found([old, new, Server::default()]), []);
    }

    #[test]
    fn a_key_that_two_masters_lack_is_one_finding() {
        let keyless = with_self_check(json!({"unreadable": {"widgets.example.com": "failed to decrypt"}}));
        let expected = "m1, m3 cannot read the stored widgets.example.com (failed to decrypt)";
        assert_only([keyless.clone(), Server::default(), keyless], Check::StoredObjects, expected);
    }

    #[test]
    fn each_failure_of_one_server_names_it() {
        let current = Server { kubernetes: Kubernetes::OfCluster("1.36".into()), ..Server::default() };
        let base = Server::default;
        for (server, check, start) in [
            (with_self_check(json!({"staleCaches": ["pods"]})), Check::WatchCaches, "m2 serves stale watches of pods"),
            (
                with_self_check(json!({"unfilledCaches": {"secrets": "timed out"}})),
                Check::WatchCaches,
                "m2 serves no watches of secrets, since it cannot fill their caches (timed out)",
            ),
            (
                Server { refused_node: Some("n1".into()), ..base() },
                Check::NodeAccess,
                "The heartbeats of nodes such as n1 are forbidden on m2:",
            ),
            (
                with_self_check(json!({"incompleteRoles": ["clusterrolebindings/system:kube-scheduler"]})),
                Check::ControlLoopAccess,
                "The scheduler or a controller lacks permissions, since clusterrolebindings/system:kube-scheduler",
            ),
            (
                with_self_check(json!({"revokedNodes": ["n1"]})),
                Check::NodeCertificates,
                "The node n1 is refused, since its certificate is revoked",
            ),
            (
                Server { rejects_token: true, ..base() },
                Check::Tokens,
                "ServiceAccount tokens that pods still use are rejected on m2:",
            ),
            (
                Server { kubernetes: Kubernetes::Fixed("1.35".into()), ..base() },
                Check::Masters,
                "m2 serves Kubernetes 1.35 in a cluster at 1.36",
            ),
        ] {
            assert_only([current.clone(), server, current.clone()], check, start);
        }
    }

    #[test]
    fn a_node_is_named_once_for_the_certificate_that_it_uses() {
        for (end, expected) in [(60, "that expired at 1970-01-01T00:01:00Z"), (120, "that expires at")] {
            let server = with_self_check(json!({"expiringNodes": {"n1": end}}));
            let start = format!("The node n1 uses a certificate {expected}");
            assert_only([server.clone(), server, Server::default()], Check::NodeCertificates, &start);
        }
    }
}
