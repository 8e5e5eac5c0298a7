//! Channels to the other members.

use std::{
    collections::HashMap,
    fmt,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use openraft::errors::Unreachable;
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::watch};
use tonic::{
    Request, Status,
    body::Body,
    codegen::Service,
    metadata::{MetadataMap, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::Channel,
};
use tower::{BoxError, ServiceExt, util::BoxCloneSyncService};
use xebec_proto::xebec::peer::v1::{leader_client::LeaderClient, raft_client::RaftClient};

use crate::{
    cluster::{identity::Identity, members::ClusterMembers, metadata_file::MemberMetadataFile},
    membership::{
        bootstrap::already_bootstrapped,
        removal::{ExitSignal, REMOVED},
    },
    metrics::traffic::Traffic,
    transport::peer_rpc::{PeerRequest, RpcStreams},
    types::{LogId, MemberId, MemberNode, TypeConfig},
};

/// Metadata key: the cluster the caller belongs to.
pub(crate) const CLUSTER_KEY: &str = "x-xebec-cluster";
/// Metadata key: the member the caller means.
pub(crate) const TO_KEY: &str = "x-xebec-to";
/// Metadata key: the member that calls.
pub(crate) const FROM_KEY: &str = "x-xebec-from";
/// Metadata key: the incarnation that the caller knows of the member it means.
const INCARNATION_KEY: &str = "x-xebec-incarnation";
/// Metadata key of a refusal: the caller, since it was removed from the cluster.
const REMOVED_KEY: &str = "x-xebec-removed";
/// Bytes of one message between members; far above any batch.
pub(crate) const PEER_MESSAGE_BYTES_MAX: usize = 512 << 20;

/// What carries calls to a member: a channel, or a simulated network.
pub type PeerTransport = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, TransportError>;

/// A call that could not be carried; the cause is its source.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TransportError(#[source] pub BoxError);

/// Opens the way to a member with these peer URLs, without connecting yet. The server provides it, since it knows about
/// TLS.
pub type Dialer = Arc<dyn Fn(&[String]) -> Result<PeerTransport, String> + Send + Sync>;

/// A channel as a transport.
#[must_use]
pub fn transport(channel: Channel) -> PeerTransport {
    BoxCloneSyncService::new(channel.map_err(|error| TransportError(error.into())))
}

/// What a connection is for. Each purpose has its own, so that none waits behind another's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Purpose {
    Replication,
    Heartbeat,
    Snapshot,
    Forward,
}

/// Marks every request with the cluster, the member it is meant for and the one it comes from.
#[derive(Debug, Clone)]
pub(crate) struct PeerHeaders {
    cluster: u64,
    to: MemberId,
    from: MemberId,
    /// Which data directory the cluster knows the member by.
    known: Option<u64>,
}

impl Interceptor for PeerHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for (key, id) in [(CLUSTER_KEY, self.cluster), (TO_KEY, self.to), (FROM_KEY, self.from)] {
            let value = MetadataValue::try_from(format!("{id:x}")).map_err(|e| Status::internal(e.to_string()))?;
            request.metadata_mut().insert(key, value);
        }
        if let Some(known) = self.known {
            let value = MetadataValue::try_from(format!("{known:x}")).map_err(|e| Status::internal(e.to_string()))?;
            request.metadata_mut().insert(INCARNATION_KEY, value);
        }
        Ok(request)
    }
}

type Marked = InterceptedService<PeerTransport, PeerHeaders>;

/// A channel to a member, which hears if that member says that this one was removed.
#[derive(Debug, Clone)]
pub(crate) struct PeerChannel {
    inner: Marked,
    from: MemberId,
    exit_signal: Arc<ExitSignal>,
}

impl Service<http::Request<Body>> for PeerChannel {
    type Response = <Marked as Service<http::Request<Body>>>::Response;
    type Error = <Marked as Service<http::Request<Body>>>::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.inner, context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (from, exit_signal) = (self.from, self.exit_signal.clone());
        let response = self.inner.call(request);
        Box::pin(async move {
            let response = response.await?;
            let named = response.headers().get(REMOVED_KEY).and_then(|value| value.to_str().ok());
            if named.and_then(|hex| MemberId::from_str_radix(hex, 16).ok()) == Some(from) {
                exit_signal.note(REMOVED);
            }
            Ok(response)
        })
    }
}

/// The channels this member holds.
pub(crate) struct Peers {
    cluster: u64,
    own: MemberId,
    dial: Dialer,
    /// Where members are reached now, which openraft's tasks may have learned long ago.
    members_watch: watch::Receiver<Arc<ClusterMembers>>,
    exit_signal: Arc<ExitSignal>,
    /// Connections live on Raft's runtime, whoever uses them first.
    runtime: Handle,
    channels: Mutex<HashMap<(MemberId, Purpose), (MemberNode, PeerTransport)>>,
    streams: RpcStreams,
    /// The last index of which another member was told that it is committed.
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
        let (channels, traffic) = (Mutex::new(HashMap::new()), Traffic::default());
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

    pub fn dialer(&self) -> &Dialer {
        &self.dial
    }

    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// The last index of which this member has told another that it is committed.
    pub fn commit_told(&self) -> u64 {
        self.commit_told.load(Ordering::SeqCst)
    }

    /// Notes what another member is about to learn of commits, by a message or a snapshot.
    pub fn tell_commit(&self, committed: Option<&LogId>) {
        self.commit_told.fetch_max(committed.map_or(0, |id| id.index), Ordering::SeqCst);
    }

    /// A channel to a member: to where the last committed membership has it, or else to `node`.
    fn channel(&self, to: MemberId, node: &MemberNode, purpose: Purpose) -> Result<PeerChannel, String> {
        let cluster_members = self.members_watch.borrow().clone();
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

    /// A client for Raft's own calls.
    pub fn raft(
        &self,
        to: MemberId,
        node: &MemberNode,
        purpose: Purpose,
    ) -> Result<RaftClient<PeerChannel>, Unreachable<TypeConfig>> {
        let channel = self.channel(to, node, purpose).map_err(Unreachable::from_string)?;
        Ok(RaftClient::new(channel).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX))
    }

    /// Asks a member something that members ask all the time.
    ///
    /// # Errors
    /// What it refuses with, or that no answer came.
    pub async fn ask<Q: PeerRequest>(&self, to: MemberId, node: &MemberNode, question: Q) -> Result<Q::Answer, Status> {
        let dial =
            || self.raft(to, node, Purpose::Forward).map_err(|error| Status::failed_precondition(error.to_string()));
        self.streams.ask(to, question, &self.runtime, dial).await
    }

    /// A client for what only the leader does. `None` if it cannot be dialled.
    pub fn leader(&self, to: MemberId, node: &MemberNode) -> Option<LeaderClient<PeerChannel>> {
        match self.channel(to, node, Purpose::Forward) {
            Ok(channel) => Some(LeaderClient::new(channel).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)),
            Err(reason) => {
                tracing::warn!(member = format!("{to:x}"), reason, "cannot dial the leader");
                None
            }
        }
    }
}

/// Refuses requests of other clusters, for other members, of removed ones, and while this member does not take part. A member that began
/// anew where the cluster knows another data directory has forgotten its votes, and ends: one whose flags name nobody else, as those of
/// a first master do, has nobody to ask before.
#[derive(Debug, Clone)]
pub(crate) struct CheckHeaders {
    pub cluster: u64,
    pub member: MemberId,
    pub metadata_file: Arc<MemberMetadataFile>,
    pub members_watch: watch::Receiver<Arc<ClusterMembers>>,
    pub exit_signal: Arc<ExitSignal>,
}

pub(crate) fn id_in(metadata: &MetadataMap, key: &str) -> Option<u64> {
    u64::from_str_radix(metadata.get(key)?.to_str().ok()?, 16).ok()
}

impl Interceptor for CheckHeaders {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        for (key, own) in [(CLUSTER_KEY, self.cluster), (TO_KEY, self.member)] {
            if id_in(request.metadata(), key) != Some(own) {
                return Err(Status::failed_precondition(format!("{key} is not {own:x}")));
            }
        }
        if id_in(request.metadata(), INCARNATION_KEY).is_some_and(|known| known != self.metadata_file.incarnation()) {
            let reason = already_bootstrapped(self.member);
            self.exit_signal.note(&reason);
            return Err(Status::failed_precondition(reason));
        }
        let from = id_in(request.metadata(), FROM_KEY).unwrap_or(0);
        if self.members_watch.borrow().is_removed(from) {
            let mut status = Status::failed_precondition(REMOVED);
            if let Ok(value) = MetadataValue::try_from(format!("{from:x}")) {
                status.metadata_mut().insert(REMOVED_KEY, value);
            }
            return Err(status);
        }
        if !self.metadata_file.takes_part() {
            return Err(Status::failed_precondition("this member does not take part yet"));
        }
        Ok(request)
    }
}
