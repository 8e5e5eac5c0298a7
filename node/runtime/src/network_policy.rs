//! Keeps the NetworkPolicy rules of this node's pods. The rules stay when the agent ends.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::{Api, ListParams};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use xebec_api::typed::network_policy::{KEY, NAMESPACE, Policy, addresses};
use xebec_client::{Cache, ObjectKey};
use xebec_node_core::{
    network_policy::{CHAIN, Rendered, TABLE, render},
    pod,
};

use crate::nftables::{self, Table};

/// Shortest time between two transactions.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// Time that the start of a container waits for its pod's rules before it is put off.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Time between two requests to an API server that has no resolved policies for nodes, and to one that does not respond.
const FORBIDDEN_RETRY: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(1);

/// Enforces NetworkPolicies on this node's pods.
#[derive(Debug, Default)]
pub struct Enforcer {
    /// By the pod's UID, until its status has them: the addresses of a new sandbox, and the change that added them.
    starting: Mutex<HashMap<String, (Vec<IpAddr>, u64)>>,
    /// Counts changes.
    changes: watch::Sender<u64>,
    /// The last change that the rules have.
    applied: watch::Sender<u64>,
}

impl Enforcer {
    fn change(&self) -> u64 {
        self.changes.send_modify(|count| *count += 1);
        *self.changes.borrow()
    }

    /// Waits until the rules have a pod's addresses, so that its containers never run without them; `false` if they do not yet.
    pub(crate) async fn covers(&self, uid: &str, ips: &[String]) -> bool {
        let ips: Vec<IpAddr> = ips.iter().filter_map(|ip| ip.parse().ok()).collect();
        let change = {
            let mut starting = self.starting.lock();
            match starting.get(uid).filter(|(known, _)| *known == ips) {
                Some((_, change)) => *change,
                None => starting.entry(uid.to_owned()).insert_entry((ips, self.change())).get().1,
            }
        };
        tokio::time::timeout(WAIT_MAX, self.applied.subscribe().wait_for(|applied| *applied >= change)).await.is_ok()
    }

    pub(crate) fn forget(&self, uid: &str) {
        self.starting.lock().remove(uid);
    }

    /// `pods` are this node's.
    pub(crate) async fn run(self: Arc<Self>, client: kube::Client, pods: Cache<Pod>) {
        // The cache of policies ends with this run.
        let stop = CancellationToken::new();
        let _stop_on_drop = stop.clone().drop_guard();
        let api = Api::<ConfigMap>::namespaced(client, NAMESPACE);
        self.until_served(&api).await;
        let (sources, policies) =
            (Cache::builder(api).start(stop), Arc::new(Mutex::new(BTreeMap::<ObjectKey, Arc<Policy>>::new())));
        let (enforcer, parsed) = (self.clone(), policies.clone());
        sources.on_change(move |change| {
            let text = change.new.as_ref().and_then(|source| source.data.as_ref()?.get(KEY));
            match text.map(|text| serde_json::from_str(text)) {
                Some(Ok(policy)) => drop(parsed.lock().insert(change.key.clone(), Arc::new(policy))),
                Some(Err(error)) => tracing::error!(name = change.key.name, %error, "invalid resolved NetworkPolicy; keeping its last rules"),
                None => drop(parsed.lock().remove(&change.key)),
            }
            enforcer.change();
        });
        let enforcer = self.clone();
        pods.on_change(move |_| {
            enforcer.change();
        });
        tokio::join!(sources.synced(), pods.synced());
        let (mut table, mut changes) = (Table::new(["inet", TABLE, CHAIN]), self.changes.subscribe());
        let mut checks = tokio::time::interval(nftables::CHECK_INTERVAL);
        checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut truncated = BTreeSet::new();
        loop {
            let change = *changes.borrow_and_update();
            let current: Vec<Arc<Policy>> = policies.lock().values().cloned().collect();
            let rendered = self.rules(&current, &pods.list());
            for namespace in rendered.truncated.difference(&truncated) {
                tracing::warn!(namespace, "NetworkPolicies exceed the limit of a namespace; some rules allow nothing");
            }
            truncated = rendered.truncated;
            match table.set(rendered.transaction).await {
                Ok(()) => drop(self.applied.send_replace(change)),
                Err(error) => tracing::error!(%error, "failed to apply NetworkPolicy rules; retrying"),
            }
            tokio::time::sleep(PAUSE_MIN).await;
            tokio::select! {
                _ = changes.changed() => {}
                _ = checks.tick() => table.check().await,
            }
        }
    }

    fn rules(&self, policies: &[Arc<Policy>], pods: &[Arc<Pod>]) -> Rendered {
        let starting = self.starting.lock();
        let with_addresses = pods
            .iter()
            .filter(|pod| !pod::has_ended(pod))
            .map(|pod| (&**pod, starting.get(pod::uid(pod)).map_or_else(|| addresses(pod), |(ips, _)| ips.clone())));
        render(&policies.iter().map(AsRef::as_ref).collect::<Vec<_>>(), &with_addresses.collect::<Vec<_>>())
    }

    /// Another control plane than Xebec's resolves no policies; pods start without rules there.
    async fn until_served(&self, api: &Api<ConfigMap>) {
        let mut has_warned = false;
        loop {
            match api.list_metadata(&ListParams::default().limit(1)).await {
                Ok(_) => {
                    self.applied.send_replace(0);
                    return;
                }
                Err(kube::Error::Api(status)) if status.code == 403 => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(
                            "NetworkPolicies are not enforced: the control plane does not resolve them for nodes"
                        );
                    }
                    self.applied.send_replace(u64::MAX);
                    tokio::time::sleep(FORBIDDEN_RETRY).await;
                }
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        }
    }
}
