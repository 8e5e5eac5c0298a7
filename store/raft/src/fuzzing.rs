//! Entry points for `fuzz/`: this crate's decoders of peer and disk input, without a running member.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::Stream;
use openraft::{
    EntryPayload,
    raft::{AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, VoteResponse},
};
use prost::Message;
use serde::{Serialize, de::DeserializeOwned};
use tonic::Status;
use xebec_proto::xebec::peer::v1::{
    Answer, GreetResponse, MemberEntry, MembersResponse, Question, Refusal, SnapshotChunk, SnapshotManifest,
    SnapshotPart, TermRequest, answer, question, snapshot_part::Part,
};
use xebec_store_core::Command;
use xebec_store_disk::{Checkpoint, CheckpointFile};
use xebec_store_log::{Files, Log, LogEntry, LogOptions};

use crate::{
    cluster::{
        identity::{Identity, MemberMetadata},
        reconfiguration::{MembershipChange, MembershipOutcome},
    },
    state::snapshot,
    storage::log_store::StoredEntry,
    types::{AppendResult, Batch, Entry, LogId, MemberNode, Outcome, SnapshotMeta, StoredMembership, TypeConfig, Vote},
    wire::{self, HeartbeatResponse, VoteMessage},
};

/// Bytes of entries decoded at once.
const READ_BYTES_MAX: usize = 1 << 20;

/// A kind of value that another member sends, or the disk holds.
pub struct WireKind {
    /// Its name.
    pub name: &'static str,
    /// Decodes, re-encodes and decodes a value: `None` if the input is rejected, otherwise whether the encodings are
    /// equal.
    pub read: fn(&[u8]) -> Option<bool>,
}

fn read<T: DeserializeOwned + Serialize>(bytes: &[u8]) -> Option<bool> {
    let value: T = wire::decode(bytes).ok()?;
    let again = wire::encode(&value).ok()?;
    let copy: T = wire::decode(&again).ok()?;
    Some(wire::encode(&copy).is_ok_and(|copied| copied == again))
}

/// The same round trip for protobuf messages.
fn read_message<M: Message + Default + PartialEq>(bytes: &[u8]) -> Option<bool> {
    let message = M::decode(bytes).ok()?;
    Some(M::decode(&*message.encode_to_vec()).is_ok_and(|copy| copy == message))
}

/// All value kinds.
pub const WIRE_KINDS: [WireKind; 21] = [
    WireKind { name: "Command", read: read::<Command> },
    WireKind { name: "Outcome", read: read::<Outcome> },
    WireKind { name: "Entry", read: read::<Entry> },
    WireKind { name: "AppendEntriesRequest", read: read::<AppendEntriesRequest<TypeConfig>> },
    WireKind { name: "AppendEntriesResponse", read: read::<HeartbeatResponse> },
    WireKind { name: "AppendResult", read: read::<AppendResult> },
    WireKind { name: "VoteRequest", read: read::<VoteMessage> },
    WireKind { name: "VoteResponse", read: read::<VoteResponse<TypeConfig>> },
    WireKind { name: "TransferLeaderRequest", read: read::<TransferLeaderRequest<TypeConfig>> },
    WireKind { name: "SnapshotResponse", read: read::<SnapshotResponse<TypeConfig>> },
    WireKind { name: "MembershipChange", read: read::<MembershipChange> },
    WireKind { name: "MembershipOutcome", read: read::<MembershipOutcome> },
    WireKind { name: "StoredMembership", read: read::<StoredMembership> },
    WireKind { name: "SnapshotMeta", read: read::<SnapshotMeta> },
    WireKind { name: "Vote", read: read::<Vote> },
    WireKind { name: "Checkpoint", read: read::<Checkpoint> },
    WireKind { name: "MemberMetadata", read: read::<MemberMetadata> },
    WireKind { name: "Question", read: read_message::<Question> },
    WireKind { name: "Answer", read: read_message::<Answer> },
    WireKind { name: "MembersResponse", read: read_message::<MembersResponse> },
    WireKind { name: "GreetResponse", read: read_message::<GreetResponse> },
];

fn membership() -> StoredMembership {
    let nodes: BTreeMap<u64, MemberNode> = [1, 2, 3]
        .map(|id| {
            let node = MemberNode {
                name: format!("m{id}"),
                peer_urls: vec![format!("http://m{id}:2380")],
                is_voter_to_be: false,
            };
            (id, node)
        })
        .into();
    let membership = openraft::Membership::new(vec![nodes.keys().copied().collect()], nodes);
    StoredMembership::new(Some(log_id(1)), membership.unwrap_or_default())
}

fn log_id(index: u64) -> LogId {
    LogId { leader_id: 1.into(), index }
}

fn entries(commands: &[Command]) -> Vec<Entry> {
    let mut entries = vec![
        Entry { log_id: log_id(0), payload: EntryPayload::Membership(membership().membership().clone()) },
        Entry { log_id: log_id(1), payload: EntryPayload::Blank },
    ];
    entries.extend(commands.chunks(3).zip(2..).map(|(commands, index)| Entry {
        log_id: log_id(index),
        payload: EntryPayload::Normal(Batch(commands.into())),
    }));
    entries
}

/// An index into [`WIRE_KINDS`], and a valid encoded value.
pub type WireSeed = (u16, Vec<u8>);

/// Valid values for the seed corpus.
///
/// # Errors
/// If a value cannot be encoded.
pub fn wire_seeds(commands: &[Command]) -> Result<Vec<WireSeed>, Box<dyn std::error::Error>> {
    let vote = Vote::new(3, 1);
    let mut seeds = Vec::new();

    for command in commands {
        seeds.push((0, wire::encode(command)?));
    }
    for entry in entries(commands) {
        seeds.push((2, wire::encode(&entry)?));
    }

    let request: AppendEntriesRequest<TypeConfig> = AppendEntriesRequest {
        vote,
        prev_log_id: Some(log_id(1)),
        entries: entries(commands),
        leader_commit: Some(log_id(1)),
    };
    seeds.push((3, wire::encode(&request)?));
    seeds.push((6, wire::encode(&VoteMessage { vote, last_log_id: Some(log_id(7)), is_leadership_transfer: false })?));

    let add = MembershipChange::Add { peer_urls: vec!["http://m4:2380".to_owned()], is_learner: true };
    seeds.push((10, wire::encode(&add)?));
    seeds.push((12, wire::encode(&membership())?));

    let meta = SnapshotMeta { last_log_id: Some(log_id(9)), last_membership: membership() };
    seeds.push((13, wire::encode(&meta)?));
    seeds.push((14, wire::encode(&vote)?));
    seeds.push((15, wire::encode(&checkpoint(&[("CURRENT", b"MANIFEST-000001\n")]))?));

    let mut metadata = MemberMetadata::new(Identity { member: 1, cluster: 2 });
    metadata.incarnation = 7;
    metadata.witnesses.insert(2, 9);
    seeds.push((16, wire::encode(&metadata)?));

    let about = question::About::Term(TermRequest {});
    seeds.push((17, Question { number: 1, about: Some(about) }.encode_to_vec()));
    let about = answer::About::Refusal(Refusal { code: 14, message: "etcdserver: no leader".to_owned() });
    seeds.push((18, Answer { number: 1, about: Some(about) }.encode_to_vec()));

    let member = MemberEntry { id: 1, peer_urls: vec!["http://m1:2380".to_owned()], ..MemberEntry::default() };
    seeds.push((19, MembersResponse { cluster: 2, members: vec![member] }.encode_to_vec()));
    seeds.push((20, GreetResponse { cluster: 2, member: 1, ..GreetResponse::default() }.encode_to_vec()));

    Ok(seeds)
}

/// Encoded entries as stored in log records, from index 0.
///
/// # Errors
/// If an entry cannot be encoded.
pub fn log_payloads(commands: &[Command]) -> Result<Vec<Vec<u8>>, String> {
    let encode = |entry: Entry| {
        let mut payload = Vec::new();
        StoredEntry(entry).encode(&mut payload).map(|()| payload)
    };
    entries(commands).into_iter().map(encode).collect()
}

/// Opens a log, reads all entries, and decodes its vote and log IDs, as at startup.
///
/// # Errors
/// The log's error, as text.
pub fn read_log(files: Arc<dyn Files>, dir: &Path) -> Result<u64, String> {
    let text = |error: &dyn std::error::Error| error.to_string();
    let options = LogOptions { dir: dir.to_owned(), segment_bytes_max: 1 << 16, cache_bytes_max: 0 };
    let log: Log<StoredEntry> = Log::open_in(files, options).map_err(|error| text(&error))?;

    if let Some(vote) = log.vote() {
        wire::decode::<Vote>(&vote).map_err(|error| text(&error))?;
    }
    for (_, marker) in log.purged().into_iter().chain(log.committed()) {
        wire::decode::<LogId>(&marker).map_err(|error| text(&error))?;
    }

    let mut next = log.first_index();
    let mut count = 0;
    loop {
        let entries = log.read(next..u64::MAX, READ_BYTES_MAX).map_err(|error| text(&error))?;
        let Some(last) = entries.last() else { return Ok(count) };
        assert!(last.index() >= next, "the log reads backwards: {} after {next}", last.index());
        next = last.index().saturating_add(1);
        count += entries.len() as u64;
    }
}

fn checkpoint(files: &[(&str, &[u8])]) -> Checkpoint {
    let file = |(name, contents): &(&str, &[u8])| CheckpointFile {
        name: (*name).to_owned(),
        size_bytes: contents.len() as u64,
        crc32c: crc32c::crc32c(contents),
    };
    let files = files.iter().map(file).collect();
    Checkpoint { position: None, membership: None, revision: xebec_store_core::Revision(1), files }
}

/// The parts of a valid peer snapshot.
///
/// # Errors
/// If a part cannot be encoded.
pub fn snapshot_parts() -> Result<Vec<SnapshotPart>, Box<dyn std::error::Error>> {
    let contents: [(&str, &[u8]); 2] = [("000001.sst", b"first"), ("CURRENT", b"MANIFEST-000001\n")];
    let manifest = SnapshotManifest {
        format: u32::from(wire::FORMAT),
        vote: wire::encode(&Vote::new(3, 1))?.into(),
        meta: wire::encode(&SnapshotMeta { last_log_id: Some(log_id(9)), last_membership: membership() })?.into(),
        checkpoint: wire::encode(&checkpoint(&contents))?.into(),
    };
    let mut parts = vec![SnapshotPart { part: Some(Part::Manifest(manifest)) }];
    parts.extend(contents.iter().zip(0..).map(|((_, data), file)| {
        let data = Bytes::from_static(data);
        let chunk = SnapshotChunk { file, offset: 0, crc32c: crc32c::crc32c(&data), data };
        SnapshotPart { part: Some(Part::Chunk(chunk)) }
    }));
    Ok(parts)
}

/// Receives a snapshot into a new directory, then removes it.
///
/// # Errors
/// Why the snapshot is rejected.
pub async fn receive_snapshot(
    parts: impl Stream<Item = Result<SnapshotPart, Status>> + Unpin,
    dir: PathBuf,
) -> Result<(), String> {
    snapshot::receive(parts, dir, Duration::ZERO).await.map(drop).map_err(|error| error.to_string())
}
