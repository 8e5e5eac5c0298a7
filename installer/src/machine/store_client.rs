//! The etcd requests of the cluster commands and of a master's maintenance.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow};
use serde::de::DeserializeOwned;
use tonic::transport::{Channel, Endpoint};
use xebec_installer_core::survey::Member;
use xebec_pki::{ClientTls, TlsConnector, client_config};
use xebec_proto::{
    etcdserverpb::{
        Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, MemberAddRequest, MemberListRequest,
        MemberRemoveRequest, MoveLeaderRequest, PutRequest, RangeRequest, RequestOp, StatusRequest, StatusResponse,
        TxnRequest,
        cluster_client::ClusterClient,
        compare::{CompareResult, CompareTarget, TargetUnion},
        kv_client::KvClient,
        lease_client::LeaseClient,
        maintenance_client::MaintenanceClient,
        request_op::Request,
    },
    mvccpb::KeyValue,
};

use super::{Machine, STORE_CLIENT_PORT, address_of, url};

/// Above the store's own limit for a proposal, so that its error is the one reported.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// For a TCP connection, which the peer's kernel accepts however busy the member is.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const KEYS_PER_PAGE: i64 = 50;
/// A page ends at this size, except at a member of release 0.4.
const PAGE_BYTES: usize = 8 << 20;
/// A page of the largest values.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// A client of one member.
#[derive(Clone)]
pub struct StoreClient {
    url: String,
    channel: Channel,
}

/// A master's credentials for any member of its store.
pub fn tls(machine: &Machine, protocol: &[u8]) -> ClientTls {
    let file = |name: &str| machine.cert_dir().join(name);
    ClientTls {
        ca: file("etcd/ca.crt"),
        cert: Some(file("apiserver-etcd-client.crt")),
        key: Some(file("apiserver-etcd-client.key")),
        alpn: vec![protocol.to_vec()],
    }
}

/// The keys below a prefix that ends in a slash.
fn below(prefix: &str) -> RangeRequest {
    let range_end = format!("{}0", prefix.trim_end_matches('/')).into();
    RangeRequest { key: prefix.to_owned().into(), range_end, ..RangeRequest::default() }
}

impl StoreClient {
    /// A client of this master's own member.
    pub fn local(machine: &Machine) -> Result<Self> {
        Self::at(machine, Ipv4Addr::LOCALHOST.into())
    }

    pub fn at(machine: &Machine, address: IpAddr) -> Result<Self> {
        let url = url(address, STORE_CLIENT_PORT);
        let endpoint = Endpoint::from_shared(url.clone())?.connect_timeout(REQUEST_TIMEOUT).timeout(REQUEST_TIMEOUT);
        let connector = TlsConnector::new(client_config(&tls(machine, b"h2"))?);
        Ok(Self { channel: endpoint.connect_with_connector_lazy(connector), url })
    }

    fn reply<T>(&self, response: Result<tonic::Response<T>, tonic::Status>) -> Result<T> {
        response
            .map(tonic::Response::into_inner)
            .map_err(|status| anyhow!("store at {}: {}", self.url, status.message()))
    }

    pub async fn get(&self, key: &str) -> Result<Option<KeyValue>> {
        let request = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
        Ok(self.reply(KvClient::new(self.channel.clone()).range(request).await)?.kvs.pop())
    }

    /// What this member has applied. It needs no quorum, and may be stale.
    pub async fn get_serializable(&self, key: &str) -> Result<Option<KeyValue>> {
        let request = RangeRequest { key: key.to_owned().into(), serializable: true, ..RangeRequest::default() };
        Ok(self.reply(KvClient::new(self.channel.clone()).range(request).await)?.kvs.pop())
    }

    /// The value that a key had at a revision which this member has applied.
    pub async fn get_at(&self, key: &str, revision: i64) -> Result<Option<KeyValue>> {
        let request =
            RangeRequest { key: key.to_owned().into(), revision, serializable: true, ..RangeRequest::default() };
        Ok(self.reply(KvClient::new(self.channel.clone()).range(request).await)?.kvs.pop())
    }

    /// This member's revision, and the keys below a prefix that ends in a slash, with the revisions of their last changes.
    pub async fn keys_serializable(&self, prefix: &str) -> Result<(i64, BTreeMap<String, i64>)> {
        let request = RangeRequest { keys_only: true, serializable: true, ..below(prefix) };
        let response = self.reply(KvClient::new(self.channel.clone()).range(request).await)?;

        let keys = response.kvs.iter().map(|pair| (String::from_utf8_lossy(&pair.key).into_owned(), pair.mod_revision));
        let keys = keys.collect();
        Ok((response.header.context("the store's response has no header")?.revision, keys))
    }

    /// The store's ID and revision, by a linearizable read.
    pub async fn position(&self) -> Result<(u64, i64)> {
        let request = RangeRequest { key: "/".into(), ..RangeRequest::default() };
        let response = self.reply(KvClient::new(self.channel.clone()).range(request).await)?;
        let header = response.header.context("the store's response has no header")?;
        Ok((header.cluster_id, header.revision))
    }

    pub async fn get_json<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>> {
        let parse = |found: KeyValue| serde_json::from_slice(&found.value).with_context(|| format!("{key} is corrupt"));
        self.get(key).await?.map(parse).transpose()
    }

    /// Whether any key is below a prefix that ends in a slash.
    pub async fn has_prefix(&self, prefix: &str) -> Result<bool> {
        let request = RangeRequest { limit: 1, keys_only: true, ..below(prefix) };
        Ok(!self.reply(KvClient::new(self.channel.clone()).range(request).await)?.kvs.is_empty())
    }

    /// Visits the values below a prefix that ends in a slash, with the rest of their keys.
    pub async fn scan(&self, prefix: &str, mut visit: impl FnMut(String, &[u8]) -> Result<()>) -> Result<()> {
        let mut client = KvClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let mut request = RangeRequest { limit: KEYS_PER_PAGE, ..below(prefix) };

        loop {
            let mut bounded = tonic::Request::new(request.clone());
            bounded.metadata_mut().insert(xebec_proto::PAGE_BYTES_METADATA, PAGE_BYTES.into());

            let page = self.reply(client.range(bounded).await)?;
            for pair in &page.kvs {
                visit(String::from_utf8_lossy(&pair.key[prefix.len()..]).into_owned(), &pair.value)?;
            }
            match page.kvs.last() {
                Some(last) if page.more => request.key = [&last.key[..], &[0]].concat().into(),
                _ => return Ok(()),
            }
        }
    }

    /// The JSON values below a prefix, as in [`Self::scan`].
    pub async fn list<T: DeserializeOwned>(&self, prefix: &str) -> Result<BTreeMap<String, T>> {
        let mut values = BTreeMap::new();
        let insert = |name: String, value: &[u8]| {
            let value = serde_json::from_slice(value).with_context(|| format!("{prefix}{name} is corrupt"))?;
            values.insert(name, value);
            Ok(())
        };
        self.scan(prefix, insert).await?;
        Ok(values)
    }

    pub async fn put(&self, key: &str, value: Vec<u8>) -> Result<()> {
        self.reply(KvClient::new(self.channel.clone()).put(put(key, value, 0)).await).map(drop)
    }

    /// Writes a key that is deleted after `lifetime`.
    pub async fn put_for(&self, key: &str, value: Vec<u8>, lifetime: Duration) -> Result<()> {
        let lease = self.grant_lease(lifetime.as_secs().try_into()?).await?;
        self.reply(KvClient::new(self.channel.clone()).put(put(key, value, lease)).await).map(drop)
    }

    /// Writes the key if it was last changed at `mod_revision`, or is absent and that is 0. Returns whether it was written.
    pub async fn compare_and_put(&self, key: &str, mod_revision: i64, value: Vec<u8>, lease: i64) -> Result<bool> {
        let unchanged = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.to_owned().into(),
            target_union: Some(TargetUnion::ModRevision(mod_revision)),
            ..Compare::default()
        };
        let success = vec![RequestOp { request: Some(Request::RequestPut(put(key, value, lease))) }];
        let request = TxnRequest { compare: vec![unchanged], success, failure: Vec::new() };
        Ok(self.reply(KvClient::new(self.channel.clone()).txn(request).await)?.succeeded)
    }

    /// Returns whether the key existed.
    pub async fn delete(&self, key: &str) -> Result<bool> {
        let request = DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
        Ok(self.reply(KvClient::new(self.channel.clone()).delete_range(request).await)?.deleted > 0)
    }

    /// Deletes the keys from `first` up to `end`, without that one.
    pub async fn delete_range(&self, first: String, end: String) -> Result<()> {
        let request = DeleteRangeRequest { key: first.into(), range_end: end.into(), ..DeleteRangeRequest::default() };
        self.reply(KvClient::new(self.channel.clone()).delete_range(request).await).map(drop)
    }

    pub async fn grant_lease(&self, ttl_seconds: i64) -> Result<i64> {
        let request = LeaseGrantRequest { ttl: ttl_seconds, id: 0 };
        Ok(self.reply(LeaseClient::new(self.channel.clone()).lease_grant(request).await)?.id)
    }

    pub async fn revoke_lease(&self, id: i64) -> Result<()> {
        self.reply(LeaseClient::new(self.channel.clone()).lease_revoke(LeaseRevokeRequest { id }).await).map(drop)
    }

    /// The members by name, as this member knows them; it needs no quorum.
    pub async fn members(&self) -> Result<Vec<Member>> {
        let response = ClusterClient::new(self.channel.clone()).member_list(MemberListRequest::default()).await;
        let mut members = self.reply(response)?.members;
        members.sort_by(|a, b| a.name.cmp(&b.name));
        members.into_iter().map(|found| member(found.id, found.name, &found.peer_ur_ls, found.is_learner)).collect()
    }

    pub async fn status(&self) -> Result<StatusResponse> {
        self.reply(MaintenanceClient::new(self.channel.clone()).status(StatusRequest {}).await)
    }

    /// Adds a member, which the store keeps as a learner until it has caught up.
    pub async fn add_member(&self, peer_url: String) -> Result<()> {
        let request = MemberAddRequest { peer_ur_ls: vec![peer_url], is_learner: false };
        self.reply(ClusterClient::new(self.channel.clone()).member_add(request).await).map(drop)
    }

    pub async fn remove_member(&self, id: u64) -> Result<()> {
        self.reply(ClusterClient::new(self.channel.clone()).member_remove(MemberRemoveRequest { id }).await).map(drop)
    }

    /// Must be sent to the leader.
    pub async fn move_leader(&self, target_id: u64) -> Result<()> {
        self.reply(MaintenanceClient::new(self.channel.clone()).move_leader(MoveLeaderRequest { target_id }).await)
            .map(drop)
    }
}

pub fn member(id: u64, name: String, peer_urls: &[String], is_learner: bool) -> Result<Member> {
    let address = peer_urls.iter().find_map(|url| address_of(url));
    Ok(Member {
        id,
        name,
        is_learner,
        address: address.with_context(|| format!("member {id:x} has no peer URL with an IP address"))?,
    })
}

fn put(key: &str, value: Vec<u8>, lease: i64) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.into(), lease, ..PutRequest::default() }
}
