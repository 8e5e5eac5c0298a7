//! The `Snapshot` RPC: streams the keyspace as an etcd database file, generated on the fly (etcd
//! `server/etcdserver/api/v3rpc/maintenance.go`).

use std::{io, ops::ControlFlow, pin::Pin, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::Stream;
use tokio::{
    runtime::Handle,
    sync::{
        Semaphore,
        mpsc::{self, error::SendTimeoutError},
    },
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use xebec_proto::etcdserverpb::SnapshotResponse;
use xebec_store_core::{AlarmKind, KeyValue, Lease, ReadView, Revision};
use xebec_store_disk::{Version, VersionChange, View};
use xebec_store_raft::ClusterMembers;
use xebec_store_snapshot::{
    AlarmRecord, BucketKey, Contents, LeaseRecord, MemberRecord, SnapshotError, Summed, VersionRecord, VersionVisit,
    measure, write,
};

use crate::{auth_records, context::Context, downgrade, status::IntoStatus};

/// Bytes of one message (etcd `snapshotSendBufferSize`).
const CHUNK_BYTES: usize = 32 * 1024;
/// Messages buffered ahead of the network.
const CHUNKS_AHEAD_MAX: usize = 8;
/// Maximum concurrent snapshots; others wait. Each pins obsolete data on disk and reads the keyspace twice.
const SNAPSHOTS_AT_ONCE_MAX: usize = 2;
/// Timeout for a client to read a message. Until then the snapshot pins disk space.
const MESSAGE_WAIT_MAX: Duration = Duration::from_secs(300);
/// Versions read between checks for a disconnected client.
const VERSIONS_PER_LOOK: u64 = 1024;

/// Limits concurrent snapshots.
static PERMITS: Semaphore = Semaphore::const_new(SNAPSHOTS_AT_ONCE_MAX);

pub(crate) type SnapshotStream = Pin<Box<dyn Stream<Item = Result<SnapshotResponse, Status>> + Send>>;

/// Streams the current keyspace from one view, without blocking writers.
pub(crate) async fn stream(context: &Context) -> Result<SnapshotStream, Status> {
    let permit = PERMITS.acquire().await.map_err(|_| crate::status::stopped())?;
    let view = context.member.keyspace().view();
    let contents = contents(&context.member.cluster_members(), &view)?;

    let (tx, rx) = mpsc::channel(CHUNKS_AHEAD_MAX);
    tokio::task::spawn_blocking(move || {
        let revision = view.current_revision().0;
        let sent = send(&view, &contents, &tx);
        // Release these before the send below, which may block on the client.
        drop((view, permit));

        match sent {
            Ok(bytes) => tracing::info!(bytes, revision, "sent a snapshot"),
            Err(SnapshotError::Gone) => tracing::debug!("client disconnected before the snapshot was complete"),
            Err(error) => {
                let cause = std::error::Error::source(&error).map(ToString::to_string);
                tracing::error!(%error, cause = cause.as_deref(), "failed to create a snapshot");
                let status = Status::internal(format!("etcdserver: cannot make a snapshot: {error}"));
                if tx.blocking_send(Err(status)).is_err() {
                    tracing::debug!("snapshot failed with no waiter");
                }
            }
        }
    });

    Ok(Box::pin(ReceiverStream::new(rx)))
}

/// The hash of everything that a snapshot holds, and its revision. Remaining lease TTLs are excluded, because etcd
/// checkpoints them only occasionally.
pub(crate) async fn hash(context: &Context) -> Result<(Revision, u32), Status> {
    let _permit = PERMITS.acquire().await.map_err(|_| crate::status::stopped())?;
    let view = context.member.keyspace().view();
    let mut contents = contents(&context.member.cluster_members(), &view)?;
    contents.leases.iter_mut().for_each(|lease| lease.remaining_seconds = 0);
    crate::context::blocking(move || {
        let mut all = |visit: &mut VersionVisit<'_>| versions(&view, &|| false, visit);
        let hashed = xebec_store_snapshot::hash(&contents, &mut all).map_err(|error| {
            tracing::error!(%error, "failed to hash the keyspace");
            Status::internal("etcdserver: the keyspace cannot be read")
        })?;
        Ok((view.current_revision(), hashed))
    })
    .await
}

/// Writes a view as a snapshot file, with its checksum.
pub(crate) fn write_file(
    members: &ClusterMembers,
    view: &Arc<View>,
    file: &mut impl io::Write,
) -> Result<(), SnapshotError> {
    let contents = contents(members, view).map_err(SnapshotError::source)?;
    let mut all = |visit: &mut VersionVisit<'_>| versions(view, &|| false, visit);
    let layout = measure(&contents, &mut all)?;

    let mut sum = Summed::default();
    write(layout, &contents, &mut all, &mut |page| {
        sum.update(page);
        file.write_all(page).map_err(SnapshotError::source)
    })?;
    file.write_all(&sum.finish()).and_then(|()| file.flush()).map_err(SnapshotError::source)
}

type Sender = mpsc::Sender<Result<SnapshotResponse, Status>>;

fn send(view: &View, contents: &Contents, tx: &Sender) -> Result<u64, SnapshotError> {
    let layout = measure(contents, &mut |visit| versions(view, &|| tx.is_closed(), visit))?;
    let mut chunks = Chunks {
        tx,
        version: contents.storage_version.clone().unwrap_or_default(),
        left: layout.size_bytes(),
        buffer: BytesMut::with_capacity(CHUNK_BYTES),
        sum: Summed::default(),
    };
    write(layout, contents, &mut |visit| versions(view, &|| tx.is_closed(), visit), &mut |page| chunks.push(page))?;
    chunks.finish()?;
    Ok(layout.size_bytes())
}

/// Splits pages into messages.
struct Chunks<'t> {
    tx: &'t Sender,
    version: String,
    /// Remaining bytes of the database.
    left: u64,
    buffer: BytesMut,
    sum: Summed,
}

impl Chunks<'_> {
    fn push(&mut self, mut page: &[u8]) -> Result<(), SnapshotError> {
        self.sum.update(page);
        while !page.is_empty() {
            let taken = page.len().min(CHUNK_BYTES - self.buffer.len());
            self.buffer.extend_from_slice(&page[..taken]);
            page = &page[taken..];
            if self.buffer.len() == CHUNK_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), SnapshotError> {
        let blob = self.buffer.split().freeze();
        self.left = self.left.saturating_sub(blob.len() as u64);
        self.send(blob)
    }

    fn send(&self, blob: Bytes) -> Result<(), SnapshotError> {
        let response =
            SnapshotResponse { header: None, remaining_bytes: self.left, blob, version: self.version.clone() };
        let sending = self.tx.send_timeout(Ok(response), MESSAGE_WAIT_MAX);
        Handle::current().block_on(sending).map_err(|error| match error {
            SendTimeoutError::Closed(_) => SnapshotError::Gone,
            SendTimeoutError::Timeout(_) => SnapshotError::source(io::Error::from(io::ErrorKind::TimedOut)),
        })
    }

    fn finish(mut self) -> Result<(), SnapshotError> {
        if !self.buffer.is_empty() {
            self.flush()?;
        }
        let sum = std::mem::take(&mut self.sum).finish();
        self.send(Bytes::copy_from_slice(&sum))
    }
}

/// A view's history in snapshot form.
fn versions(view: &View, is_gone: &dyn Fn() -> bool, visit: &mut VersionVisit<'_>) -> Result<(), SnapshotError> {
    let mut outcome = Ok(());
    let mut seen = 0;
    view.versions(&mut |version| {
        seen += 1;
        outcome =
            if seen % VERSIONS_PER_LOOK == 0 && is_gone() { Err(SnapshotError::Gone) } else { visit(&record(version)) };
        if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })
    .map_err(SnapshotError::source)?;
    outcome
}

fn record(version: Version) -> VersionRecord {
    let Version { revision, sub, change } = version;
    let (is_tombstone, kv) = match change {
        VersionChange::Put(kv) => (false, kv),
        VersionChange::Delete(key) => (true, KeyValue { key, ..KeyValue::default() }),
    };
    VersionRecord { key: BucketKey { revision, sub, is_tombstone }, kv: Some(kv) }
}

/// A view's state other than its versions.
fn contents(cluster_members: &ClusterMembers, view: &Arc<View>) -> Result<Contents, Status> {
    let position = view.position();
    let now = view.cluster_time();

    let remaining = |lease: &Lease| {
        // Zero would mean "no checkpoint".
        let seconds = i64::try_from(lease.deadline.millis_since(now).div_ceil(1000)).unwrap_or(i64::MAX);
        seconds.clamp(1, lease.ttl_seconds.max(1))
    };
    let leases = view.leases().map_err(IntoStatus::into_status)?;

    let members = cluster_members.members().iter().cloned().map(|member| MemberRecord {
        id: member.id,
        peer_urls: member.peer_urls,
        is_learner: member.is_learner,
        name: member.name,
        client_urls: member.client_urls,
    });

    Ok(Contents {
        consistent_index: position.map_or(0, |position| position.index),
        term: position.map_or(0, |position| position.term),
        compacted: view.compacted_revision(),
        cleaned: view.compacted_revision(),
        storage_version: Some(downgrade::cluster_version(view)?),
        cluster_version: Some(downgrade::cluster_version(view)?),
        downgrade: Some(downgrade::info(view)?),
        leases: leases
            .iter()
            .map(|lease| LeaseRecord {
                id: lease.id.0,
                ttl_seconds: lease.ttl_seconds,
                remaining_seconds: remaining(lease),
            })
            .collect(),
        alarms: view
            .alarms()
            .into_iter()
            .map(|alarm| AlarmRecord { member: alarm.member, alarm: alarm_number(alarm.kind) })
            .collect(),
        members: members.collect(),
        removed: cluster_members.removed().collect(),
        auth: auth_records::records(view.auth()),
    })
}

fn alarm_number(kind: AlarmKind) -> i32 {
    match kind {
        AlarmKind::NoSpace => 1,
        AlarmKind::Corrupt => 2,
    }
}
