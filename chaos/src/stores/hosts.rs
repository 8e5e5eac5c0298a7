//! The targets of faults: store members, or masters.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use xebec_cluster::{Cluster, ClusterSpec};

use super::{Identities, Member};

/// Hosts whose processes the run started. A fault knows them by index, and nothing of what they run.
#[derive(Debug)]
pub struct Hosts {
    pub(crate) spec: ClusterSpec,
    pub(crate) members: Vec<Member>,
    /// A host without a member, for one to join.
    pub(crate) spare: Option<Member>,
    /// The builds that members are moved between.
    pub(crate) programs: Vec<PathBuf>,
    /// The members' and clients' certificates, if the run issued them.
    pub(crate) identities: Option<Identities>,
}

impl Hosts {
    /// Hosts of a cluster.
    pub(crate) fn new(spec: ClusterSpec, members: Vec<Member>) -> Self {
        Self { spec, members, spare: None, programs: Vec::new(), identities: None }
    }

    /// A member by index.
    pub fn member(&self, index: usize) -> &Member {
        &self.members[index]
    }

    /// All members.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The host without a member.
    ///
    /// # Errors
    /// There is none.
    pub fn spare(&self) -> Result<&Member> {
        self.spare.as_ref().context("there is no spare host")
    }

    /// Everybody's certificates.
    ///
    /// # Errors
    /// The run did not issue them.
    pub(crate) fn identities(&self) -> Result<&Identities> {
        self.identities.as_ref().context("the run has not issued the members' certificates")
    }

    /// The build that follows the one the first member runs.
    pub fn next_program(&self) -> Option<PathBuf> {
        let now = self.members.first()?.program();
        let at = self.programs.iter().position(|program| *program == now)?;
        self.programs.get((at + 1) % self.programs.len()).filter(|next| **next != now).cloned()
    }

    /// The log file of each host: members or masters, and node agents.
    pub(crate) fn logs(&self) -> Vec<(String, PathBuf)> {
        let cluster = Cluster::new(self.spec.clone());
        let workers = (1..=self.spec.workers).map(|number| self.spec.worker(number));
        let agents = workers.map(|host| (host.name.clone(), cluster.component(&host).log().to_owned()));
        let members = self.members.iter().chain(&self.spare);
        members.map(|member| (member.name().to_owned(), member.log().to_owned())).chain(agents).collect()
    }

    /// Prefix of everything these hosts have on the machine.
    pub fn name(&self) -> &str {
        &self.spec.name
    }

    /// Whether each member has a network of its own.
    pub fn has_hosts(&self) -> bool {
        self.spec.has_hosts()
    }
}
