//! The encoding of Raft's types on disk and between members: a format version, then bincode.
//!
//! bincode is positional, so every change to an encoded type needs a new format version.

use bytes::Bytes;
use openraft::{
    EntryPayload,
    raft::{AppendError, AppendResult, VoteRequest},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use xebec_proto::xebec::peer::v1::Frame;
use xebec_store_core::{Command, Op, Txn};

use crate::types::{Entry, LogId, TypeConfig, Vote};

/// Version of the encoding, in front of every value.
pub(crate) const FORMAT: u8 = 3;
/// Approximate size of an entry or command without its keys and values.
const FIXED_BYTES: usize = 64;

/// A value that could not be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    /// An unsupported format version.
    #[error("unsupported wire format {0}; this version reads format {FORMAT}")]
    Format(u8),
    /// The input is empty.
    #[error("empty value")]
    Empty,
    /// The input is malformed.
    #[error(transparent)]
    Bincode(#[from] bincode::Error),
}

/// A vote or pre-vote request. openraft's own type names the leader that allows a transfer, which this format does not carry:
/// it is the leader of the term before the candidate's.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteMessage {
    pub vote: Vote,
    pub last_log_id: Option<LogId>,
    pub is_leadership_transfer: bool,
}

impl From<&VoteRequest<TypeConfig>> for VoteMessage {
    fn from(request: &VoteRequest<TypeConfig>) -> Self {
        let is_leadership_transfer = request.leadership_transfer_from.is_some();
        Self { vote: request.vote, last_log_id: request.last_log_id, is_leadership_transfer }
    }
}

/// The response to a heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum HeartbeatResponse {
    Success,
    /// No release sends it, but it keeps the other variants' numbers.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for HeartbeatResponse {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl HeartbeatResponse {
    /// openraft's result for a heartbeat with this `prev_log_id`; `None` if it cannot be the response to that.
    pub fn into_result(self, prev_log_id: Option<LogId>) -> Option<AppendResult<TypeConfig>> {
        match self {
            Self::Success => Some(Ok(prev_log_id)),
            Self::PartialSuccess(_) => None,
            Self::Conflict => Some(Err(AppendError::Conflict { log_id: prev_log_id?, hint: None })),
            Self::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote))),
        }
    }
}

/// Measuring a value costs less than copying a buffer that it has outgrown.
fn encoded_bytes<T: Serialize>(value: &T) -> Result<usize, WireError> {
    Ok(size_of_val(&FORMAT) + bincode::serialized_size(value)? as usize)
}

pub(crate) fn encode_into<T: Serialize>(value: &T, out: &mut Vec<u8>) -> Result<(), WireError> {
    out.reserve(encoded_bytes(value)?);
    out.push(FORMAT);
    Ok(bincode::serialize_into(out, value)?)
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, WireError> {
    let mut out = Vec::new();
    encode_into(value, &mut out)?;
    Ok(out)
}

pub(crate) fn encode_each<T: Serialize>(values: &[T]) -> Result<Vec<Bytes>, WireError> {
    values.iter().map(|value| encode(value).map(Bytes::from)).collect()
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    match bytes.split_first() {
        None => Err(WireError::Empty),
        Some((&FORMAT, body)) => Ok(bincode::deserialize(body)?),
        Some((&format, _)) => Err(WireError::Format(format)),
    }
}

/// Bytes an entry occupies in memory, roughly.
pub(crate) fn entry_weight_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Blank | EntryPayload::Membership(_) => FIXED_BYTES,
        EntryPayload::Normal(batch) => FIXED_BYTES + batch.0.iter().map(weight_bytes).sum::<usize>(),
    }
}

/// Approximate size of a command, used for the limits on requests, batches and caches.
pub fn weight_bytes(command: &Command) -> usize {
    FIXED_BYTES
        + match command {
            Command::Put(put) => put.key.len() + put.value.len(),
            Command::Txn(txn) => txn_weight_bytes(txn),
            Command::LeaseRevoke(revoke) => revoke.ids.len() * 8,
            Command::LeaseCheckpoint(checkpoint) => checkpoint.deadlines.len() * 16,
            Command::SetClusterRecord { value, .. } => value.as_ref().map_or(0, bytes::Bytes::len),
            // Names can be as long as a request.
            Command::Auth(command) => bincode::serialized_size(command).map_or(0, |bytes| bytes as usize),
            Command::Authorized(authorized) => authorized.caller.user.len() + weight_bytes(&authorized.command),
            _ => 0,
        }
}

fn txn_weight_bytes(txn: &Txn) -> usize {
    let ops = txn.success.iter().chain(&txn.failure).map(|op| {
        FIXED_BYTES
            + match op {
                Op::Put(put) => put.key.len() + put.value.len(),
                Op::Txn(txn) => txn_weight_bytes(txn),
                Op::Range(_) | Op::DeleteRange(_) => 0,
            }
    });
    ops.sum::<usize>() + txn.compares.len() * FIXED_BYTES
}

/// Wraps a Raft message for the wire.
pub(crate) fn frame<T: Serialize>(message: &T) -> Result<Frame, WireError> {
    Ok(Frame { format: u32::from(FORMAT), body: encode(message)?.into() })
}

#[cfg(test)]
mod tests {
    use xebec_store_core::{Revision, auth::Caller};

    use super::*;

    /// A transaction nested `levels` deep.
    fn nested(levels: usize) -> Command {
        let innermost = Txn::default();
        Command::Txn((0..levels).fold(innermost, |txn, _| Txn { success: vec![Op::Txn(txn)], ..Txn::default() }))
    }

    /// The bytes are those of release 0.3, whose members must vote with these during an upgrade and on the way back.
    #[test]
    fn votes_and_responses_keep_format_3() {
        let number = u64::to_le_bytes;
        let vote = Vote::new(4, 2);
        let vote_bytes = [&number(4)[..], &[1], &number(2), &[0]].concat();
        let log_id = LogId { leader_id: 3.into(), index: 7 };
        let log_id_bytes = [number(3), number(7)].concat();

        let leadership_transfer_from = Some(Vote::new_committed(3, 1));
        let request = VoteRequest { vote, last_log_id: Some(log_id), leadership_transfer_from };
        let expected = [&[FORMAT][..], &vote_bytes, &[1], &log_id_bytes, &[1]].concat();
        assert_eq!(encode(&VoteMessage::from(&request)).unwrap(), expected);

        let heartbeat = |result: AppendResult<TypeConfig>| encode(&HeartbeatResponse::from(result)).unwrap();
        let conflict = || AppendError::Conflict { log_id, hint: None };
        assert_eq!(heartbeat(Ok(Some(log_id))), [FORMAT, 0, 0, 0, 0]);
        assert_eq!(heartbeat(Err(conflict())), [FORMAT, 2, 0, 0, 0]);
        assert_eq!(heartbeat(Err(AppendError::HigherVote(vote))), [&[FORMAT, 3, 0, 0, 0][..], &vote_bytes].concat());

        let rejected: crate::types::AppendResult = Err(conflict().into());
        assert_eq!(encode(&rejected).unwrap(), [&[FORMAT, 1, 0, 0, 0, 0, 0, 0, 0][..], &log_id_bytes].concat());
    }

    #[test]
    fn values_that_are_encoded_together_are_read_one_by_one() {
        let revisions = [1, 300, i64::MAX].map(Revision);
        let parts = encode_each(&revisions).unwrap();
        let read: Vec<Revision> = parts.iter().map(|part| decode(part).unwrap()).collect();
        assert_eq!(read, revisions);
        assert_eq!(parts[1], encode(&revisions[1]).unwrap());
    }

    /// Regression test: 120 kB of nested `Authorized` commands overflowed the decoder's stack.
    #[test]
    fn commands_nest_as_deep_as_clients_can_make_them_and_no_deeper() {
        // Protobuf limits nesting to 100 levels, and a nested transaction takes two.
        let deepest = nested(50).by(Caller { user: "ann".to_owned(), auth_revision: 7 });
        assert_eq!(decode::<Command>(&encode(&deepest).unwrap()).unwrap(), deepest);
        let refusal = decode::<Command>(&encode(&nested(100)).unwrap()).unwrap_err().to_string();
        assert!(refusal.contains("levels of nesting"), "{refusal}");
        let one =
            encode(&Command::Compact { revision: Revision(1) }.by(Caller { user: String::new(), auth_revision: 1 }));
        let one = one.unwrap();
        let (format, rest) = one.split_at(1);
        // The variant tag, an empty name and the auth revision, followed by another command.
        let caller = rest[..20].repeat(100_000);
        let refusal = decode::<Command>(&[format, &caller].concat()).unwrap_err().to_string();
        assert!(refusal.contains("levels of nesting"), "{refusal}");
        // The depth counter is reset after a rejection too.
        assert_eq!(decode::<Command>(&encode(&deepest).unwrap()).unwrap(), deepest);
    }
}
