//! Eviction by the taints of devices.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::Pod,
    resource::v1::{ResourceClaim, ResourceSlice},
};
use tokio::time::Instant;
use xebec_client::ObjectKey;
use xebec_controllers_core::{
    Action,
    internal::{
        device_taint::{self, STATUS_PERIOD},
        later_kinds::DeviceTaintRule,
    },
    meta,
    resource_claim::reservations,
};

use super::synced;
use crate::{
    context::{Context, DeviceTimer},
    engine::{Controller, Decide},
    indexes::{self, POOL, RESOURCE_CLAIM_USER},
    informers::Informers,
    work_queue::WorkQueue,
};

/// Pods whose devices have a `NoExecute` taint. Keys without a namespace are DeviceTaintRules, whose status it writes.
pub(crate) static EVICTION: Controller =
    Controller {
        name: "device-taint-eviction-controller",
        synced: synced!(pods, resource_claims, resource_slices),
        wake: |context, queue| {
            wake_pods(context, queue);
            wake_rules(context, queue);
        },
        keys: |context| {
            let informers = &context.informers;
            let mut keys = holders(&informers.resource_claims.list());
            keys.extend(informers.taint_rules.objects.keys());
            keys
        },
        decide: Decide::Cached(|context, key, _| {
            if key.namespace.is_empty() { report_rule(context, key) } else { evict_pod(context, key) }
        }),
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
        let Some(informers) = weak.upgrade() else { return };
        for claim in change.old.iter().chain(&change.new) {
            wake_rules_of(&informers, &rules, claim);
        }
    });

    let weak = Arc::downgrade(informers);
    let rules = queue.clone();
    informers.pods.on_change(move |change| {
        let (Some(pod), Some(informers)) = (change.new.as_ref().or(change.old.as_ref()), weak.upgrade()) else {
            return;
        };
        for claim in claims_of(&informers, pod) {
            wake_rules_of(&informers, &rules, &claim);
        }
    });
}

fn wake_rules_of(informers: &Informers, queue: &WorkQueue, claim: &ResourceClaim) {
    for rule in informers.taint_rules.objects.list() {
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

fn claims_of(informers: &Informers, pod: &Pod) -> Vec<Arc<ResourceClaim>> {
    let keys = reservations::claims_of(pod).into_iter().map(|name| ObjectKey::new(meta::namespace(pod), name));
    keys.filter_map(|key| informers.resource_claims.get(&key)).collect()
}

/// The [`POOL`] that a rule is limited to.
fn pool_of(rule: &DeviceTaintRule) -> Option<String> {
    let selector = rule.spec.device_selector.as_ref()?;
    Some(indexes::pool_key(selector.driver.as_ref()?, selector.pool.as_ref()?))
}

fn selected_claims(informers: &Informers, rule: &DeviceTaintRule) -> Vec<Arc<ResourceClaim>> {
    let all = &informers.resource_claims;
    let mut claims = pool_of(rule).map_or_else(|| all.list(), |pool| all.indexed(POOL, &pool));
    claims.retain(|claim| device_taint::selects_claim(rule, claim));
    claims
}

fn slices_of(informers: &Informers, claims: &[Arc<ResourceClaim>]) -> Vec<Arc<ResourceSlice>> {
    let pools: BTreeSet<String> = claims.iter().flat_map(|claim| indexes::by_allocated_pool(claim)).collect();
    pools.iter().flat_map(|pool| informers.resource_slices.indexed(POOL, pool)).collect()
}

fn evict_pod(context: &Context, key: &ObjectKey) -> Vec<Action> {
    let informers = &context.informers;
    let timer = context.term.lock().device_timers.remove(key);
    let Some(pod) = informers.pods.get(key) else { return Vec::new() };
    let timer = timer.filter(|timer| timer.uid == meta::uid(&*pod));

    let claims = claims_of(informers, &pod);
    let slices = slices_of(informers, &claims);
    let observed = device_taint::Observed { pod, claims, slices, rules: informers.taint_rules.objects.list() };
    let pod = &*observed.pod;
    let Some(eviction) = device_taint::eviction(&observed) else {
        return timer.and_then(|_| device_taint::cancel(pod)).into_iter().collect();
    };

    // The wall clock is read once for each due time, so that its jump evicts no pod that is waiting.
    let now = Timestamp::now();
    let left = match timer.filter(|timer| timer.due == eviction.due) {
        Some(timer) => timer.deadline.saturating_duration_since(Instant::now()),
        None => meta::until(now, eviction.due).unwrap_or(Duration::ZERO),
    };

    let mut term = context.term.lock();
    if left.is_zero() {
        for rule in observed.rules.iter().filter(|rule| eviction.rules.contains(meta::name(&***rule))) {
            term.rule_tallies.entry(meta::uid(&**rule).to_owned()).or_default().request(pod);
        }
    }
    if let Some(deadline) = Instant::now().checked_add(left) {
        let timer = DeviceTimer { uid: meta::uid(pod).to_owned(), due: eviction.due, deadline };
        term.device_timers.insert(key.clone(), timer);
    }
    drop(term);

    device_taint::evict(pod, left, now)
}

fn report_rule(context: &Context, key: &ObjectKey) -> Vec<Action> {
    let informers = &context.informers;
    let Some(rule) = informers.taint_rules.objects.get(key) else {
        let rules = informers.taint_rules.objects.list();
        let uids: BTreeSet<&str> = rules.iter().map(|rule| meta::uid(&**rule)).collect();
        context.term.lock().rule_tallies.retain(|uid, _| uids.contains(uid.as_str()));
        return Vec::new();
    };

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
