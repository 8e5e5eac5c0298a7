//! Channels to the other members.
//!
//! There is one transport per peer and purpose, so that a heartbeat never waits behind entries or a snapshot. It is
//! created at first use, on Raft's runtime, and replaced when the peer's URLs change. The applied membership's URLs
//! take precedence over the caller's, which may be outdated. Each new client gets its headers from the current member
//! list.

use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use openraft::errors::Unreachable;
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::watch};
use tonic::{Status, service::interceptor::InterceptedService};
use xebec_proto::xebec::peer::v1::{leader_client::LeaderClient, raft_client::RaftClient};

use crate::{
    cluster::{exit_signal::ExitSignal, identity::Identity, members::ClusterMembers},
    metrics::traffic::Traffic,
    transport::{
        channel::{Dialer, PEER_MESSAGE_BYTES_MAX, PeerChannel, PeerHeaders, PeerTransport},
        peer_rpc::{PeerRequest, RpcStreams},
    },
    types::{LogId, MemberId, MemberNode, TypeConfig},
};

/// The purpose of a connection. Each has its own, to avoid head-of-line blocking.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Purpose {
    Replication,
    Heartbeat,
    Snapshot,
    Forward,
    Probe,
}

/// The channels this member holds.
pub(crate) struct Peers {
    cluster: u64,
    own: MemberId,
    dial: Dialer,
    /// The current peer addresses. Those that openraft's tasks hold may be outdated.
    members_watch: watch::Receiver<Arc<ClusterMembers>>,
    exit_signal: Arc<ExitSignal>,
    /// Connections live on Raft's runtime, whoever uses them first.
    runtime: Handle,
    channels: Mutex<HashMap<(MemberId, Purpose), (MemberNode, PeerTransport)>>,
    streams: RpcStreams,
    /// The highest commit index sent to any peer.
    commit_told: AtomicU64,
    traffic: Traffic,
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl Peers {
    pub fn new(
        identity: Identity,
        dial: Dialer,
        runtime: Handle,
        members_watch: watch::Receiver<Arc<ClusterMembers>>,
        exit_signal: Arc<ExitSignal>,
    ) -> Self {
        let Identity { member: own, cluster } = identity;
        let channels = Mutex::new(HashMap::new());
        let traffic = Traffic::default();
        let streams = RpcStreams::default();

        Self {
            cluster,
            own,
            dial,
            members_watch,
            exit_signal,
            runtime,
            channels,
            streams,
            commit_told: AtomicU64::new(0),
            traffic,
        }
    }

    pub fn own(&self) -> MemberId {
        self.own
    }

    pub fn dialer(&self) -> &Dialer {
        &self.dial
    }

    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// The highest commit index that this member has sent to any peer.
    pub fn commit_told(&self) -> u64 {
        self.commit_told.load(Ordering::SeqCst)
    }

    /// Records a commit index that is about to be sent in a message or a snapshot.
    pub fn tell_commit(&self, committed: Option<&LogId>) {
        self.commit_told.fetch_max(committed.map_or(0, |id| id.index), Ordering::SeqCst);
    }

    /// The applied membership.
    pub fn members(&self) -> Arc<ClusterMembers> {
        self.members_watch.borrow().clone()
    }

    /// A channel to a peer, at its address in the applied membership or else at `node`.
    pub fn channel(&self, to: MemberId, node: &MemberNode, purpose: Purpose) -> Result<PeerChannel, String> {
        let cluster_members = self.members();
        let node = cluster_members.node(to).unwrap_or(node);
        let mut channels = self.channels.lock();
        let channel = match channels.get(&(to, purpose)) {
            Some((known, channel)) if known.peer_urls == node.peer_urls => channel.clone(),
            _ => {
                let _entered = self.runtime.enter();
                let channel = (self.dial)(&node.peer_urls)?;
                channels.insert((to, purpose), (node.clone(), channel.clone()));
                channel
            }
        };
        let headers = PeerHeaders { cluster: self.cluster, to, from: self.own, known: cluster_members.incarnation(to) };
        let inner = InterceptedService::new(channel, headers);
        Ok(PeerChannel { inner, from: self.own, exit_signal: self.exit_signal.clone() })
    }

    /// A client for Raft RPCs.
    pub fn raft(
        &self,
        to: MemberId,
        node: &MemberNode,
        purpose: Purpose,
    ) -> Result<RaftClient<PeerChannel>, Unreachable<TypeConfig>> {
        let channel = self.channel(to, node, purpose).map_err(Unreachable::from_string)?;
        Ok(RaftClient::new(channel).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX))
    }

    /// Sends a request to a peer on a multiplexed stream.
    ///
    /// # Errors
    /// The peer's error status, or a transport error.
    pub async fn ask<Q: PeerRequest>(&self, to: MemberId, node: &MemberNode, question: Q) -> Result<Q::Answer, Status> {
        let dial =
            || self.raft(to, node, Purpose::Forward).map_err(|error| Status::failed_precondition(error.to_string()));
        self.streams.ask(to, question, &self.runtime, dial).await
    }

    /// A client for leader-only RPCs; `None` if the peer cannot be dialed.
    pub fn leader(&self, to: MemberId, node: &MemberNode) -> Option<LeaderClient<PeerChannel>> {
        match self.channel(to, node, Purpose::Forward) {
            Ok(channel) => Some(LeaderClient::new(channel).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)),
            Err(reason) => {
                tracing::warn!(member = format!("{to:x}"), reason, "failed to dial the leader");
                None
            }
        }
    }
}
