//! `GET /xebec.io/v1/controlplane`: the store's members, the leaders of the elections, and this server's certificates
//! (docs/dashboard.md). Every read is serializable, so that there is a response without a quorum too.

use crate::flags::Flags;
use crate::http::{Reply, json_reply};
use crate::store::{Store, StoreConfig, Timeouts, prefix_end};
use futures::future::join_all;
use http::StatusCode;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;
use tonic::transport::Channel;
use xebec_api::Status;
use xebec_pki::CertificateSummary;
use xebec_proto::Latencies;
use xebec_proto::etcdserverpb::cluster_client::ClusterClient;
use xebec_proto::etcdserverpb::kv_client::KvClient;
use xebec_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use xebec_proto::etcdserverpb::{Member, MemberListRequest, RangeRequest, StatusRequest, StatusResponse};
use xebec_proto::mvccpb::KeyValue;

/// The path, as RBAC's `nonResourceURLs` name it.
pub const PATH: &str = "/xebec.io/v1/controlplane";
/// Followed by an election's name and a lease: the candidates.
const CANDIDATES_PREFIX: &str = "/xebec.io/leadership/";
/// Followed by a master's name: what an installed master reports of itself (ADR 50).
const REPORTS_PREFIX: &str = "/xebec/masters/";
/// The one key with this prefix has what installed masters have last found to need attention (ADR 195).
const HEALTH_PREFIX: &str = "/xebec/health";
/// The share of the tolerated silence after which a member counts as not responding; small, since the whole response waits.
const STATUS_TIMEOUT_PART: u32 = 3;
/// Keys read below one prefix.
const KEYS_MAX: i64 = 1000;

/// The source of the control plane's status.
pub struct ControlPlane {
    store: StoreConfig,
    /// A connection for each member's client URL.
    channels: Mutex<HashMap<String, Channel>>,
    /// What each certificate file is for.
    certificates: Vec<(&'static str, PathBuf)>,
}

impl ControlPlane {
    /// Opens no connection yet.
    pub fn new(flags: &Flags) -> Self {
        let certificates = [
            ("API server", Some(&flags.tls_cert_file)),
            ("Cluster CA", Some(&flags.client_ca_file)),
            ("Kubelet client", flags.kubelet_client_certificate.as_ref()),
            ("Store client", flags.etcd_certfile.as_ref()),
            ("Store CA", flags.etcd_cafile.as_ref()),
        ];
        Self {
            store: StoreConfig {
                servers: flags.etcd_servers.clone(),
                ca: flags.etcd_cafile.clone(),
                cert: flags.etcd_certfile.clone(),
                key: flags.etcd_keyfile.clone(),
                identity: String::new(),
            },
            channels: Mutex::default(),
            certificates: certificates.into_iter().filter_map(|(name, file)| Some((name, file?.clone()))).collect(),
        }
    }

    /// The status, by the first of `--etcd-servers` that responds.
    pub async fn serve(&self, timeouts: &Timeouts) -> Result<Reply, Status> {
        let mut failure = String::new();
        for server in &self.store.servers {
            match self.status_by(server, timeouts).await {
                Ok(status) => return Ok(json_reply(StatusCode::OK, &status)),
                Err(error) => failure = error,
            }
        }
        Err(Status::service_unavailable(format!("failed to list the store's members: {failure}")))
    }

    async fn status_by(&self, server: &str, timeouts: &Timeouts) -> Result<Value, String> {
        let channel = self.channel(server)?;
        let mut cluster = ClusterClient::new(channel.clone());
        let (list, candidates, reports, health) = tokio::try_join!(
            within(timeouts.attempt(), cluster.member_list(MemberListRequest { linearizable: false })),
            keys_below(&channel, CANDIDATES_PREFIX, timeouts),
            keys_below(&channel, REPORTS_PREFIX, timeouts),
            keys_below(&channel, HEALTH_PREFIX, timeouts),
        )?;
        let list = list.into_inner();

        let is_member = |url: &String| list.members.iter().any(|member| member.client_ur_ls.contains(url));
        self.channels.lock().retain(|url, _| is_member(url) || self.store.servers.contains(url));

        let members = join_all(list.members.iter().map(|member| self.member(member, &reports, timeouts))).await;
        Ok(json!({
            "servedBy": id(list.header.map_or(0, |header| header.member_id)),
            "members": members,
            "leaders": leaders(candidates),
            "health": health.first().and_then(|record| serde_json::from_slice::<Value>(&record.value).ok()),
            "certificates": self.certificates.iter().map(|(name, file)| certificate(name, file)).collect::<Vec<_>>(),
        }))
    }

    async fn member(&self, member: &Member, reports: &[KeyValue], timeouts: &Timeouts) -> Value {
        let url = member.client_ur_ls.first();
        let mut entry = json!({"id": id(member.id), "name": member.name, "url": url, "isLearner": member.is_learner});

        let status = async {
            let channel = self.channel(url.ok_or("the member has not started yet")?)?;
            within(timeouts.silence() / STATUS_TIMEOUT_PART, MaintenanceClient::new(channel).status(StatusRequest {}))
                .await
        };
        match status.await {
            Ok(status) => entry["raft"] = raft(&status),
            Err(error) => entry["error"] = error.into(),
        }

        let key = format!("{REPORTS_PREFIX}{}", member.name);
        let report = reports.iter().find(|report| report.key == key.as_bytes());
        if let Some(report) = report.and_then(|report| serde_json::from_slice::<Value>(&report.value).ok()) {
            entry["report"] = report;
        }
        entry
    }

    fn channel(&self, url: &str) -> Result<Channel, String> {
        if let Some(channel) = self.channels.lock().get(url) {
            return Ok(channel.clone());
        }

        let config = StoreConfig { servers: vec![url.to_owned()], ..self.store.clone() };
        let (_, channel) = Store::new(&config).map_err(|error| error.to_string())?.channel();
        self.channels.lock().insert(url.to_owned(), channel.clone());
        Ok(channel)
    }
}

async fn keys_below(channel: &Channel, prefix: &'static str, timeouts: &Timeouts) -> Result<Vec<KeyValue>, String> {
    let request = RangeRequest {
        key: prefix.into(),
        range_end: prefix_end(prefix.as_bytes()).into(),
        limit: KEYS_MAX,
        serializable: true,
        ..RangeRequest::default()
    };
    Ok(within(timeouts.attempt(), KvClient::new(channel.clone()).range(request)).await?.into_inner().kvs)
}

async fn within<T>(
    limit: Duration,
    rpc: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<tonic::Response<T>, String> {
    let response = tokio::time::timeout(limit, rpc).await.map_err(|_| format!("no response within {limit:?}"))?;
    response.map_err(|status| {
        // A transport error's own text is only "transport error".
        let causes = std::iter::successors(std::error::Error::source(&status), |cause| cause.source());
        causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string)
    })
}

/// In hex, as etcdctl prints it: a JSON number would lose digits in JavaScript.
fn id(member: u64) -> String {
    format!("{member:x}")
}

fn raft(response: &tonic::Response<StatusResponse>) -> Value {
    let status = response.get_ref();
    let mut raft = json!({
        "leader": (status.leader != 0).then(|| id(status.leader)),
        "term": status.raft_term,
        "committedIndex": status.raft_index,
        "appliedIndex": status.raft_applied_index,
        "sizeBytes": status.db_size,
        "quotaBytes": status.db_size_quota,
        "alarms": status.errors,
    });

    if let Some(latencies) = Latencies::read(response.metadata()) {
        let round_trips = latencies.round_trips.iter().map(|(member, time)| (id(*member), json!(time.as_millis())));
        raft["electionTimeoutMillis"] = json!(latencies.election_timeout.as_millis());
        raft["syncMillis"] = json!(latencies.sync.as_millis());
        raft["roundTripMillis"] = round_trips.collect();
    }
    raft
}

/// The identity of each election's oldest candidate.
fn leaders(mut candidates: Vec<KeyValue>) -> Map<String, Value> {
    candidates.sort_by_key(|candidate| candidate.create_revision);
    let mut leaders = Map::new();
    for candidate in candidates {
        let key = String::from_utf8_lossy(&candidate.key);
        let value = String::from_utf8_lossy(&candidate.value);
        if let Some((election, _lease)) = key.strip_prefix(CANDIDATES_PREFIX).and_then(|rest| rest.split_once('/')) {
            leaders.entry(election).or_insert_with(|| value.lines().next().into());
        }
    }
    leaders
}

/// Read at every request, since the file is replaced when it is renewed. Of a bundle, the certificate that expires first.
fn certificate(name: &str, file: &std::path::Path) -> Value {
    let summaries = xebec_pki::read_certificates(file)
        .and_then(|bundle| bundle.iter().map(|der| CertificateSummary::from_der(der)).collect::<Result<Vec<_>, _>>());
    let first = summaries.ok().and_then(|all| all.into_iter().min_by_key(|summary| summary.not_after_unix_seconds));
    let expires = first.as_ref().and_then(|first| jiff::Timestamp::from_second(first.not_after_unix_seconds).ok());
    json!({"name": name, "subject": first.map(|first| first.subject), "expires": expires})
}
