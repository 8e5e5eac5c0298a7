//! Relays the datagrams of a [node port at 127.0.0.1](super::loopback).
//!
//! Each client gets a socket of its own, so the kernel keeps one flow for it, which follows the endpoints as any other does.

use std::{
    collections::HashMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Weak},
};

use tokio::{net::UdpSocket, time::Instant};
use tokio_util::task::AbortOnDropHandle;

/// Clients of one node port; a further one replaces the one that has been silent longest.
const CLIENTS_MAX: usize = 256;
const DATAGRAM_BYTES_MAX: usize = 65_535;

struct Flow {
    service: Arc<UdpSocket>,
    used: Instant,
    _replies: AbortOnDropHandle<()>,
}

pub(super) async fn serve(node_port: UdpSocket, target: SocketAddr) {
    let node_port = Arc::new(node_port);
    let mut flows = HashMap::new();
    let mut datagram = Vec::with_capacity(DATAGRAM_BYTES_MAX);
    loop {
        if let Err(error) = forward_one(&node_port, target, &mut flows, &mut datagram).await {
            tracing::warn!(%target, %error, "failed to relay a datagram to a node port");
        }
    }
}

async fn forward_one(
    node_port: &Arc<UdpSocket>,
    target: SocketAddr,
    flows: &mut HashMap<SocketAddr, Flow>,
    datagram: &mut Vec<u8>,
) -> io::Result<()> {
    datagram.clear();
    let (_, client) = node_port.recv_buf_from(datagram).await?;

    let flow = match flows.remove(&client) {
        Some(known) => Flow { used: Instant::now(), ..known },
        None => open(Arc::downgrade(node_port), client, target).await?,
    };
    if flows.len() >= CLIENTS_MAX
        && let Some((&oldest, _)) = flows.iter().min_by_key(|(_, flow)| flow.used)
    {
        flows.remove(&oldest);
    }
    flows.entry(client).or_insert(flow).service.send(datagram).await.map(drop)
}

async fn open(node_port: Weak<UdpSocket>, client: SocketAddr, target: SocketAddr) -> io::Result<Flow> {
    let service = Arc::new(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?);
    service.connect(target).await?;

    let replies = tokio::spawn(return_replies(service.clone(), node_port, client));
    Ok(Flow { service, used: Instant::now(), _replies: AbortOnDropHandle::new(replies) })
}

/// It holds the node port weakly, so that the port is free as soon as [`serve`] has ended.
async fn return_replies(service: Arc<UdpSocket>, node_port: Weak<UdpSocket>, client: SocketAddr) {
    let mut datagram = Vec::with_capacity(DATAGRAM_BYTES_MAX);
    loop {
        datagram.clear();
        let received = service.recv_buf(&mut datagram).await;
        let Some(node_port) = node_port.upgrade() else { return };
        let returned = match received {
            Ok(_) => node_port.send_to(&datagram, client).await,
            Err(error) => Err(error),
        };

        // An ICMP error concerns one datagram, and the next may reach another endpoint.
        if let Err(error) = returned {
            tracing::debug!(%client, %error, "failed to relay a node port's reply");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn socket() -> UdpSocket {
        UdpSocket::bind("127.0.0.1:0").await.unwrap()
    }

    /// Returns the address at which the service saw the client.
    async fn exchange(client: &UdpSocket, node_port: SocketAddr, service: &UdpSocket) -> SocketAddr {
        let mut buffer = [0; 4];
        client.send_to(b"ping", node_port).await.unwrap();
        let (_, seen) = service.recv_from(&mut buffer).await.unwrap();
        assert_eq!(&buffer, b"ping");

        service.send_to(b"pong", seen).await.unwrap();
        assert_eq!(client.recv_from(&mut buffer).await.unwrap(), (4, node_port));
        assert_eq!(&buffer, b"pong");
        seen
    }

    #[tokio::test]
    async fn an_active_client_keeps_its_flow_while_many_others_come_and_go() {
        let service = socket().await;
        let node_port = socket().await;
        let address = node_port.local_addr().unwrap();
        let _task = AbortOnDropHandle::new(tokio::spawn(serve(node_port, service.local_addr().unwrap())));

        let active = socket().await;
        let flow = exchange(&active, address, &service).await;
        for _ in 0..2 * CLIENTS_MAX {
            assert_ne!(exchange(&socket().await, address, &service).await, flow);
            assert_eq!(exchange(&active, address, &service).await, flow);
        }
    }
}
