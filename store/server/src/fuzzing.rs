//! Entry points for `fuzz/`: the server's decoders of client and operator input.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use axum::Router;
use prost::Message;
use tokio_util::sync::CancellationToken;
use xebec_proto::etcdserverpb as pb;
use xebec_store_core::{Command, Range, Revision, validate};
use xebec_store_raft::Member;

use crate::{
    Error, Flags, MAX_TXN_OPS_DEFAULT,
    auth::{self, Authenticator, TokenChecker},
    context::Context,
    convert, discovery,
    endpoint::Endpoint,
    fast_path::FastPath,
    flags, gateway, initial,
    mux::Mux,
    operate::{self, NewMemberFlags, RestoreFlags},
    run::{client_router, limits},
};
pub use xebec_h2_authority::mend_authorities;

/// A request of the KV service that passed every check.
#[derive(Debug)]
pub enum Checked {
    /// A read.
    Range(Range),
    /// A command to propose.
    Command(Command),
}

/// The messages of the KV service, in the order that [`check_kv`] counts them.
pub const KV_MESSAGES: [&str; 5] =
    ["RangeRequest", "PutRequest", "DeleteRangeRequest", "TxnRequest", "CompactionRequest"];

/// Decodes and validates a KV request and converts it for evaluation, as `kv.rs` does.
///
/// # Errors
/// The status that a client would get.
pub fn check_kv(message: usize, bytes: &[u8]) -> Result<Checked, String> {
    let malformed = |error: prost::DecodeError| error.to_string();
    let refused = |refusal: xebec_store_core::RequestError| refusal.to_string();
    let status = |status: tonic::Status| status.message().to_owned();

    let command = match KV_MESSAGES.get(message).copied().unwrap_or_default() {
        "RangeRequest" => {
            let range = convert::range(pb::RangeRequest::decode(bytes).map_err(malformed)?).map_err(status)?;
            validate::range(&range).map_err(refused)?;
            return Ok(Checked::Range(range));
        }
        "PutRequest" => {
            let put = convert::put(pb::PutRequest::decode(bytes).map_err(malformed)?);
            validate::put(&put).map_err(refused)?;
            Command::Put(put)
        }
        "DeleteRangeRequest" => {
            let delete = convert::delete_range(pb::DeleteRangeRequest::decode(bytes).map_err(malformed)?);
            validate::delete_range(&delete).map_err(refused)?;
            Command::DeleteRange(delete)
        }
        "TxnRequest" => {
            let request = pb::TxnRequest::decode(bytes).map_err(malformed)?;
            convert::check_txn(&request, MAX_TXN_OPS_DEFAULT).map_err(refused)?;
            let txn = convert::txn(request).map_err(status)?;
            validate::txn_overlaps(&txn).map_err(refused)?;
            Command::Txn(txn)
        }
        _ => {
            let request = pb::CompactionRequest::decode(bytes).map_err(malformed)?;
            Command::Compact { revision: Revision(request.revision) }
        }
    };

    Ok(Checked::Command(command))
}

/// The gRPC and HTTP services of a client port, without a listener.
///
/// # Errors
/// If the token flags are invalid.
pub fn front(member: &Member, flags: &Flags) -> Result<Router, Error> {
    let authenticator = Arc::new(Authenticator::new(flags)?);
    let context = Context::new(member.clone(), limits(flags), authenticator);
    let services = client_router(&context);
    let direct = FastPath::new(context.clone());
    Ok(direct.before(Mux::new(context, flags.http.clone(), services).both(false)))
}

/// The paths of the JSON gateway, and the full name of the method that each calls.
pub fn gateway_paths() -> impl Iterator<Item = (String, String)> {
    gateway::paths()
}

/// Starts a single-member cluster in this directory and waits until it leads. Opens no port.
///
/// # Errors
/// If it cannot start.
pub async fn lone_member(flags: &Flags, data_dir: PathBuf) -> Result<Member, Error> {
    let flags = Flags { data_dir: Some(data_dir), ..flags.clone() };
    let dialer = Arc::new(|_: &[String]| Err("a single member has no peers".to_owned()));
    let member = xebec_store_raft::start(initial::member_config(&flags, dialer)?).await?;
    let leads = async {
        let led = member.leaders().wait_for(Option::is_some).await.is_ok();
        // As in `run.rs`. Until the incarnation is recorded, any caller could register the member ID.
        member.publish(&flags.name, &flags.advertise_client_urls).await;
        led
    };
    let led = tokio::time::timeout(Duration::from_secs(30), leads).await.unwrap_or(false);
    if led { Ok(member) } else { Err(Error::Stopped("the member did not become leader".to_owned())) }
}

/// Parses and validates command line arguments as at startup.
///
/// # Errors
/// The message that an operator would get.
pub fn read_flags(words: &[String]) -> Result<Flags, String> {
    let program = std::iter::once("store".to_owned());
    let flags = flags::from_words(program.chain(words.iter().cloned()).collect())?;
    look_at(&flags)?;
    Ok(flags)
}

/// Parses and validates the text of a `--config-file` as at startup.
///
/// # Errors
/// The message that an operator would get.
pub fn read_config(text: &str) -> Result<Flags, String> {
    let flags = flags::parse_config(text)?;
    look_at(&flags)?;
    Ok(flags)
}

fn look_at(flags: &Flags) -> Result<(), String> {
    flags::check(flags)?;
    let text = |error: Error| error.to_string();
    for url in flags.listen_client_urls.iter().chain(&flags.listen_peer_urls) {
        Endpoint::parse(url).map_err(text)?;
    }
    if let Some(cluster) = &flags.initial_cluster {
        initial::parse_cluster(cluster).map_err(text)?;
    }
    Ok(())
}

/// Parses a discovery service's `RangeResponse`s (cluster size and members) for the member registered under `own_key`;
/// returns whether the cluster is complete.
///
/// # Errors
/// The message that an operator would get.
pub fn read_discovery(size: &[u8], members: &[u8], own_key: &str) -> Result<bool, String> {
    let decode = |bytes: &[u8]| pb::RangeResponse::decode(bytes).map_err(|error| error.to_string());
    match discovery::read_answers(&decode(size)?, decode(members)?, own_key)? {
        Some(cluster) => initial::parse_cluster(&cluster).map(|_| true).map_err(|error| error.to_string()),
        None => Ok(false),
    }
}

/// A JWT verifier and signer with a fixed secret.
#[derive(Debug)]
pub struct SignedTokens(TokenChecker);

impl SignedTokens {
    /// Uses HMAC-SHA-256.
    #[must_use]
    pub fn new() -> Self {
        Self(TokenChecker::new(b"a secret of the fuzzer's"))
    }

    /// Whether a token is accepted.
    #[must_use]
    pub fn accepts(&self, token: &str) -> bool {
        self.0.accepts(token)
    }

    /// A correctly signed token with this header and these claims, which need not be JSON.
    #[must_use]
    pub fn sign(&self, header: &[u8], claims: &[u8]) -> String {
        self.0.sign(header, claims)
    }
}

impl Default for SignedTokens {
    fn default() -> Self {
        Self::new()
    }
}

/// Parses an `--auth-token` value and PEM keys.
///
/// # Errors
/// The message that an operator would get.
pub fn read_token_options(options: &str, pem: &[u8]) -> Result<(), String> {
    auth::read_token_options(options, pem)
}

/// Restores a snapshot as `xebec store snapshot restore --skip-hash-check` does.
///
/// # Errors
/// The message that an operator would get.
pub fn restore(file: &Path, data_dir: PathBuf) -> Result<(), String> {
    let member = NewMemberFlags {
        data_dir: Some(data_dir),
        wal_dir: None,
        name: "default".to_owned(),
        initial_cluster: None,
        initial_advertise_peer_urls: vec!["http://localhost:2380".to_owned()],
        initial_cluster_token: "fuzzing".to_owned(),
    };
    let file = file.to_owned();
    let flags = RestoreFlags {
        file,
        member,
        bump_revision: 0,
        bump_revision_to: None,
        mark_compacted: false,
        skip_hash_check: true,
    };

    operate::restore(&flags).map_err(|error| error.to_string())
}

/// Stops a member that [`lone_member`] started.
pub async fn stop(member: Member) {
    let stopped: CancellationToken = member.stopped().clone();
    member.stop().await;
    stopped.cancelled().await;
}
