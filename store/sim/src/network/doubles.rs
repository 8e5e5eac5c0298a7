//! Duplicated Raft messages, which arrive late and out of order.

use bytes::Bytes;
use http::Request;
use tokio_util::sync::CancellationToken;

use super::{Call, Inner, Message, Payload, Piece};

/// Calls whose duplication Raft must tolerate.
const REPEATABLE: [&str; 3] = ["Raft/Vote", "Raft/PreVote", "Raft/Heartbeat"];
/// The maximum delay of a duplicate.
const LATE_MICROS_MAX: u64 = 300_000;

/// The path and body of the unary call that duplicates a message of the call at `path`.
fn repetition(path: &str, payload: &Payload) -> Option<(String, Bytes)> {
    match payload {
        Payload::Open { whole: Some(whole), .. } if REPEATABLE.iter().any(|name| path.ends_with(name)) => {
            Some((path.to_owned(), whole.clone()))
        }
        // A stream has no duplicates, but an earlier stream may still deliver what a later one already has.
        Payload::RequestPiece(Piece::Frame(frame)) if path.ends_with("Heartbeats/Exchange") => {
            Some((path.to_owned(), frame.data_ref()?.clone()))
        }
        // `Raft.Heartbeat` takes the same message as a unary call, and it may carry entries.
        Payload::RequestPiece(Piece::Frame(frame)) => {
            Some((format!("{}/Heartbeat", path.strip_suffix("/Append")?), frame.data_ref()?.clone()))
        }
        _ => None,
    }
}

impl Inner {
    /// Depending on the network conditions, duplicates a message of the call `id` that arrives `at_micros`, as a call
    /// whose response is ignored.
    pub(super) fn maybe_double(&mut self, id: u64, payload: &Payload, at_micros: u64) {
        let Some(call) = self.calls.get(&id) else { return };
        let Some((path, whole)) = repetition(&call.path, payload) else { return };
        if !self.rng.per_million(self.weather.doubled_per_million) {
            return;
        }

        let (mut parts, ()) = Request::post(&path).body(()).expect("it is the path of a call").into_parts();
        parts.headers = call.headers.clone();
        let double = Call {
            path,
            headers: call.headers.clone(),
            is_stream: false,
            reply: None,
            request: None,
            request_rx: None,
            response: None,
            closed: CancellationToken::new(),
            opened: false,
            silent_since: None,
            held: Default::default(),
            ..*call
        };

        let payload = Payload::Open { parts: Box::new(parts), whole: Some(whole) };
        let message = Message { from: double.client, to: double.server, call: self.next_call, payload };
        self.calls.insert(self.next_call, double);
        self.next_call += 1;

        let later = at_micros + self.rng.within(0, LATE_MICROS_MAX);
        self.enqueue(later, message);
    }
}
