//! Node ports at 127.0.0.1, where runtimes pull from a registry inside the cluster.
//!
//! The agent relays these flows itself. Rules could do it only with `route_localnet`, which lets neighbours reach whatever
//! listens on this node's loopback address as soon as a guarding rule is missing (CVE-2020-8558).

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use tokio::{
    net::{TcpListener, TcpStream, UdpSocket},
    task::JoinSet,
};
use tokio_util::task::AbortOnDropHandle;

/// Open connections of one node port; further ones wait.
const CONNECTIONS_MAX: usize = 256;
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodePort {
    pub(super) number: u16,
    pub(super) is_udp: bool,
}

/// Where the flows to each node port go.
pub(super) type Targets = BTreeMap<NodePort, SocketAddr>;

/// By node port: its target, and its task unless another program has the port.
#[derive(Default)]
pub(super) struct LoopbackPorts(BTreeMap<NodePort, (SocketAddr, Option<AbortOnDropHandle<()>>)>);

impl LoopbackPorts {
    pub(super) async fn update(&mut self, wanted: &Targets) {
        // The port is free only once its task has ended.
        let outdated: Vec<_> = self.0.extract_if(.., |port, (target, _)| wanted.get(port) != Some(target)).collect();
        for task in outdated.into_iter().filter_map(|(_, (_, task))| task) {
            task.abort();
            task.await.ok();
        }

        for (port, target) in wanted {
            let has_failed_before = match self.0.get(port) {
                Some((_, Some(_))) => continue,
                known => known.is_some(),
            };

            let task = listen(*port, *target).await;
            if !has_failed_before && let Err(error) = &task {
                tracing::warn!(port = port.number, %error, "failed to serve a node port at 127.0.0.1");
            }
            self.0.insert(*port, (*target, task.ok()));
        }
    }
}

async fn listen(port: NodePort, target: SocketAddr) -> io::Result<AbortOnDropHandle<()>> {
    let address = (Ipv4Addr::LOCALHOST, port.number);
    Ok(AbortOnDropHandle::new(if port.is_udp {
        tokio::spawn(super::udp_relay::serve(UdpSocket::bind(address).await?, target))
    } else {
        tokio::spawn(serve(TcpListener::bind(address).await?, target))
    }))
}

async fn serve(listener: TcpListener, target: SocketAddr) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
            Some(_) = connections.join_next() => continue,
        };
        match accepted {
            Ok((client, _)) => drop(connections.spawn(relay(client, target))),
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection to a node port");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn relay(mut client: TcpStream, target: SocketAddr) -> io::Result<()> {
    let mut service = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    service.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut service).await.map(drop)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_connection_is_relayed_both_ways() {
        let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node_port = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(node_port.local_addr().unwrap()).await.unwrap();
        let _task = AbortOnDropHandle::new(tokio::spawn(serve(node_port, service.local_addr().unwrap())));

        client.write_u8(1).await.unwrap();
        let (mut served, _) = service.accept().await.unwrap();
        assert_eq!(served.read_u8().await.unwrap(), 1);

        served.write_u8(2).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 2);
    }
}
