//! Detects this member's removal from the cluster, and stops it.
//!
//! A removed voter receives no more entries, so it never applies its own removal. It campaigns instead, and its peers
//! tell it (etcd responds with `410 Gone`, `server/etcdserver/api/rafthttp/`). A removed learner has to ask. The
//! removal is persisted, so that a restart fails with the same message.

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

/// Interval at which a learner or a leaderless member asks whether it was removed.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// Delay before a removed member exits, so that it can respond to the removal request (etcd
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
    /// Stops the member when the exit signal is set.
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

    /// Watches the member list for this member's removal or replacement.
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

    /// Asks the peers in turn whether this member was removed, while it is leaderless or not a voter.
    pub async fn ask_about_removal(self) {
        let mut turn = 0;
        loop {
            self.node.timer().grid.tick(ASK_INTERVAL).await;
            let cluster_members = self.node.cluster_members();
            let votes = cluster_members.is_raft_voter(self.node.id());
            if (votes && self.node.leaders().borrow().is_some()) || !self.metadata_file.takes_part() {
                continue;
            }

            let metadata = self.metadata_file.metadata();
            let others = cluster_members.members().iter().filter(|member| member.id != self.node.id());
            let mut others: Vec<Vec<String>> = others.map(|member| member.peer_urls.clone()).collect();
            if cluster_members.members().is_empty() {
                // This member registered, and may have been removed before its first entry arrived.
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
