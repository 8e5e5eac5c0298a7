//! Forwarding of DNS queries for names outside the cluster, unchanged but for their ID.
//!
//! A query is served from the cache, or else sent to the servers of the longest matching stub domain or to the default
//! ones: one at a time, healthy ones first, over the client's own transport. The first response counts, whatever its
//! code.
//!
//! - Against spoofing, each query gets a random ID and a new socket, and a response must match its ID and question.
//! - A failed server is checked with a copy of a query in the background, so that no client waits for it.

use arc_swap::ArcSwap;
use hickory_proto::{op::Message, rr::Name};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use super::health::Health;

/// How long each upstream may take.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(2);
/// Largest message, in bytes.
const MESSAGE_BYTES_MAX: usize = 65_535;

/// A domain that servers of its own resolve: `corp.example=10.0.0.2`, with `+` between several servers.
#[derive(Clone, Debug)]
pub struct StubDomain {
    domain: Name,
    servers: Vec<SocketAddr>,
}

impl std::str::FromStr for StubDomain {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (domain, servers) = text.split_once('=').ok_or("use DOMAIN=SERVER")?;
        let server = |text: &str| {
            let with_port =
                text.parse().or_else(|_| text.parse::<IpAddr>().map(|address| (address, super::PORT).into()));
            with_port.map_err(|_| format!("{text:?} is neither an IP nor IP:PORT"))
        };
        let domain =
            Name::from_ascii(format!("{}.", domain.trim_end_matches('.'))).map_err(|error| error.to_string())?;
        Ok(Self { domain, servers: servers.split('+').map(server).collect::<Result<_, _>>()? })
    }
}

/// The servers for the names that no stub domain has.
pub(crate) type Upstreams = Arc<ArcSwap<Vec<SocketAddr>>>;

/// Queries the upstream servers in turn, the healthy ones first.
pub(super) struct Forwarder {
    upstreams: Upstreams,
    pub(super) stub_domains: Vec<StubDomain>,
    cache: super::cache::Cache,
    health: Arc<Health>,
}

impl Forwarder {
    pub(super) fn following(upstreams: Upstreams) -> Self {
        Self { upstreams, stub_domains: Vec::new(), cache: Default::default(), health: Arc::default() }
    }

    /// Whether there is an upstream server for the query's name.
    pub(super) fn has_server_for(&self, query: &[u8]) -> bool {
        !self.upstreams.load().is_empty() || !self.servers(query).is_empty()
    }

    /// Those of the longest stub domain that has the query's name, or the default ones.
    fn servers(&self, query: &[u8]) -> Vec<SocketAddr> {
        let name = Message::from_vec(query).ok().and_then(|query| Some(query.queries.first()?.name().clone()));
        let matching =
            self.stub_domains.iter().filter(|stub| name.as_ref().is_some_and(|name| stub.domain.zone_of(name)));
        match matching.max_by_key(|stub| stub.domain.num_labels()) {
            Some(stub) => stub.servers.clone(),
            None => self.upstreams.load().to_vec(),
        }
    }

    /// The first answer any upstream gives to `query`, under the query's own identifier.
    pub(super) async fn ask(&self, query: &[u8], tcp: bool) -> Option<Vec<u8>> {
        let (id, rest) = query.split_first_chunk::<2>()?;
        if let Some(cached) = self.cache.get(rest, tcp) {
            return Some([id, cached.get(2..)?].concat());
        }
        // A random ID and port for each query, against spoofed responses.
        let fresh: [u8; 2] = rand::random();
        let question = [&fresh[..], rest].concat();
        let servers = self.servers(query);

        // A copy of the query checks a failed server, so that no client waits for it.
        for upstream in self.health.take_due_checks(&servers) {
            let health = self.health.clone();
            let question = question.clone();
            tokio::spawn(async move { exchange(&health, upstream, &question, tcp).await });
        }

        for upstream in self.health.in_order(&servers) {
            if let Some(mut answer) = exchange(&self.health, upstream, &question, tcp).await {
                self.cache.put(rest, tcp, &answer);
                answer.get_mut(..2)?.copy_from_slice(id);
                return Some(answer);
            }
        }
        None
    }
}

/// Queries one server, and records whether it responded.
async fn exchange(health: &Health, upstream: SocketAddr, question: &[u8], tcp: bool) -> Option<Vec<u8>> {
    let asking = async {
        if tcp { ask_tcp(upstream, question).await } else { ask_udp(&connect_udp(upstream).await?, question).await }
    };
    let result = tokio::time::timeout(UPSTREAM_TIMEOUT, asking).await.unwrap_or_else(|elapsed| Err(elapsed.into()));

    health.record(upstream, result.is_ok());
    result.inspect_err(|error| tracing::debug!(%upstream, %error, "failed to query an upstream DNS server")).ok()
}

/// Whether `answer` has the ID and the question of `question`.
fn answers(question: &[u8], answer: &[u8]) -> bool {
    question.get(..2) == answer.get(..2)
        && match (Message::from_vec(question), Message::from_vec(answer)) {
            (Ok(question), Ok(answer)) => question.queries == answer.queries,
            _ => false,
        }
}

pub(super) async fn connect_udp(upstream: SocketAddr) -> std::io::Result<UdpSocket> {
    let any: SocketAddr = match upstream {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(upstream).await?;
    Ok(socket)
}

pub(super) async fn ask_udp(socket: &UdpSocket, question: &[u8]) -> std::io::Result<Vec<u8>> {
    socket.send(question).await?;
    let mut buffer = vec![0; MESSAGE_BYTES_MAX];
    loop {
        let read = socket.recv(&mut buffer).await?;
        // Anything else is not for us; the time limit ends the wait.
        if let Some(answer) = buffer.get(..read).filter(|answer| answers(question, answer)) {
            return Ok(answer.to_vec());
        }
    }
}

async fn ask_tcp(upstream: SocketAddr, question: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(upstream).await?;
    let length = u16::try_from(question.len()).map_err(|_| std::io::ErrorKind::InvalidInput)?;
    stream.write_all(&[&length.to_be_bytes()[..], question].concat()).await?;
    let length = stream.read_u16().await?;
    let mut answer = vec![0; usize::from(length)];
    stream.read_exact(&mut answer).await?;
    if answers(question, &answer) { Ok(answer) } else { Err(std::io::ErrorKind::InvalidData.into()) }
}

#[cfg(test)]
impl Forwarder {
    pub(super) fn new(upstreams: Vec<SocketAddr>) -> Self {
        Self::following(Arc::new(ArcSwap::from_pointee(upstreams)))
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::{op::Query, rr::RecordType};

    use super::*;

    #[test]
    fn the_longest_stub_domain_gets_a_query() {
        let mut forwarder = Forwarder::new(vec!["192.0.2.1:53".parse().unwrap()]);
        forwarder.stub_domains =
            ["corp.test=192.0.2.2", "eu.corp.test.=192.0.2.3:5353+192.0.2.4"].map(|text| text.parse().unwrap()).into();
        for (name, server) in
            [("a.EU.corp.test.", "192.0.2.3:5353"), ("corp.test.", "192.0.2.2:53"), ("xcorp.test.", "192.0.2.1:53")]
        {
            let mut query = Message::query();
            query.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
            assert_eq!(forwarder.servers(&query.to_vec().unwrap())[0].to_string(), server);
        }

        forwarder.upstreams.store(Arc::new(vec!["192.0.2.9:53".parse().unwrap()]));
        assert_eq!(forwarder.servers(&[])[0].to_string(), "192.0.2.9:53");
        assert!("corp.test=dns.corp.test".parse::<StubDomain>().is_err());
    }
}
