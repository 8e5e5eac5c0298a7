//! How a joining master gets the cluster's keys: one line of JSON each way, over TLS with the API server's certificate.

use std::{convert::Infallible, net::IpAddr, time::Duration};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use futures::{StreamExt as _, stream};
use jiff::Timestamp;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest as _, Sha256};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use xebec_pki::ServerTls;

use crate::machine::{
    JOIN_PORT, Machine,
    config::Config,
    keys::Keys,
    records::{MASTER_TOKENS_PREFIX, MasterToken},
    store_client::StoreClient,
};

/// Names the protocol and its version.
const ALPN: &[u8] = b"xebec-join/1";
const REQUEST_BYTES_MAX: u64 = 4 << 10;
const RESPONSE_BYTES_MAX: u64 = 1 << 20;
const CONNECTIONS_MAX: usize = 64;
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// One message for every cause, so that it tells nothing of which tokens exist.
const INVALID_TOKEN: &str =
    "the token is not a master's, has expired or was deleted; create one with `xebec token create --role master`";

#[derive(Serialize, Deserialize)]
pub struct Request {
    pub token_id: String,
    pub token_secret: String,
    pub name: String,
    pub join_id: String,
}

/// The keys, and the configuration file to start from.
#[derive(Serialize, Deserialize)]
pub struct Grant {
    pub keys: Keys,
    pub config: Config,
}

/// Asks a master whose certificate `ca_pem` signed for the keys.
pub async fn request(master: IpAddr, ca_pem: &str, request: &Request) -> Result<Grant> {
    let connector = TlsConnector::from(xebec_pki::client_config_from_pem(ca_pem, vec![ALPN.to_vec()])?);
    let exchange = async {
        let mut stream = connector.connect(master.into(), TcpStream::connect((master, JOIN_PORT)).await?).await?;
        send(&mut stream, request).await?;
        receive::<Result<Grant, String>>(stream, RESPONSE_BYTES_MAX).await
    };
    let response = tokio::time::timeout(EXCHANGE_TIMEOUT, exchange).await.context("timed out").flatten();
    response.with_context(|| format!("failed to reach {master} on port {JOIN_PORT}"))?.map_err(|reason| anyhow!(reason))
}

pub(super) async fn serve(machine: &Machine) -> Result<Infallible> {
    let (cert, key) = (machine.cert_dir().join("apiserver.crt"), machine.cert_dir().join("apiserver.key"));
    let tls = ServerTls { cert, key, client_ca: None, require_client_cert: false, alpn: vec![ALPN.to_vec()] };
    let acceptor = TlsAcceptor::from(xebec_pki::server_config(&tls)?);
    let address = (machine.installation.address, JOIN_PORT);
    let listener = TcpListener::bind(address).await.with_context(|| format!("failed to listen on port {JOIN_PORT}"))?;
    let store = StoreClient::local(machine)?;
    let respond = async |socket: TcpStream| {
        let mut stream = acceptor.accept(socket).await?;
        let response = grant(machine, &store, &receive(&mut stream, REQUEST_BYTES_MAX).await?).await;
        send(&mut stream, &response.as_ref().map_err(|error| format!("{error:#}"))).await?;
        response.map(drop)
    };
    let connections = stream::repeat(()).then(|()| listener.accept());
    let served = connections.for_each_concurrent(CONNECTIONS_MAX, async |accepted| {
        let Ok((socket, client)) = accepted else { return tokio::time::sleep(ACCEPT_RETRY).await };
        if let Err(error) = tokio::time::timeout(EXCHANGE_TIMEOUT, respond(socket)).await.context("timed out").flatten()
        {
            tracing::warn!(%client, error = format!("{error:#}"), "join request rejected");
        }
    });
    served.await;
    bail!("the join listener has closed")
}

async fn grant(machine: &Machine, store: &StoreClient, request: &Request) -> Result<Grant> {
    let key = format!("{MASTER_TOKENS_PREFIX}{}", request.token_id);
    let found = store.get(&key).await?.context(INVALID_TOKEN)?;
    let token = redeem(serde_json::from_slice(&found.value)?, request, Timestamp::now())?;
    let keys = Keys::load(machine)?;
    ensure!(
        keys.shared.rotation.is_none(),
        "a rotation is in progress; finish it with `xebec certs rotate` on a master"
    );
    let is_first = store.compare_and_put(&key, found.mod_revision, serde_json::to_vec(&token)?, found.lease).await?;
    ensure!(is_first, "another master is using the token");
    tracing::info!(master = request.name, token_id = request.token_id, "cluster keys sent to a joining master");
    Ok(Grant { keys, config: machine.config.clone() })
}

/// The token as it is after this request has used it.
fn redeem(token: MasterToken, request: &Request, now: Timestamp) -> Result<MasterToken> {
    // Hashes are compared, so the time taken tells nothing of the secret.
    ensure!(token.secret_hash == hash(&request.token_secret) && now < token.expires, INVALID_TOKEN);
    let user = (request.name.clone(), hash(&request.join_id));
    if let Some((name, _)) = token.used_by.as_ref().filter(|earlier| **earlier != user) {
        bail!("the token was used by {name}; create another with `xebec token create --role master`");
    }
    Ok(MasterToken { used_by: Some(user), ..token })
}

/// SHA-256 in hex.
pub fn hash(secret: &str) -> String {
    Sha256::digest(secret).iter().map(|byte| format!("{byte:02x}")).collect()
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> Result<()> {
    stream.write_all(format!("{}\n", serde_json::to_string(message)?).as_bytes()).await?;
    Ok(stream.flush().await?)
}

async fn receive<T: DeserializeOwned>(stream: impl AsyncRead + Unpin, bytes_max: u64) -> Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(bytes_max)).read_until(b'\n', &mut line).await?;
    // The parser's message may quote a secret.
    serde_json::from_slice(&line).map_err(|_| anyhow!("malformed or oversized join message"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(secret: &str, name: &str, join_id: &str) -> Request {
        Request { token_id: "id".into(), token_secret: secret.into(), name: name.into(), join_id: join_id.into() }
    }

    #[test]
    fn a_token_admits_one_master_which_may_repeat_its_request() {
        let at = |seconds| Timestamp::from_second(seconds).unwrap();
        let fresh = MasterToken { secret_hash: hash("right"), expires: at(100), used_by: None };
        assert!(redeem(fresh.clone(), &request("wrong", "m2", "a"), at(0)).is_err());
        assert!(redeem(fresh.clone(), &request("right", "m2", "a"), at(100)).is_err());
        let used = redeem(fresh, &request("right", "m2", "a"), at(0)).unwrap();
        assert_eq!(redeem(used.clone(), &request("right", "m2", "a"), at(1)).unwrap(), used);
        for other in [request("right", "m3", "a"), request("right", "m2", "b")] {
            assert!(redeem(used.clone(), &other, at(1)).unwrap_err().to_string().contains("used by m2"));
        }
    }

    #[tokio::test]
    async fn an_oversized_request_is_rejected() {
        let line = serde_json::to_string(&request(&"x".repeat(5000), "m2", "a")).unwrap();
        assert!(receive::<Request>(line.as_bytes(), RESPONSE_BYTES_MAX).await.is_ok());
        assert!(receive::<Request>(line.as_bytes(), REQUEST_BYTES_MAX).await.is_err());
    }
}
