//! Faults of a host that let some of its packets through: a path that drops large packets, and a closed peer port.

use std::collections::{BTreeMap, BTreeSet};

use http_body::Frame;

use super::{Call, HostId, Inner, Network, Payload, Piece, Port};

/// How long a connection that carries nothing lasts: the peers' keep-alive interval, and then the timeout of its ping.
const STUCK_MICROS_MAX: u64 = 7_500_000;

#[derive(Clone, Debug, Default)]
pub(super) struct BlackHoles {
    /// The largest message that a host still sends to its peers, or receives from them.
    bytes_max: BTreeMap<HostId, usize>,
    closed_ports: BTreeSet<HostId>,
    /// Since when each connection has retransmitted a message that is too large. All of its calls wait behind that.
    stuck: BTreeMap<u64, u64>,
}

impl BlackHoles {
    /// Whether the call's messages wait for a repair.
    pub fn hold(&self, call: &Call) -> bool {
        self.is_port_closed(call) || self.stuck.contains_key(&call.connection)
    }

    pub fn is_port_closed(&self, call: &Call) -> bool {
        call.port == Port::Peer && self.closed_ports.contains(&call.server)
    }

    /// Records that a message is on the wire.
    pub fn note(&mut self, call: &Call, payload: &Payload, now_micros: u64) {
        let is_too_large = |host| self.bytes_max.get(&host).is_some_and(|bytes_max| bytes(payload) > *bytes_max);
        if call.port == Port::Peer && (is_too_large(call.client) || is_too_large(call.server)) {
            self.stuck.entry(call.connection).or_insert(now_micros);
        }
    }
}

fn bytes(payload: &Payload) -> usize {
    let of_frame = |frame: &Frame<bytes::Bytes>| frame.data_ref().map_or(0, bytes::Bytes::len);
    match payload {
        Payload::Open { whole, .. } => whole.as_ref().map_or(0, bytes::Bytes::len),
        Payload::Head { whole, .. } => whole.iter().flatten().map(of_frame).sum(),
        Payload::RequestPiece(Piece::Frame(frame)) | Payload::ResponsePiece(Piece::Frame(frame)) => of_frame(frame),
        Payload::RequestPiece(Piece::End) | Payload::ResponsePiece(Piece::End) | Payload::Refused => 0,
    }
}

impl Inner {
    /// Ends the connections that have been stuck for too long, and returns their calls.
    pub(super) fn break_stuck_connections(&mut self) -> Vec<Call> {
        let now = self.now_micros;
        let expired = self.black_holes.stuck.extract_if(.., |_, since| now - *since > STUCK_MICROS_MAX);
        let broken: BTreeSet<u64> = expired.map(|(connection, _)| connection).collect();
        if broken.is_empty() {
            return Vec::new();
        }

        let calls = self.calls.iter().filter(|(_, call)| broken.contains(&call.connection));
        let calls: Vec<u64> = calls.map(|(id, _)| *id).collect();
        calls.into_iter().filter_map(|id| self.forget(id)).collect()
    }
}

impl Network {
    /// Drops the messages between a host and its peers that are larger than `bytes_max`, as a path with a wrong MTU does.
    pub fn drop_large_messages(&self, host: HostId, bytes_max: usize) {
        self.0.lock().black_holes.bytes_max.insert(host, bytes_max);
    }

    /// Drops what comes to a host's peer port. Its own calls work.
    pub fn close_peer_port(&self, host: HostId) {
        self.0.lock().black_holes.closed_ports.insert(host);
    }
}
