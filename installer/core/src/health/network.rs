//! What follows from the agents' self-checks.
//!
//! A failed probe does not say which end is at fault, and both ends report it. So the node with the most failed paths is named
//! first, and its paths are then explained. The same goes on with the paths that are left.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use jiff::{SignedDuration, Timestamp};

use super::{
    Check, Finding,
    finding::{LINES_MAX, bounded, printable},
};
use crate::names::listed;

/// Time in which a node that has returned, and its peers, replace what they have reported before.
const RETURN_MAX: SignedDuration = SignedDuration::from_secs(30);

/// A ready node that has published a self-check.
#[derive(Clone, Debug, Default)]
pub struct Agent {
    pub ready_since: Option<Timestamp>,
    pub responds_to_probes: bool,
    pub failures: Vec<Failure>,
}

#[derive(Clone, Debug)]
pub struct Failure {
    pub part: Part,
    pub since: Timestamp,
    pub error: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    ServiceRules,
    NetworkPolicies,
    Dns,
    Forwarding,
    Firewall,
    PodRoutes,
    /// The path to the pods of this node.
    Peer(String),
    /// The same, only for packets of the pods' MTU.
    LargePackets(String),
    /// A connection to the API server at this address.
    ApiServer(IpAddr),
}

/// By the nodes at a path's ends, in order: what one of them has reported.
type Paths<'a> = BTreeMap<(&'a String, &'a String), &'a Failure>;

/// `agents` are by node.
pub fn findings(agents: &BTreeMap<String, Agent>, now: Timestamp) -> Vec<Finding> {
    let has_settled =
        |agent: &Agent| agent.ready_since.is_none_or(|since| now.duration_since(since).abs() > RETURN_MAX);
    let settled: BTreeMap<_, _> = agents.iter().filter(|(_, agent)| has_settled(agent)).collect();

    let mut by_check = BTreeMap::<Check, Vec<Finding>>::new();
    for (node, agent) in &settled {
        for finding in agent.failures.iter().filter_map(|failure| of_own_part(node, failure)) {
            by_check.entry(finding.check).or_default().push(finding);
        }
    }

    let mut findings = blame(failed_paths(&settled));
    for (check, of_check) in by_check {
        findings.extend(bounded(of_check, |rest| {
            format!("{rest} more nodes fail the check {}: run `xebec status -o json` for their names.", check.name())
        }));
    }
    findings
}

/// `masters` has the names of those whose API servers serve the other masters, by address. The list names the others already.
pub fn of_api_servers(agents: &BTreeMap<String, Agent>, masters: &BTreeMap<IpAddr, String>) -> Vec<Finding> {
    let finding = |(address, master): (&IpAddr, &String)| {
        let failure_of =
            |agent: &Agent| agent.failures.iter().find(|failure| failure.part == Part::ApiServer(*address)).cloned();
        let failures: Vec<_> = agents.iter().filter_map(|(node, agent)| Some((node, failure_of(agent)?))).collect();
        let (_, first) = failures.iter().min_by_key(|(_, failure)| failure.since)?;

        let message = format!(
            "{master} takes no connections from the node {} ({}), so some requests of pods to the API fail: open the port to the \
             nodes on {address}.",
            listed(failures.iter().map(|(node, _)| *node)),
            printable(&first.error),
        );
        Some(Finding::warning(Check::NodeAccess, message).of(master).lasting_since(first.since))
    };
    masters.iter().filter_map(finding).collect()
}

fn of_own_part(node: &str, Failure { part, since, error }: &Failure) -> Option<Finding> {
    let log = "run `journalctl -u xebec-node` there";
    let (check, what, remedy) = match part {
        Part::ServiceRules => (Check::ServiceRules, "does not follow the Services", log),
        Part::NetworkPolicies => (Check::NetworkPolicies, "does not follow the NetworkPolicies", log),
        Part::Dns => (
            Check::Dns,
            "answers no DNS queries",
            "check its firewall for port 53, or run `systemctl restart xebec-node` there",
        ),
        Part::Forwarding => (
            Check::PodNetwork,
            "forwards no packets of its pods",
            "find what keeps turning it off there, and correct /etc/sysctl.d",
        ),
        Part::Firewall => (
            Check::PodNetwork,
            "drops the packets of its pods",
            "look for the rule with `nft list ruleset` there, and see \"Firewalls\" on the networking page",
        ),
        Part::PodRoutes => (
            Check::PodNetwork,
            "has lost the routes to its own pods",
            "keep its network manager from deleting routes, as with ManageForeignRoutes=no for systemd-networkd. Then delete those pods, \
             or reboot the node",
        ),
        Part::Peer(_) | Part::LargePackets(_) | Part::ApiServer(_) => return None,
    };

    let message = format!("The node {node} {what} since {since:.0} ({}): {remedy}.", printable(error));
    Some(Finding::warning(check, message).of(node).lasting_since(*since))
}

/// A peer that is not ready, or that does not promise a response, is silent for another reason. So is one without DNS,
/// or whose firewall is named already.
fn failed_paths<'a>(agents: &BTreeMap<&'a String, &'a Agent>) -> Paths<'a> {
    let explains_silence = |own: &Failure| matches!(own.part, Part::Dns | Part::Firewall);
    let responds = |agent: &&Agent| agent.responds_to_probes && !agent.failures.iter().any(explains_silence);

    let mut paths = Paths::new();
    for (node, agent) in agents {
        for failure in &agent.failures {
            if let Part::Peer(peer) | Part::LargePackets(peer) = &failure.part
                && agents.get(peer).is_some_and(responds)
            {
                paths.entry(((*node).min(peer), (*node).max(peer))).or_insert(failure);
            }
        }
    }
    paths
}

fn blame(mut paths: Paths<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    while findings.len() < LINES_MAX
        && let Some(node) = with_most_paths(&paths)
    {
        let (own, others): (Paths<'_>, Paths<'_>) = paths.into_iter().partition(|((a, b), _)| *a == node || *b == node);
        findings.push(of_paths(node, &own));
        paths = others;
    }

    let rest: BTreeSet<_> = paths.keys().flat_map(|(a, b)| [(*a).clone(), (*b).clone()]).collect();
    if !rest.is_empty() {
        let message =
            format!("Paths between the pods of {} more nodes fail: check the network that they share.", rest.len());
        findings.push(Finding { subjects: rest.into_iter().collect(), ..Finding::warning(Check::PodNetwork, message) });
    }
    findings
}

fn with_most_paths<'a>(paths: &Paths<'a>) -> Option<&'a String> {
    let mut counts = BTreeMap::<&String, usize>::new();
    for node in paths.keys().flat_map(|(a, b)| [*a, *b]) {
        *counts.entry(node).or_default() += 1;
    }
    counts.into_iter().min_by_key(|(_, count)| Reverse(*count)).map(|(node, _)| node)
}

fn of_paths(node: &String, paths: &Paths<'_>) -> Finding {
    let peers: Vec<_> = paths.keys().map(|(a, b)| if *a == node { *b } else { *a }).collect();
    let since = paths.values().map(|failure| failure.since).min().unwrap_or_default();
    let ends = format!("the node {node} and those of {} since {since:.0}", listed(peers.iter().copied()));

    let message = if paths.values().all(|failure| matches!(failure.part, Part::LargePackets(_))) {
        format!(
            "Large packets are lost between the pods of {ends}: compare `ip link` there with the network's MTU, or set \
             network-plugin-mtu in args.node."
        )
    } else {
        format!(
            "No packets pass between the pods of {ends}: check `ip route` and the agent's log there, and that firewalls let the pod range and \
             UDP port 8472 pass. Most clouds need VXLAN; see \"Pod network\" on the networking page."
        )
    };

    // With a single path, either end may be at fault.
    let finding = Finding::warning(Check::PodNetwork, message).of(node).lasting_since(since);
    if let [peer] = peers[..] { finding.of(peer) } else { finding }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::constant(1000, 0);

    fn agent(parts: impl IntoIterator<Item = Part>) -> Agent {
        let failure = |part| Failure { part, since: Timestamp::UNIX_EPOCH, error: "timed\nout".into() };
        Agent { ready_since: None, responds_to_probes: true, failures: parts.into_iter().map(failure).collect() }
    }

    fn missing(peers: &[&str]) -> Agent {
        agent(peers.iter().map(|peer| Part::Peer((*peer).into())))
    }

    /// The nodes are n1, n2 and so on.
    fn found(agents: impl IntoIterator<Item = Agent>) -> Vec<Finding> {
        findings(&(1..).map(|number| format!("n{number}")).zip(agents).collect(), NOW)
    }

    #[test]
    fn the_node_that_its_peers_miss_is_named_and_they_are_not() {
        let [finding] = &found([missing(&["n3"]), missing(&["n3"]), missing(&["n1", "n2"])])[..] else {
            panic!("expected one")
        };

        assert_eq!(finding.subjects, ["n3"]);
        assert!(
            finding.message.starts_with("No packets pass between the pods of the node n3 and those of n1, n2 since")
        );
    }

    #[test]
    fn a_single_path_that_loses_large_packets_names_both_ends() {
        let [finding] = &found([agent([]), agent([Part::LargePackets("n1".into())])])[..] else {
            panic!("expected one")
        };

        assert_eq!(finding.subjects, ["n1", "n2"]);
        assert!(finding.message.starts_with("Large packets are lost"), "{finding}");
    }

    #[test]
    fn a_peer_that_is_old_dead_just_back_or_without_dns_is_not_missed() {
        let just_back = Agent { ready_since: Some(NOW - RETURN_MAX), ..missing(&["n1"]) };
        let without_dns = Agent { responds_to_probes: false, ..agent([]) };

        assert_eq!(found([missing(&["n2", "n3", "old-or-dead"]), just_back, without_dns]), []);
    }

    #[test]
    fn a_node_whose_dns_fails_is_named_for_that_alone() {
        let [finding] = &found([missing(&["n2"]), agent([Part::Dns])])[..] else { panic!("expected one") };

        assert_eq!(finding.check, Check::Dns);
        assert!(
            finding.message.starts_with("The node n2 answers no DNS queries since 1970-01-01T00:00:00Z (timed out)")
        );
    }

    #[test]
    fn a_fault_of_a_thousand_nodes_has_a_bounded_number_of_lines() {
        let broken = |number: usize| agent([Part::ServiceRules, Part::Peer(format!("n{}", number % 1000 + 1))]);

        let findings = found((1..=1000).map(broken));

        assert_eq!(findings.len(), 2 * (LINES_MAX + 1));
        assert_eq!(findings.last().unwrap().subjects.len(), 1000 - LINES_MAX);
    }

    #[test]
    fn a_master_that_serves_only_the_other_masters_is_named() {
        let address = IpAddr::from([192, 0, 2, 12]);
        let failure =
            Failure { part: Part::ApiServer(address), since: Timestamp::UNIX_EPOCH, error: "timed out".into() };
        let agents = BTreeMap::from([("n1".to_owned(), Agent { failures: vec![failure], ..Agent::default() })]);

        assert_eq!(of_api_servers(&agents, &[(address, "m2".to_owned())].into())[0].subjects, ["m2"]);
        assert_eq!(of_api_servers(&agents, &BTreeMap::new()), []);
    }
}
