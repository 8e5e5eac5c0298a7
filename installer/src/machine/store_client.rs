//! The etcd requests of the cluster commands and of a master's maintenance.

use std::{collections::BTreeMap, net::Ipv4Addr, time::Duration};

use anyhow::{Context as _, Result, anyhow};
use serde::de::DeserializeOwned;
use tonic::transport::{Channel, Endpoint};
use xebec_pki::{ClientTls, TlsConnector, client_config};
use xebec_proto::{
    etcdserverpb::{
        Compare, DeleteRangeRequest, LeaseGrantRequest, Member, MemberAddRequest, MemberListRequest,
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
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A client of one member.
#[derive(Clone)]
pub struct StoreClient {
    url: String,
    channel: Channel,
    tls: ClientTls,
}

/// A member, and its response to a Status request.
pub struct MemberState {
    pub member: Member,
    pub status: Result<StatusResponse>,
}

impl MemberState {
    /// Whether it responds, votes, and has a leader.
    pub fn is_healthy(&self) -> bool {
        !self.member.is_learner && self.status.as_ref().is_ok_and(|status| status.leader != 0)
    }

    pub fn is_leader(&self) -> bool {
        self.status.as_ref().is_ok_and(|status| status.leader == self.member.id)
    }
}

impl StoreClient {
    /// A client of this master's own member.
    pub fn local(machine: &Machine) -> Result<Self> {
        Self::at(machine, url(Ipv4Addr::LOCALHOST.into(), STORE_CLIENT_PORT))
    }

    pub fn at(machine: &Machine, url: String) -> Result<Self> {
        let file = |name: &str| machine.cert_dir().join(name);
        let (cert, key) = (Some(file("apiserver-etcd-client.crt")), Some(file("apiserver-etcd-client.key")));
        Self::connect(url, ClientTls { ca: file("etcd/ca.crt"), cert, key, alpn: vec![b"h2".to_vec()] })
    }

    fn connect(url: String, tls: ClientTls) -> Result<Self> {
        let endpoint = Endpoint::from_shared(url.clone())?.connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT);
        Ok(Self { channel: endpoint.connect_with_connector_lazy(TlsConnector::new(client_config(&tls)?)), url, tls })
    }

    /// A client of another member.
    pub fn of(&self, member: &Member) -> Result<Self> {
        let address =
            member.peer_ur_ls.first().and_then(|url| address_of(url)).context("a member has no peer address")?;
        Self::connect(url(address, STORE_CLIENT_PORT), self.tls.clone())
    }

    fn reply<T>(&self, response: Result<tonic::Response<T>, tonic::Status>) -> Result<T> {
        response
            .map(tonic::Response::into_inner)
            .map_err(|status| anyhow!("store at {}: {}", self.url, status.message()))
    }

    async fn range(&self, key: &str, range_end: Vec<u8>) -> Result<Vec<KeyValue>> {
        let request =
            RangeRequest { key: key.to_owned().into(), range_end: range_end.into(), ..RangeRequest::default() };
        Ok(self.reply(KvClient::new(self.channel.clone()).range(request).await)?.kvs)
    }

    pub async fn get(&self, key: &str) -> Result<Option<KeyValue>> {
        Ok(self.range(key, Vec::new()).await?.pop())
    }

    /// The JSON values below a prefix that ends in a slash, by the rest of their keys.
    pub async fn list<T: DeserializeOwned>(&self, prefix: &str) -> Result<BTreeMap<String, T>> {
        let entry = |pair: KeyValue| {
            let name = String::from_utf8_lossy(&pair.key[prefix.len()..]).into_owned();
            let value = serde_json::from_slice(&pair.value).with_context(|| format!("{prefix}{name} is corrupt"))?;
            Ok((name, value))
        };
        self.range(prefix, format!("{}0", prefix.trim_end_matches('/')).into()).await?.into_iter().map(entry).collect()
    }

    pub async fn put(&self, key: &str, value: Vec<u8>) -> Result<()> {
        self.reply(KvClient::new(self.channel.clone()).put(put(key, value, 0)).await).map(drop)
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

    pub async fn grant_lease(&self, ttl_seconds: i64) -> Result<i64> {
        let request = LeaseGrantRequest { ttl: ttl_seconds, id: 0 };
        Ok(self.reply(LeaseClient::new(self.channel.clone()).lease_grant(request).await)?.id)
    }

    /// The members by name, as this member knows them; it needs no quorum.
    pub async fn members(&self) -> Result<Vec<Member>> {
        let response = ClusterClient::new(self.channel.clone()).member_list(MemberListRequest::default()).await;
        let mut members = self.reply(response)?.members;
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(members)
    }

    /// Asks every member for its status.
    pub async fn member_states(&self) -> Result<Vec<MemberState>> {
        let state = async |member: Member| {
            let status = async {
                let client = self.of(&member)?;
                client.reply(MaintenanceClient::new(client.channel.clone()).status(StatusRequest {}).await)
            };
            MemberState { status: status.await, member }
        };
        Ok(futures::future::join_all(self.members().await?.into_iter().map(state)).await)
    }

    /// Adds a member, which the store keeps as a learner until it has caught up.
    pub async fn add_member(&self, peer_url: String) -> Result<Vec<Member>> {
        let request = MemberAddRequest { peer_ur_ls: vec![peer_url], is_learner: false };
        Ok(self.reply(ClusterClient::new(self.channel.clone()).member_add(request).await)?.members)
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

fn put(key: &str, value: Vec<u8>, lease: i64) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.into(), lease, ..PutRequest::default() }
}
