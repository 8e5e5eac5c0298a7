//! The node agent's planners, on the generated cluster.

use std::collections::BTreeMap;

use k8s_openapi::api::{
    core::v1::{ConfigMap, Node, Pod, Service},
    discovery::v1::EndpointSlice,
};
use xebec_api::{
    meta,
    typed::{
        network_policy::{KEY, addresses},
        pod_cidr,
    },
};
use xebec_controllers_core::Action;
use xebec_node_core::{
    actual::{Actual, Container, Sandbox, State},
    admit,
    byte_budget::ByteBudget,
    cgroup::{self, Config},
    dns, env, eviction, files, labels, network_policy, plan, pod, pod_network, probe, proxy, resize, resolv, resources,
    runtime_features::{HandlerFeatures, RuntimeFeatures},
    security::{self, HostSecurity},
    status, storage_limits, termination, udp_flows, validate,
};

use super::{
    cluster::{Cluster, NOW},
    controllers::resolve_policy,
};

pub(super) const KINDS: &[&str] = &["Pod", "Node", "ConfigMap", "Service", "EndpointSlice", "NetworkPolicy"];
/// The most rules that a Service may have take as much as objects of this size.
const SERVICE_RULES_BYTES: usize = 500_000;

pub(super) fn feed(cluster: &Cluster) {
    let pods = cluster.all::<Pod>();
    let pods: Vec<&Pod> = pods.iter().map(AsRef::as_ref).collect();
    for pod in &pods {
        cluster.check("admission", || admission(pod, &cluster.first(), &pods));
        cluster.check("configuration", || configuration(cluster, pod));
        for actual in [Actual::default(), started(pod, State::Running), started(pod, State::Exited)] {
            cluster.check("sync", || sync(pod, &actual));
        }
    }
    services(cluster);
    network(cluster, &pods);
}

fn admission(pod: &Pod, node: &Node, others: &[&Pod]) {
    admit::refusal(pod, others.iter().copied());
    admit::misfit(pod, node, others);
    resize::refusal(pod, pod, others, others, [i64::MAX; 2]);
    termination::preemption_victims(pod, others, |kept| admit::misfit(pod, node, kept).is_none());

    let host = HostSecurity::default();
    let handler = HandlerFeatures::default();
    drop((validate::pod_fields(pod), security::admit(&host, pod, &RuntimeFeatures::default())));
    drop(security::admit_sandbox(pod, handler));
    for container in pod::containers(pod) {
        drop(security::admit_container(&host, pod, container, handler));
    }

    let shortage = eviction::Shortage { signal: eviction::Signal::Memory, threshold: 1, available: 0, is_hard: false };
    eviction::victim(&Default::default(), shortage, &[(pod, Default::default())]);
    let used = BTreeMap::from([("c".to_owned(), 1 << 40), ("e".to_owned(), 1 << 40)]);
    storage_limits::exceeded(pod, &used, &used);
}

/// What the pod and its first container are started with.
fn configuration(cluster: &Cluster, pod: &Pod) {
    let limits = Config::from(cgroup::Limits::of_pod(pod, None));
    for version in [cgroup::Version::V1, cgroup::Version::V2] {
        drop((limits.files(version), limits.systemd_properties(version)));
    }
    resolv::for_pod(pod, &[], "cluster.local", &Default::default());
    resolv::host_name(pod, "cluster.local");

    let data = cluster.first::<ConfigMap>().data.clone().into_iter().flatten().map(|(key, text)| (key, text.into()));
    let objects = env::Objects { config_maps: [("web".to_owned(), data.collect())].into(), ..Default::default() };
    let facts = env::DownwardValues::default();
    let container = &pod::spec(pod).containers[0];
    let mut budget = ByteBudget::new(ByteBudget::PROCESS_BYTES_MAX);
    if let Ok(variables) = env::environment(pod, container, &objects, &[&cluster.first()], &facts, &mut budget) {
        drop(env::expand_command(container.args.as_deref(), &variables.into_iter().collect()));
    }
    for volume in pod::spec(pod).volumes.iter().flatten() {
        drop(files::volume_files(pod, volume, &objects, &BTreeMap::new(), &facts, &mut budget));
    }

    resources::cgroup(pod, container, 1 << 30);
    for kind in probe::KINDS {
        if let Some(probe) = kind.of(container) {
            probe::Machine::new(kind, probe, NOW).observe(false, NOW);
        }
    }
}

/// The runtime's view of a pod whose containers are all in one state.
fn started(pod: &Pod, state: State) -> Actual {
    let sandbox =
        Sandbox { id: "s".to_owned(), attempt: 0, ready: true, created_at: NOW, ips: vec!["10.244.0.2".to_owned()] };
    let containers = pod::init_containers(pod).iter().chain(&pod::spec(pod).containers).map(|spec| Container {
        id: spec.name.clone(),
        name: spec.name.clone(),
        sandbox_id: "s".to_owned(),
        restart_count: 0,
        hash: labels::container_hash(spec),
        resources: resize::text(spec),
        state,
        created_at: NOW,
        started_at: Some(NOW),
        finished_at: (state == State::Exited).then_some(NOW),
        exit_code: 1,
        reason: String::new(),
        message: String::new(),
        image: String::new(),
        image_id: String::new(),
    });
    Actual::new(vec![sandbox], containers.collect())
}

fn sync(pod: &Pod, actual: &Actual) {
    let mut worker_state = plan::WorkerState::default();
    decide(pod, actual, &worker_state);

    // After the agent has killed every container to restart it, and stopped the sandbox.
    worker_state.history.restarts_due = actual.containers.iter().map(|container| container.id.clone()).collect();
    worker_state.history.stopped_sandboxes = actual.sandboxes.iter().map(|sandbox| sandbox.id.clone()).collect();
    decide(pod, actual, &worker_state);
}

fn decide(pod: &Pod, actual: &Actual, worker_state: &plan::WorkerState) {
    let intent = plan::intent(pod, actual, worker_state, NOW);
    plan::plan(&plan::Desired { pod, intent, now: NOW }, actual, worker_state);
    resize::as_running(pod, actual, worker_state);

    let details = &status::Details::default();
    status::pod_status(&status::Inputs {
        pod,
        intent,
        actual,
        worker_state,
        details,
        host: &Default::default(),
        now: NOW,
    });
}

fn services(cluster: &Cluster) {
    let slice = cluster.first::<EndpointSlice>();
    for service in cluster.all::<Service>() {
        cluster.check_with_output("proxy", SERVICE_RULES_BYTES, || {
            let options = proxy::Options::default();
            let ports = options.service_ports(Some("a"), [&*service], [&*slice]);
            options.render(&ports, &[]).transaction(None);
            udp_flows::Frontends::new(&ports, [&*slice]);
            proxy::health_checks("n0", [&*service], [&*slice]);
        });
        cluster.check("DNS", || {
            let mut records = dns::Records::new("cluster.local");
            records.set(&service, [&*slice]);
            let name = format!("{}.default.svc.cluster.local", service.metadata.name.as_deref().unwrap_or_default());
            [dns::Type::A, dns::Type::Srv].map(|kind| records.answer(&name, kind))
        });
    }
}

fn network(cluster: &Cluster, pods: &[&Pod]) {
    let nodes = cluster.all::<Node>();
    cluster.check("routes", || {
        let routable = pod_cidr::routable(nodes.iter().map(AsRef::as_ref), &[Default::default()], &[]);
        pod_network::hops(pod_network::Mode::Auto, &[], routable.iter().map(|(node, _)| pod_network::Peer::of(node)))
    });

    let actions = resolve_policy(cluster, &cluster.all());
    let Some(Action::Create { body, .. }) = actions.last() else { panic!("the policy does not reach the nodes") };
    let policy = serde_json::from_str(meta::str_at(body, &["data", KEY])).expect("a node decodes it");
    let pods: Vec<_> = pods.iter().map(|pod| (*pod, addresses(pod))).collect();
    cluster.check("policy rules", || network_policy::render(&[&policy], &pods));
}
