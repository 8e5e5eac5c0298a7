//! The DNS server's UDP and TCP loops.
//!
//! Over UDP, cluster names are answered in the receive loop, and each query that needs an upstream server gets a task,
//! so that a slow upstream does not delay cluster names. A TCP connection serves one length-prefixed query at a time,
//! and is closed after `IDLE_MAX` without a complete one.
//!
//! - Forwarded queries and connections each hold a socket, so both are limited, and accounted by client address.
//! - A truncated response keeps the records that fit, because musl before 1.2.4 never retries over TCP.
//! - Neither a socket error nor a panic over one query ends a loop: all of the node's pods depend on it.

use hickory_proto::op::{Message, Query, ResponseCode};
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use xebec_client::connection_shares::ConnectionShares;
use xebec_node_core::dns::Records;

use super::forward::Forwarder;
use super::message::{Reply, UDP_BYTES, reply, udp_limit};

/// Largest question over UDP, in bytes.
const QUESTION_BYTES_MAX: usize = 4_096;
/// A record with a compressed name and no data.
const RECORD_BYTES_MIN: usize = 12;
/// TCP connections at a time.
const CONNECTIONS_MAX: usize = 128;
/// UDP queries that wait for an upstream server, each with a socket.
const FORWARDS_MAX: usize = 256;
/// How long a TCP connection may be idle.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Pause after a socket error.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// What answers are made from.
pub(super) struct Responder {
    pub(super) records: Arc<RwLock<Records>>,
    pub(super) forwarder: Forwarder,
    pub(super) ready: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Responder {
    fn reply(&self, packet: &[u8]) -> Reply {
        let answer = || reply(&self.records.read(), (self.ready)(), packet);
        xebec_client::panics::catch_sync(crate::restart::COMPONENT, answer).unwrap_or(Reply::None)
    }

    /// The response to a query outside the cluster's zone.
    async fn forward(&self, mut refusal: Box<Message>, packet: &[u8], tcp: bool) -> Option<Vec<u8>> {
        if self.forwarder.has_server_for(packet) {
            if let Some(answer) = self.forwarder.ask(packet, tcp).await {
                return Some(answer);
            }
            refusal.metadata.response_code = ResponseCode::ServFail;
        }
        encode(&refusal, usize::from(u16::MAX))
    }

    /// Completes `response` with the upstream's records for `target`; without an upstream the CNAME goes out alone.
    async fn chase(&self, mut response: Box<Message>, target: Box<Query>, tcp: bool, limit: usize) -> Option<Vec<u8>> {
        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        query.add_query(*target);
        let resolved = self.forwarder.ask(&query.to_vec().ok()?, tcp).await;
        if let Some(resolved) = resolved.and_then(|bytes| Message::from_vec(&bytes).ok()) {
            response.metadata.truncation = resolved.metadata.truncation;
            response.answers.extend(resolved.answers);
        }
        encode(&response, limit)
    }
}

/// The message in at most `limit` bytes. A truncated one keeps the records that fit: musl before 1.2.4 never retries over TCP.
fn encode(message: &Message, limit: usize) -> Option<Vec<u8>> {
    let encoded = message.to_vec().ok()?;
    if encoded.len() <= limit {
        return Some(encoded);
    }

    let with_answers = |count: usize| {
        let mut shorter = message.truncate();
        shorter.answers = message.answers[..count].to_vec();
        shorter.to_vec().ok()
    };
    let counts: Vec<usize> = (1..=message.answers.len().min(limit / RECORD_BYTES_MIN)).collect();
    with_answers(counts.partition_point(|count| with_answers(*count).is_some_and(|bytes| bytes.len() <= limit)))
}

/// Nearly all responses fit any client's limit, which then need not be read from its query.
fn encode_for_udp(message: &Message, query: &[u8]) -> Option<Vec<u8>> {
    let encoded = message.to_vec().ok()?;
    if encoded.len() <= usize::from(UDP_BYTES) { Some(encoded) } else { encode(message, udp_limit(query)) }
}

/// Answers over UDP. Cluster names are answered at once; only forwarded ones need a task each.
pub(super) async fn udp(socket: Arc<UdpSocket>, responder: Arc<Responder>) {
    let shares = ConnectionShares::new(FORWARDS_MAX);
    let mut forwards = JoinSet::new();
    let mut buffer = vec![0; QUESTION_BYTES_MAX];

    loop {
        while forwards.try_join_next().is_some() {}
        let (read, client) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                // For example an ICMP error of an earlier answer.
                tracing::debug!(%error, "failed to receive a DNS query");
                tokio::time::sleep(ERROR_PAUSE).await;
                continue;
            }
        };

        let packet = &buffer[..read];
        match responder.reply(packet) {
            Reply::None => {}
            Reply::Now(message) => {
                if let Some(answer) = encode_for_udp(&message, packet) {
                    send(&socket, &answer, client).await;
                }
            }
            Reply::Chase(response, target) => {
                let socket = socket.clone();
                let responder = responder.clone();
                let limit = udp_limit(packet);
                let slot = shares.admit(client.ip());
                forwards.spawn(async move {
                    if let Some(answer) = slot.serve(responder.chase(response, target, false, limit)).await.flatten() {
                        send(&socket, &answer, client).await;
                    }
                });
            }
            Reply::Forward(refusal) => {
                let socket = socket.clone();
                let responder = responder.clone();
                let packet = packet.to_vec();
                let slot = shares.admit(client.ip());
                forwards.spawn(async move {
                    if let Some(answer) = slot.serve(responder.forward(refusal, &packet, false)).await.flatten() {
                        send(&socket, &answer, client).await;
                    }
                });
            }
        }
    }
}

async fn send(socket: &UdpSocket, answer: &[u8], client: std::net::SocketAddr) {
    if let Err(error) = socket.send_to(answer, client).await {
        tracing::debug!(%error, %client, "failed to send a DNS response");
    }
}

/// Answers over TCP.
pub(super) async fn tcp(listener: TcpListener, responder: Arc<Responder>) {
    let shares = ConnectionShares::new(CONNECTIONS_MAX);
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        match listener.accept().await {
            Ok((stream, client)) => {
                let slot = shares.admit(client.ip());
                let responder = responder.clone();
                connections.spawn(async move {
                    if let Some(Err(error)) = slot.serve(serve_connection(stream, &responder)).await {
                        tracing::debug!(%error, "DNS connection ended");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a DNS connection");
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }
}

/// Each message is preceded by its length (RFC 1035, 4.2.2).
async fn serve_connection(mut stream: TcpStream, responder: &Responder) -> std::io::Result<()> {
    loop {
        let question = async {
            let length = stream.read_u16().await?;
            let mut packet = vec![0; usize::from(length)];
            stream.read_exact(&mut packet).await.map(|_| packet)
        };
        let packet = match tokio::time::timeout(IDLE_MAX, question).await {
            Ok(Ok(packet)) => packet,
            Ok(Err(error)) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(()),
            Ok(Err(error)) => return Err(error),
            Err(_) => return Ok(()),
        };

        let answer = match responder.reply(&packet) {
            Reply::None => return Ok(()),
            Reply::Now(message) => encode(&message, usize::from(u16::MAX)),
            Reply::Chase(response, target) => responder.chase(response, target, true, usize::from(u16::MAX)).await,
            Reply::Forward(refusal) => responder.forward(refusal, &packet, true).await,
        };
        let Some(answer) = answer else { return Ok(()) };

        let length = u16::try_from(answer.len()).map_err(|_| std::io::ErrorKind::InvalidData)?;
        let framed = [&length.to_be_bytes()[..], &answer].concat();
        tokio::time::timeout(IDLE_MAX, stream.write_all(&framed)).await??;
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::{Name, RData, Record, RecordType, rdata::A};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_truncated_response_keeps_the_records_that_fit() {
        let name = Name::from_ascii("many.a.svc.cluster.local.").unwrap();
        let mut response = Message::query();
        response.add_query(Query::query(name.clone(), RecordType::A));
        response.add_answers((0..40).map(|last| Record::from_rdata(name.clone(), 5, RData::A(A::new(10, 0, 0, last)))));

        for (limit, expected) in [(512, (29, true)), (1232, (40, false))] {
            let sent = Message::from_vec(&encode(&response, limit).unwrap()).unwrap();
            assert_eq!((sent.answers.len(), sent.metadata.truncation), expected);
        }
    }

    #[tokio::test]
    async fn an_external_name_resolves_to_the_address_of_its_target() {
        let upstream = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let mut records = Records::new("cluster.local");
        let service = json!({"metadata": {"name": "db", "namespace": "a"},
            "spec": {"type": "ExternalName", "externalName": "db.example.com"}});
        records.set(&serde_json::from_value(service).unwrap(), []);
        let forwarder = Forwarder::new(vec![upstream.local_addr().unwrap()]);
        let responder = Responder { records: Arc::new(RwLock::new(records)), forwarder, ready: Box::new(|| true) };

        let ask = |kind| {
            let mut query = Message::query();
            query.add_query(Query::query(Name::from_ascii("db.a.svc.cluster.local.").unwrap(), kind));
            responder.reply(&query.to_vec().unwrap())
        };
        assert!(matches!(ask(RecordType::CNAME), Reply::Now(_)));
        let Reply::Chase(response, target) = ask(RecordType::A) else { panic!("the target is not resolved") };

        let resolver = async {
            let mut buffer = [0; 512];
            let (length, client) = upstream.recv_from(&mut buffer).await.unwrap();
            let mut message = Message::from_vec(&buffer[..length]).unwrap();
            let name = message.queries[0].name().clone();
            message.add_answer(Record::from_rdata(name, 30, RData::A(A::new(192, 0, 2, 7))));
            upstream.send_to(&message.to_vec().unwrap(), client).await.unwrap();
        };
        let (response, ()) = tokio::join!(responder.chase(response, target, false, 512), resolver);

        let answers = Message::from_vec(&response.unwrap()).unwrap().answers;
        let answers: Vec<String> = answers.iter().map(|record| record.data.to_string()).collect();
        assert_eq!(answers, ["db.example.com.", "192.0.2.7"]);
    }

    #[tokio::test]
    async fn a_name_outside_the_stub_domains_is_refused_without_an_upstream() {
        let mut forwarder = Forwarder::new(Vec::new());
        forwarder.stub_domains = vec!["corp.test=127.0.0.1".parse().unwrap()];
        let records = Arc::new(RwLock::new(Records::new("cluster.local")));
        let responder = Responder { records, forwarder, ready: Box::new(|| true) };

        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii("other.test.").unwrap(), RecordType::A));
        let packet = query.to_vec().unwrap();
        let Reply::Forward(refusal) = responder.reply(&packet) else { panic!("the name is not forwarded") };

        let response = Message::from_vec(&responder.forward(refusal, &packet, false).await.unwrap()).unwrap();
        assert_eq!(response.metadata.response_code, ResponseCode::Refused);
    }
}
