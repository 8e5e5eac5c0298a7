//! The commands of a finding, as the repairs that a run can carry out.

use super::status::{position, quoted};

/// Commands that only show something, by their beginnings.
const INSPECTIONS: [&str; 12] = [
    "xebec status",
    "xebec certs check",
    "xebec certs revoked",
    "xebec config check",
    "xebec config diff",
    "xebec config show",
    "xebec member list",
    "xebec support-bundle",
    "kubectl get",
    "kubectl describe",
    "kubectl logs",
    "kubectl events",
];
/// What follows a command that is the subject of its sentence, as in "if `xebec init` has made a second cluster".
const VERBS: [&str; 6] = [" has ", " had ", " was ", " is ", " did ", " failed"];
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// One thing that the advice says to do. Those without a host are for the host that the finding is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repair {
    /// `xebec member remove`, and `xebec join` on a new machine in that master's place.
    ReplaceMaster(String),
    /// `xebec join`, with a new token.
    Join,
    /// `systemctl start` or `restart`.
    StartUnit {
        /// Such as `xebec-node`.
        unit: String,
        /// Whether it is stopped first.
        is_restart: bool,
    },
    /// `sysctl -w`, of a setting that each network namespace has for itself.
    NetworkSetting(String),
    /// Any other command of `xebec`.
    Xebec {
        /// Its arguments.
        words: Vec<String>,
        /// Whether it runs on the host that the finding is about, and not where `status` ran.
        is_there: bool,
    },
    /// A command of kubectl that gives up a node. It is safe only once the machine is off.
    RetireNode {
        /// The node.
        node: String,
        /// kubectl's arguments.
        words: Vec<String>,
    },
    /// Any other command of kubectl: its arguments.
    Kubectl(Vec<String>),
}

/// The repairs in a finding about `host`, in their order. A command with a placeholder, or of another program, is left to the
/// reader like advice in prose.
pub fn repairs(finding: &str, host: Option<&str>) -> Vec<Repair> {
    let mut repairs = Vec::new();
    for (command, after) in quoted(finding) {
        if VERBS.iter().any(|verb| after.starts_with(verb)) {
            continue;
        }

        let is_there = after.starts_with(" there")
            || host.is_some_and(|host| after.strip_prefix(" on ").is_some_and(|rest| position(rest, host) == Some(0)));
        let Some(repair) = repair(command, is_there) else { continue };

        let is_joined = repairs.iter().any(|earlier| matches!(earlier, Repair::ReplaceMaster(_) | Repair::Join));
        if !(repair == Repair::Join && is_joined) {
            repairs.push(repair);
        }
    }
    repairs
}

fn repair(command: &str, is_there: bool) -> Option<Repair> {
    let words: Vec<&str> = command.split_whitespace().map(|word| word.trim_matches('\'')).collect();
    if is_inspection(&words) {
        return None;
    }

    let arguments = || words[1..].iter().map(|word| (*word).to_owned()).collect();
    let is_placeholder = |word: &&str| word.len() > 1 && word.chars().all(|letter| letter.is_ascii_uppercase());

    Some(match words[..] {
        ["xebec", "join", ..] | ["xebec", "token", "create", ..] => Repair::Join,
        _ if words.iter().any(is_placeholder) => return None,
        ["xebec", "member", "remove", master, ..] => Repair::ReplaceMaster(master.to_owned()),
        ["xebec", _, ..] => Repair::Xebec { words: arguments(), is_there },
        ["systemctl", action @ ("start" | "restart"), unit] => {
            Repair::StartUnit { unit: unit.trim_end_matches(".service").to_owned(), is_restart: action == "restart" }
        }
        ["sysctl", "-w", setting] | ["sysctl", setting] if is_network_setting(setting) => {
            Repair::NetworkSetting(setting.to_owned())
        }
        ["kubectl", "delete", "node", node] => Repair::RetireNode { node: node.to_owned(), words: arguments() },
        ["kubectl", "taint", "node" | "nodes", node, taint]
            if taint.starts_with(OUT_OF_SERVICE) && !taint.ends_with('-') =>
        {
            Repair::RetireNode { node: node.to_owned(), words: arguments() }
        }
        ["kubectl", _, ..] => Repair::Kubectl(arguments()),
        _ => return None,
    })
}

fn is_inspection(words: &[&str]) -> bool {
    let command = match words {
        ["kubectl", "-n", _, rest @ ..] => format!("kubectl {}", rest.join(" ")),
        _ => words.join(" "),
    };
    INSPECTIONS.iter().any(|inspection| command.starts_with(inspection))
}

fn is_network_setting(setting: &str) -> bool {
    setting.contains('=') && ["net.ipv4.", "net.ipv6."].iter().any(|prefix| setting.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    fn of(finding: &str) -> Vec<Repair> {
        repairs(finding, Some("m2"))
    }

    #[test]
    fn a_removal_and_its_join_are_one_repair() {
        let finding = "m2 is down: run `systemctl start xebec-master`, or `xebec member remove m2` and `xebec join`.";

        let start = Repair::StartUnit { unit: "xebec-master".into(), is_restart: false };
        assert_eq!(of(finding), [start, Repair::ReplaceMaster("m2".into())]);
    }

    #[test]
    fn what_only_shows_something_or_has_a_placeholder_is_no_repair() {
        let finding = "m2 reports `NOSPACE`: run `xebec certs check`, `journalctl -u xebec-node`, `kubectl get nodes`, \
                       `kubectl -n shop describe quota q`, `kubectl delete pod NAME`, `sysctl -w vm.swappiness=0` or ``.";

        assert_eq!(of(finding), []);
    }

    #[test]
    fn a_command_that_is_named_as_a_possible_cause_is_no_repair() {
        assert_eq!(of("m2 does not answer: restart it. If `xebec init` has made it a cluster, see the page."), []);
    }

    #[test]
    fn a_command_runs_on_the_guilty_host_only_if_the_finding_says_so() {
        let apply = |is_there| [Repair::Xebec { words: words("config apply"), is_there }];

        assert_eq!(of("run `xebec config apply` there."), apply(true));
        assert_eq!(of("run `xebec config apply` on m2."), apply(true));
        assert_eq!(of("run `xebec config apply` on another master than m2."), apply(false));
    }

    #[test]
    fn only_a_taint_that_is_added_retires_a_node() {
        let taint = format!("taint node n1 {OUT_OF_SERVICE}:NoExecute");

        assert_eq!(of(&format!("`kubectl {taint}`")), [Repair::RetireNode { node: "n1".into(), words: words(&taint) }]);
        assert_eq!(of(&format!("`kubectl {taint}-`")), [Repair::Kubectl(words(&format!("{taint}-")))]);
    }
}
