//! The released forms reach the complete ones with all that they were given.

use std::{sync::Arc, time::Duration};

use clap::{Args, Command, FromArgMatches};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use xebec_node_core::{eviction::Threshold, pod};
use xebec_proto::cri;

use super::{
    flags::Flags,
    foreign_runtime,
    kubelet::{Kubelet, Options, Parts, Settings},
    own_runtime,
};
use live::{
    config_file,
    cri::user_namespace,
    hollow::HollowRuntime,
    kubelet::{PodUpdate, SystemClock},
    objects::NoObjects,
    volumes::HollowVolumes,
};

fn parse<F: Args + FromArgMatches>(words: &[&str]) -> F {
    let command = F::augment_args(Command::new("node").no_binary_name(true));
    F::from_arg_matches(&command.try_get_matches_from(words).unwrap()).unwrap()
}

#[test]
fn both_command_lines_give_the_same_configuration() {
    let words = ["--max-pods=7", "--seccomp-default", "--eviction-hard=pid.available<9%,memory.available<1Gi"];
    let file = b"{kind: KubeletConfiguration, maxPods: 8, port: 9}";
    let effective = |flags| config_file::effective(&config_file::apply(flags, file).unwrap());

    let released = effective(parse::<Flags>(&words).complete());

    assert_eq!(released, effective(parse::<live::Flags>(&words)));
    assert_eq!(json!([released["maxPods"], released["port"], released["seccompDefault"]]), json!([7, 9, true]));
}

#[test]
fn a_threshold_that_a_program_sets_after_parsing_counts() {
    let mut flags: Flags = parse(&[]);
    flags.eviction_hard.memory_available = Threshold::Percent(3.0);

    assert_eq!(config_file::effective(&flags.complete())["evictionHard"]["memory.available"], "3%");
}

#[test]
fn user_namespaces_and_image_mounts_survive_the_released_messages() {
    let mut sandbox = cri::PodSandboxConfig { hostname: "h".into(), ..Default::default() };
    user_namespace::assign(&mut sandbox, 131_072);
    let image = cri::ImageSpec { image: "id".into(), user_specified_image: "model:1".into(), ..Default::default() };
    let mount = cri::Mount {
        container_path: "/v".into(),
        image: Some(image),
        image_sub_path: "part".into(),
        ..Default::default()
    };
    let mut container = cri::ContainerConfig { mounts: vec![mount], ..Default::default() };
    user_namespace::join(&mut container, &sandbox);

    let sandbox_spec = foreign_runtime::sandbox_spec(&sandbox, "");
    let container_spec = foreign_runtime::container_spec(container.clone());

    assert_eq!(sandbox_spec.first_host_id, Some(131_072));
    assert_eq!(own_runtime::sandbox_config(&sandbox_spec), sandbox);
    assert_eq!(own_runtime::container_config(container_spec, &sandbox), container);
}

#[tokio::test]
async fn a_kubelet_of_the_released_parts_runs_a_pod() {
    let runtime = HollowRuntime::default();
    runtime.set_pod_cidr("10.244.9.0/24".parse().unwrap());
    let settings = Settings {
        node_name: "h".into(),
        node_ip: [192, 0, 2, 1].into(),
        data_dir: "/nonexistent".into(),
        cgroup_root: "/h".into(),
        cluster_dns: Vec::new(),
        cluster_domain: "cluster.local".into(),
        host_resolv: Default::default(),
        cpu_milli: 1000,
        memory_bytes: 1 << 30,
    };
    let parts = Parts {
        settings,
        runtime: Arc::new(runtime),
        volumes: Arc::new(HollowVolumes),
        objects: Arc::new(NoObjects),
        importer: None,
        services: None,
        client: None,
        recorder: None,
        clock: Arc::new(SystemClock),
    };
    let stop = CancellationToken::new();
    let _stops = stop.clone().drop_guard();
    let kubelet = Kubelet::with_options(parts, Options::default(), stop);

    let pod = json!({
        "metadata": {"name": "p", "namespace": "d", "uid": "u"},
        "spec": {"containers": [{"name": "c", "image": "i"}]},
    });
    kubelet.update(PodUpdate { pod: serde_json::from_value(pod).unwrap(), gone: false });

    let running = async {
        let mut tick = tokio::time::interval(Duration::from_millis(10));
        loop {
            match kubelet.pod("d", "p") {
                Some(found) if pod::phase(&found) == "Running" => return found.status.clone().unwrap(),
                _ => tick.tick().await,
            };
        }
    };
    let status = tokio::time::timeout(Duration::from_secs(60), running).await.unwrap();
    assert_eq!(json!([status.host_ip, status.pod_ip]), json!(["192.0.2.1", "10.244.9.2"]));
}
