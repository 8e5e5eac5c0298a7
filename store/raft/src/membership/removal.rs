//! How a member learns that it is a member no longer, and ends.
//!
//! A removed voter gets no more entries, so that it never applies its own removal; it stands for election instead, and
//! whoever it asks tells it (etcd answers peers with `410 Gone`, `server/etcdserver/api/rafthttp/`). A removed learner
//! asks by itself. What was learned is kept in the data directory, so that a restart says the same.

use std::{sync::Arc, time::Duration};

use crate::{
    blocking::blocking,
    cluster::{
        exit_signal::{ExitSignal, REMOVED},
        identity::Stage,
        metadata_file::MemberMetadataFile,
    },
    membership::bootstrap::handshake,
    node::raft_node::RaftNode,
};

/// How often a member that nobody leads, or that does not vote, asks whether it is still a member.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a removed member goes on, so that who asked it for its removal is answered (etcd
/// `server/etcdserver/server.go`, `stopWithDelay`).
const EXIT_GRACE: Duration = Duration::from_secs(1);

/// Detects that this member was removed, and stops it.
#[derive(Clone)]
pub(crate) struct RemovalMonitor {
    pub node: RaftNode,
    pub metadata_file: Arc<MemberMetadataFile>,
    pub exit_signal: Arc<ExitSignal>,
}

impl RemovalMonitor {
    /// Ends the member once there is a reason to.
    pub async fn stop_on_exit_signal(self) {
        self.exit_signal.noted().await;
        let reason = self.exit_signal.reason().unwrap_or_default();
        tracing::error!(member = format!("{:x}", self.node.id()), reason, "member is exiting");
        if reason == REMOVED {
            let metadata_file = self.metadata_file.clone();
            let kept = blocking(move || metadata_file.advance(Stage::Removed, None)).await;
            if let Ok(Err(error)) = kept {
                tracing::warn!(%error, "failed to record the member's removal in the data directory");
            }
            tokio::time::sleep(EXIT_GRACE).await;
        }
        self.node.stopped().cancel();
    }

    /// Follows the roster for this member's own fate.
    pub async fn follow_own_entry(self) {
        let mut members_watch = self.node.members_watch();
        loop {
            let cluster_members = members_watch.borrow_and_update().clone();
            if cluster_members.is_removed(self.node.id()) {
                self.exit_signal.note(REMOVED);
                return;
            }
            let own = self.metadata_file.incarnation();
            if cluster_members.incarnation(self.node.id()).is_some_and(|recorded| recorded != own) {
                self.exit_signal.note("the cluster has registered another data directory for this member ID");
                return;
            }
            if members_watch.changed().await.is_err() {
                return;
            }
        }
    }

    /// Asks the others, one after the other, whether this member still is one, whenever it has cause to doubt it.
    pub async fn ask_about_removal(self) {
        let mut ticks = tokio::time::interval(ASK_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut turn = 0;
        loop {
            ticks.tick().await;
            let cluster_members = self.node.cluster_members();
            let votes = cluster_members.is_raft_voter(self.node.id());
            if (votes && self.node.leaders().borrow().is_some()) || !self.metadata_file.takes_part() {
                continue;
            }
            let metadata = self.metadata_file.metadata();
            let others = cluster_members.members().iter().filter(|member| member.id != self.node.id());
            let mut others: Vec<Vec<String>> = others.map(|member| member.peer_urls.clone()).collect();
            if cluster_members.members().is_empty() {
                // Let in, and perhaps removed again before the first entry came.
                others.clone_from(&metadata.first_peers);
            }
            if others.is_empty() {
                continue;
            }
            turn += 1;
            let urls = &others[turn % others.len()];
            match handshake(self.node.dialer(), urls, &metadata).await {
                Ok(answer) if answer.cluster == self.node.cluster_id() && answer.is_removed => {
                    self.exit_signal.note(REMOVED)
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(?urls, %error, "peer handshake failed"),
            }
        }
    }
}
