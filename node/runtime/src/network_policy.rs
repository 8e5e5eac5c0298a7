//! Keeps the NetworkPolicy rules of this node's pods. The rules stay when the agent ends.

mod events;
mod rules;
mod sandboxes;

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference, Pod};
use kube::api::{Api, ListParams};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use xebec_api::typed::network_policy::{KEY, NAMESPACE, Policy};
use xebec_client::{Cache, LastFailure, ObjectKey, Recorder};
use xebec_node_core::policy_subjects::{Addresses, Subjects};

use self::{events::Reported, rules::Rules, sandboxes::Sandboxes};
use crate::{network_checkpoint::Checkpoint, nftables, runtime::Runtime};

/// Shortest time between two transactions.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// Time that the start of a container waits for its pod's rules before it is put off.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Time between two requests to an API server that has no resolved policies for nodes, and to one that does not respond.
const FORBIDDEN_RETRY: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(1);

type Policies = Arc<Mutex<BTreeMap<ObjectKey, Resolved>>>;

/// What one ConfigMap has.
struct Resolved {
    policy: Arc<Policy>,
    /// The NetworkPolicy.
    source: Option<ObjectReference>,
}

/// What the rules are made from.
#[derive(Clone)]
pub(crate) struct Sources {
    pub(crate) client: kube::Client,
    /// This node's.
    pub(crate) pods: Cache<Pod>,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) recorder: Option<Recorder>,
}

/// Enforces NetworkPolicies on this node's pods.
#[derive(Debug, Default)]
pub struct Enforcer {
    /// By the pod's UID: the addresses of its sandbox, and the change for which its containers wait.
    starting: Mutex<HashMap<String, (Vec<IpAddr>, u64)>>,
    /// Counts changes.
    changes: watch::Sender<u64>,
    /// Whether the runtime's sandboxes are as last listed. Policies change far more often than a node's own pods.
    are_sandboxes_known: AtomicBool,
    applied: watch::Sender<Applied>,
    /// Of the list of policies, and then of their watch.
    watch_failure: Mutex<LastFailure>,
    apply_failure: LastFailure,
}

/// What the kernel's rules have.
#[derive(Debug, Default)]
struct Applied {
    change: u64,
    /// `None` if there is no policy.
    pods: Option<Addresses>,
}

impl Applied {
    fn covers(&self, uid: &str, ips: &[IpAddr]) -> bool {
        let Some(pods) = &self.pods else { return true };
        pods.get(uid).is_some_and(|known| ips.iter().all(|ip| known.contains(ip)))
    }
}

impl Enforcer {
    /// Why the kernel's rules may lack a change of a policy.
    pub(crate) fn failure(&self) -> Option<String> {
        self.apply_failure.get().or_else(|| self.watch_failure.lock().get())
    }

    fn change(&self) -> u64 {
        self.changes.send_modify(|count| *count += 1);
        *self.changes.borrow()
    }

    fn change_of_pod(&self) -> u64 {
        self.are_sandboxes_known.store(false, Ordering::SeqCst);
        self.change()
    }

    /// Waits until the rules have a pod's addresses, so that its containers never run without them; `false` if they do not yet.
    pub(crate) async fn covers(&self, uid: &str, ips: &[String]) -> bool {
        let ips: Vec<IpAddr> = ips.iter().filter_map(|ip| ip.parse().ok()).collect();
        let change = {
            let mut starting = self.starting.lock();
            match starting.get(uid).filter(|(known, _)| *known == ips) {
                Some((_, change)) => *change,
                None => starting.entry(uid.to_owned()).insert_entry((ips.clone(), self.change_of_pod())).get().1,
            }
        };

        let is_covered = |applied: &Applied| applied.change >= change && applied.covers(uid, &ips);
        tokio::time::timeout(WAIT_MAX, self.applied.subscribe().wait_for(is_covered)).await.is_ok()
    }

    /// Deletes the flows that a new sandbox's addresses have from their previous pods: the rules accept what conntrack knows.
    pub(crate) async fn delete_inherited_flows(&self, ips: &[String]) {
        if self.applied.borrow().pods.is_none() {
            return;
        }
        for address in ips.iter().filter_map(|ip| ip.parse().ok()) {
            if let Err(error) = crate::conntrack::delete_of_address(address).await {
                tracing::warn!(%address, %error, "failed to delete the conntrack entries of an address's previous pod");
            }
        }
    }

    pub(crate) fn forget(&self, uid: &str) {
        self.starting.lock().remove(uid);
        self.change_of_pod();
    }

    pub(crate) async fn run(self: Arc<Self>, sources: Sources, checkpoint: Checkpoint, dns_addresses: Vec<IpAddr>) {
        // The cache of policies ends with this run.
        let stop = CancellationToken::new();
        let _stop_on_drop = stop.clone().drop_guard();

        let enforcer = self.clone();
        sources.pods.on_change(move |_| {
            enforcer.change_of_pod();
        });

        let rules = Rules::open(checkpoint, dns_addresses);
        let was_served = rules.policies.is_some();
        let synced = OnceLock::new();
        let syncing = async {
            let api = Api::<ConfigMap>::namespaced(sources.client.clone(), NAMESPACE);
            self.until_served(&api, was_served).await;

            let policies = self.watch_policies(api, stop).await;
            sources.pods.synced().await;
            synced.get_or_init(|| policies);
            self.change_of_pod();
        };
        tokio::join!(syncing, self.keep_rules(rules, &sources, &synced));
    }

    /// Works from the checkpoint until `synced` is set. New containers wait for that.
    async fn keep_rules(&self, mut rules: Rules, sources: &Sources, synced: &OnceLock<Policies>) {
        let mut sandboxes = Sandboxes::default();
        let mut reported = Reported::default();
        let mut changes = self.changes.subscribe();
        let mut checks = tokio::time::interval(nftables::CHECK_INTERVAL);
        checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let change = *changes.borrow_and_update();
            let live = synced.get();
            if let Some(policies) = live {
                rules.policies = Some(policies.lock().values().map(|each| each.policy.clone()).collect());
            }

            if !rules.has_policies() {
                rules.subjects = Subjects::default();
                self.are_sandboxes_known.store(false, Ordering::SeqCst);
            } else if !self.are_sandboxes_known.swap(true, Ordering::SeqCst) {
                let pods = sources.pods.list();
                let pods: Vec<&Pod> = pods.iter().map(AsRef::as_ref).collect();
                let addresses = sandboxes.list(&*sources.runtime).await;
                rules.subjects.update(live.is_some().then_some(&pods), addresses.as_ref());
            }

            let applied = rules.apply().await;
            self.apply_failure.record(&applied);
            match applied {
                Ok(()) if live.is_some() => {
                    reported = Reported::default();
                    self.applied.send_replace(Applied {
                        change,
                        pods: rules.has_policies().then(|| rules.subjects.addresses()),
                    });
                }
                Ok(()) => {}
                Err(error) => {
                    tracing::error!(%error, "failed to apply NetworkPolicy rules; retrying");
                    if let (Some(policies), Some(recorder)) = (live, &sources.recorder) {
                        let named: Vec<_> = policies.lock().values().filter_map(|each| each.source.clone()).collect();
                        reported.report(recorder, named.iter(), &sources.pods);
                    }
                }
            }

            tokio::time::sleep(PAUSE_MIN).await;
            tokio::select! {
                _ = changes.changed() => {}
                _ = checks.tick() => {
                    rules.table.check().await;
                    self.are_sandboxes_known.store(false, Ordering::SeqCst);
                }
            }
        }
    }

    /// Returns the resolved policies once they are listed; they stay current until `stop`.
    async fn watch_policies(self: &Arc<Self>, api: Api<ConfigMap>, stop: CancellationToken) -> Policies {
        let config_maps = Cache::builder(api).start(stop);
        *self.watch_failure.lock() = config_maps.last_failure();
        let policies = Policies::default();

        let parsed = policies.clone();
        let enforcer = self.clone();
        config_maps.on_change(move |change| {
            let text = change.new.as_ref().and_then(|source| source.data.as_ref()?.get(KEY));
            match text.map(|text| serde_json::from_str(text)) {
                Some(Ok(policy)) => {
                    let source = change.new.as_deref().and_then(events::source_of);
                    parsed.lock().insert(change.key.clone(), Resolved { policy: Arc::new(policy), source });
                }
                Some(Err(error)) => tracing::error!(name = change.key.name, %error, "invalid resolved NetworkPolicy; keeping its last rules"),
                None => drop(parsed.lock().remove(&change.key)),
            }
            enforcer.change();
        });

        config_maps.synced().await;
        policies
    }

    /// Another control plane than Xebec's resolves no policies; pods start without rules there. On Xebec's a 403 is a lost
    /// permission, or an authorization webhook that is down, and new pods must not run unisolated because of that.
    async fn until_served(&self, api: &Api<ConfigMap>, was_served: bool) {
        let mut has_warned = false;
        loop {
            let listed = api.list_metadata(&ListParams::default().limit(1)).await;
            self.watch_failure.lock().record(&listed);
            match listed {
                Ok(_) => {
                    self.applied.send_replace(Applied::default());
                    return;
                }
                Err(kube::Error::Api(status)) if status.code == 403 && (was_served || !is_foreign(api).await) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::error!(error = %status.message, "failed to list NetworkPolicies; new containers wait");
                    }
                    tokio::time::sleep(RETRY).await;
                }
                Err(kube::Error::Api(status)) if status.code == 403 => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(
                            "NetworkPolicies are not enforced: the control plane does not resolve them for nodes"
                        );
                    }
                    self.applied.send_replace(Applied { change: u64::MAX, pods: None });
                    tokio::time::sleep(FORBIDDEN_RETRY).await;
                }
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        }
    }
}

/// Whether the API server says that it is not Xebec's. Everybody may read its version.
async fn is_foreign(api: &Api<ConfigMap>) -> bool {
    let version = api.clone().into_client().apiserver_version().await;
    version.is_ok_and(|version| !version.git_version.ends_with("+xebec"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_api::FakeApi;

    #[tokio::test(start_paused = true)]
    async fn a_lost_permission_starts_no_pod_without_its_rules() {
        let (server, client) = FakeApi::start();
        server.lock().forbids_all = true;
        let api = Api::<ConfigMap>::namespaced(client, NAMESPACE);

        for (version, was_served, starts) in [
            (Some("v1.35.0"), false, true),
            (Some("v1.35.0"), true, false),
            (Some(xebec_api::version::GIT_VERSION), false, false),
            (None, false, false),
        ] {
            server.lock().git_version = version;
            let enforcer = Enforcer::default();
            assert!(tokio::time::timeout(WAIT_MAX, enforcer.until_served(&api, was_served)).await.is_err());
            assert_eq!(enforcer.covers("uid", &[]).await, starts);
            assert!(enforcer.failure().is_some());
        }
    }
}
