//! Copies a keyspace key by key, from a source that lacks the Snapshot RPC (kine, some proxies) or when the user lacks
//! the root role.
//!
//! Every live key is copied with its revisions, version and lease, as of one revision. History, users, roles and
//! unreadable leases are not, which the command reports.

use std::{collections::BTreeMap, path::PathBuf};

use bytes::Bytes;
use tokio::sync::mpsc;
use xebec_proto::{
    etcdserverpb::{
        LeaseTimeToLiveRequest, RangeRequest, RangeResponse, kv_client::KvClient, lease_client::LeaseClient,
    },
    mvccpb,
};
use xebec_store_core::{ClusterTime, KeyValue, Lease, LeaseId, Revision, Write};
use xebec_store_disk::Loader;
use xebec_store_raft::RestoreRevisions;

use super::{
    ClientFlags, NewMemberFlags, OperateError, blocking,
    client::{Connection, refused},
};

/// Keys per page, and a message size limit that fits as many values of etcd's default maximum size.
const PAGE_KEYS: i64 = 100;
const MESSAGE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Pages read ahead of the disk.
const PAGES_AHEAD_MAX: usize = 1;

/// The source being read.
struct Source {
    endpoint: String,
    kv: KvClient<Connection>,
    leases: LeaseClient<Connection>,
    /// The key range to copy, as `key` and `range_end`.
    range: (Bytes, Bytes),
    /// Leases seen so far, with granted and remaining seconds if they could be read.
    known: BTreeMap<i64, Option<(i64, i64)>>,
}

/// A batch for the loader.
enum Part {
    Keys(Vec<mvccpb::KeyValue>),
    Lease(Lease),
}

/// What was copied, and what was not.
#[derive(Default)]
struct Totals {
    keys: u64,
    keys_without_lease: u64,
    leases: u64,
}

/// Copies the keys with `prefix` into a new data directory. `final_check` runs after everything is read and before the
/// directory becomes valid.
pub(super) async fn copy(
    client: &ClientFlags,
    member: NewMemberFlags,
    prefix: &str,
    final_check: impl Future<Output = Result<(), OperateError>>,
) -> Result<(), OperateError> {
    let (endpoint, connection) = client.connect().await?;
    let mut source = Source {
        kv: KvClient::new(connection.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX),
        leases: LeaseClient::new(connection),
        endpoint,
        range: range_of(prefix.as_bytes()),
        known: BTreeMap::new(),
    };

    let first = source.page(source.range.0.clone(), 0).await?;
    let header = first.header.unwrap_or_default();

    // One past the source's revision: a watch may start at the compacted revision, and the deletions of the source's
    // last revision are unknown.
    let revision = Revision(header.revision.saturating_add(1));
    let origin: Vec<u8> = header.cluster_id.to_be_bytes().into_iter().chain(revision.0.to_be_bytes()).collect();
    let restored_dir = member.restored_dir(&origin)?;
    let data_dir: PathBuf = restored_dir.data_dir.clone();

    let (parts, mut arriving) = mpsc::channel(PAGES_AHEAD_MAX);
    let restoring = blocking(move || {
        restored_dir
            .create(|loader| -> Result<RestoreRevisions, OperateError> {
                let mut sub = 0;
                loop {
                    match arriving.blocking_recv() {
                        Some(Ok(Some(part))) => load(part, loader, &mut sub)?,
                        Some(Ok(None)) => {
                            return Ok(RestoreRevisions { revision, compacted: revision, cleaned: revision });
                        }
                        Some(Err(error)) => return Err(error),
                        None => return Err(OperateError::Plain("stopped".to_owned())),
                    }
                }
            })
            .map(drop)
    });

    let reading = async {
        let outcome = match source.read(first, header.revision, &parts).await {
            Ok(totals) => final_check.await.map(|()| totals),
            Err(error) => Err(error),
        };
        let (end, totals) = match outcome {
            Ok(totals) => (Ok(None), totals),
            Err(error) => (Err(error), Totals::default()),
        };
        if parts.send(end).await.is_err() {
            tracing::debug!("copy finished with no waiter");
        }
        drop(parts);
        totals
    };

    let (restored, totals) = tokio::join!(restoring, reading);
    restored?;
    tell(&source.endpoint, &data_dir, header.revision, &totals);
    Ok(())
}

fn tell(endpoint: &str, data_dir: &std::path::Path, revision: i64, totals: &Totals) {
    println!(
        "Copied {} keys and {} leases of {endpoint} as of revision {revision} into {}",
        totals.keys,
        totals.leases,
        data_dir.display()
    );
    println!("Not copied: versions before revision {revision}, users and roles. Watches from before it are cancelled.");
    if totals.keys_without_lease > 0 {
        println!(
            "{} keys had a lease that has expired or could not be read; they were copied without a lease and \
             will not expire",
            totals.keys_without_lease
        );
    }
}

/// The `key` and `range_end` of a prefix.
fn range_of(prefix: &[u8]) -> (Bytes, Bytes) {
    let everything = Bytes::from_static(b"\0");
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX);
    let end = last.map(|last| {
        let mut end = prefix[..=last].to_vec();
        end[last] += 1;
        Bytes::from(end)
    });
    let start = if prefix.is_empty() { everything.clone() } else { Bytes::copy_from_slice(prefix) };
    (start, end.unwrap_or(everything))
}

fn load(part: Part, loader: &mut Loader, sub: &mut u32) -> Result<(), OperateError> {
    match part {
        Part::Lease(lease) => Ok(loader.add(Write::LeaseSet(lease))?),
        Part::Keys(keys) => {
            for kv in keys {
                let kv = KeyValue {
                    key: kv.key,
                    create_revision: Revision(kv.create_revision),
                    mod_revision: Revision(kv.mod_revision),
                    version: kv.version,
                    value: kv.value,
                    lease: LeaseId(kv.lease),
                };
                // Changes of one revision need distinct sub-revisions; their original order is unknown.
                loader.put(*sub, kv)?;
                *sub = sub.checked_add(1).ok_or_else(|| OperateError::Plain("too many keys".to_owned()))?;
            }
            Ok(())
        }
    }
}

impl Source {
    /// Keys from `start` on; as of `revision`, or now if it is 0.
    async fn page(&mut self, start: Bytes, revision: i64) -> Result<RangeResponse, OperateError> {
        let range_end = self.range.1.clone();
        let request = RangeRequest { key: start, range_end, limit: PAGE_KEYS, revision, ..RangeRequest::default() };
        match self.kv.range(request).await {
            Ok(response) => Ok(response.into_inner()),
            Err(status) => Err(refused(&self.endpoint, status)),
        }
    }

    /// Sends all pages to the loader, starting with `first`.
    async fn read(
        &mut self,
        first: RangeResponse,
        revision: i64,
        parts: &mpsc::Sender<Result<Option<Part>, OperateError>>,
    ) -> Result<Totals, OperateError> {
        let gone = |_| OperateError::Plain("the copy was aborted".to_owned());
        let mut totals = Totals::default();
        let mut page = first;

        loop {
            let mut keys = page.kvs;
            for kv in keys.iter_mut().filter(|kv| kv.lease != 0) {
                let is_new = !self.known.contains_key(&kv.lease);
                match self.lease(kv.lease).await {
                    Some(lease) if is_new => {
                        totals.leases += 1;
                        parts.send(Ok(Some(Part::Lease(lease)))).await.map_err(gone)?;
                    }
                    Some(_) => {}
                    None => {
                        totals.keys_without_lease += 1;
                        kv.lease = 0;
                    }
                }
            }

            totals.keys += keys.len() as u64;
            // Appending a zero byte gives the smallest key after the last one.
            let next = keys.last().filter(|_| page.more).map(|kv| [kv.key.as_ref(), b"\0"].concat());
            parts.send(Ok(Some(Part::Keys(keys)))).await.map_err(gone)?;

            let Some(next) = next else { return Ok(totals) };
            page = self.page(next.into(), revision).await?;
        }
    }

    /// Reads a lease, if it still exists.
    async fn lease(&mut self, id: i64) -> Option<Lease> {
        if !self.known.contains_key(&id) {
            let request = LeaseTimeToLiveRequest { id, keys: false };
            let found = match self.leases.lease_time_to_live(request).await {
                Ok(response) => Some(response.into_inner()).filter(|life| life.ttl > 0),
                Err(status) => {
                    tracing::warn!(lease = format!("{id:x}"), %status, "failed to read a lease's TTL");
                    None
                }
            };
            self.known.insert(id, found.map(|life| (life.granted_ttl, life.ttl)));
        }
        let (ttl_seconds, left_seconds) = self.known.get(&id).copied().flatten()?;
        let left_millis = u64::try_from(left_seconds).unwrap_or(0).saturating_mul(1_000);
        Some(Lease { id: LeaseId(id), ttl_seconds, deadline: ClusterTime(0).plus_millis(left_millis) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_becomes_a_range_and_none_is_everything() {
        let range = |prefix: &[u8]| {
            let (start, end) = range_of(prefix);
            (start.to_vec(), end.to_vec())
        };
        assert_eq!(range(b""), (b"\0".to_vec(), b"\0".to_vec()));
        assert_eq!(range(b"/registry/"), (b"/registry/".to_vec(), b"/registry0".to_vec()));
        assert_eq!(range(b"a\xff"), (b"a\xff".to_vec(), b"b".to_vec()));
        assert_eq!(range(b"\xff"), (b"\xff".to_vec(), b"\0".to_vec()));
    }
}
