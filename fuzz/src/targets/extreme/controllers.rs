//! Every reconciler, on the generated cluster. Its pods are orphans that every workload selects.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController, Service, Taint},
};
use serde_json::json;
use xebec_api::GroupResource;
use xebec_controllers_core::{
    Action, Resource, Target, attach_detach, autoscaler, bootstrap_signer, cloud_manager, cluster_role, cron_job, csr,
    daemonset, deployment, disruption, endpoint, ephemeral_volume, garbage, job, legacy_token, local_volume, meta,
    namespace, network_policy, node, node_cidr, node_load_balancer, node_ttl, pod_gc, protection, quota,
    replicaset::{self, Replicating},
    resource_claim, service_account, service_cidr, statefulset, token, volume,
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

fn workloads(cluster: &Cluster, pods: &[Arc<Pod>]) {
    let observed = deployment::Observed {
        deployment: cluster.first(),
        replica_sets: cluster.all(),
        pods: pods.to_vec(),
        failure: None,
        now: NOW,
    };
    cluster.check("deployment", || deployment::reconcile(&observed));
    replicas(cluster, cluster.first::<ReplicaSet>(), pods);
    replicas(cluster, cluster.first::<ReplicationController>(), pods);

    let observed = statefulset::Observed {
        set: cluster.first(),
        pods: pods.to_vec(),
        volume_claims: cluster.all(),
        revisions: cluster.all(),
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
    cluster.check("daemonset", || daemonset::reconcile(&observed));

    for job in cluster.all() {
        cluster.check("job", || job::reconcile(&job::Observed { job, pods: pods.to_vec(), failure: None, now: NOW }));
    }
    let observed = cron_job::Observed { cron_job: cluster.first(), jobs: cluster.all(), now: NOW };
    cluster.check("cronjob", || cron_job::reconcile(&observed));
}

fn replicas<O: Replicating<Scope: 'static>>(cluster: &Cluster, owner: Arc<O>, pods: &[Arc<Pod>]) {
    let observed = replicaset::Observed { owner, pods: pods.to_vec(), related: Vec::new(), failure: None, now: NOW };
    cluster.check(O::KIND, || replicaset::reconcile(&observed));
}

fn scaling(cluster: &Cluster, pods: &[Arc<Pod>]) {
    let workload = cluster.first::<Deployment>();
    let replicas = workload.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
    let mut past = autoscaler::ScaleHistory::default();
    for used in [1e18, 1e18, 0.0] {
        let usage = BTreeMap::from([("c".to_owned(), autoscaler::Usage { cpu_milli: Some(used), memory_bytes: used })]);
        let observed = autoscaler::Observed {
            autoscaler: cluster.first(),
            scale: Ok(autoscaler::Scale {
                target: Target::of(&*workload),
                body: json!({"spec": {"replicas": replicas}}),
            }),
            pods: pods.to_vec(),
            usage: pods.iter().map(|pod| (meta::uid(&**pod).to_owned(), usage.clone())).collect(),
            past,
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
        cluster.check("quota", || quota::reconcile(&quota::Observed { quota, found, now: NOW }));
    }
}

fn network(cluster: &Cluster, pods: &[Arc<Pod>]) {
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

pub(super) fn resolve_policy(cluster: &Cluster, pods: &[Arc<Pod>]) -> Vec<Action> {
    let peers = network_policy::Cluster { namespaces: cluster.all(), pods_with: &|_, _| pods.to_vec(), dns: None };
    cluster.check("network policy", || network_policy::reconcile(Some(&cluster.first()), &[], &peers))
}

fn nodes(cluster: &Cluster, pods: &[Arc<Pod>]) {
    let range = "10.244.0.0/16".parse().expect("a range");
    let observed = node_cidr::Observed { nodes: cluster.all(), cluster: range, services: None, mask: 24 };
    cluster.check("node CIDR", || node_cidr::reconcile(&observed));
    cluster.check("cloud routes", || cloud_manager::route::stale(&observed.nodes, &Default::default(), &[range]));

    for node in observed.nodes {
        cluster.check("node TTL", || node_ttl::reconcile(&node, usize::MAX));
        cluster.check("cloud node", || cloud_manager::node::reconcile(&node, Some(&Default::default())));
        let heard = meta::created(&*node);
        let observed = node::Observed { node, heard, grace: PERIOD, any_ready: true, pods: pods.to_vec(), now: NOW };
        cluster.check("node lifecycle", || node::reconcile(&observed));
    }
    for pod in pods {
        let taints = vec![(Taint { key: "a".to_owned(), effect: "NoExecute".to_owned(), ..Taint::default() }, NOW)];
        cluster.check("taint eviction", || node::evict(&node::EvictionObserved { pod: pod.clone(), taints, now: NOW }));
    }
}

fn storage(cluster: &Cluster, pods: &[Arc<Pod>]) {
    let claim = cluster.first::<PersistentVolumeClaim>();
    let volume = cluster.first::<PersistentVolume>();
    let node = cluster.first::<Node>();
    for class in [None, Some(cluster.first())] {
        let observed = volume::ClaimObserved { claim: claim.clone(), class, volumes: cluster.all() };
        cluster.check("claim", || volume::reconcile_claim(&observed));
    }
    let observed = volume::VolumeObserved { volume: volume.clone(), claim: Some(claim.clone()) };
    cluster.check("volume", || volume::reconcile_volume(&observed));
    cluster.check("protection", || (protection::keep_claim(&claim, pods), protection::keep_volume(&volume)));
    cluster.check("provisioning", || local_volume::provision(&claim, &cluster.first(), Some(&node)));
    cluster.check("reclaiming", || local_volume::reclaim(&volume, Some(&node)));

    let mut needed = Vec::new();
    for pod in pods {
        cluster.check("ephemeral volume", || ephemeral_volume::reconcile(pod, &BTreeSet::new()));
        cluster.check("resource claim", || resource_claim::reconcile(pod, &[], &cluster.all()));
        needed.push(attach_detach::Needed { pod: pod.clone(), volume: volume.clone(), is_attached_elsewhere: false });
    }
    let observed = attach_detach::Observed { name: "n0".to_owned(), node: Some(node), needed, attached: Vec::new() };
    cluster.check("attach", || attach_detach::reconcile(&observed));
}

fn accounts(cluster: &Cluster, pods: &[Arc<Pod>]) {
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
    let observed =
        csr::Observed { request: cluster.first(), parsed, node: None, signs: true, validity_max: PERIOD, now: NOW };
    cluster.check("certificate", || csr::reconcile_with(&observed, &csr::Approval::default()));
}

fn collection(cluster: &Cluster, pods: &[Arc<Pod>]) {
    let observed =
        namespace::Observed { namespace: cluster.first(), remaining: Vec::new(), failures: Vec::new(), now: NOW };
    cluster.check("namespace", || namespace::reconcile(&observed));
    cluster.check("terminated pods", || pod_gc::reconcile_terminated(pods, 1));

    let mut graph = garbage::Graph::default();
    for pod in pods {
        let observed = pod_gc::Observed { pod: pod.clone(), home: pod_gc::NodeState::Absent, now: NOW };
        cluster.check("pod GC", || pod_gc::reconcile(&observed));
        cluster.check("garbage", || {
            let uid = meta::uid(&**pod);
            graph.upsert(garbage::Item::new(&Resource::of::<Pod>(), &pod.metadata).expect("it has a UID"));
            let absent = graph.unknown_owners(uid).into_iter().map(|owner| owner.uid).collect();
            garbage::reconcile(&garbage::Observed { graph: &graph, uid, absent })
        });
    }
}
