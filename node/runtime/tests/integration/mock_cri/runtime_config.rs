//! What the kubelet learns from its runtime, and what it passes to it.

use std::fs;

use serde_json::json;
use xebec_node::{cgroups::CgroupOptions, kubelet::Settings, runtime::Runtime};
use xebec_node_core::cgroup::{Driver, Limits};
use xebec_proto::cri::{CgroupDriver, UpdateContainerResourcesRequest};

use crate::mock_cri::{Machine, pod, wait};

#[tokio::test]
async fn only_the_two_required_conditions_decide_readiness() {
    let machine = Machine::new();
    for (network, warnings, is_ready) in [(true, true, true), (true, false, true), (false, true, false)] {
        machine.state.lock().conditions =
            vec![("RuntimeReady", true), ("NetworkReady", network), ("ContainerdHasNoDeprecationWarnings", warnings)];
        assert_eq!(machine.runtime().not_ready().await.unwrap().is_none(), is_ready);
    }
}

#[tokio::test]
async fn the_cgroup_driver_comes_from_the_rpc_then_the_flag_then_the_verbose_status() {
    let slices = "/n.slice/n-besteffort.slice/n-besteffort-podp.slice";
    let plain = "/n/besteffort/podp";

    for (reported, flag, verbose, expected) in [
        (Some(CgroupDriver::Systemd), Some(Driver::Cgroupfs), false, slices),
        (Some(CgroupDriver::Cgroupfs), None, true, plain),
        (None, Some(Driver::Systemd), false, slices),
        (None, None, true, slices),
        (None, None, false, plain),
    ] {
        let machine = Machine::new();
        let runtimes = json!({"crun": {"options": {"SystemdCgroup": verbose}}});
        machine.state.lock().cgroup_driver = reported;
        machine.state.lock().verbose_config =
            json!({"containerd": {"defaultRuntimeName": "crun", "runtimes": runtimes}}).to_string();
        fs::write(machine.path("cgroup.controllers"), "").unwrap();

        let cgroups = CgroupOptions {
            mount: machine.path(""),
            systemd_root: None,
            driver: flag,
            all_pods: Limits::weighted(1000),
            pod_pids: None,
            systemctl: "true".into(),
        };
        machine.start_with(Settings { cgroups: Some(cgroups), ..machine.settings() }).run(&pod("p", json!({}))).await;

        assert_eq!(machine.sandbox("p").linux.unwrap().cgroup_parent, expected);
    }
}

#[tokio::test]
async fn a_running_container_is_no_longer_throttled_once_memory_qos_is_turned_off() {
    let machine = Machine::new();
    fs::write(machine.path("cgroup.controllers"), "").unwrap();
    let cgroups = CgroupOptions {
        mount: machine.path(""),
        systemd_root: None,
        driver: Some(Driver::Cgroupfs),
        all_pods: Limits::weighted(1000),
        pod_pids: None,
        systemctl: "true".into(),
    };
    let start = || machine.start_with(Settings { cgroups: Some(cgroups.clone()), ..machine.settings() });
    start().run(&pod("p", json!({}))).await;

    fs::create_dir(machine.path("n/besteffort/podp/c1")).unwrap();
    fs::write(machine.path("n/besteffort/podp/c1/memory.high"), "8192").unwrap();
    let restarted = start();
    restarted.send(&pod("p", json!({})));

    let updates = || machine.state.lock().sent::<UpdateContainerResourcesRequest>("UpdateContainerResources");
    wait("the container is updated", || !updates().is_empty()).await;
    assert_eq!(json!(updates().remove(0).linux.unwrap().unified), json!({"memory.high": "max"}));
}

#[tokio::test]
async fn the_status_has_the_runtimes_name_and_one_address_per_family() {
    let machine = Machine::new();
    machine.state.lock().name = "cri-o".into();
    let agent = machine.start();
    agent.run(&pod("p", json!({}))).await;
    assert_eq!(agent.status("p", "/containerStatuses/0/containerID"), "cri-o://c1");
    assert_eq!(agent.status("p", "/podIPs"), json!([{"ip": "127.0.0.1"}, {"ip": "::1"}]));
}

#[tokio::test]
async fn logs_are_where_collectors_look_and_go_with_their_pod() {
    let machine = Machine::new();
    fs::create_dir(machine.path("containers")).unwrap();
    fs::create_dir_all(machine.path("data/pods-logs/d_old_old")).unwrap();
    let pod_logs_dir = Some(machine.path("pods"));
    let container_logs_dir = Some(machine.path("containers"));
    let agent = machine.start_with(Settings { pod_logs_dir, container_logs_dir, ..machine.settings() });
    let new = pod("p", json!({}));
    agent.run(&new).await;
    assert_eq!(machine.sandbox("p").log_directory, machine.path("pods/d_p_p").to_str().unwrap());
    assert_eq!(fs::read_link(machine.path("containers/p_d_c-c1.log")).unwrap(), machine.path("pods/d_p_p/c/0.log"));
    agent.delete(&new).await;
    assert_eq!(["pods", "containers"].map(|dir| fs::read_dir(machine.path(dir)).unwrap().count()), [0, 0]);
    agent.run(&pod("old", json!({}))).await;
    assert!(machine.sandbox("old").log_directory.ends_with("pods-logs/d_old_old"), "a pod of an earlier version");
}

#[tokio::test]
async fn the_sandbox_gets_what_sidecars_and_the_pod_ask_for() {
    let machine = Machine::new();
    fs::write(machine.path("resolv.conf"), "nameserver 192.0.2.53\n").unwrap();
    let sidecar = json!({"name": "s", "image": "app:1", "restartPolicy": "Always",
        "securityContext": {"privileged": true}, "ports": [{"containerPort": 80, "hostPort": 8080}]});
    let spec = json!({"initContainers": [sidecar], "hostnameOverride": "a.example", "overhead": {"memory": "1Mi"},
        "resources": {"limits": {"memory": "8Mi"}}});
    let settings = Settings { resolv_conf: Some(machine.path("resolv.conf")), ..machine.settings() };
    machine.start_with(settings).run(&pod("p", spec)).await;
    let sandbox = machine.sandbox("p");
    assert_eq!((sandbox.hostname.as_str(), sandbox.port_mappings[0].host_port), ("a.example", 8080));
    assert_eq!(sandbox.dns_config.unwrap().servers, ["192.0.2.53"]);
    let linux = sandbox.linux.unwrap();
    assert!(linux.security_context.unwrap().privileged);
    assert_eq!([linux.overhead, linux.resources].map(|each| each.unwrap().memory_limit_in_bytes), [1 << 20, 8 << 20]);
}
