//! What a node asks of a master on the [join port](super::join_server), with its client certificate (ADR 142): the master's
//! program, and whether the master reaches the node's kubelet.

use std::{net::IpAddr, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use tokio::{
    fs::File,
    io::{self, AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client, rustls::pki_types::CertificateDer, server};
use xebec_pki::{ClientTls, Identity};

use super::join_server::{EXCHANGE_TIMEOUT, REQUEST_BYTES_MAX, receive, send};
use crate::{
    machine::{JOIN_PORT, Machine, ports, program::THIS_PROGRAM},
    wait::within,
};

pub(super) const ALPN: &[u8] = b"xebec-node/1";
const DOWNLOAD_MAX: Duration = Duration::from_secs(1_800);
const PROGRAM_BYTES_MAX: u64 = 2 << 30;

/// One line of JSON.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Request {
    /// The response is the binary, up to the end of the stream.
    Program,
    /// The response says whether this port takes connections, at the address from which the request came.
    Probe { port: u16 },
}

pub(super) async fn respond(mut stream: server::TlsStream<TcpStream>) -> Result<()> {
    let (socket, session) = stream.get_ref();
    let address = socket.peer_addr()?.ip();
    let client = identity(session.peer_certificates())?;
    ensure!(client.organizations.iter().any(|group| group == "system:nodes"), "the client is not a node");

    match within(EXCHANGE_TIMEOUT, receive(&mut stream, REQUEST_BYTES_MAX)).await? {
        Request::Probe { port } => {
            within(EXCHANGE_TIMEOUT, send(&mut stream, &ports::is_open(address, port).await)).await
        }
        Request::Program => {
            tracing::info!(node = client.common_name, "sending the program to a node");
            let sending = async {
                io::copy(&mut File::open(THIS_PROGRAM).await?, &mut stream).await?;
                Ok(stream.shutdown().await?)
            };
            within(DOWNLOAD_MAX, sending).await
        }
    }
}

pub async fn is_reached_by(node: &Machine, master: IpAddr, port: u16) -> Result<bool> {
    within(EXCHANGE_TIMEOUT, async {
        receive(open(node, master, Request::Probe { port }).await?, REQUEST_BYTES_MAX).await
    })
    .await
}

/// Writes the program that `master` runs to `path`, durably.
pub async fn download_program(node: &Machine, master: IpAddr, path: &Path) -> Result<()> {
    let stream = within(EXCHANGE_TIMEOUT, open(node, master, Request::Program)).await;
    let stream = stream.with_context(|| format!("failed to reach {master} on port {JOIN_PORT}"))?;

    let receiving = async {
        let mut file = File::create(path).await?;
        io::copy(&mut stream.take(PROGRAM_BYTES_MAX), &mut file).await?;
        Ok(file.sync_all().await?)
    };
    within(DOWNLOAD_MAX, receiving).await.with_context(|| format!("failed to download {}", path.display()))
}

async fn open(node: &Machine, master: IpAddr, request: Request) -> Result<client::TlsStream<TcpStream>> {
    let file = |name: &str| node.node_dir().join("pki").join(name);
    let tls = ClientTls {
        ca: file("ca.crt"),
        cert: Some(file("kubelet-client.crt")),
        key: Some(file("kubelet-client.key")),
        alpn: vec![ALPN.to_vec()],
    };
    let connector = TlsConnector::from(xebec_pki::client_config(&tls)?);
    let mut stream = connector.connect(master.into(), TcpStream::connect((master, JOIN_PORT)).await?).await?;

    // The CA also signs kubelets' serving certificates, and no node may hand a program to another.
    let server = identity(stream.get_ref().1.peer_certificates())?;
    ensure!(server.common_name == "kube-apiserver", "{master} is not a master");

    send(&mut stream, &request).await?;
    Ok(stream)
}

fn identity(chain: Option<&[CertificateDer<'_>]>) -> Result<Identity> {
    Ok(Identity::from_der(chain.and_then(<[_]>::first).context("the peer has no certificate")?)?)
}
