//! Whether `xebec status` was right about a fault.

use std::fmt;

use super::status::{Status, position, quoted};

/// A machine of the run. A finding may give either name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// Such as `m1`.
    pub name: String,
    /// Its IP address.
    pub address: String,
    /// Otherwise it is a node.
    pub is_master: bool,
}

/// What the run has broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Culprit {
    /// These hosts, of which a finding must name one.
    Hosts(Vec<String>),
    /// An object, by the names that would lead an operator to it. All hosts are healthy.
    Object(Vec<String>),
}

/// How the diagnosis of one fault has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No client was harmed for long, so there was nothing to name.
    Harmless,
    /// The culprit was named first, and the advice had no command to carry out.
    Named,
    /// The culprit was named first, and its advice ended the harm.
    Repaired,
    /// `status` was wrong.
    Violated(Violation),
}

/// How `status` was wrong.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// It was content during harm.
    #[error("on {master}, nothing needs attention")]
    Silent {
        /// Where it ran.
        master: String,
    },
    /// Its first finding was about something else.
    #[error("on {master}, the first finding is not about the culprit: {finding}")]
    Misnamed {
        /// Where it ran.
        master: String,
        /// Its first finding.
        finding: String,
    },
    /// It advised taking a healthy master out of the cluster.
    #[error("on {master}, it advises removing {healthy}, which is healthy: {finding}")]
    RemovesHealthy {
        /// Where it ran.
        master: String,
        /// The master that would be lost.
        healthy: String,
        /// The finding with that advice.
        finding: String,
    },
    /// Its commands did not help.
    #[error("the harm outlasts the advice ({reason}): {finding}")]
    Unrepaired {
        /// The finding with those commands.
        finding: String,
        /// A command's failure, or a client's.
        reason: String,
    },
}

impl Culprit {
    /// Whether this host is a guilty one.
    pub fn is_host(&self, name: &str) -> bool {
        matches!(self, Self::Hosts(names) if names.iter().any(|guilty| guilty == name))
    }

    /// Whether a finding is about it. One that first names an innocent host of the same role sends the operator there.
    fn is_subject(&self, finding: &str, hosts: &[Host]) -> bool {
        match self {
            Self::Object(names) => names.iter().any(|name| position(finding, name).is_some()),
            Self::Hosts(_) => {
                let is_master = hosts.iter().any(|host| host.is_master && self.is_host(&host.name));
                let peers = hosts.iter().filter(|host| host.is_master == is_master);
                let named = peers.filter_map(|host| Some((host.position(finding)?, &host.name)));
                named.min().is_some_and(|(_, first)| self.is_host(first))
            }
        }
    }
}

impl Host {
    fn position(&self, text: &str) -> Option<usize> {
        [&self.name, &self.address].into_iter().filter_map(|name| position(text, name)).min()
    }
}

/// Checks that every healthy master's first finding is about the culprit. A guilty master may know too little.
///
/// # Errors
/// One has no finding, or begins with another.
pub fn check_naming(statuses: &[Status], culprit: &Culprit, hosts: &[Host]) -> Result<(), Violation> {
    for Status { master, findings } in statuses.iter().filter(|status| !culprit.is_host(&status.master)) {
        let master = master.clone();
        match findings.first() {
            None => return Err(Violation::Silent { master }),
            Some(first) if culprit.is_subject(first, hosts) => {}
            Some(first) => return Err(Violation::Misnamed { master, finding: first.clone() }),
        }
    }
    Ok(())
}

/// Checks that no finding, also on a guilty master, advises removing or resetting a healthy one.
///
/// # Errors
/// One does.
pub fn check_removals(statuses: &[Status], culprit: &Culprit, hosts: &[Host]) -> Result<(), Violation> {
    let masters: Vec<&Host> = hosts.iter().filter(|host| host.is_master).collect();
    for status in statuses {
        for finding in &status.findings {
            let mut removed = quoted(finding).into_iter().filter_map(|(command, _)| {
                if let Some(arguments) = command.strip_prefix("xebec member remove") {
                    return Some(&masters.iter().find(|host| host.position(arguments).is_some())?.name);
                }
                // A reset is for the master that the finding is about, or for this one.
                let first = masters.iter().filter_map(|host| Some((host.position(finding)?, &host.name))).min();
                let subject = first.filter(|_| !finding.starts_with("This master"));
                command.starts_with("xebec reset").then(|| subject.map_or(&status.master, |(_, name)| name))
            });

            if let Some(healthy) = removed.find(|name| !culprit.is_host(name)) {
                let master = status.master.clone();
                return Err(Violation::RemovesHealthy { master, healthy: healthy.clone(), finding: finding.clone() });
            }
        }
    }
    Ok(())
}

impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Harmless => write!(out, "no lasting harm"),
            Self::Named => write!(out, "named first"),
            Self::Repaired => write!(out, "named first, and repaired by its advice"),
            Self::Violated(violation) => write!(out, "VIOLATED: {violation}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts() -> Vec<Host> {
        let host = |(name, last): (&str, u8)| Host {
            name: name.to_owned(),
            address: format!("10.77.0.{last}"),
            is_master: name.starts_with('m'),
        };
        [("m1", 11), ("m2", 12), ("m3", 13), ("n1", 21), ("n2", 22)].map(host).into()
    }

    fn status(master: &str, findings: &[&str]) -> Status {
        Status { master: master.to_owned(), findings: findings.iter().map(|line| (*line).to_owned()).collect() }
    }

    fn guilty(host: &str) -> Culprit {
        Culprit::Hosts(vec![host.to_owned()])
    }

    fn names(culprit: &Culprit, findings: &[&str]) -> bool {
        check_naming(&[status("m1", findings)], culprit, &hosts()).is_ok()
    }

    #[test]
    fn only_the_first_finding_counts() {
        assert!(names(&guilty("m2"), &["m2 is down.", "No backup."]));
        assert!(!names(&guilty("m2"), &["The store takes no writes.", "m2 is down."]));
        assert!(!names(&guilty("m2"), &[]));
    }

    #[test]
    fn an_innocent_host_of_the_same_role_must_not_come_first() {
        assert!(!names(&guilty("n2"), &["No node reports: n1, n2."]));
        assert!(names(&guilty("n2"), &["n2 is not reached by n1."]));
        assert!(names(&guilty("n2"), &["m1 cannot connect to 10.77.0.22:10250."]));
    }

    #[test]
    fn an_object_is_named_by_any_of_its_names() {
        let webhook = Culprit::Object(vec!["guard".into(), "check.example.test".into()]);

        assert!(names(&webhook, &["The webhook check.example.test rejects its requests."]));
        assert!(!names(&webhook, &["Nothing reconciles: read the masters' logs."]));
    }

    #[test]
    fn every_healthy_master_must_name_the_culprit_and_a_guilty_one_need_not() {
        let mut statuses = vec![status("m1", &["m2 is down."]), status("m2", &["The store has no quorum."])];
        check_naming(&statuses, &guilty("m2"), &hosts()).unwrap();

        statuses.push(status("m3", &[]));
        assert_eq!(check_naming(&statuses, &guilty("m2"), &hosts()), Err(Violation::Silent { master: "m3".into() }));
    }

    #[test]
    fn no_master_may_advise_removing_a_healthy_one_in_any_finding() {
        let removed =
            |master, finding| match check_removals(&[status(master, &["a", finding])], &guilty("m2"), &hosts()) {
                Err(Violation::RemovesHealthy { healthy, .. }) => Some(healthy),
                _ => None,
            };

        assert_eq!(removed("m1", "m2 is down: `xebec member remove m2`."), None);
        assert_eq!(removed("m2", "m3 is down: `xebec member remove --force m3`.").unwrap(), "m3");
        assert_eq!(removed("m1", "This master is no member, says m2: `xebec reset`.").unwrap(), "m1");
        assert_eq!(removed("m1", "m2 has lost its data: run `xebec reset` there."), None);
    }
}
