//! The managers together, on made-up machines.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use super::*;
use crate::{allocation::Allocations, cpu_policy::StaticPolicy, cpu_set::CpuSet, pod, resources::Amounts};

const GIB: i64 = 1 << 30;
const GPU: &str = "example.com/gpu";

/// One socket. Each NUMA node has 8 GiB, and 8 CPUs in 4 cores and 2 caches. Nodes whose IDs differ by 2 are close.
fn topology(node_count: u16) -> Topology {
    let groups = |size: u16| -> BTreeSet<CpuSet> {
        (0..node_count * 8 / size).map(|index| (index * size..(index + 1) * size).collect::<CpuSet>()).collect()
    };
    let node = |id: u16| NumaNode {
        cpus: (id * 8..(id + 1) * 8).collect(),
        memory: [("memory".to_owned(), 8 * GIB)].into(),
        distances: (0..node_count).map(|other| (other, if id % 2 == other % 2 { 10 } else { 30 })).collect(),
    };

    Topology {
        cores: groups(2),
        sockets: groups(node_count * 8),
        caches: groups(4),
        nodes: (0..node_count).map(|id| (id, node(id))).collect(),
    }
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn memory_policy(topology: &Topology, reserved: &str, unallocatable_bytes: i64) -> Result<MemoryPolicy, String> {
    let unallocatable = Amounts::from([("memory".to_owned(), unallocatable_bytes)]);
    MemoryPolicy::new(topology, &ReservedMemory::parse(&words(reserved))?, &[unallocatable])
}

/// A node whose CPU 0 is reserved.
struct Node {
    topology: Topology,
    cpus: StaticPolicy,
    memory: Option<MemoryPolicy>,
    manager: Option<TopologyManager>,
    devices: Devices,
    allocations: Allocations,
}

impl Node {
    fn new(node_count: u16, cpu_options: &str) -> Self {
        let topology = topology(node_count);
        let cpus = StaticPolicy::on(&topology, CpuSet::from_iter([0]), CpuOptions::parse(&words(cpu_options)).unwrap());
        Self {
            topology,
            cpus,
            memory: None,
            manager: None,
            devices: Devices::default(),
            allocations: Allocations::default(),
        }
    }

    fn aligned(mut self, policy: TopologyPolicy, scope: Scope, options: &str) -> Self {
        let options = TopologyOptions::parse(&words(options)).unwrap();
        self.manager = Some(TopologyManager::new(policy, scope, options, &self.topology).unwrap());
        self
    }

    /// With 1 GiB reserved on node 0.
    fn with_memory(mut self) -> Self {
        self.memory = Some(memory_policy(&self.topology, "0:memory=1Gi", GIB).unwrap());
        self
    }

    /// Each with its NUMA node.
    fn with_gpus(mut self, gpus: &[(&str, u16)]) -> Self {
        let listed: Vec<(String, bool)> = gpus.iter().map(|(id, _)| (id.to_string(), true)).collect();
        self.devices.inventory.update(GPU, &listed);
        let nodes = gpus.iter().map(|(id, node)| (id.to_string(), NumaMask::from_iter([*node])));
        self.devices.nodes.insert(GPU.to_owned(), nodes.collect());
        self
    }

    fn managers(&self) -> Managers<'_> {
        Managers {
            cpus: Some(&self.cpus),
            memory: self.memory.as_ref(),
            topology: self.manager.as_ref(),
            devices: Some(&self.devices),
        }
    }

    /// Each container's CPUs, and after an `@` its memory's nodes.
    fn place(&mut self, pod: &Pod) -> Result<String, Refusal> {
        let mut all = self.allocations.clone();
        all.place(pod, self.managers())?;

        let mut containers = Vec::new();
        for container in pod::containers(pod) {
            let cpus = all.exclusive_cpus(pod::uid(pod), &container.name).map(ToString::to_string);
            let nodes = all.memory_block(pod::uid(pod), &container.name).map(|block| format!("@{}", block.nodes));
            containers.push(cpus.unwrap_or_default() + &nodes.unwrap_or_default());
        }

        self.allocations = all;
        Ok(containers.join(" "))
    }

    /// The GPU that a pod's container gets at its start, if the plugin advises `preferred`.
    fn start_with_gpu(&mut self, pod: &Pod, preferred: &str) -> Result<String, String> {
        let choice = self.devices.inventory.choice(pod, "c0", GPU, 1)?;
        let choice = self.allocations.aligned_choice(pod, "c0", GPU, choice, self.managers())?;

        let picked = choice.pick(&words(preferred));
        self.devices.inventory.assign(pod::uid(pod), "c0", GPU, picked.clone());
        Ok(picked.into_iter().collect())
    }
}

fn limits(cpus: u32, gibibytes: u32) -> Value {
    json!({"cpu": cpus.to_string(), "memory": format!("{gibibytes}Gi")})
}

fn with_init(uid: &str, init: &[Value], regular: &[Value]) -> Pod {
    let containers = |prefix: &str, all: &[Value]| -> Vec<Value> {
        let named = all.iter().enumerate();
        named.map(|(index, own)| json!({"name": format!("{prefix}{index}"), "resources": {"limits": own}})).collect()
    };
    let spec = json!({"initContainers": containers("i", init), "containers": containers("c", regular)});
    serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).unwrap()
}

fn guaranteed(uid: &str, cpus: u32, gibibytes: u32) -> Pod {
    with_init(uid, &[], &[limits(cpus, gibibytes)])
}

fn with_gpu(uid: &str, cpus: u32) -> Pod {
    let mut own = limits(cpus, 1);
    own[GPU] = json!("1");
    with_init(uid, &[], &[own])
}

#[test]
fn with_full_pcpus_only_no_core_is_split_not_even_a_reserved_one() {
    let mut node = Node::new(1, "full-pcpus-only=true");

    assert_eq!(node.place(&guaranteed("odd", 3, 1)), Err(Refusal::PartialCore { requested: 3, threads: 2 }));
    assert_eq!(node.place(&guaranteed("a", 4, 1)).unwrap(), "2-5");
    let too_few = Refusal::TooFewCores { requested: 4, available: 2, threads: 2 };
    assert_eq!(node.place(&guaranteed("b", 4, 1)), Err(too_few));
}

#[test]
fn a_strict_reservation_leaves_the_shared_pool_unless_that_would_be_empty() {
    let shared = |options: &str, taken: &str| Node::new(1, options).cpus.shared(&taken.parse().unwrap()).to_string();

    assert_eq!(shared("", "6-7"), "0-5");
    assert_eq!(shared("strict-cpu-reservation=true", "6-7"), "1-5");
    assert_eq!(shared("strict-cpu-reservation=true", "1-7"), "0");
}

#[test]
fn aligned_by_cache_a_container_spans_as_few_caches_as_it_can() {
    let first = |options: &str, cpus: u32| Node::new(2, options).place(&guaranteed("a", cpus, 1)).unwrap();
    let by_cache = "prefer-align-cpus-by-uncorecache=true";

    assert_eq!([first("", 4), first(by_cache, 4)], ["2-5", "4-7"]);
    assert_eq!(first(by_cache, 11), "1-11");
}

#[test]
fn distributed_cpus_come_in_equal_shares_from_as_few_nodes_as_possible() {
    let first = |options: &str, cpus: u32| Node::new(3, options).place(&guaranteed("a", cpus, 1)).unwrap();

    assert_eq!(first("distribute-cpus-across-numa=true", 8), "8-15");
    assert_eq!(first("distribute-cpus-across-numa=true", 10), "8-12,16-20");
    assert_eq!(first("distribute-cpus-across-numa=true full-pcpus-only=true", 10), "8-13,16-19");
}

#[test]
fn a_pod_that_fits_only_across_nodes_is_rejected_unless_alignment_is_best_effort() {
    for (policy, expected) in [
        (TopologyPolicy::BestEffort, Ok("6-7,14-15".to_owned())),
        (TopologyPolicy::Restricted, Err(Refusal::TopologyAffinity)),
        (TopologyPolicy::SingleNumaNode, Err(Refusal::TopologyAffinity)),
    ] {
        let mut node = Node::new(2, "").aligned(policy, Scope::Container, "");
        assert_eq!(node.place(&guaranteed("a", 5, 1)).unwrap(), "1-5");
        assert_eq!(node.place(&guaranteed("b", 6, 1)).unwrap(), "8-13");

        assert_eq!(node.place(&guaranteed("c", 4, 1)), expected);
    }
}

#[test]
fn restricted_admits_what_no_single_node_could_ever_hold() {
    let large = |policy| Node::new(2, "").aligned(policy, Scope::Container, "").place(&guaranteed("a", 10, 1));

    assert_eq!(large(TopologyPolicy::Restricted).unwrap(), "2-11");
    assert_eq!(large(TopologyPolicy::SingleNumaNode), Err(Refusal::TopologyAffinity));
}

#[test]
fn the_closest_nodes_are_preferred_to_those_with_the_lowest_ids() {
    let large = |options: &str| {
        let mut node = Node::new(4, "").aligned(TopologyPolicy::Restricted, Scope::Container, options);
        node.place(&guaranteed("a", 12, 1)).unwrap()
    };

    assert_eq!([large(""), large("prefer-closest-numa-nodes=true")], ["2-13", "2-7,16-21"]);
}

#[test]
fn more_than_eight_nodes_must_be_allowed() {
    let manager = |options: &str| {
        let options = TopologyOptions::parse(&words(options)).unwrap();
        TopologyManager::new(TopologyPolicy::BestEffort, Scope::Pod, options, &topology(9)).map(drop)
    };

    assert!(manager("").unwrap_err().contains("max-allowable-numa-nodes=9"));
    assert_eq!(manager("max-allowable-numa-nodes=9"), Ok(()));
}

#[test]
fn the_pod_scope_keeps_all_containers_together_and_counts_an_init_container_once() {
    let pod = with_init("a", &[limits(2, 1)], &[limits(4, 1), limits(4, 1)]);
    let place = |scope| Node::new(2, "").with_memory().aligned(TopologyPolicy::SingleNumaNode, scope, "").place(&pod);

    assert_eq!(place(Scope::Container).unwrap(), "2-3@0 2-5@0 8-11@1");
    assert_eq!(place(Scope::Pod).unwrap(), "8-9@1 8-11@1 12-15@1");
}

#[test]
fn cpus_follow_the_memory() {
    let mut node = Node::new(2, "").with_memory().aligned(TopologyPolicy::SingleNumaNode, Scope::Container, "");

    assert_eq!(node.place(&guaranteed("a", 2, 8)).unwrap(), "8-9@1");
    assert_eq!(node.place(&guaranteed("b", 2, 8)), Err(Refusal::TopologyAffinity));
}

#[test]
fn nodes_that_share_one_containers_memory_serve_others_only_together() {
    let mut node = Node::new(2, "").with_memory();
    assert_eq!(node.place(&guaranteed("wide", 1, 10)).unwrap(), "1@0-1");
    assert_eq!(node.place(&guaranteed("small", 1, 1)).unwrap(), "2@0-1");

    node.allocations.release("wide");
    node.allocations.release("small");
    assert_eq!(node.place(&guaranteed("small", 1, 1)).unwrap(), "1@0");
    assert_eq!(node.place(&guaranteed("wide", 1, 10)), Err(Refusal::Memory));
}

#[test]
fn a_pod_holds_the_larger_of_its_init_containers_and_its_other_memory() {
    let mut node = Node::new(1, "").with_memory();
    node.place(&with_init("a", &[limits(1, 5)], &[limits(1, 4)])).unwrap();

    assert_eq!(node.place(&guaranteed("b", 1, 3)), Err(Refusal::Memory));
    assert_eq!(node.place(&guaranteed("b", 1, 2)).unwrap(), "2@0");
}

#[test]
fn huge_pages_come_from_the_node_that_has_them() {
    let mut node = Node::new(2, "");
    node.topology.nodes.get_mut(&1).unwrap().memory.insert("hugepages-2Mi".to_owned(), GIB);
    let mut own = limits(1, 1);
    own["hugepages-2048Ki"] = json!("4Mi");

    assert_eq!(node.with_memory().place(&with_init("a", &[], &[own])).unwrap(), "1@1");
}

#[test]
fn reserved_memory_must_exist_and_match_what_is_not_allocatable() {
    for (reserved, unallocatable_bytes, named) in [
        ("0:memory=1Gi 1:memory=1Gi", GIB, "2Gi of memory is reserved"),
        ("", 0, "needs reserved memory"),
        ("2:memory=1Gi", GIB, "no NUMA node 2"),
        ("0:memory=9Gi", 9 * GIB, "less memory than is reserved"),
        ("0:memory=1Gi 0:memory=1Gi", 2 * GIB, "listed twice"),
        ("0:memory=0", 0, "not a positive amount"),
        ("0:cpu=1", 0, "not a positive amount"),
        ("memory=1Gi", GIB, "is not node:type=quantity"),
    ] {
        let error = memory_policy(&topology(2), reserved, unallocatable_bytes).unwrap_err();
        assert!(error.contains(named), "{error}");
    }
}

#[test]
fn a_device_is_reserved_at_placement_and_its_plugin_chooses_only_among_aligned_ones() {
    let gpus = [("a", 0), ("b", 1), ("c", 1), ("d", 1)];
    let mut node = Node::new(2, "").with_gpus(&gpus).aligned(TopologyPolicy::SingleNumaNode, Scope::Container, "");
    let pods = ["first", "second", "third"].map(|uid| with_gpu(uid, 2));

    let cpus = pods.each_ref().map(|pod| node.place(pod).unwrap());
    assert_eq!(cpus, ["2-3", "8-9", "10-11"]);

    assert_eq!(node.start_with_gpu(&pods[0], "d").unwrap(), "a");
    assert_eq!(node.start_with_gpu(&pods[1], "c d").unwrap(), "d");
    assert_eq!(node.start_with_gpu(&pods[2], "b").unwrap(), "b");
}

#[test]
fn an_unhealthy_device_is_replaced_from_another_node_only_under_best_effort() {
    for (policy, expected) in [(TopologyPolicy::BestEffort, Some("b")), (TopologyPolicy::Restricted, None)] {
        let mut node = Node::new(2, "").with_gpus(&[("a", 0), ("b", 1)]).aligned(policy, Scope::Container, "");
        let pod = with_gpu("p", 2);
        node.place(&pod).unwrap();

        node.devices.inventory.update(GPU, &[("a".to_owned(), false), ("b".to_owned(), true)]);
        assert_eq!(node.start_with_gpu(&pod, "").ok().as_deref(), expected);
    }
}

#[test]
fn a_pod_waits_for_leaving_pods_and_for_a_plugin_instead_of_being_rejected() {
    let mut node = Node::new(1, "").with_gpus(&[("a", 0)]).aligned(TopologyPolicy::Restricted, Scope::Container, "");
    node.place(&guaranteed("old", 6, 1)).unwrap();
    node.devices.inventory.disconnect(GPU);
    let reason = |pod: &Pod, staying: &[&str]| {
        node.allocations.rejection(pod, node.managers(), staying).map(|rejection| rejection.reason)
    };

    assert_eq!(reason(&guaranteed("new", 6, 1), &["old"]), Some("TopologyAffinityError"));
    assert_eq!(reason(&guaranteed("new", 6, 1), &[]), None);
    assert_eq!(reason(&with_gpu("new", 1), &["old"]), None);
}

#[test]
fn a_resource_that_a_claim_provides_does_not_wait_for_its_former_plugin() {
    let mut node = Node::new(1, "").with_gpus(&[("a", 0)]).aligned(TopologyPolicy::Restricted, Scope::Container, "");
    node.devices.inventory.disconnect(GPU);
    let mut pod = with_gpu("p", 2);
    assert!(matches!(node.place(&pod), Err(Refusal::Devices(_))));

    let status = json!({"extendedResourceClaimStatus": {"requestMappings": [{"resourceName": GPU}]}});
    pod.status = serde_json::from_value(status).unwrap();
    assert_eq!(node.place(&pod).unwrap(), "2-3");
}

#[test]
fn a_placement_is_saved_beside_the_cpus_of_earlier_releases_and_ends_with_its_policy() {
    let mut node = Node::new(2, "").with_memory();
    node.allocations = serde_json::from_value(json!({"pods": {"old": {"cpus": {"c0": [2, 3]}}}})).unwrap();
    assert_eq!(node.place(&guaranteed("old", 2, 1)).unwrap(), "2-3");
    assert_eq!(node.place(&guaranteed("new", 2, 7)).unwrap(), "4-5@0");

    let saved = json!(node.allocations.checkpoint());
    assert_eq!(saved["pods"]["new"]["cpus"], json!({"c0": [4, 5]}));
    node.allocations = serde_json::from_value(saved).unwrap();
    node.allocations.restrict_memory(node.memory.as_ref());
    assert_eq!(node.place(&guaranteed("next", 2, 1)).unwrap(), "6-7@1");

    node.allocations.restrict_memory(None);
    assert_eq!(node.allocations.assigned_cpus().to_string(), "2-3");
}
