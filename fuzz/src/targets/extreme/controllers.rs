//! Every reconciler, on the generated cluster. Its pods are orphans that every workload selects.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    autoscaling::v2::HorizontalPodAutoscaler,
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim, ReplicationController, Service, Taint},
};
use serde_json::{Value, json};
use xebec_api::GroupResource;
use xebec_cached_pod::CachedPod;
use xebec_controllers_core::{
    Action, Failure, Resource, Target, attach_detach, autoscaler, bootstrap_signer, cloud_manager, cluster_role,
    cron_job, csr, daemonset, deployment, disruption, endpoint, ephemeral_volume, garbage, job, legacy_token,
    local_volume, meta, namespace, network_policy, node, node_cidr, node_load_balancer, node_ttl, pod_gc, protection,
    quota,
    replicaset::{self, Replicating},
    resource_claim, service_account, service_cidr, statefulset, templates, token, unused_claim, volume,
};

use super::cluster::{Cluster, NOW};

const PERIOD: Duration = Duration::from_secs(60);

pub(super) fn feed(cluster: &Cluster) {
    let pods = cluster.all();
    for group in [workloads, scaling, network, nodes, storage, accounts, collection] {
        group(cluster, &pods);
    }
    // Without pods, a workload goes straight to creating them.
    workloads(cluster, &[]);
}

fn workloads(cluster: &Cluster, pods: &[Arc<CachedPod>]) {
    let observed = deployment::Observed {
        deployment: cluster.first(),
        replica_sets: cluster.all(),
        pods: pods.to_vec(),
        failure: None,
        now: NOW,
    };
    cluster.check("deployment", || deployment::reconcile(&observed, |_| false));
    cluster.check("deployment collision", || deployment::reconcile(&observed, |_| true));
    for stored in cluster.untyped("Deployment") {
        cluster.check("templates", || templates::decode::<Deployment>(stored).expect("a client decodes it"));
    }
    replicas(cluster, cluster.first::<ReplicaSet>(), pods);
    replicas(cluster, cluster.first::<ReplicationController>(), pods);

    let observed = statefulset::Observed {
        set: cluster.first(),
        pods: pods.to_vec(),
        volume_claims: cluster.all(),
        revisions: cluster.all(),
        has_default_budget: true,
        failure: None,
        now: NOW,
    };
    cluster.check("statefulset", || statefulset::reconcile(&observed));

    let observed = daemonset::Observed {
        set: cluster.first(),
        pods: pods.to_vec(),
        nodes: cluster.all(),
        revisions: cluster.all(),
        failure: None,
        now: NOW,
    };
    // The second reconcile meets the back-off that the first has left.
    let mut backoff = daemonset::Backoff::default();
    for _ in 0..2 {
        cluster.check("daemonset", || daemonset::reconcile(&observed, &mut backoff));
    }

    for job in cluster.all() {
        let observed = job::Observed { job, pods: pods.to_vec(), may_be_moved: true, failure: None, now: NOW };
        let mut backoff = job::Backoff::default();
        for _ in 0..2 {
            cluster.check("job", || job::reconcile(&observed, &mut backoff));
        }
    }
    for failure in [None, Some(failed_delete())] {
        let observed = cron_job::Observed { cron_job: cluster.first(), jobs: cluster.all(), failure, now: NOW };
        cluster.check("cronjob", || cron_job::reconcile(&observed));
    }
}

fn failed_delete() -> Failure {
    Failure { reason: "FailedDelete", message: "denied".to_owned() }
}

/// The cluster's autoscaler, with a metric of each kind that an adapter serves after its own.
fn with_adapter_metrics(cluster: &Cluster) -> Arc<HorizontalPodAutoscaler> {
    let metric = json!({"name": "m"});
    let average = json!({"type": "AverageValue", "averageValue": "1m"});
    let object = json!({"kind": "Service", "name": "web"});
    let added = [
        json!({"type": "Pods", "pods": {"metric": metric, "target": average}}),
        json!({"type": "Object", "object": {"metric": metric, "target": average, "describedObject": object}}),
        json!({"type": "External", "external": {"metric": metric, "target": {"type": "Value", "value": "1m"}}}),
    ];

    let mut autoscaler = Arc::unwrap_or_clone(cluster.first::<HorizontalPodAutoscaler>());
    let metrics = autoscaler.spec.get_or_insert_default().metrics.get_or_insert_default();
    metrics.extend(added.map(|metric| serde_json::from_value(metric).expect("a MetricSpec")));
    Arc::new(autoscaler)
}

/// What an adapter reports for each of the autoscaler's metrics: `value`, for every pod.
fn adapter_metrics(
    autoscaler: &HorizontalPodAutoscaler,
    pods: &[Arc<CachedPod>],
    value: f64,
) -> BTreeMap<usize, Result<Value, autoscaler::Unavailable>> {
    let item =
        |pod: &Arc<CachedPod>| json!({"describedObject": {"name": meta::name(&**pod)}, "value": value.to_string()});
    let response = json!({"items": pods.iter().map(item).collect::<Vec<_>>()});

    let metrics = autoscaler.spec.iter().flat_map(|spec| spec.metrics.iter().flatten()).enumerate();
    let of_adapters = metrics.filter(|(_, metric)| metric.resource.is_none() && metric.container_resource.is_none());
    of_adapters.map(|(index, _)| (index, Ok(response.clone()))).collect()
}

fn replicas<O: Replicating<Scope: 'static>>(cluster: &Cluster, owner: Arc<O>, pods: &[Arc<CachedPod>]) {
    let observed = replicaset::Observed { owner, pods: pods.to_vec(), related: Vec::new(), failure: None, now: NOW };
    cluster.check(O::KIND, || replicaset::reconcile(&observed));
}

fn scaling(cluster: &Cluster, pods: &[Arc<CachedPod>]) {
    let workload = cluster.first::<Deployment>();
    let replicas = workload.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
    let own = cluster.first();
    let adapted = with_adapter_metrics(cluster);
    let mut past = autoscaler::ScaleHistory::default();
    for (autoscaler, used) in [(&own, 1e18), (&own, 1e18), (&own, 0.0), (&adapted, 1e18), (&adapted, 0.0)] {
        let usage = BTreeMap::from([("c".to_owned(), autoscaler::Usage { cpu_milli: Some(used), memory_bytes: used })]);
        let observed = autoscaler::Observed {
            autoscaler: Arc::clone(autoscaler),
            scale: Ok(autoscaler::Scale {
                target: Target::of(&*workload),
                body: json!({"spec": {"replicas": replicas}}),
            }),
            pods: pods.to_vec(),
            usage: pods.iter().map(|pod| (meta::uid(&**pod).to_owned(), usage.clone())).collect(),
            past,
            metrics: adapter_metrics(autoscaler, pods, used),
            rivals: Vec::new(),
            failure: None,
            now: NOW,
        };
        past = cluster.check("autoscaler", || autoscaler::reconcile(&observed)).1;
    }

    let owned =
        pods.iter().map(|pod| (pod.clone(), disruption::Owner::Scaled { uid: meta::uid(&**pod).to_owned(), replicas }));
    let observed =
        disruption::Observed { budget: cluster.first(), pods: owned.collect(), evicted: BTreeMap::new(), now: NOW };
    cluster.check("disruption", || disruption::reconcile(&observed));

    for quota in cluster.untyped("ResourceQuota").cloned() {
        let found =
            vec![(GroupResource::new("", "pods"), quota::Found::Objects(cluster.untyped("Pod").cloned().collect()))];
        let unlisted = vec![GroupResource::new("", "secrets")];
        let observed = quota::Observed { quota, found, unlisted, classes: Vec::new(), now: NOW };
        cluster.check("quota", || quota::reconcile(&observed));
    }
}

fn network(cluster: &Cluster, pods: &[Arc<CachedPod>]) {
    let pool = ["10.9.0.0/16".parse().expect("a range")];
    for service in cluster.all::<Service>() {
        let nodes = cluster.all::<Node>().into_iter().map(|node| (meta::name(&*node).to_owned(), node)).collect();
        let observed =
            endpoint::Observed { service: service.clone(), pods: pods.to_vec(), slices: cluster.all(), nodes };
        cluster.check("endpointslice", || endpoint::reconcile(&observed));

        let endpoints = Some(cluster.first());
        let observed =
            endpoint::LegacyObserved { service: service.clone(), pods: pods.to_vec(), endpoints: endpoints.clone() };
        cluster.check("endpoints", || endpoint::reconcile_legacy(&observed));
        let observed = endpoint::MirrorObserved { service: Some(service.clone()), endpoints, slices: cluster.all() };
        cluster.check("mirroring", || endpoint::mirror(&observed));

        cluster.check("load balancer", || cloud_manager::service::next_step(&service, "metal", true));
        cluster.check("address pool", || cloud_manager::pool::allocate(&pool, &service, &[], &BTreeSet::new()).ok());
    }
    cluster.check("node load balancer", || {
        node_load_balancer::reconcile(&cluster.all(), &cluster.all(), |_| cluster.all(), NOW)
    });
    cluster.check("service CIDR", || service_cidr::reconcile(&cluster.first(), &cluster.all(), &cluster.all(), NOW));
    resolve_policy(cluster, pods);
}

pub(super) fn resolve_policy(cluster: &Cluster, pods: &[Arc<CachedPod>]) -> Vec<Action> {
    let peers = network_policy::Cluster { namespaces: cluster.all(), pods_with: &|_, _| pods.to_vec(), dns: None };
    cluster.check("network policy", || network_policy::reconcile(Some(&cluster.first()), &[], &peers))
}

fn nodes(cluster: &Cluster, pods: &[Arc<CachedPod>]) {
    let range = "10.244.0.0/16".parse().expect("a range");
    let secondary = Some(("fd00::/48".parse().expect("a range"), 64));
    let mut released = node_cidr::Released::default();
    released.add(&cluster.first());
    let observed = node_cidr::Observed {
        nodes: cluster.all(),
        cluster: range,
        services: None,
        mask: 24,
        secondary,
        released,
        offered: node_cidr::Offered::default(),
    };
    cluster.check("node CIDR", || node_cidr::reconcile(&observed));
    cluster.check("cloud routes", || cloud_manager::route::stale(&observed.nodes, &Default::default(), &[range]));

    for node in observed.nodes {
        cluster.check("node TTL", || node_ttl::reconcile(&node, usize::MAX));
        cluster.check("cloud node", || cloud_manager::node::reconcile(&node, Some(&Default::default())));
        let heard = meta::created(&*node);
        let observed = node::Observed {
            node,
            heard,
            grace: PERIOD,
            eviction: node::Eviction::Start,
            pods: pods.to_vec(),
            now: NOW,
        };
        cluster.check("node lifecycle", || node::reconcile(&observed));
    }
    for pod in pods {
        let taints = vec![(Taint { key: "a".to_owned(), effect: "NoExecute".to_owned(), ..Taint::default() }, NOW)];
        for timer in [None, Some(PERIOD)] {
            let observed = node::EvictionObserved { pod: pod.clone(), taints: taints.clone(), timer, now: NOW };
            cluster.check("taint eviction", || node::evict(&observed));
        }
    }
}

fn storage(cluster: &Cluster, pods: &[Arc<CachedPod>]) {
    let claim = cluster.first::<PersistentVolumeClaim>();
    let volume = cluster.first::<PersistentVolume>();
    let node = cluster.first::<Node>();
    for class in [None, Some(cluster.first())] {
        let observed = volume::ClaimObserved { claim: claim.clone(), class, volumes: cluster.all() };
        cluster.check("claim", || volume::reconcile_claim(&observed));
    }
    let observed = volume::VolumeObserved { volume: volume.clone(), claim: Some(claim.clone()) };
    cluster.check("volume", || volume::reconcile_volume(&observed));
    cluster.check("unused claim", || unused_claim::reconcile(&claim, pods, NOW));
    cluster.check("protection", || (protection::keep_claim(&claim, pods), protection::keep_volume(&volume)));
    cluster.check("provisioning", || local_volume::provision(&claim, &cluster.first(), Some(&node)));
    cluster.check("reclaiming", || local_volume::reclaim(&volume, Some(&node)));

    let mut needed = Vec::new();
    for pod in pods {
        cluster.check("ephemeral volume", || ephemeral_volume::reconcile(pod, &BTreeSet::new()));
        cluster.check("resource claim", || resource_claim::reconcile(pod, &[], &cluster.all()));
        needed.push(attach_detach::Needed {
            pod: pod.clone(),
            volume: volume.clone(),
            is_attached_elsewhere: false,
            is_held_by_other_volume: false,
            is_held_exclusively: false,
        });
    }
    let observed = attach_detach::Observed {
        name: "n0".to_owned(),
        node: Some(node.clone()),
        last_seen: Some(node),
        unresolved: Vec::new(),
        needed,
        attached: Vec::new(),
    };
    cluster.check("attach", || attach_detach::reconcile(&observed));
}

fn accounts(cluster: &Cluster, pods: &[Arc<CachedPod>]) {
    let account = Some(cluster.first());
    let observed = service_account::Observed {
        namespace: cluster.first(),
        account: account.clone(),
        root_ca: Some(cluster.first()),
        wanted_root_ca: Some("ca".into()),
    };
    cluster.check("service account", || service_account::reconcile(&observed));

    let observed = token::Observed { secret: cluster.first(), account: account.clone(), root_ca: None, now: NOW };
    cluster.check("token", || token::reconcile(&observed));

    let observed = legacy_token::Observed {
        secret: cluster.first(),
        account,
        pods: pods.to_vec(),
        tracking: Some(cluster.first()),
        clean_up_period: PERIOD,
        now: NOW,
    };
    cluster.check("legacy token", || legacy_token::reconcile(&observed));
    cluster.check("bootstrap signer", || bootstrap_signer::reconcile(&cluster.first(), &cluster.all(), NOW));
    cluster.check("cluster role", || cluster_role::reconcile(&cluster.first(), &cluster.all()));

    let parsed = Ok(csr::Parsed { proven: true, ..csr::Parsed::default() });
    let observed = csr::Observed {
        request: cluster.first(),
        parsed,
        node: None,
        signs: true,
        validity_max: PERIOD,
        allowed: Some("nodeclient"),
        reserved: csr::Reserved::default(),
        now: NOW,
    };
    cluster.check("certificate", || (csr::access_reviews(&observed), csr::reconcile(&observed)));
}

fn collection(cluster: &Cluster, pods: &[Arc<CachedPod>]) {
    let observed = namespace::Observed {
        namespace: cluster.first(),
        remaining: Vec::new(),
        failures: Vec::new(),
        failure: Some(failed_delete()),
        now: NOW,
    };
    cluster.check("namespace", || namespace::reconcile(&observed));
    cluster.check("terminated pods", || pod_gc::reconcile_terminated(pods, 1));

    let mut graph = garbage::Graph::default();
    for pod in pods {
        let observed = pod_gc::Observed { pod: pod.clone(), home: pod_gc::NodeState::Absent, now: NOW };
        cluster.check("pod GC", || pod_gc::reconcile(&observed));
        cluster.check("garbage", || {
            let uid = meta::uid(&**pod);
            graph.upsert(garbage::Item::new(&Resource::of::<CachedPod>(), &pod.metadata).expect("it has a UID"));
            let absent = graph.unknown_owners(uid).into_iter().map(|owner| owner.uid).collect();
            garbage::reconcile(&garbage::Observed { graph: &graph, uid, absent })
        });
    }
}
