//! The `kubernetes` Service and the endpoints behind it: the masters that are alive.
//!
//! Each master holds a key under `masterleases/` on a lease of a few seconds, as upstream's lease reconciler does (kubernetes
//! `pkg/controlplane/reconcilers/lease.go`). After each renewal it reconciles the Endpoints and the EndpointSlice with the
//! remaining keys, so that a failed master is removed, and reads the cluster's Kubernetes version. A master that
//! [lacks a watch cache](super::cache_report) of another is left out too.

use super::cache_report::CacheReport;
use super::controller_rights;
use crate::authn::Authenticator;
use crate::cluster_version::ClusterVersion;
use crate::flags::EndpointReconciler;
use crate::journal::Journal;
use crate::objects::Objects;
use crate::storage::{Pipeline, ensure, reconcile};
use crate::store::{Compare, Outcome, StoreError, Txn, prefix_end};
use ipnet::IpNet;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use xebec_api::{GroupVersionKind, NEWEST_RELEASE_ANNOTATION, Release, Status, codec, known_masters, meta};
use xebec_apiserver_core::cluster_version::Master;

/// Time to live of a master's key, in seconds. It allows for two late or lost renewals.
const LEASE_SECONDS: i64 = 10;
/// Interval of renewals.
const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// Renewals after which the objects are reconciled even if the set of masters is unchanged.
const REPAIR_ROUNDS: u32 = 5;
/// Masters read at once.
const MASTERS_MAX: i64 = 100;
const LEASES: &str = "masterleases/";
/// On a master's key: its release. Masters of 0.3 and older have none.
const RELEASE_ANNOTATION: &str = "xebec.io/release";
/// On a master's key: its `--emulated-version`.
const EMULATED_ANNOTATION: &str = "xebec.io/emulated-version";
/// On the key of a master that keeps a journal: the port at which it serves the blocks.
const JOURNAL_PORT_ANNOTATION: &str = "xebec.io/journal-port";

/// The masters whose keys exist.
#[derive(Debug)]
struct Masters {
    /// Without those that are unready for a watch cache.
    addresses: BTreeSet<IpAddr>,
    has_older_release: bool,
    /// Of all but this one.
    cache_reports: Vec<CacheReport>,
    /// The others that keep a journal.
    journal_peers: Vec<SocketAddr>,
}

/// This master's key.
struct Registration {
    lease: i64,
    cache_report: CacheReport,
}

/// The task that keeps this master's key and the endpoints.
pub struct MasterEndpoints {
    pub pipeline: Arc<Pipeline>,
    pub cluster_version: Arc<ClusterVersion>,
    /// Its revoked certificates are read again with each renewal.
    pub authenticator: Arc<Authenticator>,
    /// This master's advertised address.
    pub address: SocketAddr,
    pub reconciler: EndpointReconciler,
    /// Set while another master has filled a watch cache that this one cannot.
    pub has_better_peer: Arc<AtomicBool>,
    /// It is told of the other masters with each renewal.
    pub journal: Option<Arc<Journal>>,
}

impl MasterEndpoints {
    /// Keeps this master among the endpoints until the server is `draining`, and the endpoints in line with the masters.
    pub async fn run(self, draining: CancellationToken) {
        let mut registration = None;
        let mut published: Option<BTreeSet<IpAddr>> = None;
        let (older_releases, seen) = watch::channel(None);
        let _lender =
            AbortOnDropHandle::new(tokio::spawn(controller_rights::lend_while(Arc::clone(&self.pipeline), seen)));
        let mut rounds = 0u32;
        let mut ticks = crate::ticks::interval(RENEW_INTERVAL);

        loop {
            tokio::select! {
                () = draining.cancelled() => break,
                () = std::future::ready(()), if rounds == 0 => {}
                _ = ticks.tick() => {}
            }

            rounds += 1;
            if rounds.is_multiple_of(REPAIR_ROUNDS) {
                // A client may have deleted or changed them.
                published = None;
            }

            match self.step(&mut registration, published.as_ref()).await {
                Ok(Masters { addresses, has_older_release, .. }) => {
                    published = Some(addresses);
                    older_releases.send_replace(Some(has_older_release));
                }
                Err(status) => {
                    published = None;
                    tracing::warn!(
                        code = status.code,
                        message = status.message,
                        "failed to reconcile the kubernetes Service's endpoints"
                    );
                }
            }
        }

        if let Some(Registration { lease, .. }) = registration
            && let Err(error) = self.pipeline.objects.store.lease_revoke(lease).await
        {
            tracing::debug!(%error, "failed to revoke the master lease; it will expire");
        }
    }

    async fn step(
        &self,
        registration: &mut Option<Registration>,
        published: Option<&BTreeSet<IpAddr>>,
    ) -> Result<Masters, Status> {
        let objects = &self.pipeline.objects;
        let renewed = match registration {
            Some(own) => objects.store.lease_renew(own.lease, objects.store.timeouts.silence()).await?,
            None => false,
        };
        if !renewed {
            *registration = Some(self.register().await?);
        }

        let (masters, (), ()) = tokio::try_join!(
            async { Ok(masters(objects, self.address.ip()).await?) },
            self.cluster_version.refresh(),
            self.authenticator.revocations.refresh(objects),
        )?;
        if let Some(journal) = &self.journal {
            journal.set_peers(&masters.journal_peers);
        }
        if let Some(own) = registration {
            self.compare_caches(own, &masters.cache_reports).await;
        }

        if published != Some(&masters.addresses) {
            self.publish(&masters.addresses).await?;
            tracing::debug!(?masters, "published the kubernetes Service's endpoints");
        }
        Ok(masters)
    }

    async fn compare_caches(&self, own: &mut Registration, others: &[CacheReport]) {
        let report = CacheReport::of_server(&self.pipeline.objects, others);
        self.has_better_peer.store(others.iter().any(|other| report.is_worse_than(other)), Ordering::Relaxed);

        if report != own.cache_report {
            match self.write_key(own.lease, &report).await {
                Ok(()) => own.cache_report = report,
                Err(error) => tracing::warn!(%error, "failed to tell the other masters of the watch caches; retrying"),
            }
        }
    }

    /// Writes this master's key on a new lease.
    async fn register(&self) -> Result<Registration, StoreError> {
        let lease = self.pipeline.objects.store.lease_grant(LEASE_SECONDS).await?.id;
        let cache_report = CacheReport::default();
        self.write_key(lease, &cache_report).await?;
        Ok(Registration { lease, cache_report })
    }

    async fn write_key(&self, lease: i64, cache_report: &CacheReport) -> Result<(), StoreError> {
        let objects = &self.pipeline.objects;
        let address = self.address.ip().to_string();
        let key = objects.path(&format!("{LEASES}{address}"));
        let gvk = GroupVersionKind::new("", "v1", "Endpoints");
        let mut object = json!({"subsets": [{"addresses": [{"ip": address}]}]});
        meta::set_annotation(&mut object, RELEASE_ANNOTATION, env!("CARGO_PKG_VERSION"));
        meta::set_annotation(&mut object, NEWEST_RELEASE_ANNOTATION, &Release::NEWEST.to_string());
        if let Some(emulated) = self.cluster_version.flags.emulated_version {
            meta::set_annotation(&mut object, EMULATED_ANNOTATION, &emulated.to_string());
        }
        if self.journal.is_some() {
            meta::set_annotation(&mut object, JOURNAL_PORT_ANNOTATION, &self.address.port().to_string());
        }
        cache_report.write(&mut object);
        let value = codec::encode_envelope(&gvk, &object).map_err(|error| StoreError::Refused(error.to_string()))?;

        let (found, _) = objects.store.get(&key).await?;
        let txn = Txn {
            checks: vec![Compare::Unchanged { key: key.clone(), mod_revision: found.map_or(0, |kv| kv.mod_revision) }],
            puts: vec![(key, value.into())],
            lease,
            ..Txn::default()
        };
        match objects.store.commit(&txn).await? {
            Outcome::Committed(_) => Ok(()),
            Outcome::Failed(_) => Err(StoreError::Unavailable("another process uses this master's address".into())),
        }
    }

    async fn publish(&self, masters: &BTreeSet<IpAddr>) -> Result<(), Status> {
        ensure_service(&self.pipeline, self.address.port()).await?;

        // An endpoint cannot be a loopback address, which the masters of a hollow cluster have.
        let masters: Vec<IpAddr> = masters.iter().copied().filter(|ip| !ip.is_loopback()).collect();
        if masters.is_empty() || self.reconciler == EndpointReconciler::None {
            return Ok(());
        }

        let port = self.address.port();
        let addresses: Vec<Value> = masters.iter().map(|ip| json!({"ip": ip.to_string()})).collect();
        let subsets = json!([{"addresses": addresses, "ports": [{"name": "https", "port": port, "protocol": "TCP"}]}]);
        let labels = json!({"endpointslice.kubernetes.io/skip-mirror": "true"});
        let mut endpoints =
            json!({"metadata": {"name": "kubernetes", "namespace": "default", "labels": labels}, "subsets": subsets});
        record_known_masters(&mut endpoints, &masters);
        reconcile(&self.pipeline, "", "endpoints", &endpoints, |stored| {
            let mut new = stored.clone();
            new["subsets"] = subsets.clone();
            record_known_masters(&mut new, &masters);
            meta::set_label(&mut new, "endpointslice.kubernetes.io/skip-mirror", "true");
            Some(new)
        })
        .await?;

        let ready = |ip: &IpAddr| json!({"addresses": [ip.to_string()], "conditions": {"ready": true}});
        let slices: Vec<Value> = masters.iter().map(ready).collect();
        let family = if self.address.is_ipv4() { "IPv4" } else { "IPv6" };
        let slice = json!({
            "metadata": {"name": "kubernetes", "namespace": "default", "labels": {"kubernetes.io/service-name": "kubernetes"}},
            "addressType": family, "endpoints": slices, "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
        });
        reconcile(&self.pipeline, "discovery.k8s.io", "endpointslices", &slice, |stored| {
            let mut new = stored.clone();
            new["endpoints"] = json!(slices);
            new["ports"] = slice["ports"].clone();
            Some(new)
        })
        .await
    }
}

/// Each master's address, and the value of its key; null if that cannot be decoded.
async fn leases(objects: &Objects) -> Result<Vec<(String, Value)>, StoreError> {
    let prefix = objects.path(LEASES);
    let page = objects.store.list(prefix.as_bytes(), &prefix_end(prefix.as_bytes()), MASTERS_MAX, 0).await?;

    let address = |key: &[u8]| String::from_utf8_lossy(&key[prefix.len()..]).into_owned();
    Ok(page.kvs.iter().map(|kv| (address(&kv.key), codec::decode_any(&kv.value).unwrap_or_default())).collect())
}

async fn masters(objects: &Objects, own: IpAddr) -> Result<Masters, StoreError> {
    let leases = leases(objects).await?;
    let reports: Vec<(IpAddr, CacheReport)> =
        leases.iter().filter_map(|(address, lease)| Some((address.parse().ok()?, CacheReport::read(lease)))).collect();

    let is_ready = |report: &CacheReport| !reports.iter().any(|(_, other)| report.is_worse_than(other));
    let of_others = reports.iter().filter(|(address, _)| *address != own);
    let journals = leases.iter().filter_map(|(address, lease)| journal_address(address, lease));
    Ok(Masters {
        addresses: reports.iter().filter(|(_, report)| is_ready(report)).map(|(address, _)| *address).collect(),
        has_older_release: leases.iter().any(|(_, lease)| meta::annotation(lease, RELEASE_ANNOTATION).is_none()),
        cache_reports: of_others.map(|(_, report)| report.clone()).collect(),
        journal_peers: journals.filter(|address| address.ip() != own).collect(),
    })
}

fn journal_address(address: &str, lease: &Value) -> Option<SocketAddr> {
    let port = meta::annotation(lease, JOURNAL_PORT_ANNOTATION)?.parse().ok()?;
    Some(SocketAddr::new(address.parse().ok()?, port))
}

/// The Kubernetes versions that the running masters can serve.
pub async fn live_masters(objects: &Objects) -> Result<Vec<Master>, StoreError> {
    let master = |(address, lease): (String, Value)| Master {
        address,
        newest: meta::annotation(&lease, NEWEST_RELEASE_ANNOTATION).map(str::to_owned),
        emulated: meta::annotation(&lease, EMULATED_ANNOTATION).map(str::to_owned),
    };
    Ok(leases(objects).await?.into_iter().map(master).collect())
}

pub(super) async fn ensure_service(pipeline: &Pipeline, port: u16) -> Result<(), Status> {
    ensure(pipeline, "", "services", &service(&pipeline.allocator.ranges, port)?).await
}

fn record_known_masters(endpoints: &mut Value, masters: &[IpAddr]) {
    let path = ["metadata", "annotations", known_masters::ANNOTATION];
    let known = known_masters::extended(meta::str_at(endpoints, &path), masters);
    meta::set(endpoints, &path, known.into());
}

/// `default/kubernetes` has the first address of the range.
fn service(ranges: &[IpNet], port: u16) -> Result<Value, Status> {
    let first = ranges.first().and_then(|range| range.hosts().find(|ip| *ip != range.network()));
    let ip = first.ok_or_else(|| Status::internal_error("the range of ClusterIPs is empty"))?.to_string();
    Ok(json!({
        "metadata": {"name": "kubernetes", "namespace": "default", "labels": {"component": "apiserver", "provider": "kubernetes"}},
        "spec": {"type": "ClusterIP", "clusterIP": ip, "clusterIPs": [ip], "sessionAffinity": "None",
            "ports": [{"name": "https", "port": 443, "protocol": "TCP", "targetPort": port}]},
    }))
}
