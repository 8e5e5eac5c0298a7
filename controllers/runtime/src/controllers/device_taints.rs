//! Eviction by the taints of devices.
//!
//! The caches decide when a pod is due. Each of them may lag, while the scheduler has already given the pod a device whose taint is
//! gone. So the causes, and the feature gates, are read again from the API server before a pod is deleted.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use http::Request;
use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use xebec_cached_pod::CachedPod;
use xebec_client::{ObjectKey, failure, features::FeatureGates};
use xebec_controllers_core::{
    Action, Resource,
    device_taint::{self, Eviction, STATUS_PERIOD},
    later_kinds::DeviceTaintRule,
    meta::{self, Object},
    resource_claim::reservations,
};

use super::{gates, synced};
use crate::{
    context::{Context, DeviceTimer},
    engine::{Controller, Decide},
    execute::Executor,
    indexes::{self, ANY_POOL, POOL, RESOURCE_CLAIM_USER, pool_of},
    informers::Informers,
    work_queue::WorkQueue,
};

/// When to look again at a pod whose causes the API server has not confirmed.
const STALE_CAUSE_RECHECK: Duration = Duration::from_secs(10);

/// Pods whose devices have a `NoExecute` taint. Keys without a namespace are DeviceTaintRules, whose status it writes.
pub(crate) static EVICTION: Controller = Controller {
    name: "device-taint-eviction-controller",
    synced: synced!(pods, resource_claims, resource_slices, taint_rules, features),
    wake: |context, queue| {
        wake_pods(context, queue);
        wake_rules(context, queue);
        gates::wake_on_change(context, queue, EVICTION.keys);
    },
    keys: |context| {
        let informers = &context.informers;
        let mut keys = holders(&informers.resource_claims.list());
        keys.extend(informers.taint_rules.objects.keys());
        keys
    },
    decide: Decide::Live(|context, executor, key| Box::pin(reconcile(context, executor, key))),
    concurrent: true,
};

fn wake_pods(context: &Arc<Context>, queue: &WorkQueue) {
    let informers = &context.informers;
    informers.pods.feed_with(queue, |pod| {
        if reservations::claims_of(pod).is_empty() { Vec::new() } else { vec![ObjectKey::of(pod)] }
    });
    informers.resource_claims.feed_with(queue, holders_of);

    // A slice without taints may supersede one that has some, or stop doing so.
    let weak = Arc::downgrade(informers);
    informers.resource_slices.feed_with(queue, move |slice| {
        let Some(informers) = weak.upgrade() else { return Vec::new() };
        let pool = indexes::pool_key(&slice.spec.driver, &slice.spec.pool.name);
        let is_tainted = device_taint::has_evicting_taint(slice)
            || informers.resource_slices.indexed(POOL, &pool).iter().any(|one| device_taint::has_evicting_taint(one));
        if is_tainted { holders(&informers.resource_claims.indexed(POOL, &pool)) } else { Vec::new() }
    });

    let weak = Arc::downgrade(informers);
    informers.taint_rules.objects.feed_with(queue, move |rule| {
        weak.upgrade().map(|informers| holders(&selected_claims(&informers, rule))).unwrap_or_default()
    });
}

/// A change of a claim or of its pod reaches the rules late, so that many changes cost one count.
fn wake_rules(context: &Arc<Context>, queue: &WorkQueue) {
    let informers = &context.informers;
    informers.taint_rules.objects.feed(queue);

    let weak = Arc::downgrade(informers);
    let rules = queue.clone();
    informers.resource_claims.on_change(move |change| {
        let (true, Some(informers)) = (rules.is_open(), weak.upgrade()) else { return };
        for claim in change.old.iter().chain(&change.new) {
            wake_rules_of(&informers, &rules, claim);
        }
    });

    let weak = Arc::downgrade(informers);
    let rules = queue.clone();
    informers.pods.on_change(move |change| {
        let (true, Some(informers)) = (rules.is_open(), weak.upgrade()) else { return };
        let Some(pod) = change.new.as_ref().or(change.old.as_ref()) else { return };
        for claim in claims_of(&informers, pod) {
            wake_rules_of(&informers, &rules, &claim);
        }
    });
}

fn wake_rules_of(informers: &Informers, queue: &WorkQueue, claim: &Arc<ResourceClaim>) {
    for rule in rules_of(informers, std::slice::from_ref(claim)) {
        if device_taint::selects_claim(&rule, claim) {
            queue.add_after(ObjectKey::of(&*rule), STATUS_PERIOD);
        }
    }
}

/// The pods for which a claim is reserved.
fn holders_of(claim: &ResourceClaim) -> Vec<ObjectKey> {
    reservations::reserving_pods(claim).map(|pod| ObjectKey::new(meta::namespace(claim), &pod.name)).collect()
}

fn holders(claims: &[Arc<ResourceClaim>]) -> Vec<ObjectKey> {
    claims.iter().flat_map(|claim| holders_of(claim)).collect()
}

fn claims_of(informers: &Informers, pod: &CachedPod) -> Vec<Arc<ResourceClaim>> {
    let keys = reservations::claims_of(pod).into_iter().map(|name| ObjectKey::new(meta::namespace(pod), name));
    keys.filter_map(|key| informers.resource_claims.get(&key)).collect()
}

fn selected_claims(informers: &Informers, rule: &DeviceTaintRule) -> Vec<Arc<ResourceClaim>> {
    let all = &informers.resource_claims;
    let mut claims = pool_of(rule).map_or_else(|| all.list(), |pool| all.indexed(POOL, &pool));
    claims.retain(|claim| device_taint::selects_claim(rule, claim));
    claims
}

fn allocated_pools(claims: &[Arc<ResourceClaim>]) -> BTreeSet<String> {
    claims.iter().flat_map(|claim| indexes::by_allocated_pool(claim)).collect()
}

fn slices_of(informers: &Informers, claims: &[Arc<ResourceClaim>]) -> Vec<Arc<ResourceSlice>> {
    allocated_pools(claims).iter().flat_map(|pool| informers.resource_slices.indexed(POOL, pool)).collect()
}

/// The rules that may select a device of these claims.
fn rules_of(informers: &Informers, claims: &[Arc<ResourceClaim>]) -> Vec<Arc<DeviceTaintRule>> {
    let mut pools = allocated_pools(claims);
    pools.insert(ANY_POOL.to_owned());
    pools.iter().flat_map(|pool| informers.taint_rules.objects.indexed(POOL, pool)).collect()
}

async fn reconcile(context: &Context, executor: &Executor, key: &ObjectKey) -> kube::Result<Vec<Action>> {
    if key.namespace.is_empty() { Ok(report_rule(context, key)) } else { evict_pod(context, executor, key).await }
}

async fn evict_pod(context: &Context, executor: &Executor, key: &ObjectKey) -> kube::Result<Vec<Action>> {
    let informers = &context.informers;
    let timer = context.term.lock().device_timers.remove(key);
    let Some(pod) = informers.pods.get(key) else { return Ok(Vec::new()) };
    let timer = timer.filter(|timer| timer.uid == meta::uid(&*pod));

    let claims = claims_of(informers, &pod);
    let slices = slices_of(informers, &claims);
    let rules = rules_of(informers, &claims);
    let observed = in_force(device_taint::Observed { pod, claims, slices, rules }, &informers.features.gates());
    let pod = &*observed.pod;
    let Some(eviction) = device_taint::eviction(&observed) else {
        return Ok(timer.and_then(|_| device_taint::cancel(pod)).into_iter().collect());
    };

    // The wall clock is read once for each due time, so that its jump evicts no pod that is waiting.
    let now = Timestamp::now();
    let left = match timer.filter(|timer| timer.due == eviction.due) {
        Some(timer) => timer.deadline.saturating_duration_since(Instant::now()),
        None => meta::until(now, eviction.due).unwrap_or(Duration::ZERO),
    };

    if let Some(deadline) = Instant::now().checked_add(left) {
        let timer = DeviceTimer { uid: meta::uid(pod).to_owned(), due: eviction.due, deadline };
        context.term.lock().device_timers.insert(key.clone(), timer);
    }
    if !left.is_zero() {
        return Ok(device_taint::evict(pod, left, now));
    }

    let stored = read_causes(executor, &observed.pod, &eviction).await?;
    let stored = in_force(stored, &informers.features.read().await?);
    let Some(confirmed) = device_taint::eviction(&stored).filter(|confirmed| confirmed.due <= eviction.due) else {
        return Ok(vec![Action::Wake { after: STALE_CAUSE_RECHECK }]);
    };

    for rule in stored.rules.iter().filter(|rule| confirmed.rules.contains(meta::name(&***rule))) {
        context.term.lock().rule_tallies.entry(meta::uid(&**rule).to_owned()).or_default().request(pod);
    }
    Ok(device_taint::evict(pod, left, now))
}

fn has_rules(features: &FeatureGates) -> bool {
    features.is_on(gates::DEVICE_TAINTS) && features.is_on(gates::DEVICE_TAINT_RULES)
}

/// Leaves out the taints whose gate is not on. A slice keeps them then, but a new claim loses its tolerations.
fn in_force(mut observed: device_taint::Observed, features: &FeatureGates) -> device_taint::Observed {
    if !features.is_on(gates::DEVICE_TAINTS) {
        observed.slices.clear();
    }
    if !has_rules(features) {
        observed.rules.clear();
    }
    observed
}

async fn read_causes(
    executor: &Executor,
    pod: &Arc<CachedPod>,
    eviction: &Eviction,
) -> kube::Result<device_taint::Observed> {
    let claims = read::<ResourceClaim>(executor, Some(meta::namespace(&**pod)), &eviction.claims).await?;
    let slices = read::<ResourceSlice>(executor, None, &eviction.slices).await?;
    let rules = read::<DeviceTaintRule>(executor, None, &eviction.rules).await?;
    Ok(device_taint::Observed { pod: Arc::clone(pod), claims, slices, rules })
}

/// Those of the named objects that exist. A kind that is no longer served has none.
async fn read<K: Object + DeserializeOwned>(
    executor: &Executor,
    namespace: Option<&str>,
    names: &BTreeSet<String>,
) -> kube::Result<Vec<Arc<K>>>
where
    <K as k8s_openapi::Resource>::Scope: 'static,
{
    let mut objects = Vec::new();
    for name in names {
        let path = Resource::of::<K>().path(namespace, Some(name.as_str()), None);
        let request = Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
        match executor.client.request::<K>(request).await {
            Err(error) if failure::is_not_found(&error) => {}
            response => objects.push(Arc::new(response?)),
        }
    }
    Ok(objects)
}

fn report_rule(context: &Context, key: &ObjectKey) -> Vec<Action> {
    let informers = &context.informers;
    let Some(rule) = informers.taint_rules.objects.get(key) else {
        let rules = informers.taint_rules.objects.list();
        let uids: BTreeSet<&str> = rules.iter().map(|rule| meta::uid(&**rule)).collect();
        context.term.lock().rule_tallies.retain(|uid, _| uids.contains(uid.as_str()));
        return Vec::new();
    };

    if !has_rules(&informers.features.gates()) {
        return Vec::new();
    }

    let now = Timestamp::now();
    match device_taint::needs_status(&rule, now) {
        None => return Vec::new(),
        Some(after) if !after.is_zero() => return vec![Action::Wake { after }],
        Some(_) => {}
    }

    let with_users = |claim: Arc<ResourceClaim>| {
        let users = informers.pods.indexed(RESOURCE_CLAIM_USER, &ObjectKey::of(&*claim).to_string());
        (claim, users)
    };
    let claims = selected_claims(informers, &rule).into_iter().map(with_users).collect();
    let all = &informers.resource_slices;
    let slices = pool_of(&rule).map_or_else(|| all.list(), |pool| all.indexed(POOL, &pool));

    let uid = meta::uid(&*rule).to_owned();
    let observed = device_taint::RuleObserved { rule, claims, slices, now };
    let mut term = context.term.lock();
    device_taint::report(&observed, term.rule_tallies.entry(uid).or_default()).into_iter().collect()
}
