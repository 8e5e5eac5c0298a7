//! What one machine knows of the store's members: its own data, and the responses of the others.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::plan::Refusal;

/// An entry of a member list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    pub id: u64,
    /// Empty until the member has started.
    pub name: String,
    pub address: IpAddr,
    pub is_learner: bool,
}

/// What a running member says of itself, or what a stopped member's data holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    pub cluster_id: u64,
    pub member_id: u64,
    /// Whether it served a linearizable read. Naming a leader proves nothing: that may be out of date.
    pub has_quorum: bool,
    pub is_leader: bool,
    pub is_removed: bool,
    pub applied_index: u64,
    pub revision: i64,
    pub alarms: Vec<String>,
    pub members: Vec<Member>,
}

/// The outcome of asking an address for its member's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Status(MemberStatus),
    /// No connection was made.
    Unreachable(String),
    /// The port is open, but the handshake or the request failed. The member may be serving others.
    Failed(String),
}

/// Another master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub member: Member,
    pub response: Response,
}

/// This machine's member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Local {
    #[default]
    NoData,
    /// It does not respond, and its data was not read, for this reason.
    Unknown(String),
    Stopped(MemberStatus),
    Running(MemberStatus),
}

/// This machine's member, and every other master that it or they know of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survey {
    /// The address with which this machine was installed.
    pub address: IpAddr,
    pub local: Local,
    pub peers: Vec<Peer>,
}

impl Member {
    /// Its name; its ID in hex until it has started.
    pub fn label(&self) -> String {
        if self.name.is_empty() { format!("{:x}", self.id) } else { self.name.clone() }
    }
}

impl Peer {
    pub fn status(&self) -> Option<&MemberStatus> {
        match &self.response {
            Response::Status(status) => Some(status),
            Response::Unreachable(_) | Response::Failed(_) => None,
        }
    }

    pub fn has_quorum(&self) -> bool {
        self.status().is_some_and(|status| status.has_quorum)
    }
}

impl Local {
    pub fn status(&self) -> Option<&MemberStatus> {
        match self {
            Self::Stopped(status) | Self::Running(status) => Some(status),
            Self::NoData | Self::Unknown(_) => None,
        }
    }
}

/// The majority of so many voters.
pub(crate) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

impl Survey {
    /// Whether a peer responded from another store than this machine's: one of the two was restored.
    pub fn is_foreign(&self, peer: &Peer) -> bool {
        peer.status().zip(self.local.status()).is_some_and(|(theirs, own)| theirs.cluster_id != own.cluster_id)
    }

    /// The members of this machine's store that responded, its own first.
    fn responding(&self) -> impl Iterator<Item = &MemberStatus> {
        let own = if let Local::Running(status) = &self.local { Some(status) } else { None };
        own.into_iter().chain(self.peers.iter().filter(|peer| !self.is_foreign(peer)).filter_map(Peer::status))
    }

    /// A member of this machine's store that has a quorum.
    pub fn serving(&self) -> Option<&MemberStatus> {
        self.responding().find(|status| status.has_quorum)
    }

    /// The member list: the current one if the store has a quorum, otherwise the last that this machine knew.
    pub fn members(&self) -> &[Member] {
        let source = self.serving().or(self.local.status()).or_else(|| self.responding().next());
        source.map_or(&[], |status| &status.members)
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members().iter().filter(|member| !member.is_learner)
    }

    /// The member with this name, or this ID in hex.
    ///
    /// # Errors
    /// There is none.
    pub fn find(&self, wanted: &str) -> Result<&Member, Refusal> {
        let found =
            self.members().iter().find(|member| member.label() == wanted || format!("{:x}", member.id) == wanted);
        found.ok_or_else(|| self.refusal(format!("there is no master {wanted}"), "`xebec member list` names them"))
    }

    pub fn leader(&self) -> Option<&Member> {
        self.voters().find(|member| self.status_of(member).is_some_and(|status| status.is_leader))
    }

    /// This machine's entry in the member list.
    pub fn own_member(&self) -> Option<&Member> {
        self.members().iter().find(|member| match self.local.status() {
            Some(own) => member.id == own.member_id,
            None => member.address == self.address,
        })
    }

    /// A member's response.
    pub fn status_of(&self, member: &Member) -> Option<&MemberStatus> {
        self.responding().find(|status| status.member_id == member.id)
    }

    pub fn is_healthy(&self, member: &Member) -> bool {
        !member.is_learner && self.status_of(member).is_some_and(|status| status.has_quorum)
    }

    /// Whether a majority responds but not all of it serves, as during an election.
    pub fn is_unsettled(&self) -> bool {
        let responding: Vec<_> = self.voters().filter_map(|member| self.status_of(member)).collect();
        responding.len() >= quorum(self.voters().count()) && !responding.iter().all(|status| status.has_quorum)
    }

    /// The highest revision that any master showed.
    pub fn highest_revision(&self) -> i64 {
        let statuses = self.local.status().into_iter().chain(self.peers.iter().filter_map(Peer::status));
        statuses.map(|status| status.revision).max().unwrap_or(0)
    }

    /// # Errors
    /// A master is down, catching up, or without a quorum.
    pub fn require_all_healthy(&self) -> Result<(), Refusal> {
        self.require_healthy_but(&[])
    }

    /// The names of the other masters that are not healthy.
    pub fn unhealthy(&self) -> Vec<String> {
        let others = self.members().iter().filter(|member| Some(*member) != self.own_member());
        others.filter(|member| !self.is_healthy(member)).map(Member::label).collect()
    }

    /// # Errors
    /// A master that is not among `excused` is down, catching up, or without a quorum.
    pub fn require_healthy_but(&self, excused: &[String]) -> Result<(), Refusal> {
        if !matches!(self.local, Local::Running(_)) {
            return Err(self.refusal("this master does not respond", "start it, or use another master"));
        }

        match self.members().iter().find(|member| !self.is_healthy(member) && !excused.contains(&member.label())) {
            Some(member) => {
                Err(self.refusal(format!("master {} is not healthy", member.label()), "start or remove it first"))
            }
            None => Ok(()),
        }
    }

    /// A refusal that lists what each master responded.
    pub(crate) fn refusal(&self, reason: impl Into<String>, remedy: impl Into<String>) -> Refusal {
        let own = match &self.local {
            Local::NoData => "has no data".to_owned(),
            Local::Unknown(error) => format!("does not respond ({error})"),
            Local::Stopped(_) => "is stopped".to_owned(),
            Local::Running(status) => describe(status).to_owned(),
        };

        let mut evidence = vec![format!("this master's store {own}")];
        for peer in &self.peers {
            let response = match &peer.response {
                Response::Status(status) if self.is_foreign(peer) => {
                    format!("{}, in another cluster", describe(status))
                }
                Response::Status(status) => describe(status).to_owned(),
                Response::Unreachable(error) => format!("is unreachable ({error})"),
                Response::Failed(error) => format!("is listening, but the request failed ({error})"),
            };
            evidence.push(format!(
                "asked {} at {} for its status: it {response}",
                peer.member.label(),
                peer.member.address
            ));
        }
        Refusal::new(reason, remedy).with_evidence(evidence)
    }
}

fn describe(status: &MemberStatus) -> &'static str {
    if status.has_quorum { "serves with a quorum" } else { "runs without a quorum" }
}
