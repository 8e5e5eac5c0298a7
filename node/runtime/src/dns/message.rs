//! Parsing of DNS queries, and encoding of responses.
//!
//! The checks run in this order: malformed (FORMERR), EDNS version (BADVERS), opcode (NOTIMP), exactly one question
//! (FORMERR), class (REFUSED), a name outside the cluster (forwarded), caches not synced (SERVFAIL). Forwarding comes
//! before the last, so that external names resolve without the API server.
//!
//! - A packet with the QR bit gets no response, even a malformed one, since that could start a loop.
//! - The question's spelling is echoed, because some clients compare its case.
//! - Addresses are shuffled, because clients take the first. CNAMEs stay in front of them.
//! - A negative response carries the SOA, which gives the TTL of negative caching (RFC 2308).

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use xebec_node_core::dns::{self as records, Answer, Data, Records, TTL_SECONDS, Type};

/// Largest answer over UDP without EDNS, in bytes (RFC 1035, 4.2.1).
pub(super) const UDP_BYTES: u16 = 512;
/// Largest answer over UDP with EDNS, in bytes: what no path fragments (DNS flag day 2020).
pub(super) const EDNS_BYTES: u16 = 1232;
/// The zone's times in its SOA, in seconds.
const REFRESH_SECONDS: i32 = 7_200;
const RETRY_SECONDS: i32 = 1_800;
const EXPIRE_SECONDS: i32 = 86_400;
/// The TTL of `dns-version`, the only TXT record, as with CoreDNS.
const VERSION_TTL_SECONDS: u32 = 28_800;
/// Bytes of a message's header.
const HEADER_BYTES: usize = 12;

/// What to do with a packet.
pub(super) enum Reply {
    /// Nothing: it is no question.
    None,
    /// Respond with this.
    Now(Box<Message>),
    /// Forward the query; if that fails, respond with this.
    Forward(Box<Message>),
    /// The response ends in a CNAME that leaves the cluster. Stub resolvers do not follow it, so the records for this
    /// query are fetched upstream and appended.
    Chase(Box<Message>, Box<Query>),
}

/// Decides about one packet.
pub(super) fn reply(records: &Records, ready: bool, packet: &[u8]) -> Reply {
    let query = match Message::from_vec(packet) {
        Ok(query) => query,
        Err(_) => return malformed(packet),
    };
    if query.metadata.message_type != MessageType::Query {
        return Reply::None;
    }

    let mut answer = Message::response(query.metadata.id, query.metadata.op_code);
    answer.metadata.recursion_desired = query.metadata.recursion_desired;
    answer.metadata.recursion_available = true;
    if let Some(asked) = &query.edns {
        let mut edns = Edns::new();
        edns.set_max_payload(EDNS_BYTES).set_version(0);
        answer.set_edns(edns);
        if asked.version() != 0 {
            return with_code(answer, ResponseCode::BADVERS);
        }
    }

    if query.metadata.op_code != OpCode::Query {
        return with_code(answer, ResponseCode::NotImp);
    }
    let [question] = query.queries.as_slice() else { return with_code(answer, ResponseCode::FormErr) };
    answer.add_query(question.clone());
    if !matches!(question.query_class(), DNSClass::IN | DNSClass::ANY) {
        return with_code(answer, ResponseCode::Refused);
    }

    let asked = question.name().to_ascii();
    let found = records.answer(&asked, kind(question.query_type()));
    if matches!(found, Answer::NotOurs) {
        answer.metadata.response_code = ResponseCode::Refused;
        return Reply::Forward(Box::new(answer));
    }
    if !ready {
        return with_code(answer, ResponseCode::ServFail);
    }

    answer.metadata.authoritative = true;
    if fill(records, &mut answer, question, &asked, found).is_none() {
        // A name the cluster accepted but the wire does not: a Service cannot have such a one.
        return with_code(answer, ResponseCode::ServFail);
    }

    match external_target(records, &answer, question) {
        Some(target) => Reply::Chase(Box::new(answer), Box::new(target)),
        None => Reply::Now(Box::new(answer)),
    }
}

/// The query for the target of an ExternalName Service, if that lies outside the cluster's domain.
fn external_target(records: &Records, response: &Message, question: &Query) -> Option<Query> {
    let RData::CNAME(target) = &response.answers.last()?.data else { return None };
    let wants_target = !matches!(question.query_type(), RecordType::CNAME | RecordType::ANY);
    let is_external = records.answer(&target.0.to_ascii(), Type::Cname) == Answer::NotOurs;
    (wants_target && is_external).then(|| Query::query(target.0.clone(), question.query_type()))
}

/// The largest UDP response that this client accepts.
pub(super) fn udp_limit(packet: &[u8]) -> usize {
    let edns = Message::from_vec(packet).ok().and_then(|query| query.edns);
    usize::from(edns.map_or(UDP_BYTES, |edns| edns.max_payload().clamp(UDP_BYTES, EDNS_BYTES)))
}

fn malformed(packet: &[u8]) -> Reply {
    match packet {
        // The QR bit marks a response; responding to one could start a loop.
        [high, low, flags, ..] if packet.len() >= HEADER_BYTES && flags & 0x80 == 0 => {
            let id = u16::from_be_bytes([*high, *low]);
            Reply::Now(Box::new(Message::error_msg(id, OpCode::Query, ResponseCode::FormErr)))
        }
        _ => Reply::None,
    }
}

fn with_code(mut answer: Message, code: ResponseCode) -> Reply {
    answer.metadata.response_code = code;
    Reply::Now(Box::new(answer))
}

fn kind(kind: RecordType) -> Type {
    match kind {
        RecordType::A => Type::A,
        RecordType::AAAA => Type::Aaaa,
        RecordType::SRV => Type::Srv,
        RecordType::PTR => Type::Ptr,
        RecordType::TXT => Type::Txt,
        RecordType::SOA => Type::Soa,
        RecordType::NS => Type::Ns,
        RecordType::CNAME => Type::Cname,
        RecordType::ANY => Type::Any,
        _ => Type::Other,
    }
}

/// `asked` is the question's name as text.
fn fill(records: &Records, answer: &mut Message, question: &Query, asked: &str, found: Answer) -> Option<()> {
    match found {
        Answer::Found { mut answers, additionals } => {
            // Clients take the first address. Aliases keep their place before it.
            let aliases = answers.iter().take_while(|found| matches!(found.data, Data::Cname(_))).count();
            rand::seq::SliceRandom::shuffle(&mut answers[aliases..], &mut rand::rng());

            for found in &answers {
                // The client's spelling is echoed, since some compare it (draft-vixie-dnsext-dns0x20).
                let is_asked = found.name.eq_ignore_ascii_case(asked.trim_end_matches('.'));
                let name = if is_asked { question.name().clone() } else { name(&found.name)? };
                answer.add_answer(record(records, name, &found.data)?);
            }
            for found in &additionals {
                answer.add_additional(record(records, name(&found.name)?, &found.data)?);
            }
        }
        missing @ (Answer::NoData | Answer::NoName | Answer::NotOurs) => {
            if missing == Answer::NoName {
                answer.metadata.response_code = ResponseCode::NXDomain;
            }
            // The SOA gives the TTL of negative caching (RFC 2308).
            answer.add_authority(record(records, name(records.domain())?, &Data::Soa)?);
        }
    }
    Some(())
}

/// From its labels, since `Name::from_str` runs IDNA on each, and every negative response has three names.
fn name(text: &str) -> Option<Name> {
    Name::from_labels(text.split_terminator('.').map(str::as_bytes)).ok()
}

fn record(records: &Records, owner: Name, data: &records::Data) -> Option<Record> {
    let data = match data {
        Data::A(address) => RData::A(A(*address)),
        Data::Aaaa(address) => RData::AAAA(AAAA(*address)),
        Data::Srv { weight, port, target } => RData::SRV(SRV::new(0, *weight, *port, name(target)?)),
        Data::Ptr(target) => RData::PTR(PTR(name(target)?)),
        Data::Cname(target) => RData::CNAME(CNAME(name(target)?)),
        Data::Txt(text) => RData::TXT(TXT::try_new([text.as_bytes()].into_iter()).ok()?),
        Data::Ns(target) => RData::NS(NS(name(target)?)),
        Data::Soa => {
            let primary = format!("ns.dns.{}", records.domain());
            let mailbox = format!("hostmaster.{}", records.domain());
            let minimum = TTL_SECONDS;
            RData::SOA(SOA::new(
                name(&primary)?,
                name(&mailbox)?,
                1,
                REFRESH_SECONDS,
                RETRY_SECONDS,
                EXPIRE_SECONDS,
                minimum,
            ))
        }
    };

    let ttl = if matches!(data, RData::TXT(_)) { VERSION_TTL_SECONDS } else { TTL_SECONDS };
    Some(Record::from_rdata(owner, ttl, data))
}
