//! `CONNECT ip:port`: a TCP tunnel to a pod. Masters have no route to the pod network, so the API server reaches webhooks,
//! aggregated servers and proxied pods this way: through the pod's own node, or through another while that node's agent is down.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
};
use tokio_util::sync::CancellationToken;
use xebec_client::{connection_shares::ConnectionShares, tunnel::POD_UID_HEADER};

use super::{Body, Context, full, plain};
use crate::routes;

/// Open tunnels per node, shared among its pods: a tenant that proxies to its own cannot cut off a webhook.
pub(super) const TUNNELS_MAX: usize = 1_000;
/// Time to connect to the pod; after it the request gets a 502.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one direction may stay open after the other has closed. A pod that never closes its side would otherwise
/// hold a tunnel for ever.
const HALF_CLOSED_MAX: Duration = Duration::from_secs(60);

pub(super) async fn serve(context: &Context, request: Request<Incoming>) -> Response<Body> {
    let kubelet = &context.kubelet;
    let is_pod = |address| kubelet.has_pod_at(address) || is_in_pod_network(address, &context.cluster_cidrs);
    let authority = request.uri().authority().map_or("", http::uri::Authority::as_str);
    let target = authority.parse::<SocketAddr>().ok().filter(|target| is_pod(target.ip()));
    let Some(target) = target else {
        return plain(StatusCode::FORBIDDEN, format!("{authority:?} is not the IP and port of a pod"));
    };

    // Not a 403, after which the API server would dial the address itself.
    if let Some(uid) = request.headers().get(POD_UID_HEADER)
        && !uid.to_str().is_ok_and(|uid| kubelet.is_pod_at(uid, target.ip()))
    {
        return plain(StatusCode::BAD_GATEWAY, "the pod does not have this IP now");
    }

    match kubelet.route(target) {
        Ok(address) => open(address, &context.tunnels, request, kubelet.stop.clone()).await,
        Err(error) => plain(StatusCode::BAD_GATEWAY, format!("dial tcp {target}: {error}")),
    }
}

/// The node itself has addresses in that network too, and its own services are no pod's.
fn is_in_pod_network(address: IpAddr, cluster_cidrs: &[ipnet::IpNet]) -> bool {
    let is_foreign = || routes::interfaces().is_ok_and(|own| own.iter().all(|(_, subnet)| subnet.addr() != address));
    cluster_cidrs.iter().any(|range| range.contains(&address)) && is_foreign()
}

/// Dials an allowed `target`, and relays bytes once the 200 has been sent.
async fn open(
    target: SocketAddr,
    slots: &ConnectionShares,
    mut request: Request<Incoming>,
    stop: CancellationToken,
) -> Response<Body> {
    let slot = slots.admit(target.ip());
    let pod = match dial(target).await {
        Ok(pod) => pod,
        Err(error) => return plain(StatusCode::BAD_GATEWAY, format!("dial tcp {target}: {error}")),
    };

    let client = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let relayed = async { relay(TokioIo::new(client.await.map_err(io::Error::other)?), pod).await };
        if let Some(Err(error)) = stop.run_until_cancelled(slot.serve(relayed)).await.flatten() {
            tracing::debug!(%target, %error, "tunnel to a pod failed");
        }
    });
    Response::new(full(Bytes::new()))
}

async fn dial(target: SocketAddr) -> io::Result<TcpStream> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {DIAL_TIMEOUT:?}"));
    let stream = tokio::time::timeout(DIAL_TIMEOUT, TcpStream::connect(target)).await.map_err(timed_out)??;
    super::detect_dead_peer(&stream)?;
    Ok(stream)
}

async fn relay(client: impl AsyncRead + AsyncWrite, pod: TcpStream) -> io::Result<()> {
    let (from_client, to_client) = tokio::io::split(client);
    let (from_pod, to_pod) = pod.into_split();
    let mut inbound = std::pin::pin!(copy(from_client, to_pod));
    let mut outbound = std::pin::pin!(copy(from_pod, to_client));

    tokio::select! {
        closed = &mut inbound => {
            closed?;
            tokio::time::timeout(HALF_CLOSED_MAX, outbound).await?
        }
        closed = &mut outbound => {
            closed?;
            tokio::time::timeout(HALF_CLOSED_MAX, inbound).await?
        }
    }
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    tokio::io::copy(&mut from, &mut to).await?;
    to.shutdown().await
}

#[cfg(test)]
mod tests {
    use hyper::service::service_fn;
    use tokio::{
        io::{AsyncReadExt, DuplexStream},
        net::{TcpListener, TcpSocket},
    };

    use super::*;

    /// Sends a `CONNECT` to a server that allows `target`; returns the response head and the connection.
    async fn connect(target: SocketAddr, slots: &ConnectionShares) -> (String, DuplexStream) {
        let (mut client, server) = tokio::io::duplex(1024);
        let slots = slots.clone();
        let service = service_fn(move |request| {
            let slots = slots.clone();
            async move { Ok::<_, io::Error>(open(target, &slots, request, CancellationToken::new()).await) }
        });
        tokio::spawn(super::super::http_builder().serve_connection(TokioIo::new(server), service).with_upgrades());
        client.write_all(format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n\r\n").as_bytes()).await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(char::from(client.read_u8().await.unwrap()));
        }
        (head, client)
    }

    #[tokio::test]
    async fn bytes_flow_both_ways_and_a_new_tunnel_displaces_the_oldest() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap();
        let slots = ConnectionShares::new(1);
        let (_, mut displaced) = connect(target, &slots).await;
        let _first = listener.accept().await.unwrap();
        let (head, mut client) = connect(target, &slots).await;
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        assert!(displaced.read_u8().await.is_err());

        let (mut pod, _) = listener.accept().await.unwrap();
        client.write_all(b"ping").await.unwrap();
        client.shutdown().await.unwrap();
        let mut received = String::new();
        pod.read_to_string(&mut received).await.unwrap();
        pod.write_all(b" pong").await.unwrap();
        drop(pod);
        client.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "ping pong");
    }

    #[test]
    fn another_nodes_pod_can_be_dialed_and_the_node_itself_cannot() {
        let ranges = ["198.51.100.0/24", "127.0.0.0/8"].map(|range| range.parse().unwrap());
        let addresses = ["198.51.100.7", "127.0.0.1", "203.0.113.7"];
        assert_eq!(addresses.map(|address| is_in_pod_network(address.parse().unwrap(), &ranges)), [true, false, false]);
    }

    #[tokio::test]
    async fn a_failed_dial_is_a_bad_gateway_with_the_reason() {
        // Bound but not listening: the port is ours, and rejects connections.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (head, mut client) = connect(socket.local_addr().unwrap(), &ConnectionShares::new(1)).await;
        assert!(head.starts_with("HTTP/1.1 502"), "{head}");
        let mut body = [0; 8];
        client.read_exact(&mut body).await.unwrap();
        assert_eq!(&body, b"dial tcp");
    }
}
