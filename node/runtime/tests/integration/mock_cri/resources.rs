//! Resizes, exclusive CPUs, huge pages and swap.

use std::fs;

use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use xebec_node::{cgroups::CgroupOptions, kubelet::Settings};
use xebec_node_core::{
    cgroup::{Limits, Policy},
    cpu_policy::StaticPolicy,
    huge_pages::PageSize,
    memory_qos::MemoryQos,
};
use xebec_proto::cri;

use crate::{
    mock_cri::{Machine, pod, wait},
    proto::v1::{ListPodResourcesRequest, pod_resources_lister_client::PodResourcesListerClient},
};

const MEMORY: &str = "/containerStatuses/0/resources/limits/memory";

fn sized(name: &str, cpu: &str, memory: &str) -> Pod {
    let amounts = json!({"cpu": cpu, "memory": memory});
    pod(name, json!({"containers": [{"resources": {"requests": amounts, "limits": amounts}}]}))
}

fn limits(machine: &Machine, pod: &str) -> cri::LinuxContainerResources {
    machine.container(pod).linux.unwrap().resources.unwrap()
}

fn on_node(machine: &Machine) -> Settings {
    let node = json!({"metadata": {"name": "n"}, "status": {"allocatable": {"memory": "4Gi"}}});
    Settings { nodes: Some(xebec_client::Cache::fixed([serde_json::from_value(node).unwrap()])), ..machine.settings() }
}

#[tokio::test]
async fn an_infeasible_resize_takes_no_room_and_no_restart_applies_it() {
    let machine = Machine::new();
    let first = machine.start_with(on_node(&machine));
    first.run(&sized("p", "1", "1Gi")).await;
    first.send(&sized("p", "1", "2Gi"));
    first.expect("p", MEMORY, "2Gi").await;
    drop(first);

    let second = machine.start_with(on_node(&machine));
    for generation in [2, 3] {
        let mut huge = sized("p", "1", "9000Gi");
        huge.metadata.generation = Some(generation);
        second.send(&huge);
        second.expect("p", "/observedGeneration", generation).await;
        assert_eq!(second.status("p", "/conditions/0/observedGeneration"), 2, "that of the resize");
    }
    assert_eq!(second.status("p", "/conditions/0/reason"), "Infeasible");
    assert_eq!(second.status("p", MEMORY), "2Gi");
    second.run(&sized("neighbor", "1", "2Gi")).await;

    machine.exit("c1");
    second.send(&sized("p", "1", "9000Gi"));
    second.expect("p", "/containerStatuses/0/restartCount", 1).await;
    assert_eq!(limits(&machine, "p").memory_limit_in_bytes, 2 << 30);
}

#[tokio::test]
async fn a_resize_waits_for_room_and_for_the_usage_to_fall() {
    let machine = Machine::new();
    let agent = machine.start();
    agent.run(&sized("neighbor", "1", "2Gi")).await;
    agent.run(&sized("p", "1", "1Gi")).await;

    agent.send(&sized("p", "1", "3Gi"));
    agent.expect("p", "/conditions/0/reason", "Deferred").await;
    agent.delete(&sized("neighbor", "1", "2Gi")).await;
    agent.expect("p", MEMORY, "3Gi").await;
    assert!(!agent.status("p", "/conditions").to_string().contains("Resize"));

    machine.state.lock().memory_usage_bytes = 2 << 30;
    agent.send(&sized("p", "1", "1Gi"));
    agent.expect("p", "/conditions/0/reason", "Error").await;
    assert_eq!(agent.status("p", MEMORY), "3Gi");
}

#[tokio::test]
async fn exclusive_cpus_leave_the_shared_pool_until_their_pod_ends() {
    let machine = Machine::new();
    let mut settings = machine.settings();
    let cores = ["0,2", "1,3"].map(|core| core.parse().unwrap());
    settings.cpu_policy = Some(StaticPolicy::new(cores.into(), [].into(), "0".parse().unwrap()));
    let agent = machine.start_with(settings);
    let shared_pool = || {
        let updates = machine.state.lock().sent::<cri::UpdateContainerResourcesRequest>("UpdateContainerResources");
        updates
            .into_iter()
            .rfind(|update| update.container_id == "c1")
            .and_then(|update| update.linux)
            .unwrap_or_default()
            .cpuset_cpus
    };

    agent.run(&sized("shared", "500m", "1Gi")).await;
    agent.run(&sized("pinned", "2", "1Gi")).await;
    let pinned = limits(&machine, "pinned");
    assert_eq!((&*pinned.cpuset_cpus, pinned.cpu_quota), ("1,3", -1));
    wait("the pool shrinks", || shared_pool() == "0,2").await;

    let mut api = PodResourcesListerClient::new(machine.dial("kubelet/pod-resources/kubelet.sock").await);
    let listed = api.list(ListPodResourcesRequest {}).await.unwrap().into_inner().pod_resources;
    assert_eq!(listed.iter().find(|pod| pod.name == "pinned").unwrap().containers[0].cpu_ids, [1, 3]);

    agent.send(&sized("pinned", "1", "1Gi"));
    agent.expect("pinned", "/conditions/0/reason", "Infeasible").await;
    agent.delete(&sized("pinned", "1", "1Gi")).await;
    wait("the pool grows", || shared_pool() == "0-3").await;
}

#[tokio::test]
async fn huge_pages_swap_and_the_oom_group_reach_the_runtime() {
    let machine = Machine::new();
    let mut settings = machine.settings();
    settings.huge_page_sizes = [2 << 10, 1 << 20].map(PageSize::from_kibibytes).into();
    settings.is_cgroup_v2 = true;
    settings.swap_bytes = Some(4096);
    let pages = json!({"hugepages-2Mi": "4Mi"});
    let spec = json!({"containers": [{"resources": {"requests": {"memory": "1Gi"}, "limits": pages}}]});
    machine.start_with(settings).run(&pod("p", spec)).await;

    let limits = limits(&machine, "p");
    assert_eq!(json!(limits.unified), json!({"memory.oom.group": "1", "memory.swap.max": "1024"}));
    assert_eq!(
        limits.hugepage_limits.iter().map(|each| (&*each.page_size, each.limit)).collect::<Vec<_>>(),
        [("2MB", 4 << 20), ("1GB", 0)]
    );

    let without_pages = machine.start_with(on_node(&machine));
    without_pages.send(&pod("q", json!({"containers": [{"resources": {"requests": pages}}]})));
    without_pages.expect("q", "/reason", "OutOfhugepages-2Mi").await;
}

#[tokio::test]
async fn of_the_pods_that_arrive_together_the_oldest_is_admitted() {
    let machine = Machine::new();
    let agent = machine.start_with(on_node(&machine));
    let pods = [("a", 2003), ("b", 2001), ("c", 2002)].map(|(name, year)| {
        let mut pod = sized(name, "1", "3Gi");
        pod.metadata.creation_timestamp = serde_json::from_value(json!(format!("{year}-01-01T00:00:00Z"))).unwrap();
        pod
    });
    agent.kubelet.follow(&xebec_client::Cache::fixed(pods));

    agent.expect("b", "/phase", "Running").await;
    agent.expect("a", "/reason", "OutOfmemory").await;
}

/// A pod whose container inherits its memory limit.
fn sized_as_a_whole(memory: &str) -> Pod {
    pod("p", json!({"resources": {"requests": {"memory": memory}, "limits": {"memory": memory}}}))
}

fn with_cgroups(machine: &Machine) -> Settings {
    fs::write(machine.path("cgroup.controllers"), "").unwrap();
    let cgroups = CgroupOptions {
        mount: machine.path(""),
        systemd_root: None,
        driver: None,
        all_pods: Limits::weighted(1000),
        pod_pids: None,
        systemctl: "true".into(),
    };
    Settings { cgroups: Some(cgroups), ..machine.settings() }
}

#[tokio::test]
async fn a_pods_cgroup_grows_before_its_containers_and_shrinks_after_them_and_its_usage() {
    const POD_MEMORY: &str = "/resources/limits/memory";
    let machine = Machine::new();
    let file = |name: &str| machine.path("n/burstable/podp").join(name);
    let pod_limit = || fs::read_to_string(file("memory.max")).unwrap().parse::<i64>().unwrap();
    let container_limit = || {
        let updates = machine.state.lock().sent::<cri::UpdateContainerResourcesRequest>("UpdateContainerResources");
        updates.last().unwrap().linux.as_ref().unwrap().memory_limit_in_bytes
    };
    let first = machine.start_with(with_cgroups(&machine));
    first.run(&sized_as_a_whole("2Gi")).await;

    machine.state.lock().stalled.push("UpdateContainerResources");
    first.send(&sized_as_a_whole("3Gi"));
    machine.stalls_in("UpdateContainerResources").await;
    assert_eq!(pod_limit(), 3 << 30);
    machine.state.lock().stalled.clear();
    first.expect("p", POD_MEMORY, "3Gi").await;

    fs::write(file("memory.current"), (2_i64 << 30).to_string()).unwrap();
    first.send(&sized_as_a_whole("1Gi"));
    first.expect("p", "/conditions/0/reason", "Error").await;
    assert_eq!((container_limit(), pod_limit()), (1 << 30, 3 << 30));
    assert_eq!(first.status("p", "/allocatedResources/memory"), "1Gi");
    drop(first);

    fs::write(file("memory.current"), "0").unwrap();
    let second = machine.start_with(with_cgroups(&machine));
    second.send(&sized_as_a_whole("1Gi"));
    second.expect("p", POD_MEMORY, "1Gi").await;
    assert_eq!((pod_limit(), machine.state.lock().created), (1 << 30, 1));
}

#[tokio::test]
async fn a_lower_limit_throttles_a_pod_only_once_its_usage_is_below_it() {
    let machine = Machine::new();
    let file = |name: &str| machine.path("n/burstable/podp").join(name);
    let throttled_at = || fs::read_to_string(file("memory.high")).unwrap().parse::<i64>().unwrap();
    let limited = |memory: &str| pod("p", json!({"resources": {"limits": {"memory": memory}}}));
    let memory_qos = MemoryQos { throttling_factor: Some(0.5), protects_requests: false };
    let cgroup_policy = Policy { memory_qos, ..Policy::default() };
    let agent = machine.start_with(Settings { cgroup_policy, ..with_cgroups(&machine) });
    agent.run(&limited("8Gi")).await;

    fs::write(file("memory.current"), (2_i64 << 30).to_string()).unwrap();
    agent.send(&limited("1Gi"));
    agent.expect("p", "/conditions/0/reason", "Error").await;
    assert_eq!(throttled_at(), 4 << 30);

    agent.send(&limited("6Gi"));
    agent.expect("p", "/resources/limits/memory", "6Gi").await;
    assert_eq!(throttled_at(), 3 << 30);
}

#[tokio::test]
async fn pod_level_resources_that_changed_while_the_agent_was_away_are_admitted_like_any_resize() {
    let machine = Machine::new();
    machine.start().run(&sized_as_a_whole("1Gi")).await;

    let agent = machine.start();
    agent.send(&sized_as_a_whole("9000Gi"));
    agent.expect("p", "/conditions/0/reason", "Infeasible").await;
    assert_eq!(agent.status("p", "/allocatedResources/memory"), "1Gi");
}
