//! The response of `/xebec.io/v1/controlplane`, and what follows from it.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Deserialize;

use super::{
    findings::Record,
    health::{Health, State},
};

/// Certificates are renewed with 121 days left, so less than this means that renewal is failing, or that a CA is ending.
const CERTIFICATE_WARNING_SECONDS: i64 = 90 * 24 * 3600;
/// Entries that a member may be behind before it needs attention; a member rejects writes at five times as many.
const LAG_WARNING_ENTRIES: u64 = 1000;
/// From these times on, `xebec status` warns of a disk or a link too.
const SLOW_SYNC_MILLIS: u64 = 100;
const SLOW_ROUND_TRIP_MILLIS: u64 = 150;
/// The elections of a master's components, and what people call them.
pub const ELECTIONS: [(&str, &str); 3] =
    [("kube-scheduler", "scheduler"), ("kube-controller-manager", "controllers"), ("xebec-virtual-ip", "virtual IP")];

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// The ID of the member beside the API server that responded.
    pub served_by: String,
    pub members: Vec<Member>,
    /// The leader's identity, by election.
    pub leaders: BTreeMap<String, String>,
    /// Those of the API server that responded.
    pub certificates: Vec<Certificate>,
    /// Absent unless the masters are installed, and of release 0.5 or later.
    #[serde(default)]
    pub health: Option<Record>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Member {
    pub id: String,
    pub name: String,
    pub url: Option<String>,
    pub is_learner: bool,
    /// Absent if the member does not respond.
    pub raft: Option<Raft>,
    pub error: Option<String>,
    /// Absent unless `xebec init` or `xebec join` has set the master up.
    pub report: Option<Report>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Raft {
    /// The ID of the leader that this member knows.
    pub leader: Option<String>,
    pub term: u64,
    pub committed_index: u64,
    pub applied_index: u64,
    pub size_bytes: i64,
    pub quota_bytes: i64,
    pub alarms: Vec<String>,
    /// A typical sync of its Raft log.
    pub sync_millis: u64,
    /// The leader's typical heartbeat to each follower, by ID.
    pub round_trip_millis: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    pub version: String,
    pub certificates_expire: Option<Timestamp>,
    pub last_backup: Option<Timestamp>,
    pub backup_error: Option<String>,
    pub config_error: Option<String>,
    pub virtual_ip_error: Option<String>,
    pub restarting_children: Vec<RestartingChild>,
}

/// A process of a master that its supervisor keeps restarting.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RestartingChild {
    pub name: String,
    pub restarts: u32,
    pub last_exit: String,
}

impl Member {
    /// What keeps restarting on this master, if anything does.
    fn restarts(&self) -> Option<String> {
        let children = self.report.iter().flat_map(|report| &report.restarting_children);
        let lines: Vec<String> = children
            .map(|child| format!("{} was restarted {} times: {}", child.name, child.restarts, child.last_exit))
            .collect();
        (!lines.is_empty()).then(|| lines.join("; "))
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Certificate {
    pub name: String,
    pub subject: Option<String>,
    /// Absent if the file cannot be read.
    pub expires: Option<Timestamp>,
}

impl Status {
    /// Sorts the members by name; one that has never started has none, and gets its ID.
    pub fn parse(response: serde_json::Value) -> Result<Self, serde_json::Error> {
        let mut status: Self = serde_json::from_value(response)?;
        for member in status.members.iter_mut().filter(|member| member.name.is_empty()) {
            member.name.clone_from(&member.id);
        }
        status.members.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(status)
    }

    /// The member that says it leads, and its term. A deposed leader may still say so, with an older term.
    pub fn leader(&self) -> Option<(&Member, u64)> {
        let claims = self.members.iter().filter_map(|member| {
            let raft = member.raft.as_ref()?;
            (raft.leader.as_ref() == Some(&member.id)).then_some((member, raft.term))
        });
        claims.max_by_key(|(_, term)| *term).filter(|(_, term)| *term == self.term())
    }

    pub fn term(&self) -> u64 {
        self.rafts().map(|raft| raft.term).max().unwrap_or(0)
    }

    /// Committed entries that a member has not applied.
    pub fn lag(&self, raft: &Raft) -> u64 {
        self.rafts().map(|raft| raft.committed_index).max().unwrap_or(0).saturating_sub(raft.applied_index)
    }

    /// The largest member's.
    pub fn size_bytes(&self) -> Option<i64> {
        self.rafts().map(|raft| raft.size_bytes).max()
    }

    /// The numbers of voters that respond, and of all.
    pub fn voters(&self) -> (usize, usize) {
        let voters = || self.members.iter().filter(|member| !member.is_learner);
        (voters().filter(|member| member.raft.is_some()).count(), voters().count())
    }

    /// The newest backup, and the master that has it.
    pub fn last_backup(&self) -> Option<(Timestamp, &str)> {
        self.members.iter().filter_map(|member| Some((member.report.as_ref()?.last_backup?, &*member.name))).max()
    }

    pub fn state(&self) -> State {
        let (up, all) = self.voters();
        let quorum = all / 2 + 1;
        let spare = match up.saturating_sub(quorum) {
            0 => "The loss of another master would stop all writes.".to_owned(),
            spare => format!("The cluster survives the loss of {}.", super::text::counted(spare, "master")),
        };
        if up < quorum {
            State::new(Health::Failed, "No quorum")
                .because(format!("{up} of {all} masters respond; writes need {quorum}."))
        } else if self.leader().is_none() {
            State::new(Health::Warning, "Electing a leader").because("Writes wait until the election has ended.")
        } else if up < all {
            State::new(Health::Warning, "Degraded").because(format!("{up} of {all} masters respond. {spare}"))
        } else if let Some(member) = self.members.iter().find(|member| member.restarts().is_some()) {
            State::new(Health::Warning, "Degraded").because(format!("A process of {} keeps restarting.", member.name))
        } else if up == quorum {
            State::new(Health::Healthy, "Healthy").because("The loss of one master would stop all writes.")
        } else {
            State::new(Health::Healthy, "Healthy").because(spare)
        }
    }

    pub fn member_state(&self, member: &Member) -> State {
        let Some(raft) = &member.raft else {
            return State::new(Health::Failed, "Down")
                .because(member.restarts().or(member.error.clone()).unwrap_or_default());
        };
        let is_leader = self.leader().is_some_and(|(leader, _)| leader.id == member.id);
        if raft.leader.is_none() {
            State::new(Health::Warning, "No leader").because("This member knows no leader.")
        } else if !raft.alarms.is_empty() {
            State::new(Health::Failed, "Alarm").because(raft.alarms.join("; "))
        } else if let Some(restarts) = member.restarts() {
            State::new(Health::Failed, "Restarting").because(restarts)
        } else if self.lag(raft) > LAG_WARNING_ENTRIES {
            State::new(Health::Warning, "Lagging").because(format!("{} entries behind", self.lag(raft)))
        } else if raft.sync_millis >= SLOW_SYNC_MILLIS {
            State::new(Health::Warning, "Slow disk").because(format!("A sync takes {} ms.", raft.sync_millis))
        } else if let Some((leader, millis)) = self.slow_round_trip(member) {
            State::new(Health::Warning, "Slow link")
                .because(format!("A round trip from {leader} takes {millis} ms. Busy CPUs also cause that."))
        } else if member.is_learner {
            State::new(Health::Progressing, "Learner")
        } else {
            State::new(Health::Healthy, if is_leader { "Leader" } else { "Follower" })
        }
    }

    /// What needs attention, each with what it is about.
    pub fn problems(&self, now: Timestamp) -> Vec<(String, State)> {
        let mut problems = vec![("Store".to_owned(), self.state())];
        let expiry = |expires: Option<Timestamp>| {
            let expires = expires?;
            let state = State::new(certificate_health(expires, now), "Certificate expires");
            Some(state.because(format!("on {}; run `xebec certs check`", expires.strftime("%Y-%m-%d"))))
        };

        // The record has what the masters report. Their state is shown as it is now, since the record may be half a minute behind.
        let has_record = self.health.as_ref().is_some_and(|record| record.is_current(now));
        for member in &self.members {
            let report = member.report.clone().filter(|_| !has_record).unwrap_or_default();
            let failed = |word: &str, error: Option<String>| Some(State::new(Health::Warning, word).because(error?));
            let states = [
                Some(self.member_state(member)),
                failed("Backup failed", report.backup_error),
                failed("Invalid configuration", report.config_error),
                failed("Virtual IP failed", report.virtual_ip_error),
                expiry(report.certificates_expire),
            ];
            problems.extend(states.into_iter().flatten().map(|state| (format!("Master {}", member.name), state)));
        }

        problems.extend(self.certificates.iter().filter_map(|one| Some((one.name.clone(), expiry(one.expires)?))));
        problems.retain(|(_, state)| state.health.needs_attention());
        problems.extend(self.health.iter().flat_map(|record| record.problems(now)));
        problems
    }

    /// The leader's name, and its round trip to this member if that is slow.
    fn slow_round_trip(&self, member: &Member) -> Option<(&str, u64)> {
        let (leader, _) = self.leader()?;
        let millis = *leader.raft.as_ref()?.round_trip_millis.get(&member.id)?;
        (millis >= SLOW_ROUND_TRIP_MILLIS).then_some((&leader.name, millis))
    }

    fn rafts(&self) -> impl Iterator<Item = &Raft> {
        self.members.iter().filter_map(|member| member.raft.as_ref())
    }
}

pub fn certificate_health(expires: Timestamp, now: Timestamp) -> Health {
    match expires.as_second() - now.as_second() {
        ..=0 => Health::Failed,
        1..CERTIFICATE_WARNING_SECONDS => Health::Warning,
        _ => Health::Healthy,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Members m1, m2 and so on, each with the leader that it knows and its term, or down.
    pub fn status(views: &[Option<(&str, u64)>]) -> Status {
        let member = |(index, view): (usize, &Option<(&str, u64)>)| {
            let name = format!("m{}", index + 1);
            let raft = view.map(|(leader, term)| Raft { leader: Some(leader.into()), term, ..Raft::default() });
            Member { id: name.clone(), name, raft, ..Member::default() }
        };
        Status { members: views.iter().enumerate().map(member).collect(), ..Status::default() }
    }

    #[test]
    fn the_state_follows_the_quorum() {
        let of_m1 = Some(("m1", 2));
        assert_eq!(status(&[of_m1, of_m1, of_m1]).state().word, "Healthy");
        assert_eq!(status(&[of_m1, of_m1, None]).state().word, "Degraded");
        assert_eq!(status(&[None, of_m1, of_m1]).state().word, "Electing a leader");
        assert_eq!(status(&[of_m1, None, None]).state().word, "No quorum");
    }

    #[test]
    fn a_deposed_leader_does_not_count() {
        let status = status(&[Some(("m1", 2)), Some(("m3", 3)), Some(("m3", 3))]);
        assert_eq!(status.leader().map(|(leader, term)| (&*leader.name, term)), Some(("m3", 3)));
        assert_eq!(status.member_state(&status.members[0]).word, "Follower");
    }

    #[test]
    fn lag_failed_backups_and_expiring_certificates_are_problems() {
        let mut status = status(&[Some(("m1", 2)); 3]);
        assert_eq!(status.problems(Timestamp::UNIX_EPOCH), []);

        let ahead = Raft { committed_index: 5000, applied_index: 5000, ..status.members[0].raft.clone().unwrap() };
        status.members[0].raft = Some(ahead.clone());
        status.members[1].raft = Some(ahead);
        let certificates_expire = Timestamp::from_second(3600).ok();
        let backup_error = Some("disk full".into());
        status.members[0].report = Some(Report { certificates_expire, backup_error, ..Report::default() });

        let problems = status.problems(Timestamp::UNIX_EPOCH);
        let found: Vec<_> = problems.iter().map(|(what, state)| format!("{what}: {}", state.word)).collect();
        assert_eq!(found, ["Master m1: Backup failed", "Master m1: Certificate expires", "Master m3: Lagging"]);
    }

    #[test]
    fn a_slow_disk_and_a_slow_link_are_problems() {
        let mut status = status(&[Some(("m1", 2)); 3]);
        status.members[0].raft.as_mut().unwrap().round_trip_millis = [("m2".into(), 1), ("m3".into(), 300)].into();
        status.members[1].raft.as_mut().unwrap().sync_millis = 500;

        let problems = status.problems(Timestamp::UNIX_EPOCH);
        let found: Vec<_> = problems.iter().map(|(what, state)| format!("{what}: {}", state.word)).collect();
        assert_eq!(found, ["Master m2: Slow disk", "Master m3: Slow link"]);
    }

    #[test]
    fn a_child_that_keeps_restarting_is_a_problem() {
        let mut status = status(&[Some(("m1", 2)); 3]);
        let child = serde_json::json!({"name": "control-loops", "restarts": 4, "lastExit": "signal 6"});
        status.members[1].report = serde_json::from_value(serde_json::json!({"restartingChildren": [child]})).unwrap();

        assert_eq!(status.state().word, "Degraded");
        let (what, state) = status.problems(Timestamp::UNIX_EPOCH).pop().unwrap();
        assert_eq!((&*what, &*state.detail), ("Master m2", "control-loops was restarted 4 times: signal 6"));
    }
}
