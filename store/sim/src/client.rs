//! Clients that send etcd gRPC requests to the simulated members and record a history.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status, Streaming};
use xebec_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RangeResponse, RangeStreamResponse, RequestOp, TxnRequest, WatchCreateRequest,
    WatchProgressRequest, WatchRequest, WatchResponse, compare, kv_client::KvClient, lease_client::LeaseClient,
    request_op, response_op, watch_client::WatchClient, watch_request,
};
use xebec_store_raft::PeerTransport;

use xebec_store_rng::SeededRng;

use crate::{
    history::{Answer, Ask, History, Operation, Seen},
    network::{HostId, Network, Port},
};

/// The request timeout.
const PATIENCE: Duration = Duration::from_secs(12);
/// How long a watcher waits on a silent stream before it reconnects.
const WATCH_PATIENCE: Duration = Duration::from_secs(6);
/// The number of keys that all clients contend for.
const KEYS: usize = 12;
/// The error text of a member with a full disk.
pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
/// Leases one client holds at a time.
const LEASES_HELD_MAX: usize = 3;

/// How often a client targets the member with a full disk.
const CURIOUS_PERCENT: u64 = 25;

/// Tells clients which machine has a full disk. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Rumour(Arc<Mutex<Option<HostId>>>);

impl Rumour {
    /// Sets or clears the machine.
    pub fn say(&self, machine: Option<HostId>) {
        *self.0.lock() = machine;
    }

    fn heard(&self) -> Option<HostId> {
        *self.0.lock()
    }
}

/// A client's configuration.
#[derive(Clone)]
pub struct Client {
    /// Its number.
    pub number: usize,
    /// Its host.
    pub host: HostId,
    /// The number of machines, including those without a member.
    pub members: usize,
    /// The network.
    pub network: Network,
    /// Which machine has a full disk.
    pub rumour: Rumour,
    /// Where it records operations.
    pub history: History,
    /// The stop flag.
    pub done: Arc<AtomicBool>,
}

struct Memory {
    rng: SeededRng,
    operations: u64,
    /// Last known modification per key.
    modified: Vec<i64>,
    revision: i64,
    leases: Vec<i64>,
}

fn key(number: usize) -> String {
    format!("k/{number:02}")
}

impl Client {
    fn transport(&self, member: usize) -> PeerTransport {
        self.network.transport(self.host, member, Port::Client)
    }

    fn is_done(&self) -> bool {
        self.done.load(Ordering::Relaxed)
    }

    /// Sends requests until it is stopped after the last fault, and then until one more succeeds.
    pub async fn work(self, rng: SeededRng) {
        let mut memory = Memory { rng, operations: 0, modified: vec![0; KEYS], revision: 0, leases: Vec::new() };
        while !self.is_done() {
            let ask = self.choose(&mut memory);
            let answer = self.ask_somebody(&mut memory, &ask).await;
            learn(&mut memory, &ask, &answer);
        }
        self.insist(&mut memory, |key, value| Ask::Put { key, value, lease: 0 }).await;
        self.insist(&mut memory, |key, _| read_key(key)).await;
    }

    /// Retries a request with a key and a value on one member after another until it succeeds.
    async fn insist(&self, memory: &mut Memory, wish: impl Fn(String, String) -> Ask) {
        loop {
            // A new value each time, since the last attempt's outcome is unknown.
            memory.operations += 1;
            let ask = wish(key(self.number), self.value(memory));
            if !matches!(self.ask_somebody(memory, &ask).await, Answer::Refused(_) | Answer::Unknown(_)) {
                return;
            }
        }
    }

    /// Sends a request to some member, then sleeps briefly.
    async fn ask_somebody(&self, memory: &mut Memory, ask: &Ask) -> Answer {
        let mut member = memory.rng.below(self.members);
        if !self.network.is_up(member) {
            // Most clients avoid spare machines; some do not.
            member = memory.rng.below(self.members);
        }
        if let Some(machine) = self.rumour.heard().filter(|_| memory.rng.percent(CURIOUS_PERCENT)) {
            member = machine;
        }
        let answer = self.perform(member, ask.clone()).await;
        sleep(Duration::from_millis(memory.rng.within(1, 60))).await;
        answer
    }

    /// What it writes next.
    fn value(&self, memory: &Memory) -> String {
        format!("c{}-{}", self.number, memory.operations)
    }

    fn choose(&self, memory: &mut Memory) -> Ask {
        memory.operations += 1;
        let value = self.value(memory);
        let list = |serializable, revision| Ask::Range {
            key: "k/".into(),
            range_end: "k0".into(),
            serializable,
            revision,
            streamed: memory.operations.is_multiple_of(2),
        };

        let rng = &mut memory.rng;
        let number = rng.below(KEYS);
        match rng.within(0, 100) {
            0..22 => {
                let lease = if rng.percent(30) && !memory.leases.is_empty() { *rng.pick(&memory.leases) } else { 0 };
                Ask::Put { key: key(number), value, lease }
            }
            22..38 => Ask::CompareAndSet { key: key(number), expected: memory.modified[number], value },
            38..46 => Ask::PutAll { keys: (0..3).map(|step| key((number + step * 4) % KEYS)).collect(), value },
            46..51 => Ask::Delete { key: key(number), range_end: String::new() },
            51..53 => Ask::Delete { key: key(number), range_end: key(number + 3) },
            53..68 => read_key(key(number)),
            68..74 => list(false, 0),
            74..80 => list(true, 0),
            80..83 if memory.revision > 5 => list(false, memory.revision - rng.within(0, 5) as i64),
            83..85 if memory.revision > 30 => Ask::Compact { revision: memory.revision - rng.within(5, 60) as i64 },
            85..90 if memory.leases.len() < LEASES_HELD_MAX => Ask::Grant {
                id: (self.number as i64 + 1) * 100_000 + memory.operations as i64,
                ttl_seconds: rng.within(2, 8) as i64,
            },
            90..98 if !memory.leases.is_empty() => Ask::KeepAlive { id: *rng.pick(&memory.leases) },
            98..99 if !memory.leases.is_empty() => Ask::Revoke { id: *rng.pick(&memory.leases) },
            _ => Ask::Put { key: key(number), value, lease: 0 },
        }
    }

    async fn perform(&self, member: usize, ask: Ask) -> Answer {
        let began = self.history.tick();
        let began_millis = self.network.now_millis();
        let answer = match timeout(PATIENCE, self.request(member, &ask)).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(status)) => failure(&status),
            Err(_) => Answer::Unknown("client timeout".to_owned()),
        };

        let operation = Operation {
            client: self.number,
            member,
            // A request may be in flight while the member starts; one in flight at a crash is never answered.
            boot: self.network.boot(member),
            ask,
            began,
            ended: self.history.tick(),
            began_millis,
            ended_millis: self.network.now_millis(),
            answer: answer.clone(),
        };
        self.history.add(operation);
        answer
    }

    async fn request(&self, member: usize, ask: &Ask) -> Result<Answer, Status> {
        let mut kv = KvClient::new(self.transport(member));
        let mut leases = LeaseClient::new(self.transport(member));
        let revision =
            |header: Option<xebec_proto::etcdserverpb::ResponseHeader>| header.map_or(0, |header| header.revision);

        Ok(match ask.clone() {
            Ask::Put { key, value, lease } => {
                let request = put(key, value, lease);
                let response = kv.put(request).await?.into_inner();
                Answer::Put { revision: revision(response.header), prev: response.prev_kv }
            }
            Ask::Delete { key, range_end } => {
                let request = DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: true };
                let response = kv.delete_range(request).await?.into_inner();
                Answer::Delete {
                    revision: revision(response.header),
                    deleted: response.deleted,
                    prev: response.prev_kvs,
                }
            }
            Ask::CompareAndSet { key, expected, value } => {
                let response = kv.txn(compare_and_set(key, expected, value)).await?.into_inner();
                let seen = response.responses.into_iter().filter_map(|response| match response.response {
                    Some(response_op::Response::ResponseRange(range)) => Some(range.kvs),
                    _ => None,
                });
                let (revision, succeeded) = (revision(response.header), response.succeeded);
                Answer::CompareAndSet { revision, succeeded, seen: seen.flatten().collect() }
            }
            Ask::PutAll { keys, value } => {
                let puts = keys.into_iter().map(|key| RequestOp {
                    request: Some(request_op::Request::RequestPut(put(key, value.clone(), 0))),
                });
                let response =
                    kv.txn(TxnRequest { success: puts.collect(), ..TxnRequest::default() }).await?.into_inner();
                Answer::PutAll { revision: revision(response.header), succeeded: response.succeeded }
            }
            Ask::Range { key, range_end, serializable, revision: at, streamed } => {
                let request = RangeRequest {
                    key: key.into(),
                    range_end: range_end.into(),
                    serializable,
                    revision: at,
                    ..RangeRequest::default()
                };
                let response = if streamed {
                    gather(kv.range_stream(request).await?.into_inner()).await?
                } else {
                    kv.range(request).await?.into_inner()
                };
                Answer::Range { revision: revision(response.header), kvs: response.kvs }
            }
            Ask::Compact { revision } => {
                self.history.compacts(revision);
                kv.compact(CompactionRequest { revision, physical: false }).await?;
                Answer::Compact
            }
            Ask::Grant { id, ttl_seconds } => {
                let response = leases.lease_grant(LeaseGrantRequest { id, ttl: ttl_seconds }).await?.into_inner();
                Answer::Grant { ttl_seconds: response.ttl }
            }
            Ask::KeepAlive { id } => {
                let request = tokio_stream::once(LeaseKeepAliveRequest { id });
                let mut answers = leases.lease_keep_alive(request).await?.into_inner();
                match answers.message().await? {
                    Some(response) => Answer::KeepAlive { ttl_seconds: response.ttl },
                    None => Answer::Unknown("the keep-alive stream ended".to_owned()),
                }
            }
            Ask::Revoke { id } => {
                let response = leases.lease_revoke(LeaseRevokeRequest { id }).await?.into_inner();
                Answer::Revoke { revision: revision(response.header) }
            }
        })
    }

    /// Watches a prefix forever, resuming across members without gaps.
    pub async fn watch(self, mut rng: SeededRng, prefix: &'static str) {
        let number = self.history.add_watcher(prefix);
        let mut next = 0;
        loop {
            let member = rng.below(self.members);
            next = self.watch_once(member, number, prefix, next, &mut rng).await;
            self.history.saw(number, Seen::Broken, 0);
            sleep(Duration::from_millis(rng.within(10, 300))).await;
        }
    }

    /// Runs one stream and returns the revision to resume from.
    async fn watch_once(&self, member: usize, number: usize, prefix: &str, from: i64, rng: &mut SeededRng) -> i64 {
        let (requests, outgoing) = mpsc::unbounded_channel();
        let mut range_end = prefix.as_bytes().to_vec();
        if let Some(last) = range_end.last_mut() {
            *last += 1;
        }
        let create = WatchCreateRequest {
            key: prefix.to_owned().into(),
            range_end: range_end.into(),
            start_revision: from,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };

        let request = |union| WatchRequest { request_union: Some(union) };
        let mut next = from;
        if requests.send(request(watch_request::RequestUnion::CreateRequest(create))).is_err() {
            return next;
        }

        let mut client = WatchClient::new(self.transport(member));
        let Ok(Ok(answers)) = timeout(WATCH_PATIENCE, client.watch(UnboundedReceiverStream::new(outgoing))).await
        else {
            return next;
        };

        let mut answers = answers.into_inner();
        loop {
            let Ok(Ok(Some(response))) = timeout(WATCH_PATIENCE, answers.message()).await else { return next };
            match self.saw(number, from, &mut next, response) {
                Some(()) => {}
                None => return next,
            }

            if rng.percent(3) {
                return next;
            }
            let progress = watch_request::RequestUnion::ProgressRequest(WatchProgressRequest {});
            if rng.percent(20) && requests.send(request(progress)).is_err() {
                return next;
            }
        }
    }

    /// Records a response; `None` ends the stream.
    fn saw(&self, number: usize, from: i64, next: &mut i64, response: WatchResponse) -> Option<()> {
        let header = response.header.map_or(0, |header| header.revision);
        if response.created {
            self.history.saw(number, Seen::Started { from, header }, if from == 0 { header } else { from - 1 });
            if *next == 0 {
                *next = header + 1;
            }
        }

        if response.canceled {
            if response.compact_revision > 0 {
                *next = response.compact_revision;
                self.history.saw(number, Seen::Compacted(response.compact_revision), response.compact_revision - 1);
            }
            return None;
        }

        if !response.events.is_empty() {
            let last = response.events.iter().filter_map(|event| event.kv.as_ref()).map(|kv| kv.mod_revision).max();
            *next = last.map_or(*next, |last| last + 1);
            let seen = Seen::Events { events: response.events, compacting: self.history.compacting() };
            self.history.saw(number, seen, *next - 1);
        } else if !response.created {
            *next = (*next).max(header + 1);
            self.history.saw(number, Seen::Progress(header), header);
        }
        Some(())
    }
}

fn read_key(key: String) -> Ask {
    Ask::Range { key, range_end: String::new(), serializable: false, revision: 0, streamed: false }
}

/// Merges all chunks into one response. The last has the header; a missing header or an empty chunk looks like a read
/// at revision 0, which the checks reject.
async fn gather(mut chunks: Streaming<RangeStreamResponse>) -> Result<RangeResponse, Status> {
    let mut all = RangeResponse::default();
    while let Some(chunk) = chunks.message().await? {
        let Some(RangeResponse { header, kvs, more, count }) = chunk.range_response else {
            return Ok(RangeResponse::default());
        };
        all.kvs.extend(kvs);
        all = RangeResponse { header, kvs: all.kvs, more, count };
    }
    Ok(all)
}

fn put(key: String, value: String, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), lease, prev_kv: true, ..PutRequest::default() }
}

fn compare_and_set(key: String, expected: i64, value: String) -> TxnRequest {
    let condition = Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Mod.into(),
        key: key.clone().into(),
        target_union: Some(compare::TargetUnion::ModRevision(expected)),
        ..Compare::default()
    };
    let read = RangeRequest { key: key.clone().into(), ..RangeRequest::default() };
    TxnRequest {
        compare: vec![condition],
        success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put(key, value, 0))) }],
        failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(read)) }],
    }
}

fn learn(memory: &mut Memory, ask: &Ask, answer: &Answer) {
    match (ask, answer) {
        (Ask::CompareAndSet { key: name, .. }, Answer::CompareAndSet { revision, succeeded, seen }) => {
            memory.revision = memory.revision.max(*revision);
            if let Some(number) = (0..KEYS).find(|number| key(*number) == *name) {
                let seen = seen.first().map_or(0, |kv| kv.mod_revision);
                memory.modified[number] = if *succeeded { *revision } else { seen };
            }
        }
        (_, Answer::Put { revision, .. } | Answer::Range { revision, .. }) => {
            memory.revision = memory.revision.max(*revision);
        }
        (Ask::Grant { id, .. }, Answer::Grant { .. }) => memory.leases.push(*id),
        (Ask::KeepAlive { id }, Answer::KeepAlive { ttl_seconds: 0 }) | (Ask::Revoke { id }, _) => {
            memory.leases.retain(|held| held != id);
        }
        (Ask::Put { lease, .. }, Answer::Refused(_)) => memory.leases.retain(|held| held != lease),
        _ => {}
    }
}

/// Classifies a failed call as definitely failed or indeterminate.
fn failure(status: &Status) -> Answer {
    let text = format!("{:?}: {}", status.code(), status.message());
    let surely_not = match status.code() {
        Code::OutOfRange | Code::InvalidArgument | Code::NotFound | Code::FailedPrecondition => true,
        Code::ResourceExhausted => status.message() == NO_SPACE,
        _ => status.message().contains("no leader") || status.message().contains("connection refused"),
    };
    if surely_not { Answer::Refused(text) } else { Answer::Unknown(text) }
}
