//! Every etcd listener mode: TLS and plaintext on one port, self-signed certificates, and Unix sockets.

use std::{path::Path, sync::Arc};

use rustls::ClientConfig;
use tonic::transport::{Channel, Endpoint};
use xebec_pki::TlsConnector;
use xebec_proto::etcdserverpb::kv_client::KvClient;

use crate::processes::{free_ports, get, put, spawn, wait_for};

/// Speaks TLS with whoever answers, as `etcdctl --insecure-skip-tls-verify` does.
fn trusting() -> TlsConnector {
    let mut config = ClientConfig::clone(&xebec_pki::unverified_client_config());
    config.alpn_protocols = vec![b"h2".to_vec()];
    TlsConnector::new(Arc::new(config))
}

fn client(url: String, connector: TlsConnector) -> KvClient<Channel> {
    KvClient::new(Endpoint::from_shared(url).unwrap().connect_with_connector_lazy(connector))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_port_serves_tls_and_plaintext_with_auto_tls() {
    let dir = tempfile::tempdir().unwrap();
    let ports = free_ports(4);
    let file = |name: &str| dir.path().join(name).display().to_string();
    // The members' peers: one behind a port, the other behind a socket, both encrypted.
    let peers = [format!("https://127.0.0.1:{}", ports[0]), format!("unixs://{}", file("peer.sock"))];
    let initial = format!("m0={},m1={}", peers[0], peers[1]);

    let mut members: Vec<_> = (0..2)
        .map(|number| {
            let address = format!("127.0.0.1:{}", ports[2 + number]);
            let socket = format!("unix://{}", file(&format!("m{number}.sock")));
            let flags = [
                format!("--name=m{number}"),
                format!("--data-dir={}", file(&format!("m{number}"))),
                format!("--listen-client-urls=http://{address},https://{address},{socket}"),
                format!("--advertise-client-urls=http://{address}"),
                format!("--listen-peer-urls={}", peers[number]),
                format!("--initial-advertise-peer-urls={}", peers[number]),
                format!("--initial-cluster={initial}"),
                "--auto-tls".to_owned(),
                "--peer-auto-tls".to_owned(),
            ];
            spawn(&flags, Path::new(&file("log")))
        })
        .collect();

    let mut plain = client(format!("http://127.0.0.1:{}", ports[2]), TlsConnector::plaintext());
    let asked = &plain;
    wait_for("a read", || async { asked.clone().range(get(b"nothing")).await.ok() }).await;
    plain.put(put(b"key", b"value")).await.unwrap();

    let mut encrypted = client(format!("https://127.0.0.1:{}", ports[2]), trusting());
    assert_eq!(encrypted.range(get(b"key")).await.unwrap().into_inner().count, 1);

    // The other member has it through the socket.
    let socket = TlsConnector::plaintext().through_socket(Path::new(&file("m1.sock")));
    let through_socket = client("http://localhost".to_owned(), socket);
    let read = || async { through_socket.clone().range(get(b"key")).await.ok() };
    assert_eq!(wait_for("a read through the socket", read).await.into_inner().count, 1);

    let log = || async {
        std::fs::read_to_string(file("log")).ok()?.contains("ready to serve client requests").then_some(())
    };
    wait_for("the line that scripts wait for", log).await;

    for member in &mut members {
        member.kill().unwrap();
        member.wait().unwrap();
    }
}
