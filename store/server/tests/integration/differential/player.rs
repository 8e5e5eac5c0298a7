//! Runs a sequence against one server and records the responses, without IDs and times.

use std::fmt::Debug;

use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use xebec_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest,
    ResponseHeader, WatchCreateRequest, kv_client::KvClient, lease_client::LeaseClient,
};

use crate::differential::caller::{Caller, all};
use crate::differential::generate::{CLIENTS, STREAMS};
use crate::differential::members::Learners;
use crate::differential::queues::Queues;
use crate::differential::remains;
use crate::differential::server::Server;
use crate::differential::services::maintenance::snapshot;
use crate::differential::step::{Step, Turn};
use crate::differential::users::{self, ROOT};
use crate::differential::watches::Stream;
use crate::processes::get;

/// The results of a sequence.
pub struct Transcript {
    /// One line for each turn.
    pub outcomes: Vec<String>,
    /// Every event, in order.
    pub journal: Vec<String>,
}

struct Player {
    /// One for each client.
    callers: Vec<Caller>,
    base: i64,
    /// The compacted revision, as far as this sequence has moved it.
    compacted: i64,
    journal: Stream,
    streams: Vec<Stream>,
    queues: Queues,
    learners: Learners,
}

fn kv(channel: &Channel) -> KvClient<Channel> {
    KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX)
}

/// A response as text, its header reduced to the revision.
fn shown<T: Debug>(
    result: Result<Response<T>, Status>,
    scrub: impl FnOnce(&mut T) -> &mut Option<ResponseHeader>,
) -> String {
    match result {
        Ok(response) => {
            let mut response = response.into_inner();
            match scrub(&mut response) {
                Some(header) => {
                    let complete = header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0;
                    assert!(complete, "a header without identities: {header:?}");
                    (header.cluster_id, header.member_id, header.raft_term) = (0, 0, 0);
                }
                None => return format!("without a header: {response:?}"),
            }
            format!("{response:?}")
        }
        Err(status) => format!("{:?}: {}", status.code(), status.message()),
    }
}

/// The server's revision.
pub async fn revision(server: &Server) -> i64 {
    revision_told(&server.channels[0], Request::new(get(b"revision"))).await
}

async fn revision_told(channel: &Channel, get: Request<RangeRequest>) -> i64 {
    kv(channel).range(get).await.unwrap().into_inner().header.unwrap().revision
}

/// Empties a server: no users, no alarms, no learners, no keys, no leases.
pub async fn empty(server: &Server) {
    remains::clear(&server.channels[0]).await;
    let mut leases = LeaseClient::new(server.channels[0].clone());
    for lease in leases.lease_leases(LeaseLeasesRequest {}).await.unwrap().into_inner().leases {
        leases.lease_revoke(LeaseRevokeRequest { id: lease.id }).await.unwrap();
    }
    let everything = DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: false };
    kv(&server.channels[0]).delete_range(everything).await.unwrap();
}

/// Takes an empty server to a revision at least two ahead, empty and without history.
pub async fn advance(server: &Server, to: i64) {
    let mut kv = kv(&server.channels[0]);
    let put = PutRequest { key: "reset".into(), ..Default::default() };
    for _ in revision(server).await..to - 1 {
        kv.put(put.clone()).await.unwrap();
    }
    kv.delete_range(DeleteRangeRequest { key: "reset".into(), ..Default::default() }).await.unwrap();
    kv.compact(CompactionRequest { revision: to, physical: true }).await.unwrap();
}

/// Plays `turns` on an empty server at revision `base`, beside an etcd of that version.
pub async fn play(server: &Server, etcd: (u32, u32), turns: &[Turn], base: i64) -> Transcript {
    let watching = &server.channels[CLIENTS];
    let open = || Stream::open(watching.clone());
    let caller = Caller::of(server, etcd).await;
    let mut player = Player {
        callers: server.channels[..CLIENTS].iter().map(|channel| caller.on(channel.clone())).collect(),
        base,
        compacted: base,
        journal: open(),
        streams: (0..STREAMS).map(|_| open()).collect(),
        queues: Queues::default(),
        learners: Learners::new(base),
    };

    let everything =
        WatchCreateRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: true, ..Default::default() };
    player.journal.create(everything, base).await;

    let mut outcomes = Vec::new();
    for turn in turns {
        let outcome = player.take(turn).await;
        let served = player.queues.served(&mut player.callers[ROOT]).await;
        outcomes.push(outcome + &served);
    }

    player.queues.leave(&player.callers[ROOT]).await;
    outcomes.push(player.settle().await);
    let journal = player.events().await.unwrap_or_default();
    Transcript { outcomes, journal: journal.iter().map(|event| format!("{event:?}")).collect() }
}

impl Player {
    async fn take(&mut self, turn: &Turn) -> String {
        let caller = &mut self.callers[turn.client];
        let mut keys = kv(&caller.channel);

        match turn.step.at(self.base) {
            Step::Range(request) => shown(keys.range(caller.signed(request)).await, |response| &mut response.header),
            Step::Put(request) => shown(keys.put(caller.signed(request)).await, |response| &mut response.header),
            Step::Delete(request) => {
                shown(keys.delete_range(caller.signed(request)).await, |response| &mut response.header)
            }
            Step::Txn(request) => shown(keys.txn(caller.signed(request)).await, |response| &mut response.header),
            Step::Compact(request) => self.compact(turn.client, request).await,
            Step::Grant(request) => grant(caller, request).await,
            Step::Revoke(id) => revoke(caller, id).await,
            Step::GrantBriefly(request) => {
                let granted = grant(caller, request).await;
                format!("{granted}, then {}", revoke(caller, request.id).await)
            }
            Step::TimeToLive { id, keys } => time_to_live(caller, id, keys).await,
            Step::KeepAlive(id) => keep_alive(caller, id).await,
            Step::Leases => leases(caller).await,
            Step::Watch { stream, request } => self.streams[stream].create(request, self.compacted).await,
            Step::CancelWatch { stream, watch_id } => {
                let settled = self.settle().await;
                format!("{settled}{}", self.streams[stream].cancel(watch_id).await)
            }
            Step::Progress { stream } => {
                let settled = self.settle().await;
                let current = self.revision().await;
                format!("{settled}{}", self.streams[stream].progress(current).await)
            }
            Step::Settle => self.settle().await,
            Step::RangeStream(request) => {
                let opened = keys.range_stream(caller.signed(request)).await;
                caller.note("RangeStream", all(opened).await);
                caller.last()
            }
            // etcd refuses what is compacted, or answers what it noted while it compacted: `operate/hash.rs`.
            Step::HashKv(revision) if (1..=self.compacted).contains(&revision) => "compacted".into(),
            Step::HashKv(revision) => {
                caller.call(HashKvRequest { revision }).await;
                caller.last()
            }
            Step::Snapshot => {
                snapshot(caller).await;
                caller.last()
            }
            Step::Queue(step) => self.queues.play(caller, step).await,
            Step::Member(step) => self.learners.play(caller, step).await,
            Step::User(step) => users::play(&mut self.callers, turn.client, step).await,
            Step::Call(call) => call.play(caller).await,
        }
    }

    /// Compacts once every watch is synced, since whether a lagging one is canceled depends on timing.
    async fn compact(&mut self, client: usize, request: CompactionRequest) -> String {
        let settled = self.settle().await;
        let caller = &self.callers[client];
        let result = kv(&caller.channel).compact(caller.signed(request)).await;
        if result.is_ok() {
            self.compacted = request.revision;
        }
        format!("{settled}{}", shown(result, |response| &mut response.header))
    }

    /// The server's revision, read by a client that is always authorized.
    async fn revision(&self) -> i64 {
        let root = &self.callers[ROOT];
        revision_told(&root.channel, root.signed(get(b"revision"))).await
    }

    async fn events(&self) -> Result<Vec<xebec_proto::mvccpb::Event>, String> {
        let current = self.revision().await;
        if current == self.base { Ok(Vec::new()) } else { self.journal.journal(current).await }
    }

    /// Empty if every watch has what the journal says.
    async fn settle(&mut self) -> String {
        let journal = match self.events().await {
            Ok(journal) => journal,
            Err(fault) => return fault,
        };
        let mut faults = String::new();
        for (number, stream) in self.streams.iter_mut().enumerate() {
            for fault in stream.settle(&journal).await {
                faults.push_str(&format!("stream {number}: {fault}; "));
            }
        }
        faults
    }
}

fn lessor(caller: &Caller) -> LeaseClient<Channel> {
    LeaseClient::new(caller.channel.clone())
}

async fn grant(caller: &Caller, request: LeaseGrantRequest) -> String {
    let result = lessor(caller).lease_grant(caller.signed(request)).await;
    shown(result, |response| {
        if request.id == 0 {
            assert!(response.id > 0, "a chosen lease id: {}", response.id);
            response.id = 0;
        }
        &mut response.header
    })
}

async fn revoke(caller: &Caller, id: i64) -> String {
    let result = lessor(caller).lease_revoke(caller.signed(LeaseRevokeRequest { id })).await;
    shown(result, |response| &mut response.header)
}

async fn time_to_live(caller: &Caller, id: i64, keys: bool) -> String {
    /// Seconds by which two servers may differ: they were not asked at the same moment.
    const TOLERANCE: i64 = 30;
    let request = caller.signed(LeaseTimeToLiveRequest { id, keys });
    shown(lessor(caller).lease_time_to_live(request).await, |response| {
        if response.ttl <= response.granted_ttl && response.ttl > response.granted_ttl - TOLERANCE {
            response.ttl = response.granted_ttl;
        }
        // etcd's come in no order.
        response.keys.sort();
        &mut response.header
    })
}

async fn leases(caller: &Caller) -> String {
    /// No id that a server chooses is that small; those that are chosen differ.
    const EXPLICIT_MAX: i64 = 1_000;
    shown(lessor(caller).lease_leases(caller.signed(LeaseLeasesRequest {})).await, |response| {
        for lease in &mut response.leases {
            if lease.id > EXPLICIT_MAX && lease.id != i64::MAX {
                lease.id = EXPLICIT_MAX;
            }
        }
        response.leases.sort_by_key(|lease| lease.id);
        &mut response.header
    })
}

async fn keep_alive(caller: &Caller, id: i64) -> String {
    let request = caller.signed(tokio_stream::iter([LeaseKeepAliveRequest { id }]));
    let mut answers = match lessor(caller).lease_keep_alive(request).await {
        Ok(answers) => answers.into_inner(),
        Err(status) => return format!("{:?}: {}", status.code(), status.message()),
    };
    let answer = answers.message().await.transpose().unwrap_or_else(|| Err(Status::unknown("no answer")));
    shown(answer.map(Response::new), |response: &mut LeaseKeepAliveResponse| &mut response.header)
}
