//! The components of a member, wired together, and their background tasks.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::mpsc;

use crate::{
    cluster::{exit_signal::ExitSignal, metadata_file::MemberMetadataFile, reconfiguration::ReconfigurationLimits},
    failover::{campaign::Campaign, fast_failover, probes, stall::StallMonitor},
    gc::GarbageCollector,
    lease::{
        expiry,
        renewals::{self, RENEWALS_WAITING_MAX},
        service::{LeaseService, Renewal},
    },
    membership::{bootstrap::Bootstrap, reconfigurator::Reconfigurator, removal::RemovalMonitor},
    node::{leader_watch::follow_leadership, raft_node::RaftNode},
    read::read_index::{ReadIndex, run_rounds},
    types::{MemberId, MemberNode},
    write::{proposer::Proposer, queue::Proposals},
};

pub(crate) struct Components {
    pub node: RaftNode,
    pub reads: ReadIndex,
    pub proposer: Proposer,
    pub leases: LeaseService,
    pub reconfigurator: Reconfigurator,
    pub bootstrap: Bootstrap,
    pub removal: RemovalMonitor,
    pub stall: StallMonitor,
    pub campaign: Campaign,
    pub gc: GarbageCollector,
}

impl Components {
    /// Wires the components to `node`. The receiver is the renewal queue, for [`Self::spawn_tasks`].
    pub fn new(
        node: RaftNode,
        proposals: Arc<Proposals>,
        metadata_file: Arc<MemberMetadataFile>,
        exit_signal: Arc<ExitSignal>,
        first_members: BTreeMap<MemberId, MemberNode>,
        limits: ReconfigurationLimits,
    ) -> (Self, mpsc::Receiver<Renewal>) {
        let (renewals, renewal_queue) = mpsc::channel(RENEWALS_WAITING_MAX);
        let reads = ReadIndex { node: node.clone(), readers: Arc::default() };
        let proposer = Proposer { node: node.clone(), proposals };
        let leases = LeaseService { node: node.clone(), reads: reads.clone(), renewals };
        let reconfigurator =
            Reconfigurator { node: node.clone(), reads: reads.clone(), limits, reconfiguring: Arc::default() };

        let bootstrap = Bootstrap {
            node: node.clone(),
            reads: reads.clone(),
            proposer: proposer.clone(),
            metadata_file: metadata_file.clone(),
            first_members: Arc::new(first_members),
        };

        let removal = RemovalMonitor { node: node.clone(), metadata_file, exit_signal };
        let stall = StallMonitor { node: node.clone(), reconfigurator: reconfigurator.clone() };
        let campaign = Campaign::new(node.clone());
        let gc = GarbageCollector { node: node.clone() };

        (Self { node, reads, proposer, leases, reconfigurator, bootstrap, removal, stall, campaign, gc }, renewal_queue)
    }

    /// Starts all background tasks. Their order is part of what a simulator seed replays.
    pub fn spawn_tasks(&self, renewal_queue: mpsc::Receiver<Renewal>, is_new_cluster: bool) {
        let node = &self.node;
        let feed = node.feed().clone();
        node.spawn_for_callers(async move { feed.fan_out().await });

        node.spawn(self.proposer.clone().run());
        node.spawn(run_rounds(self.reads.clone()));
        node.spawn(renewals::run(self.leases.clone(), renewal_queue));
        node.spawn(expiry::run(self.leases.clone()));
        node.spawn(follow_leadership(node.clone()));
        node.spawn(self.leases.clone().follow_leases());

        node.spawn(self.gc.clone().purge_log());
        node.spawn(self.gc.clone().clean_keyspace());
        node.spawn(self.gc.clone().count_keys());

        node.spawn(self.reconfigurator.clone().settle_voters());
        node.spawn(self.stall.clone().yield_when_stalled());
        node.spawn(fast_failover::detect_dead_leaders(node.clone()));
        node.spawn(probes::compare_leaders(node.clone()));
        node.spawn(self.campaign.clone().run());

        node.spawn(self.removal.clone().stop_on_exit_signal());
        node.spawn(self.removal.clone().follow_own_entry());
        node.spawn(self.removal.clone().ask_about_removal());

        let bootstrap = self.bootstrap.clone();
        let exit_signal = self.removal.exit_signal.clone();
        node.spawn(async move {
            if let Err(error) = bootstrap.enter(is_new_cluster).await {
                exit_signal.note(&error.to_string());
            }
        });
    }
}
