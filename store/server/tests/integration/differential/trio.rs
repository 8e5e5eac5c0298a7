//! Compares three-member clusters call by call, for leader transfer and learner promotion, which a single member cannot
//! do.

use std::time::Duration;

use tokio::time::timeout;
use xebec_proto::etcdserverpb::{
    DowngradeRequest, Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MoveLeaderRequest, RangeRequest, StatusRequest, cluster_client::ClusterClient, downgrade_request::DowngradeAction,
    kv_client::KvClient, maintenance_client::MaintenanceClient,
};

use crate::differential::caller::Caller;
use crate::differential::server::{self, etcds, start_etcd};
use crate::differential::services::NOBODY;
use crate::processes::{Cluster, get, put, wait_for};

/// Members that a cluster begins with.
const VOTERS: usize = 3;
/// The number of the one that joins them as a learner.
const LEARNER: usize = VOTERS;
/// Long enough that a busy machine makes nobody else lead while calls are compared.
const TIMINGS: [&str; 2] = ["--heartbeat-interval=100", "--election-timeout=3000"];
/// Timeout for a leader transfer that is not compared. etcd abandons a transfer silently.
const TRANSFER_MAX: Duration = Duration::from_secs(10);

/// Members must have been in contact for 5 s before one may come or go (etcd `HealthInterval`).
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";
const NOT_IN_SYNC: &str = "etcdserver: can only promote a learner member which is in sync with leader";
const INVALID_TARGET: &str = "etcdserver: invalid downgrade target version";
const DOWNGRADE_UNDER_WAY: &str = "etcdserver: cluster has a downgrade job in progress";

/// Starts a member with these flags beside those that all have.
type Start = fn(&mut Cluster, usize, &[String]);

struct Trio {
    cluster: Cluster,
    start: Start,
    /// One for each member, who asks only that one.
    callers: Vec<Caller>,
}

fn are_started(members: &[Member]) -> bool {
    // Those of the beginning have a name before they have started.
    members.iter().all(|member| !member.name.is_empty() && !member.client_ur_ls.is_empty())
}

fn downgrade(action: DowngradeAction, version: &str) -> DowngradeRequest {
    DowngradeRequest { action: action.into(), version: version.to_owned() }
}

/// Waits until the cluster may go down to that version: etcd's leader looks every 4 s which one the cluster should have.
async fn may_go_down_to(caller: &mut Caller, version: &str) {
    caller.call_past(INVALID_TARGET, downgrade(DowngradeAction::Validate, version)).await;
    // Not compared: etcd may name the version that the cluster had a moment before.
    caller.last();
}

impl Trio {
    /// Starts the first three in a cluster with room for one more.
    async fn start(mut cluster: Cluster, start: Start) -> Trio {
        let initial = [format!("--initial-cluster={}", cluster.initial_cluster(0..VOTERS))];
        for number in 0..VOTERS {
            start(&mut cluster, number, &initial);
        }
        let trio = Trio { cluster, start, callers: Vec::new() };
        trio.agree(VOTERS, |members| members.len() == VOTERS && are_started(members)).await;
        trio
    }

    /// The members as this one knows them.
    async fn listed(&self, at: usize) -> Option<Vec<Member>> {
        let mut members = ClusterClient::new(self.cluster.channel(at));
        let listed = members.member_list(MemberListRequest { linearizable: false }).await.ok()?;
        Some(listed.into_inner().members)
    }

    /// Waits until each of the first `count` members lists such members. etcd 3.4 always lists from local state.
    async fn agree(&self, count: usize, are_such: impl Fn(&[Member]) -> bool) {
        for number in 0..count {
            wait_for(&format!("m{number} to know the members as they are"), || async {
                let members = self.listed(number).await?;
                are_such(&members).then_some(())
            })
            .await;
        }
    }

    /// Gets a caller for each member that has none, and tells all callers whose ids they see.
    async fn meet(&mut self, etcd: (u32, u32)) {
        let members = self.listed(0).await.expect("it has answered before");
        for number in self.callers.len()..members.len() {
            let url = self.cluster.peer_url(number);
            let member = members.iter().find(|member| member.peer_ur_ls.contains(&url)).unwrap();
            let mut caller = Caller::new(self.cluster.channel(number), etcd, member.clone());
            for number in 0..=LEARNER {
                caller.call_it(self.cluster.peer_url(number), format!("m{number}'s peer URL"));
                caller.call_it(self.cluster.client_url(number), format!("m{number}'s client URL"));
            }
            self.callers.push(caller);
        }
        let ids: Vec<u64> = (0..self.callers.len()).map(|number| self.id(number)).collect();
        for caller in &mut self.callers {
            for (number, id) in ids.iter().enumerate() {
                caller.call_it(id.to_string(), format!("m{number}"));
            }
        }
    }

    fn id(&self, number: usize) -> u64 {
        self.callers[number].member.id
    }

    /// Waits until all voters follow this one, and read what it has written.
    async fn follow(&self, leader: usize) {
        for number in 0..VOTERS {
            wait_for(&format!("m{number} to follow m{leader}"), || async {
                let mut maintenance = MaintenanceClient::new(self.cluster.channel(number));
                let status = maintenance.status(StatusRequest {}).await.ok()?.into_inner();
                (status.leader == self.id(leader)).then_some(())
            })
            .await;
            self.cluster.ready(number).await;
        }
    }

    /// Makes the first member lead, so that both clusters begin alike.
    async fn let_the_first_lead(&self) {
        wait_for("the first member to lead", || async {
            let leader = self.cluster.leader().await;
            if leader == 0 {
                return Some(());
            }
            let mut maintenance = MaintenanceClient::new(self.cluster.channel(leader));
            let transfer = maintenance.move_leader(MoveLeaderRequest { target_id: self.id(0) });
            matches!(timeout(TRANSFER_MAX, transfer).await, Ok(Ok(_))).then_some(())
        })
        .await;
        self.follow(0).await;
    }

    /// What the first `count` members say of each other.
    async fn compare_lists(&mut self, count: usize) {
        for caller in &mut self.callers[..count] {
            for linearizable in [false, true] {
                caller.call(MemberListRequest { linearizable }).await;
            }
        }
    }

    async fn play(&mut self, etcd: (u32, u32)) {
        self.meet(etcd).await;
        self.let_the_first_lead().await;
        self.compare_lists(VOTERS).await;
        self.hand_over().await;
        self.add_learner(etcd).await;
        self.promote_and_remove().await;
        self.go_down().await;
    }

    /// From the first to the second, who leads from then on.
    async fn hand_over(&mut self) {
        self.callers[0].call(put(b"a", b"v")).await;
        let first = self.id(0);
        let second = self.id(1);
        for target_id in [NOBODY, second] {
            self.callers[2].call(MoveLeaderRequest { target_id }).await;
        }
        for target_id in [NOBODY, second] {
            self.callers[0].call(MoveLeaderRequest { target_id }).await;
        }
        self.follow(1).await;
        self.callers[0].call(MoveLeaderRequest { target_id: first }).await;
        for caller in &mut self.callers {
            caller.call(StatusRequest {}).await;
            caller.call(get(b"a")).await;
        }
    }

    async fn add_learner(&mut self, etcd: (u32, u32)) {
        let request = MemberAddRequest { peer_ur_ls: vec![self.cluster.peer_url(LEARNER)], is_learner: true };
        // Asked of the leader, which then knows for certain that there is a learner to promote.
        self.callers[1].call_past(UNHEALTHY, request).await;

        // Who joins asks any of them for the members.
        self.agree(VOTERS, |members| members.len() == VOTERS + 1).await;
        self.meet(etcd).await;
        self.compare_lists(VOTERS).await;

        // It has not started, and has nothing yet.
        let id = self.id(LEARNER);
        for caller in &mut self.callers[..2] {
            caller.call(MemberPromoteRequest { id }).await;
        }

        let initial = format!("--initial-cluster={}", self.cluster.initial_cluster(0..=LEARNER));
        (self.start)(&mut self.cluster, LEARNER, &[initial, "--initial-cluster-state=existing".to_owned()]);
        self.agree(VOTERS, are_started).await;
        wait_for("the learner to have the key", || async {
            let request = RangeRequest { serializable: true, ..get(b"a") };
            let read = KvClient::new(self.cluster.channel(LEARNER)).range(request).await.ok()?.into_inner();
            (read.kvs.len() == 1).then_some(())
        })
        .await;
        self.compare_lists(VOTERS).await;

        let learner = &mut self.callers[LEARNER];
        learner.call(StatusRequest {}).await;
        // Before, the refusal had another code.
        learner.call_since((3, 7), MemberListRequest { linearizable: false }).await;
    }

    async fn promote_and_remove(&mut self) {
        let id = self.id(LEARNER);
        self.callers[0].call_past(NOT_IN_SYNC, MemberPromoteRequest { id }).await;
        self.agree(VOTERS + 1, |members| members.iter().all(|member| !member.is_learner)).await;
        self.cluster.ready(LEARNER).await;
        self.compare_lists(VOTERS + 1).await;
        self.callers[1].call(MemberPromoteRequest { id }).await;
        self.callers[0].call_past(UNHEALTHY, MemberRemoveRequest { id }).await;
        self.cluster.kill(LEARNER);
        self.agree(VOTERS, |members| members.len() == VOTERS).await;
        self.compare_lists(VOTERS).await;
        self.callers[1].call(MemberRemoveRequest { id }).await;
    }

    /// Takes the cluster's version down and up again.
    async fn go_down(&mut self) {
        use DowngradeAction::{Cancel, Enable, Validate};

        // One that follows.
        let caller = &mut self.callers[0];
        for action in [Validate, Enable] {
            for version in ["", "x", "9.0"] {
                caller.call_since((3, 5), downgrade(action, version)).await;
            }
        }

        // Xebec is a 3.7 to its clients.
        if caller.etcd != (3, 7) {
            return;
        }

        may_go_down_to(caller, "3.6").await;
        for version in ["3.6", "3.6.0", "3.7", "3.5"] {
            caller.call(downgrade(Validate, version)).await;
        }

        // Xebec changes the cluster's version at once, etcd a while later: the answer tells.
        caller.call_but(downgrade(Enable, "3.6"), |answer| answer.version.clear()).await;
        caller.call_past(DOWNGRADE_UNDER_WAY, downgrade(Validate, "3.6")).await;
        for action in [Validate, Enable] {
            caller.call(downgrade(action, "3.5")).await;
        }

        caller.call_but(downgrade(Cancel, ""), |answer| answer.version.clear()).await;
        may_go_down_to(caller, "3.6").await;
        caller.call(downgrade(Validate, "3.6")).await;
    }

    /// The calls that these members answered otherwise than the etcds did.
    fn differences(&self, etcd: &Trio) -> Vec<String> {
        let pairs = self.callers.iter().zip(&etcd.callers).enumerate();
        pairs
            .flat_map(|(number, (ours, theirs))| {
                ours.differences(theirs).into_iter().map(move |text| format!("m{number}: {text}"))
            })
            .collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_match_three_etcd_members() {
    if !crate::differential::server::has_etcd() {
        return;
    }
    let (mut theirs, mut ours) = tokio::join!(
        Trio::start(etcds(VOTERS + 1, &TIMINGS), start_etcd),
        Trio::start(Cluster::prepared(VOTERS + 1, &TIMINGS), Cluster::start_with)
    );
    let version = server::version(&theirs.cluster.channel(0)).await;
    tokio::join!(theirs.play(version), ours.play(version));
    let found = ours.differences(&theirs);
    assert!(found.is_empty(), "{}", found.join("\n"));
}
