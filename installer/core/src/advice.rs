//! The [findings](crate::health) on the masters themselves, each with what to do.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use crate::{
    health::{Check, Finding, Severity},
    manifests,
    names::listed,
    report::{Report, RestartingChild},
    survey::{Local, Member, MemberStatus, Peer, Response, Survey},
};

/// Certificates are renewed with 121 days left, so less than this means that renewal is failing, or that a CA is ending.
const CERTIFICATES_WARNING: SignedDuration = SignedDuration::from_hours(90 * 24);
/// Well below the five minutes by which certificates are backdated.
pub const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_secs(60);

/// What `status` found beside the members' states.
#[derive(Debug, Default)]
pub struct Observation {
    /// This master's name.
    pub name: String,
    /// A command or file that shows its log.
    pub log: String,
    /// By master. This master's is completed from its files, so it exists without a quorum too.
    pub reports: BTreeMap<String, Report>,
    /// Why a master's API server is not ready.
    pub api_errors: BTreeMap<String, String>,
    /// How far a master's clock is from this one's.
    pub clock_skews: BTreeMap<String, SignedDuration>,
    pub write_error: Option<String>,
    pub secrets_error: Option<String>,
    pub virtual_ip_error: Option<String>,
    /// Masters from before a restore that still run.
    pub former_masters: Vec<String>,
    pub has_unverified_kubelets: bool,
    pub is_rotating: bool,
    pub is_restoring: bool,
    pub backup_interval: SignedDuration,
    pub now: Timestamp,
}

/// One sentence for each thing to do.
#[derive(Debug, Default)]
pub struct Advice {
    /// Clients are affected, or would be by the next restart or failure.
    pub failures: Vec<String>,
    pub warnings: Vec<String>,
}

impl FromIterator<Finding> for Advice {
    fn from_iter<I: IntoIterator<Item = Finding>>(findings: I) -> Self {
        let mut advice = Self::default();
        for finding in findings {
            match finding.severity {
                Severity::Failure => advice.failures.push(finding.message),
                Severity::Warning => advice.warnings.push(finding.message),
            }
        }
        advice
    }
}

/// The messages of [`findings`], as release 0.4 has exported them.
pub fn advise(survey: &Survey, seen: &Observation) -> Advice {
    findings(survey, seen, &Witnesses::new()).into_iter().collect()
}

/// By a member that does not respond here, a master to which it does. That may be its own.
pub type Witnesses = BTreeMap<String, String>;

pub fn findings(survey: &Survey, seen: &Observation, witnesses: &Witnesses) -> Vec<Finding> {
    let mut findings = Vec::from_iter(of_this_master(survey, seen));
    for (name, report) in &seen.reports {
        if *name == seen.name || survey.members().iter().any(|member| member.name == *name && survey.is_healthy(member))
        {
            findings.extend(of_report(name, report, seen.now).into_iter().map(|finding| finding.of(name)));
        }
    }

    if survey.serving().is_some() {
        for member in survey.members() {
            let found = match witnesses.get(&member.label()) {
                Some(witness) if !survey.is_healthy(member) => vec![of_path(member, witness, seen)],
                _ => of_member(survey, member, seen),
            };
            findings.extend(found.into_iter().map(|finding| finding.of(member.label())));
        }
        findings.extend(of_probes(seen));
        findings.extend(of_cluster(survey, seen));

        let names = survey.members().iter().map(|member| member.name.as_str());
        let reports = names.filter_map(|name| Some((name, &seen.reports.get(name)?.manifests)));
        let warnings = manifests::warnings(&reports.collect());
        findings.extend(warnings.into_iter().map(|warning| Finding::warning(Check::Configuration, warning)));
    }
    findings
}

fn of_this_master(survey: &Survey, seen: &Observation) -> Option<Finding> {
    let rejoin = |name: &str| format!("run the command here that `xebec token create --role master` prints on {name}");
    let restored = survey.peers.iter().find(|peer| survey.is_foreign(peer) && peer.has_quorum());

    let failure = if seen.is_restoring && survey.peers.iter().any(Peer::has_quorum) {
        "A restore was interrupted, and other masters serve: run `xebec restore --abandon`.".into()
    } else if seen.is_restoring {
        "A restore was interrupted: run it again.".into()
    } else if survey.serving().is_some() && survey.own_member().is_none() {
        format!("This master is no longer a member: {}, or `xebec reset`.", rejoin("a master"))
    } else if !matches!(survey.local, Local::Running(_)) {
        format!("This master does not respond: start it, or read its log ({}).", seen.log)
    } else if survey.serving().is_some() {
        return None;
    } else if let Some(peer) = restored {
        format!("The cluster was restored without this master: {}.", rejoin(&peer.member.label()))
    } else {
        let silent: Vec<_> =
            survey.peers.iter().filter(|peer| peer.status().is_none()).map(|peer| peer.member.label()).collect();
        let cause = if silent.is_empty() {
            "although its members respond: check the network between the masters, on port 2380".to_owned()
        } else {
            format!(
                "with no response from {}: start or reconnect what is down; it may still be serving",
                listed(&silent)
            )
        };
        let message = format!(
            "The store has no quorum as seen from here, {cause}. If a majority is lost for good, see \"Quorum lost\" on the disaster \
             recovery page."
        );
        return Some(Finding::failure(Check::Masters, message));
    };
    Some(Finding::failure(Check::Masters, failure).of(&seen.name))
}

fn of_path(member: &Member, witness: &str, seen: &Observation) -> Finding {
    let name = member.label();
    let witness = if witness == name { "its own API server" } else { witness };
    let message = format!(
        "{name} responds to {witness}, but not to {}: check the network and the firewalls between them, on ports 2379 and 2380.",
        seen.name
    );
    Finding::failure(Check::Masters, message)
}

fn of_member(survey: &Survey, member: &Member, seen: &Observation) -> Vec<Finding> {
    let name = member.label();
    let mut findings =
        Vec::from_iter(fault_of(survey, member, seen).map(|fault| Finding::failure(Check::Masters, fault)));

    for alarm in survey.status_of(member).iter().flat_map(|status| &status.alarms) {
        // Every member lists the alarms of all.
        let is_of = |member: &Member| alarm.contains(&format!("memberID:{} ", member.id));
        if !is_of(member) && survey.members().iter().any(|other| is_of(other) && survey.status_of(other).is_some()) {
            continue;
        }

        let message = if is_of(member) && alarm.contains("NOSPACE") {
            format!(
                "{name} has raised the alarm NOSPACE, since its disk is full or the store has reached its quota-backend-bytes: free \
                 space there or delete objects, or roll back a quota that was just lowered."
            )
        } else {
            format!("{name} reports `{alarm}`: see the troubleshooting page.")
        };
        findings.push(Finding::failure(Check::StoreWrites, message));
    }
    if let Some(skew) = seen.clock_skews.get(&name)
        && skew.abs() > CLOCK_SKEW_MAX
    {
        let message = format!("{name} has a clock that is {} s from this master's: synchronize both.", skew.as_secs());
        findings.push(Finding::warning(Check::Hardware, message));
    }
    findings
}

/// Why a member serves no clients.
fn fault_of(survey: &Survey, member: &Member, seen: &Observation) -> Option<String> {
    let name = member.label();
    let replace = format!("replace it with `xebec member remove {name}` and `xebec join`");

    Some(if survey.peers.iter().any(|peer| peer.member.address == member.address && survey.is_foreign(peer)) {
        format!(
            "{name} was restored as a separate cluster: to keep this one, stop {name} and {replace}; to keep that one, stop these masters."
        )
    } else if member.name.is_empty() {
        format!("{name} has not finished joining: repeat `xebec join` on {}, or {replace}.", member.address)
    } else if member.is_learner && survey.status_of(member).is_some() {
        format!("{name} has not caught up with the store yet: wait, or read its log.")
    } else if !survey.is_healthy(member) && survey.status_of(member).is_some_and(has_full_disk) {
        format!("{name} serves nothing, and its disk is full: free some space there.")
    } else if !survey.is_healthy(member) && survey.status_of(member).is_some() {
        format!(
            "{name} runs, but does not reach the store's leader: check the network between the masters, on port 2380 and with large packets."
        )
    } else if let Some(error) = refusal_by(survey, member) {
        format!("{name} listens, but does not answer as a member ({error}): {}.", remedy_for_refusal(error))
    } else if !survey.is_healthy(member) && seen.reports.get(&name).is_some_and(has_new_package) {
        format!(
            "{name} is down, and has a new package: if it does not start, see \"A bad upgrade\" on the disaster recovery page."
        )
    } else if !survey.is_healthy(member) && name == seen.name {
        format!("{name} is down: start it, or read its log.")
    } else if !survey.is_healthy(member) {
        format!("{name} is down: start it, or {replace}.")
    } else {
        format!("{name} has an API server that is not ready ({}): read its log.", seen.api_errors.get(&name)?)
    })
}

fn of_report(name: &str, report: &Report, now: Timestamp) -> Vec<Finding> {
    let mut findings = Vec::new();
    for RestartingChild { name: child, restarts, last_exit } in &report.restarting_children {
        let message =
            format!("{name} keeps restarting its {child} process ({restarts} times; {last_exit}): read its log.");
        findings.push(Finding::failure(Check::Masters, message));
    }
    if let Some(error) = &report.config_error {
        let message =
            format!("{name} has a configuration error ({error}): fix it, and run `xebec config check` there.");
        findings.push(Finding::failure(Check::Configuration, message));
    }

    if let Some(error) = &report.virtual_ip_error {
        findings.push(Finding::warning(Check::VirtualIp, format!("{name} cannot hold the virtual IP: {error}.")));
    }
    if report.certificates_expire.is_some_and(|end| end <= now) {
        let message = format!("{name} has a certificate or CA that has expired: run `xebec certs check` there.");
        findings.push(Finding::failure(Check::Certificates, message).since(report.certificates_expire));
    } else if report.certificates_expire.is_some_and(|end| end.duration_since(now) < CERTIFICATES_WARNING) {
        let message = format!("{name} has a certificate that ends within 90 days: run `xebec certs check` there.");
        findings.push(Finding::warning(Check::Certificates, message));
    }
    if let Some(error) = &report.backup_error {
        findings.push(Finding::warning(Check::Backups, format!("{name} failed to take a backup: {error}")));
    }
    findings
}

fn of_probes(seen: &Observation) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(error) = &seen.write_error {
        let message = format!("The store takes no writes ({error}): check the masters' disks, and the store's quota.");
        findings.push(Finding::failure(Check::StoreWrites, message));
    }
    if let Some(error) = &seen.secrets_error {
        let message = format!("Secrets cannot be read ({error}): run `xebec config check`.");
        findings.push(Finding::failure(Check::StoredObjects, message));
    }
    if let Some(error) = &seen.virtual_ip_error {
        let message =
            format!("The virtual IP does not answer for this cluster ({error}): check the masters' links and logs.");
        findings.push(Finding::failure(Check::VirtualIp, message));
    }
    findings
}

fn of_cluster(survey: &Survey, seen: &Observation) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut warn = |check, message: &str| findings.push(Finding::warning(check, message));

    for name in &seen.former_masters {
        let remedy = "unless this one is a test copy, stop it and join it to this one";
        warn(Check::Configuration, &format!("{name} still runs the cluster from before the restore: {remedy}."));
    }
    if seen.has_unverified_kubelets {
        let remedy = "once the last node is converted, see \"Finish\" on the kubeadm migration page";
        warn(Check::Configuration, &format!("Kubelets' certificates are not verified: {remedy}."));
    }
    if seen.is_rotating {
        warn(Check::Configuration, "A rotation is not finished: run `xebec certs rotate`.");
    }

    let reports: Vec<_> = survey.members().iter().filter_map(|member| seen.reports.get(&member.name)).collect();
    let newest = reports.iter().filter_map(|report| report.last_backup).max();
    if !seen.backup_interval.is_zero()
        && newest.is_none_or(|taken| seen.now.duration_since(taken) / 2 > seen.backup_interval)
    {
        warn(Check::Backups, "There is no recent backup: run `xebec backup`.");
    }

    let versions: BTreeSet<_> =
        reports.iter().map(|report| &report.version).filter(|version| !version.is_empty()).collect();
    if versions.len() > 1 {
        warn(Check::Configuration, "The masters run different versions: finish the upgrade with `xebec upgrade`.");
    }
    let settings: Vec<_> = reports.iter().filter_map(|report| report.settings.as_ref()).collect();
    if settings.windows(2).any(|pair| pair[0] != pair[1]) {
        let remedy = "make their config.yaml files agree, and restart them";
        warn(Check::Configuration, &format!("The masters run with different `cluster` settings: {remedy}."));
    }

    if survey.members().len() < 3 {
        let add = "add masters, to three, with `xebec token create --role master`";
        warn(Check::Redundancy, &format!("The cluster does not survive the loss of a master: {add}."));
    }
    findings
}

fn refusal_by<'a>(survey: &'a Survey, member: &Member) -> Option<&'a str> {
    match &survey.peers.iter().find(|peer| peer.member.address == member.address)?.response {
        Response::Failed(error) => Some(error),
        Response::Status(_) | Response::Unreachable(_) => None,
    }
}

/// The texts are those of the timeout, of rustls, and of the store.
fn remedy_for_refusal(error: &str) -> &'static str {
    if error.contains("no response within") {
        "its process or its disk hangs. Check `dmesg` there, and restart it"
    } else if ["not valid yet", "expired", "Expired"].iter().any(|words| error.contains(words)) {
        "compare its clock with this master's, and run `xebec certs check` there"
    } else {
        "read its log, and check its clock and certificates. If `xebec init` has made it a cluster of its own, see \"A second cluster \
         from init\" on the disaster recovery page"
    }
}

fn has_full_disk(status: &MemberStatus) -> bool {
    status.alarms.iter().any(|alarm| alarm.contains("disk is nearly full"))
}

fn has_new_package(report: &Report) -> bool {
    report.program.as_ref().is_some_and(|program| program.is_replaced)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::survey;

    const HEALTHY: &str = "serving leading serving";
    type Change<T> = fn(&mut T);

    fn advised(states: &str, change: impl FnOnce(&mut Observation)) -> String {
        let report = Report { version: "1".into(), last_backup: Some(Timestamp::UNIX_EPOCH), ..Report::default() };
        let mut seen = Observation {
            name: "m1".into(),
            reports: ["m1", "m2", "m3"].map(|name| (name.to_owned(), report.clone())).into(),
            backup_interval: SignedDuration::from_hours(6),
            ..Observation::default()
        };
        change(&mut seen);

        let advice = advise(&survey(states), &seen);
        [advice.failures, advice.warnings].concat().join("\n")
    }

    #[test]
    fn a_full_disk_a_hang_and_a_wrong_clock_are_not_blamed_on_the_network() {
        let first = |response: Response| {
            let mut survey = survey(HEALTHY);
            survey.peers[1].response = response;
            findings(&survey, &Observation::default(), &Witnesses::new())[0].message.clone()
        };
        let mut full = survey("serving serving running").peers[1].status().unwrap().clone();
        full.alarms.push("xebec: this member's disk is nearly full".into());

        assert_eq!(first(Response::Status(full)), "m3 serves nothing, and its disk is full: free some space there.");
        assert!(first(Response::Failed("no response within 5 s".into())).contains("its process or its disk hangs"));
        assert!(first(Response::Failed("certificate not valid yet".into())).contains("compare its clock"));
    }

    #[test]
    fn a_member_that_another_master_reaches_is_not_to_be_replaced() {
        let mut survey = survey(HEALTHY);
        survey.peers[1].response = Response::Unreachable("timed out".into());
        let seen = Observation { name: "m1".into(), ..Observation::default() };

        let found = findings(&survey, &seen, &[("m3".into(), "m2".into())].into());
        assert!(found[0].message.starts_with("m3 responds to m2, but not to m1"), "{}", found[0].message);

        let found = findings(&survey, &seen, &[("m3".into(), "m3".into())].into());
        assert!(found[0].message.starts_with("m3 responds to its own API server, but not"), "{}", found[0].message);
    }

    #[test]
    fn an_alarm_is_named_once_at_the_member_that_has_raised_it() {
        let mut survey = survey(HEALTHY);
        let alarm = format!("memberID:{} alarm:NOSPACE ", survey.peers[1].member.id);
        for peer in &mut survey.peers {
            let mut status = peer.status().unwrap().clone();
            status.alarms.push(alarm.clone());
            peer.response = Response::Status(status);
        }

        let found = findings(&survey, &Observation::default(), &Witnesses::new());
        let of_writes: Vec<_> = found.iter().filter(|finding| finding.check == Check::StoreWrites).collect();
        assert!(
            matches!(of_writes[..], [only] if only.subjects == ["m3"] && only.message.contains("quota")),
            "{of_writes:?}"
        );
    }

    #[test]
    fn each_state_of_the_members_has_its_advice_and_none_suggests_a_restore() {
        assert_eq!(advised(HEALTHY, |_| {}), "");
        for (states, expected) in [
            ("serving down serving", "m2 is down"),
            ("running serving serving", "m1 runs, but does not reach the store's leader"),
            ("serving untrusted serving", "m2 listens, but does not answer as a member (unknown CA)"),
            ("running down down", "The store has no quorum as seen from here, with no response from m2, m3:"),
            ("running running running", "The store has no quorum as seen from here, although its members respond"),
            ("corrupt down down", "This master does not respond"),
            ("corrupt serving-without-m1", "This master is no longer a member"),
            ("running restored down", "The cluster was restored without this master"),
            ("serving serving restored", "m3 was restored as a separate cluster"),
            ("serving serving", "The cluster does not survive"),
        ] {
            let text = advised(states, |_| {});
            assert!(text.starts_with(expected) && !text.contains("xebec restore"), "{states}: {text}");
        }
    }

    #[test]
    fn an_interrupted_restore_is_to_be_finished_only_while_no_other_master_serves() {
        let advice = |states| advised(states, |seen| seen.is_restoring = true);
        assert!(advice("corrupt down down").contains("run it again"));
        assert!(advice("corrupt serving serving").contains("xebec restore --abandon"));
    }

    #[test]
    fn a_stopped_upgrade_and_an_expired_ca_are_called_so() {
        let program = crate::report::Program { run_id: "a".into(), installed_version: "2".into(), is_replaced: true };
        let upgraded =
            advised("serving down serving", |seen| seen.reports.get_mut("m2").unwrap().program = Some(program));
        assert!(upgraded.contains("A bad upgrade") && !upgraded.contains("member remove"), "{upgraded}");

        let expired = advised(HEALTHY, |seen| seen.reports.get_mut("m2").unwrap().certificates_expire = Some(seen.now));
        assert!(expired.contains("has expired"), "{expired}");
    }

    #[test]
    fn a_healthy_store_does_not_hide_what_fails_clients() {
        let cases: [(Change<Observation>, &str); 5] = [
            (|seen| seen.virtual_ip_error = Some("timed out".into()), "The virtual IP does not answer"),
            (|seen| seen.secrets_error = Some("500".into()), "Secrets cannot be read"),
            (|seen| seen.write_error = Some("timed out".into()), "The store takes no writes"),
            (|seen| seen.api_errors = [("m2".into(), "500".into())].into(), "m2 has an API server that is not ready"),
            (|seen| seen.now += SignedDuration::from_hours(13), "There is no recent backup"),
        ];
        for (change, expected) in cases {
            assert!(advised(HEALTHY, change).starts_with(expected), "{expected}");
        }
    }

    #[test]
    fn what_a_master_reports_is_shown() {
        let cases: [(Change<Report>, &str); 5] = [
            (|report| report.manifests.errors = [("a".into(), "b".into())].into(), "m2 failed to apply manifests/a: b"),
            (|report| report.version = "2".into(), "different versions"),
            (|report| report.certificates_expire = report.last_backup, "m2 has a certificate"),
            (|report| report.config_error = Some("audit-log-pth".into()), "audit-log-pth"),
            (|report| report.backup_error = Some("no response".into()), "m2 failed to take a backup"),
        ];
        for (change, expected) in cases {
            assert!(
                advised(HEALTHY, |seen| change(seen.reports.get_mut("m2").unwrap())).contains(expected),
                "{expected}"
            );
        }
    }

    #[test]
    fn a_restarting_child_is_named_even_if_no_store_responds() {
        let child = RestartingChild { name: "store".into(), restarts: 4, last_exit: "signal 9".into() };
        let text = advised("corrupt", |seen| seen.reports.get_mut("m1").unwrap().restarting_children.push(child));
        assert!(text.contains("m1 keeps restarting its store process (4 times; signal 9)"), "{text}");
    }
}
