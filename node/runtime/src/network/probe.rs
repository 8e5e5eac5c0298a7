//! The probes of a node's self-check. Each is a query for the SOA of the cluster's domain, which every agent's DNS answers itself.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{Name, RecordType},
};
use tokio::net::UdpSocket;

use super::probe_sandbox::ProbeSandbox;

/// A probe fails only if all its attempts do. The first large packet may also just discover the path's MTU.
const ATTEMPTS_MAX: usize = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The largest response to a query without EDNS (RFC 1035, 4.2.1).
const RESPONSE_BYTES_MAX: usize = 512;

/// Succeeds if the server answers for the cluster's names.
pub(super) async fn dns(server: SocketAddr, domain: &str) -> io::Result<()> {
    let response = exchange(&connect(server).await?, &query(domain)?).await?;
    match Message::from_vec(&response).map_err(io::Error::other)?.metadata.response_code {
        ResponseCode::NoError => Ok(()),
        code => Err(io::Error::other(format!("it responds with {code}"))),
    }
}

/// Succeeds if an IP packet of at least `packet_bytes` reaches a peer. Any response proves that, also one that rejects the padding.
pub(super) async fn path(peer: SocketAddr, domain: &str, packet_bytes: usize) -> io::Result<()> {
    // One hop: without a route to the peer, the packet must not go beyond the default gateway.
    let socket = connect(peer).await?;
    limit_hops(&socket, peer, 1)?;
    let header_bytes = if peer.is_ipv4() { 28 } else { 48 };

    let mut packet = query(domain)?;
    packet.resize(packet.len().max(packet_bytes.saturating_sub(header_bytes)), 0);
    exchange(&socket, &packet).await.map(drop)
}

/// Succeeds if a server on this node, or on the next hop, responds to a pod.
pub(super) async fn from_pod(sandbox: &ProbeSandbox, server: SocketAddr, domain: &str) -> io::Result<()> {
    let socket = sandbox.bind(unspecified(server))?;
    socket.set_nonblocking(true)?;
    let socket = UdpSocket::from_std(socket)?;

    socket.connect(server).await?;
    limit_hops(&socket, server, 2)?;
    exchange(&socket, &query(domain)?).await.map(drop)
}

fn limit_hops(socket: &UdpSocket, server: SocketAddr, hops: u32) -> io::Result<()> {
    if server.is_ipv4() { socket.set_ttl(hops) } else { socket2::SockRef::from(socket).set_unicast_hops_v6(hops) }
}

fn unspecified(like: SocketAddr) -> IpAddr {
    if like.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

fn query(domain: &str) -> io::Result<Vec<u8>> {
    let zone = Name::from_ascii(format!("{}.", domain.trim_matches('.'))).map_err(io::Error::other)?;
    let mut query = Message::query();
    query.add_query(Query::query(zone, RecordType::SOA));
    query.to_vec().map_err(io::Error::other)
}

async fn connect(server: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((unspecified(server), 0)).await?;
    socket.connect(server).await?;
    Ok(socket)
}

async fn exchange(socket: &UdpSocket, packet: &[u8]) -> io::Result<Vec<u8>> {
    let attempt = async || {
        socket.send(packet).await?;
        let mut response = vec![0; RESPONSE_BYTES_MAX];
        let length = socket.recv(&mut response).await?;
        response.truncate(length);
        Ok(response)
    };

    let mut outcome = Err(io::ErrorKind::TimedOut.into());
    for _ in 0..ATTEMPTS_MAX {
        outcome = tokio::time::timeout(ATTEMPT_TIMEOUT, attempt()).await.unwrap_or(outcome);
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
    use xebec_client::Cache;

    use super::*;
    use crate::dns::{Server, Settings};

    const DOMAIN: &str = "cluster.local";

    #[tokio::test]
    async fn an_agents_dns_responds_to_probes_of_any_size() {
        let settings = Settings {
            address: Ipv4Addr::LOCALHOST.into(),
            port: 0,
            interface: None,
            domain: DOMAIN.into(),
            upstreams: Vec::new(),
            stub_domains: Vec::new(),
        };
        let server = Server::listen(settings).await.unwrap();
        let address = server.address().unwrap();
        let serving = server.serve(Cache::fixed([]), Cache::fixed([]), CancellationToken::new());
        let _serving = AbortOnDropHandle::new(tokio::spawn(serving));

        dns(address, DOMAIN).await.unwrap();
        assert!(dns(address, "other.example").await.unwrap_err().to_string().contains("Refused"));
        for packet_bytes in [0, 1500, 9000] {
            path(address, DOMAIN, packet_bytes).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_peer_fails_a_probe_of_the_wanted_size() {
        let silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();

        let error = path(silent.local_addr().unwrap(), DOMAIN, 1500).await.unwrap_err();

        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(silent.recv(&mut [0; 2000]).await.unwrap(), 1472);
    }
}
