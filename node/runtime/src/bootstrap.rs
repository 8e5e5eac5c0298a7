//! How a node comes to its identity: the cluster's CA by its hash, then certificates by CertificateSigningRequest.

use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use futures::TryStreamExt as _;
use jiff::Timestamp;
use k8s_openapi::{
    ByteString,
    api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec},
};
use kube::api::{Api, ObjectMeta, PostParams, WatchEvent, WatchParams};
use tokio_util::sync::CancellationToken;
use xebec_api::typed::enums::CsrConditionType;
use xebec_machine::files::write_atomically;
use xebec_pki::{CertificateSummary, Identity, Issued, KeyAndRequest, read_certificates};

/// Pause between attempts to reach a master, or to get a certificate.
const RETRY: Duration = Duration::from_millis(500);
/// The pause after a request that an API server has refused, or an approver has denied, doubles up to this, as a kubelet's does.
/// Each denied request stays in the store for an hour.
const REFUSED_RETRY_MAX: Duration = Duration::from_secs(32);
/// Attempts between two lines of progress in the log.
const ATTEMPTS_PER_LINE: u32 = 20;
/// A fresh token may be unknown to a master whose cache lags; after this many rejections it counts as wrong.
const REFUSALS_MAX: u32 = 10;
/// Bound on one handshake with a master.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// How long a request may stay pending before another is made: long enough for a person to approve it (upstream's
/// `certificateWaitTimeout`).
const SIGNING_MAX: Duration = Duration::from_secs(15 * 60);
/// Longest time between two reads of a pending request, in case its watch has stalled.
const PENDING_POLL_MAX: Duration = Duration::from_secs(10);
/// Time between two checks of a certificate's age. The wall clock may have jumped meanwhile, as after a suspend.
const RENEWAL_CHECK: Duration = Duration::from_secs(15);
/// A certificate is renewed when less than this part of its life is left.
const RENEW_AT_REMAINING_PERCENT: i64 = 25;
/// A certificate with less than this left counts as expired at start.
const EXPIRED_MARGIN_SECONDS: i64 = 60;

/// Why a node has no identity (yet).
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// A file under the data directory.
    #[error("{path}: {source}")]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// Keys or certificates.
    #[error(transparent)]
    Pki(#[from] xebec_pki::Error),
    /// A master's CA does not match `--ca-cert-hash`.
    #[error("{server} presented no CA that matches --ca-cert-hash")]
    WrongAuthority {
        /// Its URL.
        server: String,
    },
    /// No master was reached.
    #[error("{server}: {reason}")]
    Unreachable {
        /// Its URL.
        server: String,
        /// What happened.
        reason: String,
    },
    /// The API server rejected.
    #[error("certificate signing request: {}", xebec_client::error_text::server_message(.0))]
    Api(#[from] kube::Error),
    /// The API server does not know our token, or no longer.
    #[error(
        "the API servers reject the bootstrap token; create a new one with `xebec token create` and restart {node} with it"
    )]
    Unauthorized {
        /// The node.
        node: String,
    },
    /// The request was denied or failed.
    #[error("certificate signing request {name} was not issued: {reason}")]
    Denied {
        /// Its name.
        name: String,
        /// Why.
        reason: String,
    },
}

/// Where a node keeps its certificates.
#[derive(Debug, Clone)]
pub struct Identities {
    dir: PathBuf,
}

impl Identities {
    /// Under `data_dir`; makes the directory.
    pub fn new(data_dir: &Path) -> Result<Self, BootstrapError> {
        let dir = data_dir.join("pki");
        fs::create_dir_all(&dir).map_err(|source| BootstrapError::File { path: dir.clone(), source })?;
        Ok(Self { dir })
    }

    /// The cluster's CA.
    pub fn ca(&self) -> PathBuf {
        self.dir.join("ca.crt")
    }

    /// Whether the CA's file holds a certificate. A power loss may have left it empty.
    pub fn has_ca(&self) -> bool {
        read_certificates(&self.ca()).is_ok_and(|chain| !chain.is_empty())
    }

    /// A certificate and its key, by stem: `kubelet-client` or `kubelet-server`.
    pub fn pair(&self, stem: &str) -> (PathBuf, PathBuf) {
        (self.dir.join(format!("{stem}.crt")), self.dir.join(format!("{stem}.key")))
    }

    /// Seconds for which the certificate is still good, if it is one of `common_name`.
    fn seconds_left(&self, stem: &str, common_name: &str) -> Option<i64> {
        let (certificate, key) = self.pair(stem);
        if !key.exists() {
            return None;
        }

        let chain = read_certificates(&certificate).ok()?;
        let identity = Identity::from_der(chain.first()?).ok()?;
        (identity.common_name == common_name).then(|| identity.not_after_unix_seconds - Timestamp::now().as_second())
    }

    /// Whether the certificate is missing, is in the last part of its validity period, or lacks one of the addresses.
    fn is_due(&self, csr: &CsrSpec, now: Timestamp) -> bool {
        let is_fresh = || {
            let chain = read_certificates(&self.pair(csr.stem).0).ok()?;
            let summary = CertificateSummary::from_der(chain.first()?).ok()?;
            let start = summary.not_before_unix_seconds;
            let end = summary.not_after_unix_seconds;
            let has_all = csr.addresses.iter().all(|address| summary.alternative_names.contains(&address.to_string()));
            Some(has_all && (end - now.as_second()) * 100 > (end - start) * RENEW_AT_REMAINING_PERCENT)
        };
        self.seconds_left(csr.stem, &csr.common_name()).is_none() || is_fresh() != Some(true)
    }

    /// Whether the certificate can be used.
    pub fn is_good(&self, stem: &str, common_name: &str) -> bool {
        self.seconds_left(stem, common_name).is_some_and(|left| left > EXPIRED_MARGIN_SECONDS)
    }
}

/// The content of a certificate request.
#[derive(Debug, Clone)]
pub struct CsrSpec {
    /// Where it is kept.
    pub stem: &'static str,
    /// The signer's name.
    pub signer: &'static str,
    /// What it is for, beside digital signatures.
    pub usage: &'static str,
    /// The node's name.
    pub node: String,
    /// Addresses it names; empty for a client certificate.
    pub addresses: Vec<IpAddr>,
}

impl CsrSpec {
    /// The node's certificate as a client.
    pub fn client(node: &str) -> Self {
        Self {
            stem: "kubelet-client",
            signer: "kubernetes.io/kube-apiserver-client-kubelet",
            usage: "client auth",
            node: node.to_owned(),
            addresses: Vec::new(),
        }
    }

    /// The kubelet's certificate as a server.
    pub fn serving(node: &str, address: IpAddr) -> Self {
        Self {
            stem: "kubelet-server",
            signer: "kubernetes.io/kubelet-serving",
            usage: "server auth",
            node: node.to_owned(),
            addresses: vec![address],
        }
    }

    /// The subject's common name.
    pub fn common_name(&self) -> String {
        format!("system:node:{}", self.node)
    }
}

/// Fetches the CA that has this hash from any of the masters; tries until `stop`.
pub async fn discover_ca(
    identities: &Identities,
    servers: &[String],
    hash: &str,
    stop: &CancellationToken,
) -> Result<(), BootstrapError> {
    let mut attempts = 0_u32;
    while !identities.has_ca() && !stop.is_cancelled() {
        for server in servers {
            match authority_of(server, hash).await {
                Ok(pem) => {
                    let path = identities.ca();
                    write_atomically(&path, pem.as_bytes(), 0o644)
                        .map_err(|source| BootstrapError::File { path, source })?;
                    tracing::info!(server, "cluster CA verified by its hash");
                    return Ok(());
                }
                Err(error @ BootstrapError::WrongAuthority { .. }) => return Err(error),
                Err(error) if attempts.is_multiple_of(ATTEMPTS_PER_LINE) => {
                    tracing::warn!(%error, "failed to reach a master; retrying");
                }
                Err(_) => {}
            }
        }

        attempts += 1;
        pause(RETRY, stop).await;
    }
    Ok(())
}

async fn pause(time: Duration, stop: &CancellationToken) {
    tokio::select! {
        () = stop.cancelled() => {}
        () = tokio::time::sleep(time) => {}
    }
}

/// The PEM of the certificate with this key hash in the chain that `server` shows.
async fn authority_of(server: &str, hash: &str) -> Result<String, BootstrapError> {
    let unreachable = |reason: String| BootstrapError::Unreachable { server: server.to_owned(), reason };
    let uri: http::Uri = server.parse().map_err(|error| unreachable(format!("{error}")))?;
    let host = uri.host().ok_or_else(|| unreachable("no host".into()))?.trim_matches(['[', ']']).to_owned();
    let port = uri.port_u16().unwrap_or(443);
    match tokio::time::timeout(HANDSHAKE_MAX, xebec_pki::discover_ca(&host, port, hash)).await {
        Ok(Ok(found)) => found.ok_or_else(|| BootstrapError::WrongAuthority { server: server.to_owned() }),
        Ok(Err(error)) => Err(unreachable(error.to_string())),
        Err(_) => Err(unreachable(format!("no response within {HANDSHAKE_MAX:?}"))),
    }
}

/// Gets a certificate and stores it; tries until `stop`, through masters that come and go.
///
/// # Errors
/// [`BootstrapError::Unauthorized`] if the API server keeps rejecting the credentials.
pub async fn obtain(
    identities: &Identities,
    client: &kube::Client,
    csr: &CsrSpec,
    stop: &CancellationToken,
) -> Result<(), BootstrapError> {
    let mut attempts = 0_u32;
    let mut unauthorized = 0_u32;
    let mut backoff = RETRY;
    while !stop.is_cancelled() {
        let Err(error) = request(identities, client, csr, stop).await else { break };
        csr.metrics().1.inc(&[]);

        let mut wait = RETRY;
        match &error {
            BootstrapError::Api(kube::Error::Api(status)) if status.code == 401 => {
                unauthorized += 1;
                if unauthorized > REFUSALS_MAX {
                    return Err(BootstrapError::Unauthorized { node: csr.node.clone() });
                }
            }
            // No master has answered, and a joining node should not wait once one does.
            BootstrapError::Api(kube::Error::Service(_) | kube::Error::HyperError(_)) => {
                if attempts.is_multiple_of(ATTEMPTS_PER_LINE) {
                    tracing::warn!(node = csr.node, signer = csr.signer, %error, "failed to obtain a certificate; retrying");
                }
                attempts += 1;
            }
            _ => {
                tracing::warn!(node = csr.node, signer = csr.signer, %error, "failed to obtain a certificate; retrying");
                wait = backoff;
                backoff = REFUSED_RETRY_MAX.min(backoff * 2);
            }
        }
        pause(wait, stop).await;
    }
    Ok(())
}

async fn request(
    identities: &Identities,
    client: &kube::Client,
    csr: &CsrSpec,
    stop: &CancellationToken,
) -> Result<(), BootstrapError> {
    let dns_names = if csr.addresses.is_empty() { Vec::new() } else { vec![csr.node.clone()] };
    let key = KeyAndRequest::generate(&csr.common_name(), Some("system:nodes"), &dns_names, &csr.addresses)?;

    let name = format!("node-csr-{}", uuid::Uuid::new_v4().simple());
    let api = Api::<CertificateSigningRequest>::all(client.clone());
    let object = CertificateSigningRequest {
        metadata: ObjectMeta { name: Some(name.clone()), ..Default::default() },
        spec: CertificateSigningRequestSpec {
            request: ByteString(key.request_pem.clone().into_bytes()),
            signer_name: csr.signer.to_owned(),
            usages: Some(vec!["digital signature".into(), csr.usage.into()]),
            ..Default::default()
        },
        status: None,
    };

    // A master on the same machine approves the request that it finds here.
    let path = identities.dir.join(format!("{}.csr.json", csr.stem));
    write_atomically(&path, serde_json::json!(object).to_string().as_bytes(), 0o644)
        .map_err(|source| BootstrapError::File { path: path.clone(), source })?;
    api.create(&PostParams::default(), &object).await?;

    let begun = tokio::time::Instant::now();
    let mut warned = false;
    while begun.elapsed() < SIGNING_MAX && !stop.is_cancelled() {
        if let Some(outcome) = outcome_of(api.get(&name).await?) {
            let certificate = outcome.map_err(|reason| BootstrapError::Denied { name, reason })?;
            let certificate_pem = String::from_utf8_lossy(&certificate.0).into_owned();
            let issued = Issued { certificate_pem, key_pem: key.key_pem };
            issued.write(&identities.dir, csr.stem)?;
            fs::remove_file(&path).map_err(|source| BootstrapError::File { path, source })?;
            tracing::info!(node = csr.node, signer = csr.signer, "certificate obtained");
            return Ok(());
        }

        let waited = begun.elapsed();
        if waited >= PENDING_POLL_MAX && !std::mem::replace(&mut warned, true) {
            tracing::warn!(node = csr.node, csr = name, "certificate signing request is still pending; see its events");
        }
        stop.run_until_cancelled(tokio::time::timeout(PENDING_POLL_MAX, until_decided(&api, &name, waited))).await;
    }

    if stop.is_cancelled() {
        return Ok(());
    }
    Err(BootstrapError::Denied { name, reason: format!("not signed within {SIGNING_MAX:?}") })
}

/// The certificate, or why the request was denied or has failed. `None` while it is pending.
fn outcome_of(request: CertificateSigningRequest) -> Option<Result<ByteString, String>> {
    let status = request.status?;
    let refused = status.conditions.into_iter().flatten().find(|found| {
        matches!(CsrConditionType::parse(&found.type_), Some(CsrConditionType::Denied | CsrConditionType::Failed))
    });

    match refused {
        Some(refused) => Some(Err(refused.message.unwrap_or(refused.type_))),
        None => status.certificate.filter(|bytes| !bytes.0.is_empty()).map(Ok),
    }
}

/// Returns when a request that has been pending for `waited` is worth reading again. It polls only if the watch fails: the polls of
/// many joining nodes would slow down the signer that they wait for.
async fn until_decided(api: &Api<CertificateSigningRequest>, name: &str, waited: Duration) {
    let params = WatchParams::default().fields(&format!("metadata.name={name}")).disable_bookmarks();
    if let Ok(events) = api.watch(&params, "0").await {
        let mut events = std::pin::pin!(events);
        while let Ok(Some(WatchEvent::Added(request) | WatchEvent::Modified(request))) = events.try_next().await {
            if outcome_of(request).is_some() {
                return;
            }
        }
    }

    tokio::time::sleep((waited / 20).max(RETRY)).await;
}

impl CsrSpec {
    /// The certificate's remaining validity, and its failed renewals.
    fn metrics(&self) -> (&'static xebec_metrics::Gauge, &'static xebec_metrics::Counter) {
        use crate::metrics::{
            CLIENT_CERTIFICATE_TTL, CLIENT_RENEWAL_ERRORS, SERVER_CERTIFICATE_TTL, SERVER_RENEWAL_ERRORS,
        };
        match self.addresses.is_empty() {
            true => (&CLIENT_CERTIFICATE_TTL, &CLIENT_RENEWAL_ERRORS),
            false => (&SERVER_CERTIFICATE_TTL, &SERVER_RENEWAL_ERRORS),
        }
    }
}

/// Renews a certificate until `stop`; its users reload the files.
pub async fn rotate(identities: Identities, client: kube::Client, csr: CsrSpec, stop: CancellationToken) {
    while !stop.is_cancelled() {
        if identities.is_due(&csr, Timestamp::now())
            && let Err(error) = obtain(&identities, &client, &csr, &stop).await
        {
            tracing::warn!(%error, "failed to renew a certificate; retrying");
        }
        csr.metrics().0.set(&[], identities.seconds_left(csr.stem, &csr.common_name()).unwrap_or(0) as f64);
        pause(RENEWAL_CHECK, &stop).await;
    }
}

#[cfg(test)]
mod tests {
    use xebec_pki::{Authority, CertificateRequest, Usage};

    use super::*;
    use crate::fake_api::FakeApi;

    #[tokio::test(start_paused = true)]
    async fn a_pending_request_is_read_again_only_when_it_is_decided_or_its_watch_ends() {
        let event = |status: &str| {
            let kind = r#""apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest""#;
            Ok(format!(r#"{{"type": "MODIFIED", "object": {{{kind}, "status": {status}}}}}"#) + "\n")
        };
        let issued = r#"{"certificate": "eA=="}"#;
        let denied = r#"{"conditions": [{"type": "Denied", "status": "True"}]}"#;

        for (last, delay) in [(issued, Duration::ZERO), (denied, Duration::ZERO), ("{}", RETRY)] {
            let (server, client) = FakeApi::start();
            let api = Api::all(client);
            let mut decided = std::pin::pin!(until_decided(&api, "request", Duration::ZERO));
            assert!(tokio::time::timeout(PENDING_POLL_MAX, &mut decided).await.is_err());

            let sent = tokio::time::Instant::now();
            server.lock().watches.remove(0).send(event(last)).unwrap();
            decided.await;
            assert_eq!(sent.elapsed(), delay, "{last}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_request_is_repeated_ever_more_slowly() {
        let dir = tempfile::tempdir().unwrap();
        let identities = Identities::new(dir.path()).unwrap();
        let (server, client) = FakeApi::start();
        server.lock().forbids_all = true;

        let csr = CsrSpec::client("n1");
        let stop = CancellationToken::new();
        tokio::time::timeout(Duration::from_secs(120), obtain(&identities, &client, &csr, &stop)).await.unwrap_err();
        assert_eq!(server.lock().writes.len(), 9);
    }

    #[test]
    fn a_certificate_is_renewed_by_its_own_dates_and_for_a_new_address() {
        let dir = tempfile::tempdir().unwrap();
        let identities = Identities::new(dir.path()).unwrap();
        let csr = CsrSpec::serving("n", [192, 0, 2, 1].into());
        let day = |days: u64| Duration::from_hours(24 * days);
        let request = CertificateRequest {
            common_name: csr.common_name(),
            organization: None,
            dns_names: Vec::new(),
            addresses: csr.addresses.clone(),
            usages: vec![Usage::Server],
            validity: day(100),
        };
        let now = Timestamp::now();
        assert!(identities.is_due(&csr, now));
        Authority::create("ca").unwrap().issue(&request).unwrap().write(&identities.dir, csr.stem).unwrap();
        assert_eq!([0, 70, 80].map(|days| identities.is_due(&csr, now + day(days))), [false, false, true]);
        assert!(identities.is_due(&CsrSpec::serving("n", [192, 0, 2, 2].into()), now));
    }

    #[test]
    fn a_ca_file_without_a_certificate_counts_as_missing() {
        let dir = tempfile::tempdir().unwrap();
        let identities = Identities::new(dir.path()).unwrap();
        for content in ["", "\0\0\0", "-----BEGIN CERTIFICATE-----\nMIIB"] {
            fs::write(identities.ca(), content).unwrap();
            assert!(!identities.has_ca(), "{content:?}");
        }
    }
}
