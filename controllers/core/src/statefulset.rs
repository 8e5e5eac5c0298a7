//! StatefulSets: pods with stable names and claims, created, deleted and replaced in the order of their ordinals.
//!
//! A reconcile adopts and releases pods and ControllerRevisions, writes the status, and then works through these steps.
//! With `OrderedReady` it stops at the first pod that it must wait for; with `Parallel`, when the batch is full.
//!
//! 1. Lowest ordinal first: create missing pods, each after its claims, and delete terminated ones.
//! 2. Highest ordinal first: delete the pods outside the range of ordinals.
//! 3. Once all pods exist and nothing else is to do: delete pods of an old revision, from the highest ordinal down to
//!    the partition, within `maxUnavailable`. Step 1 creates their replacements.
//!
//! Step 1 never deletes a pod for being unready, even one of an old revision: it may be the last member of a quorum.
//! With `whenScaled: Delete`, a surplus pod becomes the owner of its claims only after step 1, so that an eviction
//! while scale-down is blocked does not delete its data.

mod retention;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::{ControllerRevision, StatefulSet, StatefulSetSpec, StatefulSetStatus},
    core::v1::{PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodTemplateSpec, Volume},
};
use serde_json::json;
use xebec_api::typed::enums::PodPhase;
use xebec_cached_pod::CachedPod;

use crate::{
    Failure,
    action::Action,
    batch::Batch,
    claim::claim,
    deployment::resolve_percent,
    meta,
    pods::{self, Availability},
    replicaset::count,
    set_revision::{self, REVISION_LABEL},
};
use xebec_api::typed::selector;

const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// What is seen of one StatefulSet.
#[derive(Debug)]
pub struct Observed {
    /// The StatefulSet to reconcile, as cached.
    pub set: Arc<StatefulSet>,
    /// Pods in its namespace that it controls, and orphans.
    pub pods: Vec<Arc<CachedPod>>,
    /// The PersistentVolumeClaims of its namespace.
    pub volume_claims: Vec<Arc<PersistentVolumeClaim>>,
    /// ControllerRevisions of its namespace that it controls or that have no controller.
    pub revisions: Vec<Arc<ControllerRevision>>,
    /// Whether an absent `maxUnavailable` counts as 1, as it does from Kubernetes 1.37.
    pub has_default_budget: bool,
    /// Why the last attempt failed.
    pub failure: Option<Failure>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

struct Plan<'a> {
    observed: &'a Observed,
    spec: &'a StatefulSetSpec,
    /// Pods by ordinal.
    pods: BTreeMap<i64, Arc<CachedPod>>,
    /// The namespace's claims by name.
    claims: BTreeMap<&'a str, &'a PersistentVolumeClaim>,
    replicas: i32,
    /// The ordinals that should have a pod. Wider than the API's integers, of which the end is a sum.
    start: i64,
    end: i64,
    /// Revision new pods below the partition are made from.
    current: String,
    /// Revision of the present template.
    update: String,
}

/// One step: the first thing that must happen before anything else may; with parallel management, a whole batch.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let set = &*observed.set;
    let Some(spec) = set.spec.as_ref().filter(|spec| !selector::is_empty(&spec.selector)) else {
        return Vec::new();
    };

    let ours = observed.pods.iter().filter(|pod| ordinal(set, pod).is_some()).cloned();
    let claimed = claim(set, &spec.selector, ours);
    let mut actions = claimed.actions;

    let recorded = set.status.as_ref().and_then(|status| status.current_revision.clone());
    let present = recorded.filter(|name| observed.revisions.iter().any(|known| meta::name(&**known) == name.as_str()));
    let labels = spec.template.metadata.as_ref().and_then(|meta| meta.labels.clone());
    let limit = spec.revision_history_limit.unwrap_or(10);
    let history = claim(set, &spec.selector, observed.revisions.iter().cloned());
    actions.extend(history.actions);
    let revisions = set_revision::settle(set, &spec.template, labels, &history.owned, limit, |revision| {
        let name = Some(meta::name(revision));
        name == present.as_deref() || claimed.owned.iter().any(|pod| meta::label(&**pod, REVISION_LABEL) == name)
    });
    if !meta::is_deleting(set) {
        actions.extend(revisions.actions);
    }

    let start = spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).map_or(0, i64::from);
    let replicas = spec.replicas.unwrap_or(1).max(0);
    let plan = Plan {
        observed,
        spec,
        pods: claimed.owned.into_iter().filter_map(|pod| Some((ordinal(set, &pod)?, pod))).collect(),
        claims: observed.volume_claims.iter().map(|claim| (meta::name(&**claim), &**claim)).collect(),
        replicas,
        start,
        end: start + i64::from(replicas),
        current: present.unwrap_or_else(|| revisions.name.clone()),
        update: revisions.name,
    };

    let (status, wake) = plan.status();
    if Some(&status) != set.status.as_ref() {
        let mut copy = set.clone();
        copy.status = Some(status);
        actions.push(Action::update_status(&copy));
    }
    if !meta::is_deleting(set) {
        let others = plan.pods.iter().filter(|(ordinal, _)| !plan.takes_claims(**ordinal));
        actions.extend(others.flat_map(|(ordinal, pod)| plan.retention(*ordinal, pod)));
        actions.extend(plan.steps());
    }
    actions.extend(wake.and_then(|at| Some(Action::Wake { after: meta::until(observed.now, at)? })));
    actions
}

fn ordinal(set: &StatefulSet, pod: &CachedPod) -> Option<i64> {
    let rest = meta::name(pod).strip_prefix(meta::name(set))?.strip_prefix('-')?;
    rest.parse().ok().filter(|ordinal: &i64| *ordinal >= 0 && rest == ordinal.to_string())
}

impl Plan<'_> {
    fn is_parallel(&self) -> bool {
        self.spec.pod_management_policy.as_deref() == Some("Parallel")
    }

    fn availability(&self, pod: &CachedPod) -> Availability {
        pods::availability(pod, self.spec.min_ready_seconds.unwrap_or(0), self.observed.now)
    }

    fn is_healthy(&self, pod: &CachedPod) -> bool {
        !meta::is_deleting(pod)
            && pod.status.phase == Some(PodPhase::Running)
            && self.availability(pod) == Availability::Available
    }

    /// The lowest ordinal that a rolling update replaces. The partition counts from the first ordinal.
    fn partition(&self) -> i64 {
        let strategy = self.spec.update_strategy.as_ref();
        self.start + strategy.and_then(|s| s.rolling_update.as_ref()?.partition).map_or(0, i64::from)
    }

    /// The lowest ordinal whose missing pod is made from the new template. Without `rollingUpdate`, as upstream, a pod that the
    /// rollout has not reached returns as it was, unless [`Self::roll`] would delete it again before it is ready, without end.
    fn first_updated(&self) -> i64 {
        let replaces_unready_pods = self.is_parallel() && self.observed.has_default_budget;
        if replaces_unready_pods
            || self.spec.update_strategy.as_ref().is_some_and(|strategy| strategy.rolling_update.is_some())
        {
            return self.partition();
        }
        let is_current =
            |pod: &CachedPod| pods::is_active(pod) && meta::label(pod, REVISION_LABEL) == Some(&self.current);
        self.start + i64::from(count(self.pods.values().filter(|pod| is_current(pod)).count()))
    }

    fn steps(&self) -> Vec<Action> {
        let mut batch = Batch::default();
        let taken = self.taken_ordinals();
        let end = taken.first().map_or(self.end, |ordinal| self.end_of_group(*ordinal));
        for ordinal in (self.start..end).filter(|ordinal| !taken.contains(ordinal)) {
            let pod = self.pods.get(&ordinal);
            match pod {
                None => self.create(ordinal, &mut batch),
                Some(pod) => self.repair(ordinal, pod, &mut batch),
            }
            // Even an unready pod of an old revision stays: it may be the last member of a quorum.
            let may_continue = self.is_parallel() || pod.is_some_and(|pod| self.is_healthy(pod));
            if batch.is_full() || !may_continue {
                return batch.finish();
            }
        }

        // Last, since its failure ends the step. The retry finds out when the name is free.
        if let Some(ordinal) = taken.first() {
            self.create(*ordinal, &mut batch);
            return batch.finish();
        }

        // Not earlier: while scaling down is blocked, an evicted pod must not take its claims with it.
        for (ordinal, pod) in self.pods.iter().filter(|(ordinal, _)| self.takes_claims(**ordinal)) {
            batch.fill(self.retention(*ordinal, pod));
        }

        // An unhealthy pod blocks scale-down unless no lower ordinal is unhealthy.
        let lowest_unhealthy = self.pods.iter().find(|(_, pod)| !self.is_healthy(pod)).map(|(ordinal, _)| *ordinal);
        for (ordinal, pod) in self.pods.iter().rev().filter(|(ordinal, _)| self.is_surplus(**ordinal)) {
            let is_held = !self.is_healthy(pod) && lowest_unhealthy != Some(*ordinal);
            if !meta::is_deleting(&**pod) && (self.is_parallel() || !is_held) {
                batch.fill(self.delete(pod));
            }
            if !self.is_parallel() {
                return batch.finish();
            }
        }

        let has_all_pods = count(self.pods.range(self.start..self.end).count()) == self.replicas;
        if has_all_pods && batch.is_empty() {
            batch.fill(self.roll());
        }
        batch.finish()
    }

    /// The wanted ordinals whose names belong to pods that the set cannot adopt, such as terminating orphans.
    fn taken_ordinals(&self) -> BTreeSet<i64> {
        let ordinals = self.observed.pods.iter().filter_map(|pod| ordinal(&self.observed.set, pod));
        ordinals.filter(|ordinal| !self.is_surplus(*ordinal) && !self.pods.contains_key(ordinal)).collect()
    }

    /// The first ordinal that a failure at this one holds up. Upstream handles a parallel set in groups of 1, 2, 4 and so on.
    fn end_of_group(&self, ordinal: i64) -> i64 {
        if !self.is_parallel() {
            return ordinal + 1;
        }

        let group = (ordinal - self.start + 1).ilog2();
        self.end.min(self.start + (2_i64 << group) - 1)
    }

    fn is_surplus(&self, ordinal: i64) -> bool {
        !(self.start..self.end).contains(&ordinal)
    }

    /// Creates a missing pod and its claims, unless one of them is about to be deleted.
    fn create(&self, ordinal: i64, batch: &mut Batch) {
        let set = &*self.observed.set;
        let name = format!("{}-{ordinal}", meta::name(set));
        let claims = self.claims_of(&name);
        if claims.iter().any(|claim| self.is_stale(claim, &name)) {
            return;
        }

        batch.fill(self.missing_claims(&name));
        if let Some(claim) = claims.into_iter().find(|claim| meta::is_deleting(*claim)) {
            let cause = format!("pvc {} is being deleted", meta::name(claim));
            let message = format!("Create Pod {name} in StatefulSet {} failed error: {cause}", meta::name(set));
            batch.fill([Action::warning(set, "FailedCreate", message)]);
            return;
        }
        batch.fill([Action::create(&self.make(ordinal))]);
    }

    /// Deletes a pod that has terminated, or gives it back its claims and identity labels.
    fn repair(&self, ordinal: i64, pod: &CachedPod, batch: &mut Batch) {
        if meta::is_deleting(pod) {
            return;
        }
        if pod.is_terminated() {
            match pods::stays_for(pod, self.observed.now) {
                Some(after) => batch.fill([Action::Wake { after }]),
                None => batch.fill(self.delete(pod)),
            }
            return;
        }

        // A pod whose claim was deleted before it was scheduled would stay pending for ever.
        let name = meta::name(pod);
        if pod.status.phase == Some(PodPhase::Pending) {
            batch.fill(self.missing_claims(name));
        }

        if meta::label(pod, POD_NAME_LABEL) != Some(name) && (self.is_parallel() || self.is_healthy(pod)) {
            let labels = json!({ POD_NAME_LABEL: name, POD_INDEX_LABEL: ordinal.to_string() });
            let patch = Action::patch(pod, json!({ "metadata": { "labels": labels } }));
            batch.fill([patch, self.success("SuccessfulUpdate", "Update", pod)]);
        }
    }

    fn delete(&self, pod: &CachedPod) -> [Action; 2] {
        [Action::delete(pod), self.success("SuccessfulDelete", "Delete", pod)]
    }

    fn success(&self, reason: &'static str, verb: &str, pod: &CachedPod) -> Action {
        let set = &*self.observed.set;
        let message = format!("{verb} Pod {} in StatefulSet {} successful", meta::name(pod), meta::name(set));
        Action::normal(set, reason, message)
    }

    fn is_old(&self, ordinal: i64, pod: &CachedPod) -> bool {
        ordinal >= self.partition() && meta::label(pod, REVISION_LABEL) != Some(&self.update)
    }

    fn rolls(&self) -> bool {
        let strategy = self.spec.update_strategy.as_ref().and_then(|s| s.type_.as_deref());
        strategy != Some("OnDelete")
    }

    /// Deletes pods of an old revision, highest first, while fewer than `maxUnavailable` are unavailable.
    fn roll(&self) -> Vec<Action> {
        if !self.rolls() {
            return Vec::new();
        }

        let pods = self.pods.range(self.start..self.end).rev();
        let is_due =
            |&(ordinal, pod): &(&i64, &Arc<CachedPod>)| self.is_old(*ordinal, pod) && !meta::is_deleting(&**pod);
        let rolling = self.spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
        let given = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());
        let given = given.map(|limit| resolve_percent(limit, self.replicas, false));
        let Some(limit) = given.or(self.observed.has_default_budget.then_some(1)) else {
            // Without a budget, upstream replaces one pod at a time, and waits only for those of higher ordinals.
            let first = pods.clone().find(|member| is_due(member) || !self.is_healthy(member.1));
            return first.filter(is_due).map(|(_, pod)| self.delete(pod).to_vec()).unwrap_or_default();
        };

        // Old pods that are unavailable already cost no more of the budget. Only a parallel set gets here with any.
        let (healthy, unavailable): (Vec<_>, Vec<_>) = pods.partition(|(_, pod)| self.is_healthy(pod));
        let limit = usize::try_from(limit).unwrap_or(0).max(1);
        let affordable = healthy.into_iter().filter(is_due).take(limit.saturating_sub(unavailable.len()));
        unavailable.into_iter().filter(is_due).chain(affordable).flat_map(|(_, pod)| self.delete(pod)).collect()
    }

    /// The template of a revision, when that is not the present one and still known.
    fn template(&self, revision: &str) -> Option<PodTemplateSpec> {
        let known = self.observed.revisions.iter().find(|known| meta::name(&***known) == revision)?;
        set_revision::template_of(known)
    }

    fn make(&self, ordinal: i64) -> Pod {
        let set = &*self.observed.set;
        let old = ordinal < self.first_updated() && self.current != self.update && self.rolls();
        let current = if old { self.template(&self.current) } else { None };
        let (revision, template) = match current {
            Some(template) => (&self.current, template),
            None => (&self.update, self.spec.template.clone()),
        };

        let name = format!("{}-{ordinal}", meta::name(set));
        let mut pod = pods::from_template(&template, set);
        pod.metadata.name = Some(name.clone());
        let labels = pod.metadata.labels.get_or_insert_default();
        labels.insert(REVISION_LABEL.to_owned(), revision.clone());
        labels.insert(POD_NAME_LABEL.to_owned(), name.clone());
        labels.insert(POD_INDEX_LABEL.to_owned(), ordinal.to_string());

        let spec = pod.spec.get_or_insert_default();
        spec.hostname = Some(name.clone());
        spec.subdomain = self.spec.service_name.clone().filter(|service| !service.is_empty());

        let claimed: BTreeSet<&str> = self.spec.volume_claim_templates.iter().flatten().map(meta::name).collect();
        let mut volumes = Vec::new();
        for volume in &claimed {
            let source = PersistentVolumeClaimVolumeSource { claim_name: format!("{volume}-{name}"), read_only: None };
            volumes.push(Volume {
                name: (*volume).to_owned(),
                persistent_volume_claim: Some(source),
                ..Volume::default()
            });
        }
        volumes.extend(spec.volumes.take().into_iter().flatten().filter(|own| !claimed.contains(own.name.as_str())));
        spec.volumes = (!volumes.is_empty()).then_some(volumes);
        pod
    }

    /// The existing claims of the pod with this name.
    fn claims_of(&self, pod: &str) -> Vec<&PersistentVolumeClaim> {
        let templates: BTreeSet<&str> = self.spec.volume_claim_templates.iter().flatten().map(meta::name).collect();
        let names = templates.into_iter().map(|template| format!("{template}-{pod}"));
        names.filter_map(|name| self.claims.get(name.as_str()).copied()).collect()
    }

    fn missing_claims(&self, pod: &str) -> impl Iterator<Item = Action> {
        self.spec.volume_claim_templates.iter().flatten().filter_map(move |template| {
            let name = format!("{}-{pod}", meta::name(template));
            (!self.claims.contains_key(name.as_str())).then(|| Action::create(&self.volume_claim(template, &name)))
        })
    }

    fn volume_claim(&self, template: &PersistentVolumeClaim, name: &str) -> PersistentVolumeClaim {
        let mut claim = template.clone();
        claim.status = None;
        claim.metadata.name = Some(name.to_owned());
        claim.metadata.namespace = self.observed.set.metadata.namespace.clone();
        let labels = claim.metadata.labels.get_or_insert_default();
        labels.extend(self.spec.selector.match_labels.clone().into_iter().flatten());
        claim
    }

    fn status(&self) -> (StatefulSetStatus, Option<Timestamp>) {
        let before = self.observed.set.status.clone().unwrap_or_default();
        let mut status = StatefulSetStatus {
            observed_generation: self.observed.set.metadata.generation,
            replicas: count(self.pods.len()),
            collision_count: Some(before.collision_count.unwrap_or(0)),
            conditions: before.conditions,
            update_revision: Some(self.update.clone()),
            ..StatefulSetStatus::default()
        };

        let mut ready = 0;
        let mut available = 0;
        let mut current = 0;
        let mut updated = 0;
        let mut wake: Option<Timestamp> = None;
        for pod in self.pods.values() {
            if !meta::is_deleting(&**pod) {
                let revision = meta::label(&**pod, REVISION_LABEL);
                current += i32::from(revision == Some(&self.current));
                updated += i32::from(revision == Some(&self.update));
            }

            // As upstream, a terminating pod counts for as long as it is ready.
            if pod.status.phase != Some(PodPhase::Running) || !pods::is_ready(pod) {
                continue;
            }
            ready += 1;
            match self.availability(pod) {
                Availability::Available => available += 1,
                Availability::At(at) => wake = Some(wake.map_or(at, |earlier| earlier.min(at))),
                Availability::NotReady => {}
            }
        }

        // Also with `OnDelete`, once the user has replaced every pod.
        let complete = self.current != self.update
            && updated == status.replicas
            && ready == status.replicas
            && status.replicas == self.replicas;
        if complete {
            current = updated;
        }
        let revision = if complete { &self.update } else { &self.current };
        status.current_revision = Some(revision.clone());

        let positive = |n: i32| Some(n).filter(|n| *n > 0);
        status.ready_replicas = positive(ready);
        status.current_replicas = positive(current);
        status.updated_replicas = positive(updated);
        // The field is required of a complete status, so zero is written too.
        status.available_replicas = Some(available);
        (status, wake)
    }
}
