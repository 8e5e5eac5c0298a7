//! The CPU, memory and topology managers with a device plugin, the period of CPU quotas, and memory QoS.

use std::{collections::BTreeMap, pin::Pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Result, Status, transport};
use xebec_node::{DevicePlugins, cgroups::CgroupOptions, kubelet::Settings};
use xebec_node_core::{
    cgroup::{CpuPeriod, Driver, Limits, Policy},
    cpu_policy::StaticPolicy,
    cpu_set::CpuSet,
    memory_qos::MemoryQos,
    resource_managers::{
        CpuOptions, MemoryPolicy, NumaNode, ReservedMemory, Scope, Topology, TopologyManager, TopologyOptions,
        TopologyPolicy,
    },
    resources::Amounts,
};
use xebec_proto::cri;

use crate::{
    mock_cri::{Machine, pod, wait},
    proto::v1::{GetPodResourcesRequest, pod_resources_lister_client::PodResourcesListerClient},
};
use xebec_proto::device_plugin::{
    self as api, Empty,
    device_plugin_server::{DevicePlugin, DevicePluginServer},
    registration_client::RegistrationClient,
};

const NIC: &str = "example.com/nic";

/// A plugin with one device, on NUMA node 1.
struct Nic;

#[tonic::async_trait]
impl DevicePlugin for Nic {
    type ListAndWatchStream = Pin<Box<dyn Stream<Item = Result<api::ListAndWatchResponse>> + Send>>;

    async fn get_device_plugin_options(&self, _: Request<Empty>) -> Result<Response<api::DevicePluginOptions>> {
        Ok(api::DevicePluginOptions::default().into())
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> Result<Response<Self::ListAndWatchStream>> {
        let topology = Some(api::TopologyInfo { nodes: vec![api::NumaNode { id: 1 }] });
        let devices = vec![api::Device { id: "a".into(), health: "Healthy".into(), topology }];
        Ok(Response::new(stream::iter([Ok(api::ListAndWatchResponse { devices })]).chain(stream::pending()).boxed()))
    }

    async fn get_preferred_allocation(
        &self,
        _: Request<api::PreferredAllocationRequest>,
    ) -> Result<Response<api::PreferredAllocationResponse>> {
        Err(Status::unimplemented("not asked for"))
    }

    async fn allocate(&self, _: Request<api::AllocateRequest>) -> Result<Response<api::AllocateResponse>> {
        Ok(api::AllocateResponse { container_responses: vec![api::ContainerAllocateResponse::default()] }.into())
    }

    async fn pre_start_container(
        &self,
        _: Request<api::PreStartContainerRequest>,
    ) -> Result<Response<api::PreStartContainerResponse>> {
        Err(Status::unimplemented("not asked for"))
    }
}

fn gibibytes(count: i64) -> Amounts {
    Amounts::from([("memory".to_owned(), count << 30)])
}

/// Under `single-numa-node`, with two nodes of 2 CPUs and 2 GiB. Half of node 0 is reserved.
fn on_two_nodes(machine: &Machine) -> Settings {
    let node = |cpus: [u16; 2]| NumaNode { cpus: CpuSet::from_iter(cpus), memory: gibibytes(2), ..NumaNode::default() };
    let topology = Topology {
        cores: (0..4).map(|id| CpuSet::from_iter([id])).collect(),
        nodes: BTreeMap::from([(0, node([0, 1])), (1, node([2, 3]))]),
        ..Topology::default()
    };

    let reserved = ReservedMemory(BTreeMap::from([(0, gibibytes(1))]));
    let policy = TopologyPolicy::SingleNumaNode;
    Settings {
        cpu_policy: Some(StaticPolicy::on(&topology, CpuSet::from_iter([0]), CpuOptions::default())),
        memory_policy: Some(MemoryPolicy::new(&topology, &reserved, &[gibibytes(1)]).unwrap()),
        topology_manager: Some(
            TopologyManager::new(policy, Scope::Container, TopologyOptions::default(), &topology).unwrap(),
        ),
        ..machine.settings()
    }
}

fn guaranteed(name: &str, amounts: Value) -> Pod {
    pod(name, json!({"containers": [{"resources": {"requests": amounts, "limits": amounts}}]}))
}

fn limits(machine: &Machine, pod: &str) -> cri::LinuxContainerResources {
    machine.container(pod).linux.unwrap().resources.unwrap()
}

fn cpuset(machine: &Machine, pod: &str) -> [String; 2] {
    let limits = limits(machine, pod);
    [limits.cpuset_cpus, limits.cpuset_mems]
}

#[tokio::test]
async fn a_placement_outlives_the_agent_and_a_pod_that_cannot_be_aligned_is_rejected() {
    let machine = Machine::new();
    let large = |name: &str| guaranteed(name, json!({"cpu": "500m", "memory": "2Gi"}));
    machine.start_with(on_two_nodes(&machine)).run(&large("first")).await;
    assert_eq!(cpuset(&machine, "first"), ["0-3", "1"]);

    let agent = machine.start_with(on_two_nodes(&machine));
    agent.run(&large("first")).await;
    agent.send(&large("second"));
    agent.expect("second", "/reason", "TopologyAffinityError").await;

    agent.send(&guaranteed("first", json!({"cpu": "500m", "memory": "1Gi"})));
    agent.expect("first", "/conditions/0/reason", "Infeasible").await;

    agent.delete(&large("first")).await;
    agent.run(&large("third")).await;
}

#[tokio::test]
async fn a_critical_pod_that_cannot_be_aligned_preempts_no_other() {
    let machine = Machine::new();
    let node = json!({"metadata": {"name": "n"}, "status": {"allocatable": {"memory": "3Gi"}}});
    let nodes = Some(xebec_client::Cache::fixed([serde_json::from_value(node).unwrap()]));
    let agent = machine.start_with(Settings { nodes, ..on_two_nodes(&machine) });
    agent.run(&guaranteed("ordinary", json!({"cpu": "500m", "memory": "1Gi"}))).await;

    let mut critical = guaranteed("critical", json!({"cpu": "500m", "memory": "3Gi"}));
    critical.spec.as_mut().unwrap().priority = Some(2_000_000_000);
    agent.send(&critical);
    agent.expect("critical", "/reason", "TopologyAffinityError").await;

    agent.run(&pod("later", json!({}))).await;
    assert_eq!(agent.status("ordinary", "/reason"), Value::Null);
}

#[tokio::test]
async fn cpus_and_memory_come_from_the_node_of_the_device() {
    let machine = Machine::new();
    let dir = machine.path("plugins");
    let device_plugins = Some(Arc::new(DevicePlugins::open(&dir, machine.dir.path()).unwrap()));
    let agent = machine.start_with(Settings { device_plugins, ..on_two_nodes(&machine) });

    let mut kubelet = RegistrationClient::new(machine.dial("plugins/kubelet.sock").await);
    let incoming = UnixListenerStream::new(UnixListener::bind(dir.join("nic.sock")).unwrap());
    tokio::spawn(transport::Server::builder().add_service(DevicePluginServer::new(Nic)).serve_with_incoming(incoming));
    let request = api::RegisterRequest {
        version: "v1beta1".into(),
        endpoint: "nic.sock".into(),
        resource_name: NIC.into(),
        options: None,
    };
    kubelet.register(request).await.unwrap();
    let state = agent.kubelet.node_state();
    wait("the device is listed", || state.borrow().devices.get(NIC) == Some(&(1, 1))).await;

    agent.run(&guaranteed("p", json!({"cpu": "1", "memory": "1Gi", NIC: "1"}))).await;
    assert_eq!(cpuset(&machine, "p"), ["2", "1"]);

    let mut lister = PodResourcesListerClient::new(machine.dial("kubelet/pod-resources/kubelet.sock").await);
    let response = lister.get(GetPodResourcesRequest { pod_name: "p".into(), pod_namespace: "d".into() }).await;
    let container = response.unwrap().into_inner().pod_resources.unwrap().containers.remove(0);
    for topology in [&container.devices[0].topology, &container.memory[0].topology] {
        assert_eq!(topology.as_ref().unwrap().nodes[0].id, 1);
    }
}

#[tokio::test]
async fn the_cpu_period_and_memory_qos_reach_the_container_and_its_pod_also_in_a_resize() {
    let machine = Machine::new();
    std::fs::write(machine.path("cgroup.controllers"), "").unwrap();
    let cgroups = CgroupOptions {
        mount: machine.dir.path().to_owned(),
        systemd_root: None,
        driver: Some(Driver::Cgroupfs),
        all_pods: Limits::weighted(1000),
        pod_pids: None,
        systemctl: "true".into(),
    };
    let cgroup_policy = Policy {
        cpu_period: CpuPeriod::new(Duration::from_millis(10)).unwrap(),
        memory_qos: MemoryQos { throttling_factor: Some(0.5), protects_requests: true },
    };
    let agent = machine.start_with(Settings { cgroups: Some(cgroups), cgroup_policy, ..machine.settings() });

    let burstable = |cpu: &str| {
        let resources = json!({"requests": {"cpu": "100m", "memory": "8Ki"}, "limits": {"cpu": cpu, "memory": "24Ki"}});
        pod("p", json!({"containers": [{"resources": resources}]}))
    };
    let of_pod = |file: &str| std::fs::read_to_string(machine.path("n/burstable/podp").join(file)).unwrap();

    agent.run(&burstable("500m")).await;
    let created = limits(&machine, "p");
    assert_eq!([created.cpu_quota, created.cpu_period], [5_000, 10_000]);
    assert_eq!(json!(created.unified), json!({"memory.min": "0", "memory.low": "8192", "memory.high": "16384"}));
    assert_eq!([of_pod("cpu.max"), of_pod("memory.low")], ["5000 10000", "8192"]);

    agent.send(&burstable("2"));
    agent.expect("p", "/containerStatuses/0/resources/limits/cpu", "2").await;
    let mut updates = machine.state.lock().sent::<cri::UpdateContainerResourcesRequest>("UpdateContainerResources");
    let updated = updates.pop().unwrap().linux.unwrap();
    assert_eq!([updated.cpu_quota, updated.cpu_period], [20_000, 10_000]);
    wait("the pod's quota grows", || of_pod("cpu.max") == "20000 10000").await;
}
