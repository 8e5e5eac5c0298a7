//! The store's endpoints, reads, and failover.
//!
//! All requests go to one preferred endpoint. The first request that fails there moves the preference to the next one;
//! others that fail at the same endpoint do not move it further, so that no healthy member is skipped.
//!
//! Reads are linearizable and safe to retry. They try the endpoints in turn until the request's deadline, with a short
//! timeout in the first round and a pause after each round. An error that every member would return, such as a
//! compacted revision, ends a read at once. Writes have stricter rules, in [`super::commit`].

use super::attempt::within_timeout;
use super::batched_commits::BatchedCommits;
use super::epoch::Epoch;
use super::timeouts::has_stalled_disk;
use super::txn::{found, op};
use super::{NO_SPACE, RANGE_SPAN, StoreError, Timeouts};
use crate::backlog::Backlog;
use crate::encryption::Encryption;
use bytes::Bytes;
use hyper_util::rt::TokioIo;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};
use tower::ServiceExt as _;
use xebec_apiserver_core::space::StoreUsage;
use xebec_journal_core::Keys;
use xebec_pki::TlsConnector;
use xebec_proto::Latencies;
use xebec_proto::etcdserverpb::cluster_client::ClusterClient;
use xebec_proto::etcdserverpb::kv_client::KvClient;
use xebec_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use xebec_proto::etcdserverpb::request_op::Request as Op;
use xebec_proto::etcdserverpb::{
    CompactionRequest, MemberListRequest, RangeRequest, RangeResponse, StatusRequest, TxnRequest,
};
use xebec_store_write_coalescing::CoalescingStream;
use xebec_traces::SpanKind;

/// Largest message accepted from the store, in bytes.
pub(super) const MESSAGE_BYTES_MAX: usize = 512 * 1024 * 1024;
/// A page of a range ends at this size, whatever its number of keys. etcd, and release 0.4, go by the number alone.
const PAGE_BYTES: usize = 8 * 1024 * 1024;
/// A key that is never written, for reads of which only the response's header matters.
pub(super) const REVISION_KEY: &[u8] = b"compact_rev_key/xebec-revision";
/// Pause between two rounds over all endpoints.
pub(super) const ROUND_PAUSE: Duration = Duration::from_millis(50);
/// For connecting, and for a ping. A request turns to another endpoint sooner, and a broken connection ends all watches.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// So large that only each stream's own window counts, as in grpc-go. With hyper's 5 MiB, three responses whose readers wait for a
/// CPU would hold up every probe and lease renewal.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// How to reach the store.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// URLs, `http://` or `https://`.
    pub servers: Vec<String>,
    /// CA of the store's certificates.
    pub ca: Option<PathBuf>,
    /// Client certificate and key.
    pub cert: Option<PathBuf>,
    /// Key of the client certificate.
    pub key: Option<PathBuf>,
    /// This API server's address, unique in the cluster. It names the server's [epoch](super::epoch) key.
    pub identity: String,
}

/// One stored value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kv {
    /// Full key.
    pub key: Bytes,
    /// Stored bytes.
    pub value: Bytes,
    /// Revision of the last change.
    pub mod_revision: i64,
    /// Revision of the creation.
    pub create_revision: i64,
    /// Whether the value is stored under another encryption key than the one that writes now.
    pub is_stale: bool,
}

impl Kv {
    /// Replaces the stored value with its plaintext.
    pub(super) async fn decrypt(&mut self, encryption: &Encryption) -> Result<(), StoreError> {
        let plaintext = encryption.decrypt(&self.key, &self.value).await?;
        (self.value, self.is_stale) = (plaintext.value, plaintext.is_stale);
        Ok(())
    }
}

/// One page of a range.
#[derive(Clone, Debug)]
pub struct Page {
    /// Values in key order.
    pub kvs: Vec<Kv>,
    /// The store's revision when it responded, even if the page was read at an earlier one.
    pub revision: i64,
    /// Whether keys remain behind the page.
    pub more: bool,
    /// Keys in the whole range.
    pub count: i64,
}

/// The store, reached through any of its members.
pub struct Store {
    pub(super) endpoints: Vec<Channel>,
    /// One for each endpoint.
    pub(super) batches: Vec<Arc<BatchedCommits>>,
    preferred: AtomicUsize,
    /// Of the member that reported its latencies last.
    has_stalled_disk: AtomicBool,
    exact_progress: OnceCell<bool>,
    pub(super) epoch: Epoch,
    seen: AtomicI64,
    /// They follow the store's latencies.
    pub timeouts: Arc<Timeouts>,
    /// The requests that may soon add to a batch.
    pub backlog: Arc<Backlog>,
    /// Encryption at rest, applied to every value that is written or read.
    pub encryption: Arc<Encryption>,
    /// The keys whose writes get an [attribution](super::attribution); `None` without a journal.
    pub(super) journal_keys: Option<Keys>,
}

impl Store {
    /// Prepares connections; they are opened when first used.
    pub fn new(config: &StoreConfig) -> Result<Self, StoreError> {
        let mut endpoints = Vec::with_capacity(config.servers.len());
        for server in &config.servers {
            let url = if server.contains("://") { server.clone() } else { format!("http://{server}") };
            let refused = |error: &dyn std::fmt::Display| StoreError::Refused(format!("{url}: {error}"));
            let endpoint = Endpoint::from_shared(url.clone())
                .map_err(|error| refused(&error))?
                .connect_timeout(CONNECTION_TIMEOUT)
                .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
                .keep_alive_timeout(CONNECTION_TIMEOUT)
                .keep_alive_while_idle(true)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .tcp_nodelay(true);
            let connector = if url.starts_with("https://") {
                let ca = config.ca.clone().ok_or_else(|| refused(&"--etcd-cafile is needed for https"))?;
                let tls = xebec_pki::ClientTls {
                    ca,
                    cert: config.cert.clone(),
                    key: config.key.clone(),
                    alpn: vec![b"h2".to_vec()],
                };
                let tls = xebec_pki::client_config(&tls).map_err(|error| refused(&error))?;
                TlsConnector::new(tls)
            } else {
                TlsConnector::plaintext()
            };
            let coalescing = connector.map_response(|stream| TokioIo::new(CoalescingStream::new(stream.into_inner())));
            endpoints.push(endpoint.connect_with_connector_lazy(coalescing));
        }
        if endpoints.is_empty() {
            return Err(StoreError::Refused("no endpoint is given".into()));
        }

        let epoch = Epoch::new(&config.identity);
        let timeouts = Arc::<Timeouts>::default();
        let backlog = Arc::<Backlog>::default();
        Ok(Self {
            batches: endpoints
                .iter()
                .map(|channel| BatchedCommits::new(channel.clone(), timeouts.clone(), backlog.clone()))
                .collect(),
            backlog,
            timeouts,
            endpoints,
            preferred: AtomicUsize::new(0),
            has_stalled_disk: AtomicBool::new(false),
            exact_progress: OnceCell::new(),
            epoch,
            seen: AtomicI64::new(0),
            encryption: Arc::default(),
            journal_keys: None,
        })
    }

    /// Sets the encryption at rest.
    pub fn with_encryption(self, encryption: Encryption) -> Self {
        Self { encryption: Arc::new(encryption), ..self }
    }

    /// Commits the authors of the writes to these keys.
    pub fn with_attribution(self, journal_keys: Option<Keys>) -> Self {
        Self { journal_keys, ..self }
    }

    /// The current endpoint, and its index.
    pub fn channel(&self) -> (usize, Channel) {
        let index = self.preferred.load(Ordering::Relaxed) % self.endpoints.len();
        (index, self.endpoints[index].clone())
    }

    /// Fails over from an endpoint, unless another request already has.
    pub(super) fn turn_from(&self, index: usize) {
        let next = (index + 1) % self.endpoints.len();
        if self.preferred.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed).is_ok()
            && self.endpoints.len() > 1
        {
            tracing::info!(from = index, to = next, "failing over to the next store endpoint");
        }
    }

    /// Adopts the latencies that an endpoint has reported.
    pub(crate) fn observe(&self, index: usize, latencies: Option<&Latencies>) {
        self.timeouts.observe(latencies);

        let has_stalled = latencies.is_some_and(has_stalled_disk);
        self.has_stalled_disk.store(has_stalled, Ordering::Relaxed);
        if has_stalled {
            self.turn_from(index);
        }
    }

    /// Whether the only endpoint's disk has stalled. That member still serves for a few seconds, from entries in its memory.
    pub(crate) fn depends_on_stalled_disk(&self) -> bool {
        self.endpoints.len() == 1 && self.has_stalled_disk.load(Ordering::Relaxed)
    }

    /// Reads one key, linearizably; also returns the response's revision.
    pub async fn get(&self, key: &str) -> Result<(Option<Kv>, i64), StoreError> {
        let request = RangeRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..Default::default() };
        let page = self.range(request).await?;
        Ok((page.kvs.into_iter().next(), page.revision))
    }

    /// Reads several keys, linearizably: one result for each, not yet decrypted.
    pub async fn get_encrypted(&self, keys: &[&str]) -> Result<Vec<Option<Kv>>, StoreError> {
        let range = |key: &str| RangeRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..Default::default() };
        // A Range costs the store less than a transaction.
        if let [key] = keys {
            return Ok(vec![self.range_encrypted(range(key)).await?.kvs.pop()]);
        }
        let success = keys.iter().map(|key| op(Op::RequestRange(range(key)))).collect();
        let request = TxnRequest { success, ..Default::default() };
        let deadline = Instant::now() + self.timeouts.request();
        let answer =
            self.ask(&request, deadline, |mut client, request| async move { client.txn(request).await }).await?;
        self.saw(answer.header.as_ref().map_or(0, |header| header.revision));
        let values = Some(found(answer)?).filter(|values| values.len() == keys.len());
        values.ok_or_else(|| StoreError::Refused("a transaction's response lacks a result".into()))
    }

    /// Reads `[start, end)`, at `revision` or now (0), at most `limit` keys. Large values end the page sooner.
    pub async fn list(&self, start: &[u8], end: &[u8], limit: i64, revision: i64) -> Result<Page, StoreError> {
        self.range(RangeRequest {
            key: Bytes::copy_from_slice(start),
            range_end: Bytes::copy_from_slice(end),
            limit,
            revision,
            ..Default::default()
        })
        .await
    }

    /// As [`Self::list`] at the current revision, with the values as they are stored.
    pub async fn list_encrypted(&self, start: &[u8], end: &[u8], limit: i64) -> Result<Page, StoreError> {
        let (key, range_end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        self.range_encrypted(RangeRequest { key, range_end, limit, ..Default::default() }).await
    }

    /// The store's revision now, linearizably: every write acknowledged before this call is at or below it.
    pub async fn current_revision(&self) -> Result<i64, StoreError> {
        let request = RangeRequest { key: Bytes::from_static(REVISION_KEY), count_only: true, ..Default::default() };
        Ok(self.range(request).await?.revision)
    }

    /// Compacts history before `revision`; succeeds if it is compacted already.
    pub async fn compact(&self, revision: i64) -> Result<(), StoreError> {
        let (index, channel) = self.channel();
        let mut client = KvClient::new(channel);
        let request = CompactionRequest { revision, ..Default::default() };
        match tokio::time::timeout(self.timeouts.request(), client.compact(request)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) if status.code() == Code::OutOfRange => Ok(()),
            Ok(Err(status)) => {
                self.turn_from(index);
                Err(StoreError::Unavailable(status.message().to_owned()))
            }
            Err(_) => Err(StoreError::Unavailable("request timed out".into())),
        }
    }

    /// What one member says of its space, and its revision.
    pub async fn usage(&self) -> Result<(StoreUsage, i64), StoreError> {
        let mut client = MaintenanceClient::new(self.channel().1);
        let status = within_timeout(self.timeouts.attempt(), StatusRequest {}, |request| client.status(request)).await;
        let status = status.map_err(|status| StoreError::Unavailable(status.message().to_owned()))?;

        let usage = StoreUsage {
            used_bytes: status.db_size_in_use.unsigned_abs(),
            limit_bytes: status.db_size_quota.unsigned_abs(),
            is_full: status.errors.iter().any(|alarm| alarm.contains("alarm:NOSPACE")),
        };
        Ok((usage, status.header.map_or(0, |header| header.revision)))
    }

    /// The size of one member's database.
    pub async fn size_bytes(&self) -> Result<i64, StoreError> {
        let mut client = MaintenanceClient::new(self.channel().1);
        let status = within_timeout(self.timeouts.attempt(), StatusRequest {}, |request| client.status(request)).await;
        Ok(status.map_err(|status| StoreError::Unavailable(status.message().to_owned()))?.db_size)
    }

    /// The IP addresses in the members' peer URLs.
    pub async fn member_hosts(&self) -> Result<Vec<IpAddr>, StoreError> {
        let mut client = ClusterClient::new(self.channel().1);
        let request = MemberListRequest { linearizable: false };
        let list = within_timeout(self.timeouts.attempt(), request, |request| client.member_list(request)).await;

        let members = list.map_err(|status| StoreError::Unavailable(status.message().to_owned()))?.members;
        let host = |url: &String| url.parse::<http::Uri>().ok()?.host()?.trim_matches(['[', ']']).parse().ok();
        Ok(members.iter().flat_map(|member| &member.peer_ur_ls).filter_map(host).collect())
    }

    /// Whether a progress notification means that all events up to it have been sent. etcd before 3.4.25 and 3.5.8 sends it
    /// too early (etcd issue 15220), and upstream does not rely on those versions' either.
    pub async fn has_exact_progress(&self) -> Result<bool, StoreError> {
        let ask = async {
            let (index, channel) = self.channel();
            let mut client = MaintenanceClient::new(channel);
            let status = client.status(StatusRequest {});
            match tokio::time::timeout(self.timeouts.attempt(), status).await {
                Ok(Ok(status)) => Ok(exact_progress_since(&status.into_inner().version)),
                Ok(Err(status)) => {
                    self.turn_from(index);
                    Err(StoreError::Unavailable(status.message().to_owned()))
                }
                Err(_) => {
                    self.turn_from(index);
                    Err(StoreError::Unavailable("request timed out".into()))
                }
            }
        };
        self.exact_progress.get_or_try_init(|| ask).await.copied()
    }

    async fn range(&self, request: RangeRequest) -> Result<Page, StoreError> {
        let mut page = Box::pin(self.range_encrypted(request)).await?;
        for kv in &mut page.kvs {
            kv.decrypt(&self.encryption).await?;
        }
        Ok(page)
    }

    async fn range_encrypted(&self, request: RangeRequest) -> Result<Page, StoreError> {
        let deadline = Instant::now() + self.timeouts.request();
        let span = xebec_traces::child(SpanKind::Client, RANGE_SPAN);
        let is_page = !request.range_end.is_empty();
        let call = |mut client: KvClient<Channel>, mut request: Request<RangeRequest>| async move {
            if is_page {
                request.metadata_mut().insert(xebec_proto::PAGE_BYTES_METADATA, PAGE_BYTES.into());
            }
            client.range(request).await
        };
        let answer = self.ask(&request, deadline, call).await;
        span.end(answer.as_ref().err());

        let page = page(answer?);
        self.saw(page.revision);
        Ok(page)
    }

    /// Sends a read-only request to one endpoint after another until one responds.
    pub(super) async fn ask<Message: Clone, Answer, Call>(
        &self,
        message: &Message,
        deadline: Instant,
        call: impl Fn(KvClient<Channel>, Request<Message>) -> Call,
    ) -> Result<Answer, StoreError>
    where
        Call: Future<Output = Result<Response<Answer>, Status>>,
    {
        let mut attempts = 0usize;
        loop {
            let (index, channel) = self.channel();
            attempts += 1;

            // Once every member has been tried, the request itself may be slow, and gets all the time that is left.
            let time_left = deadline.saturating_duration_since(Instant::now());
            let is_first_round = attempts <= self.endpoints.len();
            let limit = if is_first_round { self.timeouts.attempt() } else { time_left.max(self.timeouts.attempt()) };

            let client = KvClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            let status = match within_timeout(limit, message.clone(), |request| call(client, request)).await {
                Ok(answer) => return Ok(answer),
                Err(status) => status,
            };
            if let Some(error) = refusal(&status) {
                return Err(error);
            }
            self.turn_from(index);
            if Instant::now() >= deadline {
                return Err(StoreError::Unavailable(status.message().to_owned()));
            }
            if attempts.is_multiple_of(self.endpoints.len()) {
                tokio::time::sleep(ROUND_PAUSE).await;
            }
        }
    }

    /// The revision of the last response; any later request is applied after it.
    pub fn seen(&self) -> i64 {
        self.seen.load(Ordering::Acquire)
    }

    /// Records a response's revision. The last one is kept, not the highest: after a restore from a snapshot, the highest
    /// would belong to the lost history.
    pub(super) fn saw(&self, revision: i64) {
        self.seen.store(revision, Ordering::Release);
    }
}

fn exact_progress_since(version: &str) -> bool {
    let mut numbers = version.split(['.', '-', '+']).map(|part| part.parse::<u32>().unwrap_or(0));
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    match version {
        (3, 4, patch) => patch >= 25,
        (3, 5, patch) => patch >= 8,
        other => other >= (3, 6, 0),
    }
}

fn page(response: RangeResponse) -> Page {
    Page {
        revision: response.header.map_or(0, |header| header.revision),
        more: response.more,
        count: response.count,
        kvs: response.kvs.into_iter().map(Kv::from).collect(),
    }
}

impl From<xebec_proto::mvccpb::KeyValue> for Kv {
    fn from(kv: xebec_proto::mvccpb::KeyValue) -> Self {
        Self {
            key: kv.key,
            value: kv.value,
            mod_revision: kv.mod_revision,
            create_revision: kv.create_revision,
            is_stale: false,
        }
    }
}

/// The error for a status that every endpoint would return; `None` if another endpoint may succeed.
pub(super) fn refusal(status: &Status) -> Option<StoreError> {
    let message = || status.message().to_owned();
    match status.code() {
        // etcd returns OutOfRange for compacted and for future revisions; we never ask for a future one.
        Code::OutOfRange => Some(StoreError::Compacted),
        Code::InvalidArgument => Some(StoreError::TooLarge(message())),
        // gRPC's own size limit has no code of its own, and no other endpoint would take the request.
        Code::ResourceExhausted if status.message().contains("larger than max") => {
            Some(StoreError::TooLarge(message()))
        }
        Code::ResourceExhausted if status.message() == NO_SPACE => Some(StoreError::NoSpace),
        Code::FailedPrecondition
        | Code::NotFound
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::Unimplemented => Some(StoreError::Refused(message())),
        _ => None,
    }
}

/// First key behind all keys that start with `prefix`, as etcd's clients compute it.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end;
        }
    }
    vec![0]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_trusted_since_etcd_repaired_it() {
        for (version, exact) in
            [("3.4.23", false), ("3.4.25", true), ("3.5.7", false), ("3.5.21", true), ("3.6.0-rc.1", true), ("", false)]
        {
            assert_eq!(exact_progress_since(version), exact, "{version}");
        }
    }

    #[test]
    fn the_end_of_a_prefix_is_behind_all_its_keys() {
        assert_eq!(prefix_end(b"/registry/pods/"), b"/registry/pods0");
        assert_eq!(prefix_end(&[0x61, 0xff]), [0x62]);
        assert_eq!(prefix_end(&[0xff]), [0]);
    }
}
