//! How a joining master gets the cluster's keys: one line of JSON each way, over TLS with the API server's certificate.
//!
//! A connection carries one request: a preview, a check of ports, or the join. Each needs a valid master's token. All
//! are rejected during a rotation of the CAs, while a file that the configuration names has an unapplied edit, or if
//! the joining program does not serve the cluster's Kubernetes version.
//!
//! A token is unused, or bound to one name and join ID. Only the join binds it, by compare-and-swap and before the keys
//! are sent. So an interrupted join can be retried, and no second machine gets the keys with that token.
//!
//! Nodes' requests share the port. ALPN tells them apart, and `node_requests` serves them.

use std::{net::IpAddr, time::Duration};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use futures::{StreamExt as _, stream::FuturesUnordered};
use jiff::Timestamp;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use xebec_client::connection_shares::ConnectionShares;
use xebec_installer_core::{plans::join_node::ExistingNode, redaction, survey::Member};
use xebec_pki::{KeyKind, ServerTls};

use super::{State, node_requests};
use crate::{
    commands::join_node::find_node,
    machine::{
        JOIN_PORT,
        config::Config,
        keys::{Keys, hash},
        kubernetes_version,
        named_files::NamedFiles,
        ports,
        records::{MASTER_TOKENS_PREFIX, MasterToken},
        store_client::StoreClient,
    },
    manifests::directory::{Listing, Manifests},
    wait::within,
};

/// Names the protocol and its version.
const ALPN: &[u8] = b"xebec-join/1";
pub(super) const REQUEST_BYTES_MAX: u64 = 4 << 10;
const RESPONSE_BYTES_MAX: u64 = 32 << 20;
const CONNECTIONS_MAX: usize = 64;
pub(super) const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
const TOKEN_USED: &str = "the token was used by";
/// One message for every cause, so that it tells nothing of which tokens exist.
const INVALID_TOKEN: &str = "the token is not a master's, is not valid yet, has expired or was deleted; create one with `xebec token create --role master`";

#[derive(Serialize, Deserialize)]
pub struct Request {
    pub token_id: String,
    pub token_secret: String,
    pub name: String,
    pub join_id: String,
    /// Release 0.3 names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest_kubernetes_version: Option<String>,
}

/// A master of release 0.2 closes the connection on a preview, and so does not use the token up.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Message {
    Preview {
        preview: Request,
    },
    /// Asks which ports of the joining machine the master cannot reach. Release 0.3 closes the connection.
    Ports {
        ports: Request,
        address: IpAddr,
    },
    Join(Request),
}

/// What a machine needs to plan its join. It holds no secret, and leaves the token unused.
#[derive(Serialize, Deserialize)]
pub struct Preview {
    pub fingerprint: String,
    pub members: Vec<Member>,
    pub node: Option<ExistingNode>,
    /// Only what the checks of a machine need, without credentials.
    pub config: Config,
}

/// The keys, and the configuration to start from.
#[derive(Serialize, Deserialize)]
pub struct Grant {
    pub keys: Keys,
    pub config: Config,
    #[serde(default)]
    pub files: NamedFiles,
    #[serde(default)]
    pub manifests: Manifests,
    /// Those of the files that replace the machine's own. Release 0.3 sends none.
    #[serde(default)]
    pub shared_files: NamedFiles,
    /// Release 0.4 does not say.
    #[serde(default)]
    pub is_test_copy: bool,
}

/// Why a master rejects a request.
#[derive(Debug, Serialize, Deserialize)]
pub struct Rejection(String);

impl std::fmt::Display for Rejection {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(out)
    }
}

impl std::error::Error for Rejection {}

impl Rejection {
    /// Whether waiting cannot help. A master of any release says so only in words.
    pub fn is_final(&self) -> bool {
        self.0.starts_with(TOKEN_USED)
    }
}

/// Asks a master whose certificate `ca_pem` signed for the keys.
pub async fn request_grant(master: IpAddr, ca_pem: &str, request: Request) -> Result<Grant> {
    exchange(master, ca_pem, Message::Join(request)).await
}

pub async fn request_preview(master: IpAddr, ca_pem: &str, request: Request) -> Result<Preview> {
    exchange(master, ca_pem, Message::Preview { preview: request }).await
}

pub async fn request_blocked_ports(master: IpAddr, ca_pem: &str, request: Request, own: IpAddr) -> Result<Vec<u16>> {
    exchange(master, ca_pem, Message::Ports { ports: request, address: own }).await
}

async fn exchange<T: DeserializeOwned>(master: IpAddr, ca_pem: &str, message: Message) -> Result<T> {
    let connector = TlsConnector::from(xebec_pki::client_config_for_own_cluster(ca_pem, vec![ALPN.to_vec()])?);
    let exchange = async {
        let mut stream = connector.connect(master.into(), TcpStream::connect((master, JOIN_PORT)).await?).await?;
        send(&mut stream, &message).await?;
        receive::<Result<T, Rejection>>(stream, RESPONSE_BYTES_MAX).await
    };
    Ok(within(EXCHANGE_TIMEOUT, exchange)
        .await
        .with_context(|| format!("failed to reach {master} on port {JOIN_PORT}"))??)
}

pub(super) async fn serve(state: &State) -> Result<()> {
    let machine = &state.machine;
    let file = |name: &str| machine.cert_dir().join(name);
    let tls = ServerTls {
        cert: file("apiserver.crt"),
        key: file("apiserver.key"),
        client_ca: Some(file("ca.crt")),
        require_client_cert: false,
        alpn: vec![ALPN.to_vec(), node_requests::ALPN.to_vec()],
    };
    let acceptor = &TlsAcceptor::from(xebec_pki::server_config(&tls)?);

    let address = (machine.installation.address, JOIN_PORT);
    let listener = TcpListener::bind(address).await.with_context(|| format!("failed to listen on port {JOIN_PORT}"))?;
    let store = &StoreClient::local(machine)?;

    // Each client has its share, so that one that holds connections open keeps no master from joining.
    let shares = ConnectionShares::new(CONNECTIONS_MAX);
    let mut connections = FuturesUnordered::new();
    loop {
        let accepted = tokio::select! {
            biased;
            Some(()) = connections.next() => continue,
            accepted = listener.accept() => accepted,
        };
        let Ok((socket, client)) = accepted else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };

        let slot = shares.admit(client.ip());
        connections.push(async move {
            let exchange = async {
                let stream = within(EXCHANGE_TIMEOUT, async { Ok(acceptor.accept(socket).await?) }).await?;
                if stream.get_ref().1.alpn_protocol() == Some(node_requests::ALPN) {
                    return node_requests::respond(stream).await;
                }
                within(EXCHANGE_TIMEOUT, respond(state, store, stream)).await
            };
            if let Some(Err(error)) = slot.serve(exchange).await {
                tracing::warn!(%client, error = format!("{error:#}"), "join request rejected");
            }
        });
    }
}

async fn respond(state: &State, store: &StoreClient, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<()> {
    let response = decide(state, store, receive(&mut stream, REQUEST_BYTES_MAX).await?).await;
    send(&mut stream, &response.as_ref().map_err(|error| Rejection(format!("{error:#}")))).await?;
    response.map(drop)
}

async fn decide(state: &State, store: &StoreClient, message: Message) -> Result<serde_json::Value> {
    let machine = &state.machine;
    let (Message::Preview { preview: request } | Message::Ports { ports: request, .. } | Message::Join(request)) =
        &message;
    let key = format!("{MASTER_TOKENS_PREFIX}{}", request.token_id);
    let found = store.get(&key).await?.context(INVALID_TOKEN)?;
    let token = redeem(serde_json::from_slice(&found.value)?, request, Timestamp::now())?;

    let raised_version = kubernetes_version::raised_version(machine, store).await?;
    kubernetes_version::require_served(request.newest_kubernetes_version.as_deref(), raised_version.as_deref())?;

    let keys = Keys::load(machine)?;
    let is_rotating_ca = keys.shared.rotation.as_ref().is_some_and(|rotation| rotation.kinds.contains(&KeyKind::Ca));
    ensure!(!is_rotating_ca, "a rotation of the CAs is in progress; finish it with `xebec certs rotate` on a master");

    if let Some(path) = state.running.edited_file(machine) {
        bail!("{} has changed on {}; run `xebec config apply` there first", path.display(), machine.installation.name);
    }

    if let Message::Ports { address, .. } = message {
        return Ok(ports::blocked(address).await.into());
    }
    if matches!(message, Message::Preview { .. }) {
        let mut config = Config::default();
        config.cluster = machine.config.cluster.clone();
        config.data_dir = machine.config.data_dir.clone();
        config.args.node = machine.config.args.node.clone();
        config.args.node.retain(|arg| redaction::secret_of_arg(arg).is_none());
        config.cluster.virtual_ip = machine.virtual_ip();

        let node = find_node(machine.client().await?, &request.name).await?;
        return Ok(serde_json::to_value(Preview {
            fingerprint: keys.fingerprint(),
            members: store.members().await?,
            node,
            config,
        })?);
    }

    let is_first = store.compare_and_put(&key, found.mod_revision, serde_json::to_vec(&token)?, found.lease).await?;
    ensure!(is_first, "another master is using the token");

    tracing::info!(master = request.name, token_id = request.token_id, "cluster keys sent to a joining master");
    Ok(serde_json::to_value(Grant {
        keys,
        config: machine.config.clone(),
        files: NamedFiles::read(machine).files,
        manifests: Listing::read(machine).manifests,
        shared_files: state.running.last_good().files.clone(),
        is_test_copy: machine.is_test_copy(),
    })?)
}

/// The token as it is after this request has used it.
fn redeem(token: MasterToken, request: &Request, now: Timestamp) -> Result<MasterToken> {
    // Hashes are compared, so the time taken tells nothing of the secret.
    ensure!(token.secret_hash == hash(&request.token_secret) && now < token.expires, INVALID_TOKEN);
    let user = (request.name.clone(), hash(&request.join_id));
    if let Some((name, _)) = token.used_by.as_ref().filter(|earlier| **earlier != user) {
        bail!("{TOKEN_USED} {name}; create another with `xebec token create --role master`");
    }
    Ok(MasterToken { used_by: Some(user), ..token })
}

pub(super) async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> Result<()> {
    stream.write_all(format!("{}\n", serde_json::to_string(message)?).as_bytes()).await?;
    Ok(stream.flush().await?)
}

pub(super) async fn receive<T: DeserializeOwned>(stream: impl AsyncRead + Unpin, bytes_max: u64) -> Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(bytes_max)).read_until(b'\n', &mut line).await?;
    // The parser's message may quote a secret.
    serde_json::from_slice(&line).map_err(|_| anyhow!("malformed or oversized join message"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(secret: &str, name: &str, join_id: &str) -> Request {
        Request {
            token_id: "id".into(),
            token_secret: secret.into(),
            name: name.into(),
            join_id: join_id.into(),
            newest_kubernetes_version: None,
        }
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

    #[test]
    fn a_join_has_the_released_form_and_a_preview_cannot_be_taken_for_one() {
        let released = r#"{"token_id":"id","token_secret":"s","name":"m2","join_id":"a"}"#;
        assert_eq!(serde_json::to_string(&Message::Join(request("s", "m2", "a"))).unwrap(), released);

        let preview = serde_json::to_string(&Message::Preview { preview: request("s", "m2", "a") }).unwrap();
        assert!(serde_json::from_str::<Request>(&preview).is_err());
    }
}
