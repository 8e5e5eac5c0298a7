//! Discovery of the initial members, in DNS (`dns`) or through another etcd (etcd `server/etcdserver/api/v3discovery`).
//! `/_etcd/registry/TOKEN/_config/size` holds the cluster size, and each member registers its name and peer URLs as
//! `/_etcd/registry/TOKEN/members/ID`. The first `size` members form the cluster.

mod dns;

use std::{path::PathBuf, time::Duration};

use clap::{ArgAction, Args};
use futures::StreamExt as _;
use tonic::{Request, Status};
use xebec_proto::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, kv_client::KvClient,
    watch_client::WatchClient, watch_request::RequestUnion,
};
use xebec_store_core::KeyRange;
use xebec_store_raft::{is_initialized, member_id};

use crate::{
    Flags,
    flags::parse_duration,
    operate::{ClientFlags, Connection},
    run::Error,
};

/// Pause before retrying the discovery service.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Flags for discovering the initial members when --initial-cluster is not given.
#[derive(Debug, Clone, Default, Args)]
pub struct DiscoveryFlags {
    /// Token that identifies this cluster at the discovery service.
    #[arg(long, default_value = "")]
    discovery_token: String,
    /// Client URLs of the etcd cluster that serves as discovery service, comma-separated.
    #[arg(long, value_delimiter = ',')]
    discovery_endpoints: Vec<String>,
    /// Connection timeout for the discovery service, as a duration (2s).
    #[arg(long, default_value = "2s", value_parser = parse_duration)]
    discovery_dial_timeout: Duration,
    /// Request timeout for the discovery service, as a duration (5s).
    #[arg(long, default_value = "5s", value_parser = parse_duration)]
    discovery_request_timeout: Duration,
    /// Do not verify the discovery service's certificate.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    discovery_insecure_skip_tls_verify: bool,
    /// CA certificates for verifying the discovery service (PEM).
    #[arg(long)]
    discovery_cacert: Option<PathBuf>,
    /// Client certificate for the discovery service (PEM).
    #[arg(long)]
    discovery_cert: Option<PathBuf>,
    /// Private key for --discovery-cert (PEM).
    #[arg(long)]
    discovery_key: Option<PathBuf>,
    /// User, or user:password, for the discovery service.
    #[arg(long)]
    discovery_user: Option<String>,
    /// Password for --discovery-user.
    #[arg(long)]
    discovery_password: Option<String>,
    /// DNS domain whose SRV records list the initial members: _etcd-server-ssl._tcp and _etcd-server._tcp.
    #[arg(long)]
    discovery_srv: Option<String>,
    /// Suffix for the SRV record names of --discovery-srv: _etcd-server-NAME._tcp.
    #[arg(long)]
    discovery_srv_name: Option<String>,
}

impl DiscoveryFlags {
    /// Whether discovery is configured.
    ///
    /// # Errors
    /// If a discovery method is incomplete, or several are set.
    pub(crate) fn is_asked(&self, flags: &Flags) -> Result<bool, Error> {
        let has_endpoints = !self.discovery_endpoints.is_empty();
        if has_endpoints == self.discovery_token.is_empty() {
            return Err(Error::Flag("both --discovery-token and --discovery-endpoints must be set".to_owned()));
        }
        let ways = [flags.initial_cluster.is_some(), has_endpoints, self.discovery_srv.is_some()];
        match ways.into_iter().filter(|is_given| *is_given).count() {
            0 | 1 => Ok(has_endpoints || self.discovery_srv.is_some()),
            _ => Err(Error::Flag(
                "choose one of --initial-cluster, --discovery-endpoints and --discovery-srv".to_owned(),
            )),
        }
    }

    fn client(&self) -> ClientFlags {
        ClientFlags {
            endpoints: self.discovery_endpoints.clone(),
            cacert: self.discovery_cacert.clone(),
            cert: self.discovery_cert.clone(),
            key: self.discovery_key.clone(),
            insecure_skip_tls_verify: self.discovery_insecure_skip_tls_verify,
            user: self.discovery_user.clone(),
            password: self.discovery_password.clone(),
            dial_timeout: self.discovery_dial_timeout,
            ..ClientFlags::default()
        }
    }
}

/// Fills in `--initial-cluster` by discovery. Does nothing if the data directory is initialized.
pub(crate) async fn resolve(mut flags: Flags) -> Result<Flags, Error> {
    let discovery = flags.membership.discovery.clone();
    if is_initialized(&flags.data_dir())? {
        return Ok(flags);
    }

    if let Some(domain) = &discovery.discovery_srv {
        let cluster = dns::first_members(domain, discovery.discovery_srv_name.as_deref(), &flags).await?;
        tracing::info!(cluster, "discovered the initial members in DNS");
        flags.initial_cluster = Some(cluster);
        return Ok(flags);
    }

    let registry = format!("/_etcd/registry/{}", discovery.discovery_token);
    let id = member_id(&flags.initial_advertise_peer_urls, &flags.initial_cluster_token);
    let urls = flags.initial_advertise_peer_urls.iter().map(|url| format!("{}={url}", flags.name));
    let meeting = Rendezvous {
        size_key: format!("{registry}/_config/size"),
        members: format!("{registry}/members/"),
        own_key: format!("{registry}/members/{id:x}"),
        own_urls: urls.collect::<Vec<_>>().join(","),
        request_timeout: discovery.discovery_request_timeout,
    };

    loop {
        let failed = match discovery.client().connect().await {
            Ok((_, connection)) => match meeting.register_and_wait(connection).await {
                Ok(cluster) => {
                    tracing::info!(cluster, "discovered the initial members");
                    flags.initial_cluster = Some(cluster);
                    return Ok(flags);
                }
                Err(Failure::ForGood(reason)) => return Err(Error::Discovery(reason)),
                Err(Failure::ForNow(status)) => status.message().to_owned(),
            },
            Err(error) => error.to_string(),
        };

        tracing::warn!(error = failed, "failed to reach the discovery service; retrying");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

enum Failure {
    /// A retryable failure.
    ForNow(Status),
    /// A permanent failure.
    ForGood(String),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::ForNow(status)
    }
}

/// The cluster's keys at the discovery service, and this member's registration.
struct Rendezvous {
    size_key: String,
    members: String,
    own_key: String,
    own_urls: String,
    request_timeout: Duration,
}

/// The registered members in `--initial-cluster` form, oldest first, and the revision read.
struct Present {
    keys: Vec<String>,
    urls: Vec<String>,
    revision: i64,
}

impl Present {
    fn read(found: RangeResponse) -> Self {
        let mut members = found.kvs;
        members.sort_by_key(|member| member.create_revision);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        Self {
            keys: members.iter().map(|member| text(&member.key)).collect(),
            urls: members.iter().map(|member| text(&member.value)).collect(),
            revision: found.header.map_or(0, |header| header.revision),
        }
    }
}

/// Derives the initial members from the discovery service's responses, for the member registered under `own_key`.
///
/// # Errors
/// If they do not describe a valid cluster.
pub(crate) fn read_answers(
    size: &RangeResponse,
    members: RangeResponse,
    own_key: &str,
) -> Result<Option<String>, String> {
    let meeting = Rendezvous {
        size_key: String::new(),
        members: String::new(),
        own_key: own_key.to_owned(),
        own_urls: String::new(),
        request_timeout: Duration::ZERO,
    };
    let cluster = meeting.read_size(size).and_then(|size| meeting.cluster(&Present::read(members), size));
    cluster.map_err(|failure| match failure {
        Failure::ForNow(status) => status.message().to_owned(),
        Failure::ForGood(reason) => reason,
    })
}

impl Rendezvous {
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.request_timeout);
        request
    }

    /// Registers this member and waits for all others.
    async fn register_and_wait(&self, connection: Connection) -> Result<String, Failure> {
        let mut kv = KvClient::new(connection.clone());
        let size = self.size(&mut kv).await?;
        let present = self.present(&mut kv).await?;
        self.cluster(&present, size)?;
        if !present.keys.contains(&self.own_key) {
            let key = self.own_key.clone().into();
            let value = self.own_urls.clone().into();
            kv.put(self.request(PutRequest { key, value, ..Default::default() })).await?;
        }
        loop {
            let present = self.present(&mut kv).await?;
            if let Some(cluster) = self.cluster(&present, size)? {
                return Ok(cluster);
            }
            tracing::info!(size, present = present.keys.len(), "waiting for the other initial members to register");
            self.change(connection.clone(), present.revision).await?;
        }
    }

    /// The initial members, once all have registered. More than `size` may have registered concurrently.
    fn cluster(&self, present: &Present, size: usize) -> Result<Option<String>, Failure> {
        match present.keys.get(..size) {
            None => Ok(None),
            Some(first) if first.contains(&self.own_key) => Ok(Some(present.urls[..size].join(","))),
            Some(_) => Err(Failure::ForGood(format!("cluster is full: {size} other members have registered"))),
        }
    }

    async fn size(&self, kv: &mut KvClient<Connection>) -> Result<usize, Failure> {
        let request = RangeRequest { key: self.size_key.clone().into(), ..Default::default() };
        let found = kv.range(self.request(request)).await?.into_inner();
        self.read_size(&found)
    }

    fn read_size(&self, found: &RangeResponse) -> Result<usize, Failure> {
        let missing =
            || Failure::ForGood(format!("size key not found: put the number of members into {}", self.size_key));
        let value = String::from_utf8_lossy(&found.kvs.first().ok_or_else(missing)?.value).trim().to_owned();
        match value.parse() {
            Ok(size) if size > 0 => Ok(size),
            _ => Err(Failure::ForGood(format!("size key is bad: {} is {value:?}", self.size_key))),
        }
    }

    fn range(&self) -> (bytes::Bytes, bytes::Bytes) {
        let prefix = bytes::Bytes::copy_from_slice(self.members.as_bytes());
        let end = KeyRange::prefix(&prefix).end().unwrap_or_default();
        (prefix, end)
    }

    async fn present(&self, kv: &mut KvClient<Connection>) -> Result<Present, Failure> {
        let (key, range_end) = self.range();
        let found = kv.range(self.request(RangeRequest { key, range_end, ..Default::default() })).await?.into_inner();
        Ok(Present::read(found))
    }

    /// Waits for a change after `revision`.
    async fn change(&self, connection: Connection, revision: i64) -> Result<(), Failure> {
        let (key, range_end) = self.range();
        let create = WatchCreateRequest { key, range_end, start_revision: revision + 1, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The stream of requests stays open as long as the watch does.
        let requests = futures::stream::iter([request]).chain(futures::stream::pending());
        let mut watch = WatchClient::new(connection).watch(requests).await?.into_inner();
        while let Some(response) = watch.message().await? {
            if response.canceled || !response.events.is_empty() {
                return Ok(());
            }
        }
        Err(Status::unavailable("the watch ended").into())
    }
}
