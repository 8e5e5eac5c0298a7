//! A channel to one peer, and the headers that both ends set and check on every RPC.
//!
//! The caller names the cluster, the receiver, itself and, if it knows it, the receiver's incarnation. The receiver
//! checks, in order: the cluster and member IDs, the incarnation, that the caller was not removed, and that its own
//! bootstrap has finished. Every rejection is `FAILED_PRECONDITION` and precedes the handler, so the request had no
//! effect. A receiver with another incarnation has lost its data directory and exits. A caller that learns of its own
//! removal exits too.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::sync::watch;
use tonic::{
    Request, Status,
    body::Body,
    codegen::Service,
    metadata::{MetadataMap, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::Channel,
};
use tower::{BoxError, ServiceExt, util::BoxCloneSyncService};

use crate::{
    cluster::{
        exit_signal::{ExitSignal, REMOVED, already_bootstrapped},
        members::ClusterMembers,
        metadata_file::MemberMetadataFile,
    },
    types::MemberId,
};

/// Metadata key: the cluster the caller belongs to.
pub(crate) const CLUSTER_KEY: &str = "x-xebec-cluster";

/// Metadata key: the intended receiver.
pub(crate) const TO_KEY: &str = "x-xebec-to";

/// Metadata key: the caller.
pub(crate) const FROM_KEY: &str = "x-xebec-from";

/// Metadata key: the receiver's incarnation, as the caller knows it.
const INCARNATION_KEY: &str = "x-xebec-incarnation";

/// Metadata key of a rejection: the caller's ID, if it was removed from the cluster.
const REMOVED_KEY: &str = "x-xebec-removed";

/// Maximum size of a peer message, far above any batch.
pub(crate) const PEER_MESSAGE_BYTES_MAX: usize = 512 << 20;

/// The transport to a peer: a channel, or a simulated network.
pub type PeerTransport = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, TransportError>;

/// A transport failure, with its cause as the source.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TransportError(#[source] pub BoxError);

/// Creates a lazily connecting transport for these peer URLs. The server provides it, since it handles TLS.
pub type Dialer = Arc<dyn Fn(&[String]) -> Result<PeerTransport, String> + Send + Sync>;

/// A channel as a transport.
#[must_use]
pub fn transport(channel: Channel) -> PeerTransport {
    BoxCloneSyncService::new(channel.map_err(|error| TransportError(error.into())))
}

/// Adds the cluster, receiver and caller IDs to every request.
#[derive(Debug, Clone)]
pub(crate) struct PeerHeaders {
    pub cluster: u64,
    pub to: MemberId,
    pub from: MemberId,
    /// The receiver's registered incarnation.
    pub known: Option<u64>,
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

/// A channel to a peer. Sets the exit signal if the peer reports that this member was removed.
#[derive(Debug, Clone)]
pub(crate) struct PeerChannel {
    pub inner: Marked,
    pub from: MemberId,
    pub exit_signal: Arc<ExitSignal>,
}

impl Service<http::Request<Body>> for PeerChannel {
    type Response = <Marked as Service<http::Request<Body>>>::Response;
    type Error = <Marked as Service<http::Request<Body>>>::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.inner, context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let from = self.from;
        let exit_signal = self.exit_signal.clone();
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

/// Rejects requests for another cluster or member, from a removed member, or before bootstrap. If the caller knows
/// another incarnation for this member, its data directory was lost and it exits. That catches a member whose flags
/// name no peers to ask, such as the first master.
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
            return Err(Status::failed_precondition("this member has not finished bootstrapping"));
        }
        Ok(request)
    }
}
