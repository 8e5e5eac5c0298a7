//! A simulated operator that adds, promotes and removes members, including the leader, during the run. It decides from
//! a linearizable member list, so the next list resolves a lost response.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tonic::Status;
use xebec_proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest, StatusRequest,
    cluster_client::ClusterClient, maintenance_client::MaintenanceClient,
};
use xebec_store_raft::PeerTransport;

use xebec_store_rng::SeededRng;

use crate::{
    machine::{number_in, peer_url},
    network::{HostId, Network, Port},
    trace::Trace,
};

/// The request timeout.
const PATIENCE: Duration = Duration::from_secs(8);
/// The range of milliseconds between two polls.
const PAUSE_MILLIS: (u64, u64) = (100, 1_500);

/// A member as the cluster lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listed {
    /// Its machine.
    pub machine: HostId,
    /// Its id.
    pub id: u64,
    /// Whether it is a learner.
    pub is_learner: bool,
    /// Whether it has ever started.
    pub is_started: bool,
}

#[derive(Debug, Default)]
struct Notes {
    members: Vec<Listed>,
    lists: u64,
    spares: BTreeSet<HostId>,
    changes: u64,
}

/// Shared state: the member list from the operator, and the spare machines from the fault injector. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Board(Arc<Mutex<Notes>>);

impl Board {
    /// The last list, and how many there were.
    #[must_use]
    pub fn members(&self) -> (Vec<Listed>, u64) {
        let notes = self.0.lock();
        (notes.members.clone(), notes.lists)
    }

    /// How many lists there were.
    #[must_use]
    pub fn lists(&self) -> u64 {
        self.0.lock().lists
    }

    /// Changes that the cluster confirmed.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.0.lock().changes
    }

    /// Marks a machine as spare or in use.
    pub fn set_spare(&self, machine: HostId, is_spare: bool) {
        let mut notes = self.0.lock();
        if is_spare {
            notes.spares.insert(machine);
        } else {
            notes.spares.remove(&machine);
        }
    }

    fn post(&self, members: Vec<Listed>) {
        let mut notes = self.0.lock();
        notes.members = members;
        notes.lists += 1;
    }

    fn spares(&self) -> Vec<HostId> {
        self.0.lock().spares.iter().copied().collect()
    }
}

/// A membership change to request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Add { machine: HostId, is_learner: bool },
    Promote(u64),
    Remove(u64),
}

/// The operator.
pub struct Operator {
    /// Its host.
    pub host: HostId,
    /// The number of machines.
    pub machines: usize,
    /// The minimum number of voters.
    pub voters_min: usize,
    /// The network.
    pub network: Network,
    /// Where it publishes the member list.
    pub board: Board,
    /// Stops membership changes; listing continues.
    pub done: Arc<AtomicBool>,
    /// The trace.
    pub trace: Trace,
}

impl Operator {
    /// Runs forever.
    pub async fn work(self, mut rng: SeededRng) {
        loop {
            sleep(Duration::from_millis(rng.within(PAUSE_MILLIS.0, PAUSE_MILLIS.1))).await;
            let at = rng.below(self.machines);
            if let Ok(Ok(members)) = timeout(PATIENCE, self.list(at)).await {
                self.board.post(members.clone());
                if self.done.load(Ordering::Relaxed) {
                    continue;
                }

                let leader = timeout(PATIENCE, self.leader(at)).await.ok().and_then(Result::ok);
                let Some(change) = choose(&members, leader, &self.board.spares(), self.voters_min, &mut rng) else {
                    continue;
                };

                let asked = timeout(PATIENCE, self.ask(at, change)).await;
                let told = match &asked {
                    Ok(Ok(())) => "done".to_owned(),
                    Ok(Err(status)) => status.message().to_owned(),
                    Err(_) => "request timed out".to_owned(),
                };

                self.trace
                    .note(self.network.now_millis() * 1_000, format_args!("OPERATOR at m{at} {change:?}: {told}"));
                self.board.0.lock().changes += u64::from(matches!(asked, Ok(Ok(()))));
            }
        }
    }

    fn transport(&self, machine: HostId) -> PeerTransport {
        self.network.transport(self.host, machine, Port::Client)
    }

    async fn list(&self, at: HostId) -> Result<Vec<Listed>, Status> {
        let request = MemberListRequest { linearizable: true };
        let response = ClusterClient::new(self.transport(at)).member_list(request).await?.into_inner();
        let listed = response.members.into_iter().filter_map(|member| {
            let machine = number_in(member.peer_ur_ls.first()?)?;
            let is_started = !member.name.is_empty();
            Some(Listed { machine, id: member.id, is_learner: member.is_learner, is_started })
        });
        Ok(listed.collect())
    }

    async fn leader(&self, at: HostId) -> Result<u64, Status> {
        Ok(MaintenanceClient::new(self.transport(at)).status(StatusRequest {}).await?.into_inner().leader)
    }

    async fn ask(&self, at: HostId, change: Change) -> Result<(), Status> {
        let mut cluster = ClusterClient::new(self.transport(at));
        match change {
            Change::Add { machine, is_learner } => {
                let request = MemberAddRequest { peer_ur_ls: vec![peer_url(machine)], is_learner };
                cluster.member_add(request).await.map(drop)
            }
            Change::Promote(id) => cluster.member_promote(MemberPromoteRequest { id }).await.map(drop),
            Change::Remove(id) => cluster.member_remove(MemberRemoveRequest { id }).await.map(drop),
        }
    }
}

/// The next change. A joining member is usually waited for and rarely removed immediately.
fn choose(
    members: &[Listed],
    leader: Option<u64>,
    spares: &[HostId],
    voters_min: usize,
    rng: &mut SeededRng,
) -> Option<Change> {
    if let Some(joining) = members.iter().find(|member| !member.is_started) {
        return rng.percent(5).then_some(Change::Remove(joining.id));
    }
    if let Some(learner) = members.iter().find(|member| member.is_learner) {
        return Some(if rng.percent(15) { Change::Remove(learner.id) } else { Change::Promote(learner.id) });
    }

    let leads = |member: &&Listed| leader == Some(member.id);
    if members.len() > voters_min && rng.percent(60) {
        let chosen = match members.iter().find(leads) {
            Some(leader) if rng.percent(50) => leader,
            _ => rng.pick(members),
        };
        return Some(Change::Remove(chosen.id));
    }

    if spares.is_empty() || !rng.percent(50) {
        return None;
    }
    Some(Change::Add { machine: *rng.pick(spares), is_learner: rng.percent(50) })
}
