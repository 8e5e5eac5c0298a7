//! What `xebec status` says of the nodes. Some being down is part of a cluster's life, and so a warning. If none reports, the cause is
//! probably on the masters.

use jiff::Timestamp;

use crate::{
    health::{
        Check, Finding,
        finding::{bounded, printable},
    },
    names::listed,
};

/// A node that is not ready.
#[derive(Clone, Debug, Default)]
pub struct UnreadyNode {
    pub name: String,
    pub since: Option<Timestamp>,
    /// What its agent says; `None` if that does not report.
    pub message: Option<String>,
    /// The pods there that cannot run elsewhere until somebody has confirmed that the machine is off.
    pub stateful_pods: Vec<String>,
}

/// `total` counts the ready nodes too.
pub fn findings(total: usize, unready: &[UnreadyNode]) -> Vec<Finding> {
    if !unready.is_empty() && unready.len() == total && unready.iter().all(|node| node.message.is_none()) {
        let subjects: Vec<_> = unready.iter().map(|node| node.name.clone()).collect();
        let last = unready.iter().filter_map(|node| node.since).max();
        let message = format!(
            "No node reports{}: {}. Unless all are off, the masters refuse them or cannot be reached; run \
             `journalctl -u xebec-node` on one.",
            since(last),
            listed(&subjects),
        );
        return vec![Finding { subjects, ..Finding::failure(Check::Nodes, message).since(last) }];
    }

    let finding = |node: &UnreadyNode| Finding::warning(Check::Nodes, describe(node)).of(&node.name).since(node.since);
    bounded(unready.iter().map(finding).collect(), |rest| {
        format!("{rest} more nodes are not ready: run `kubectl get nodes`.")
    })
}

/// A ready node that evicts pods, or takes no new ones.
#[derive(Clone, Debug)]
pub struct PressedNode {
    pub name: String,
    /// Such as `DiskPressure`.
    pub condition: String,
    pub since: Option<Timestamp>,
}

pub fn of_pressure(nodes: &[PressedNode]) -> Vec<Finding> {
    let finding = |node: &PressedNode| {
        let PressedNode { name, condition, .. } = node;
        let message = format!(
            "The node {name} has {condition}{}, so it evicts pods and takes few new ones: free that resource there, or correct \
             eviction-hard in args.node.",
            since(node.since)
        );
        Finding::warning(Check::Nodes, message).of(name).since(node.since)
    };
    bounded(nodes.iter().map(finding).collect(), |rest| {
        format!("{rest} more nodes are under pressure: run `kubectl describe nodes`.")
    })
}

fn describe(node: &UnreadyNode) -> String {
    let UnreadyNode { name, message, stateful_pods, .. } = node;
    let since = since(node.since);

    match message {
        Some(message) => {
            let message = printable(message);
            let remedy = if message.contains("container runtime is down") {
                "run `systemctl restart containerd` there"
            } else {
                "run `journalctl -u xebec-node` there"
            };
            format!("The node {name} is not ready{since} ({message}): {remedy}.")
        }
        None if stateful_pods.is_empty() => {
            format!("The node {name} has not reported{since}: start it, or delete its Node.")
        }
        None => format!(
            "The node {name} has not reported{since}, and holds {}: start it. Only if the machine is certainly off, release them \
             with `kubectl taint node {name} node.kubernetes.io/out-of-service:NoExecute`.",
            listed(stateful_pods)
        ),
    }
}

fn since(time: Option<Timestamp>) -> String {
    time.map(|time| format!(" since {time:.0}")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::advice::Advice;

    fn advise(total: usize, unready: &[UnreadyNode]) -> Advice {
        findings(total, unready).into_iter().collect()
    }

    fn silent(name: &str) -> UnreadyNode {
        UnreadyNode { name: name.into(), since: Some(Timestamp::UNIX_EPOCH), ..UnreadyNode::default() }
    }

    #[test]
    fn a_dead_node_is_a_warning_that_says_how_to_release_its_stateful_pods() {
        let database = UnreadyNode { stateful_pods: vec!["shop/db-0".into()], ..silent("n2") };
        let advice = advise(3, &[silent("n1"), database]);

        assert!(advice.failures.is_empty());
        assert_eq!(
            advice.warnings[0],
            "The node n1 has not reported since 1970-01-01T00:00:00Z: start it, or delete its Node."
        );
        assert!(advice.warnings[1].contains("holds shop/db-0") && advice.warnings[1].contains("out-of-service"));
    }

    #[test]
    fn only_the_silence_of_all_nodes_is_a_failure() {
        let without_network = UnreadyNode { message: Some("no CNI plugin".into()), ..silent("n2") };

        let advice = advise(2, &[silent("n1"), silent("n2")]);
        assert!(advice.failures[0].starts_with("No node reports since 1970-01-01T00:00:00Z: n1, n2."), "{advice:?}");
        assert!(advice.warnings.is_empty());

        assert!(advise(2, &[silent("n1"), without_network]).failures.is_empty());
        assert!(advise(0, &[]).failures.is_empty());
    }

    #[test]
    fn many_dead_nodes_are_counted() {
        let advice = advise(100, &vec![silent("n"); 25]);
        assert_eq!(advice.warnings.last().unwrap(), "15 more nodes are not ready: run `kubectl get nodes`.");
    }
}
