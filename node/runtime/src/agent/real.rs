//! A real node: a kubelet that runs containers on this machine, the loops that look after the machine, and its network services.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::FutureExt as _;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use tokio_util::sync::CancellationToken;
use xebec_client::{Cache, watch_endpoint_slices};
use xebec_node_core::{cni, pod_network::Mode};

use super::{Agent, host, listen, measure_machine};
use crate::{
    cgroups::CgroupOptions,
    credentials::NodeCredentials,
    cri::CriRuntime,
    device_plugins::DevicePlugins,
    dra,
    error::Error,
    flags::Flags,
    identity::Identity,
    kubelet::{CtrImporter, ImageImporter, Kubelet, Settings, evict_under_pressure, rotate_logs},
    machine::{self, Machine},
    masters::Discovered,
    network::{self, Network},
    network_policy::Sources,
    peers,
    restart::{self, Loops},
    shutdown, volume_maintenance,
    volumes::{HostVolumes, NodeVolumes},
};

/// Time between two scans of the directory of image archives.
const IMAGE_SCAN_PERIOD: Duration = Duration::from_secs(10);

/// Pause before a runtime that does not respond is asked again.
const RUNTIME_RETRY: Duration = Duration::from_secs(5);

/// Runs the machine's node until `stop`.
pub(crate) async fn run(
    flags: Flags,
    name: String,
    identity: Identity,
    masters: Option<Discovered>,
    stop: CancellationToken,
) -> Result<(), Error> {
    let machine = measure_machine(&flags.capacity_options())?;
    let missing = || Error::flag("node-ip", "required: the IP at which masters and other nodes reach this node");
    let ip = flags.node_ip.ok_or_else(missing)?;
    let listener = listen(flags.address, flags.port).await?;
    let agent = Agent::connect(flags, name, ip, machine, identity, stop)?;

    if let Err(error) = fs::write("/proc/self/oom_score_adj", agent.flags.oom_score_adj.to_string()) {
        tracing::warn!(%error, "failed to set the agent's oom_score_adj");
    }

    let runtime = CriRuntime::connect(&agent.flags.container_runtime_endpoint)
        .map_err(|reason| Error::flag("container-runtime-endpoint", reason))?;
    let volumes = Arc::new(open_volumes(&agent)?);
    let objects = agent.api_objects()?;
    let services = Cache::<Service>::start(agent.client.clone(), agent.stop.clone());

    let settings = agent.settings(Arc::new(runtime), volumes.clone(), objects)?;
    let settings = with_duties(settings, &agent.flags, &agent.machine, services.clone())?;
    let settings = host::with_host(settings, &agent.flags, &agent.machine, &agent.client)?;
    let settings = Settings { local_volumes: Some(volumes.local.clone()), ..settings };
    let kubelet = Kubelet::start(settings, agent.stop.clone());

    let mut loops = agent.start_loops(&kubelet, listener)?;
    start_duties(&mut loops, &agent.flags, &kubelet)?;
    start_network(&mut loops, &agent, &kubelet, services.clone(), masters);
    start_volume_maintenance(&mut loops, &agent, kubelet.clone(), volumes);

    let follow_api =
        follow_api(kubelet.clone(), agent.client.clone(), agent.pods.clone(), agent.nodes.clone(), services);
    agent.run_pods(loops, kubelet, follow_api).await
}

/// Creates the directories of pods and logs, and loads what is mounted.
fn open_volumes(agent: &Agent) -> Result<NodeVolumes, Error> {
    let flags = &agent.flags;
    let pods_dir = flags.data_dir.join("pods");
    let memory_dir = flags.memory_dir.clone().or_else(|| machine::memory_dir(&agent.name)).unwrap_or_else(|| {
        tracing::warn!("neither /run nor /dev/shm is a tmpfs; Secrets are stored on disk");
        flags.data_dir.join("memory")
    });

    for dir in [&pods_dir, &memory_dir, &flags.pod_logs_dir, &flags.container_logs_dir] {
        fs::create_dir_all(dir).map_err(|error| Error::io(dir.display().to_string(), error))?;
    }
    let owner_only = fs::Permissions::from_mode(0o700);
    fs::set_permissions(&memory_dir, owner_only).map_err(|error| Error::io(memory_dir.display().to_string(), error))?;

    let host = HostVolumes { pods_dir, memory_dir, cgroups: Some(("/sys/fs/cgroup".into(), agent.cgroup_root())) };
    let retention = flags.resources.deleted_volume_retention();
    NodeVolumes::open(host, &flags.data_dir, &flags.kubelet_dir, &agent.name, agent.client.clone(), retention)
        .map_err(|error| Error::io("failed to load the volumes' state", error))
}

/// Adds what only a real node does.
fn with_duties(
    settings: Settings,
    flags: &Flags,
    machine: &Machine,
    services: Cache<Service>,
) -> Result<Settings, Error> {
    if flags.resolv_conf != Path::new(machine::RESOLV_CONF) {
        fs::read(&flags.resolv_conf).map_err(|error| Error::flag("resolv-conf", error))?;
    }

    let mut credentials = NodeCredentials::from_file(flags.data_dir.join("config.json"));
    if let (Some(config), Some(dir)) =
        (&flags.image_credential_provider_config, &flags.image_credential_provider_bin_dir)
    {
        let loaded = credentials.with_providers(config, dir);
        credentials = loaded.map_err(|reason| Error::flag("image-credential-provider-config", reason))?;
    }

    let devices = DevicePlugins::open(&flags.device_plugin_dir, &flags.data_dir);
    let cgroups = CgroupOptions {
        mount: "/sys/fs/cgroup".into(),
        systemd_root: flags.cgroup_root.is_none().then(|| "/kubepods".to_owned()),
        driver: flags.cgroup_driver,
        all_pods: machine.all_pods,
        pod_pids: Some(flags.pod_max_pids).filter(|pids| *pids > 0),
        systemctl: "systemctl".into(),
    };
    let importer = flags.image_dir.as_ref().map(|dir| CtrImporter::new(dir, &flags.container_runtime_endpoint));

    Ok(Settings {
        importer: importer.map(|importer| Arc::new(importer) as Arc<dyn ImageImporter>),
        services: Some(services),
        cgroups: Some(cgroups),
        credentials,
        parallel_pulls_max: Some(flags.max_parallel_image_pulls),
        resolv_conf: Some(flags.resolv_conf.clone()),
        pod_logs_dir: Some(flags.pod_logs_dir.clone()),
        container_logs_dir: Some(flags.container_logs_dir.clone()),
        static_pod_path: flags.pod_manifest_path.clone(),
        device_plugins: Some(Arc::new(devices.map_err(|error| Error::io("failed to load device assignments", error))?)),
        sandbox_image: Some(flags.pod_infra_container_image.clone()),
        network_policy: (!flags.disable_network_policy && flags.pod_network != Mode::None).then(Arc::default),
        ..settings
    })
}

/// Starts the loops that look after the machine's devices, images, resources and logs.
fn start_duties(loops: &mut Loops, flags: &Flags, kubelet: &Arc<Kubelet>) -> Result<(), Error> {
    let settings = &kubelet.settings;
    if let Some(resources) = settings.dynamic_resources.clone() {
        loops.spawn("resource slices", (settings.node_name.clone(), kubelet.stop.clone()), move |(name, stop)| {
            stop.run_until_cancelled_owned(dra::wipe_abandoned_slices(resources.clone(), name)).map(drop)
        });
    }

    if let Some(importer) = settings.importer.clone() {
        loops.spawn("image import", kubelet.stop.clone(), move |stop| import_images(importer.clone(), stop));
    }
    if let Some(collector) = flags.image_collector()? {
        loops.spawn("image GC", kubelet.clone(), move |kubelet| collector.clone().run(kubelet));
    }

    let policy = flags.eviction_policy()?;
    loops.spawn("eviction", kubelet.clone(), move |kubelet| evict_under_pressure(kubelet, policy.clone()));
    if let Some(schedule) = flags.shutdown_schedule()? {
        loops.spawn("shutdown", kubelet.clone(), move |kubelet| shutdown::run(kubelet, schedule.clone()));
    }

    if flags.pod_network != Mode::None {
        loops.tasks.spawn(check_cni_plugins(kubelet.clone(), flags.cni_bin_dir.clone()));
    }

    let bytes_max = flags.container_log_max_bytes;
    let files_max = flags.container_log_max_files as usize;
    loops.spawn("log rotation", kubelet.clone(), move |kubelet| rotate_logs(kubelet, bytes_max, files_max));
    Ok(())
}

async fn import_images(importer: Arc<dyn ImageImporter>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        if let Err(error) = importer.import_new().await {
            tracing::warn!(%error, "failed to import image archives");
        }
        tokio::select! {
            () = stop.cancelled() => {}
            () = tokio::time::sleep(IMAGE_SCAN_PERIOD) => {}
        }
    }
}

/// Logs the CNI plugins that the runtime will not find, once it responds.
async fn check_cni_plugins(kubelet: Arc<Kubelet>, bin_dir: PathBuf) {
    let mut dirs = loop {
        if let Ok(detected) = kubelet.detected().await {
            break detected.info.cni_bin_dirs.clone();
        }
        if kubelet.stop.run_until_cancelled(tokio::time::sleep(RUNTIME_RETRY)).await.is_none() {
            return;
        }
    };

    if dirs.is_empty() {
        dirs.push(bin_dir);
    }
    for plugin in cni::PLUGINS.iter().filter(|plugin| !dirs.iter().any(|dir| dir.join(plugin).exists())) {
        tracing::error!(plugin, ?dirs, "CNI plugin not found; install it, or change the runtime's CNI directory");
    }
}

/// Starts the network services. The list of masters follows the same watch of EndpointSlices.
fn start_network(
    loops: &mut Loops,
    agent: &Agent,
    kubelet: &Arc<Kubelet>,
    services: Cache<Service>,
    masters: Option<Discovered>,
) {
    let settings = &kubelet.settings;
    let slices = watch_endpoint_slices(agent.client.clone(), agent.stop.clone());
    if let Some(masters) = masters {
        masters.follow(&slices);
    }

    let peers = peers::watch(agent.client.clone(), agent.stop.clone());
    let choice = network::mode::watch(agent.flags.pod_network, agent.client.clone(), agent.stop.clone());
    let network = Network::open(agent.flags.network_config(), agent.name.clone(), peers, services, slices, choice);
    if let Some(enforcer) = settings.network_policy.clone() {
        let sources = Sources {
            client: agent.client.clone(),
            pods: agent.pods.clone(),
            runtime: settings.runtime.clone(),
            recorder: settings.recorder.clone(),
        };
        network.enforce_policies(loops, enforcer, sources);
    }
    network.check_itself(loops, agent.client.clone(), agent.nodes.clone(), settings.network_policy.clone());
    network.start(kubelet.clone(), agent.nodes.clone(), agent.view.clone(), loops, &agent.stop);
}

fn start_volume_maintenance(loops: &mut Loops, agent: &Agent, kubelet: Arc<Kubelet>, volumes: Arc<NodeVolumes>) {
    let inputs = (volumes, kubelet, agent.flags.kubelet_dir.clone(), agent.pods.clone(), agent.nodes.clone());
    loops.spawn("volumes", inputs, |(volumes, kubelet, kubelet_dir, pods, nodes)| {
        volume_maintenance::run(volumes, kubelet, kubelet_dir, pods, nodes)
    });
}

/// Follows the API server's pods, and mirrors the static ones, once all caches are synced: before, a pod could count as gone by
/// mistake, or a running one be reported as pending.
async fn follow_api(
    kubelet: Arc<Kubelet>,
    client: kube::Client,
    pods: Cache<Pod>,
    nodes: Cache<Node>,
    services: Cache<Service>,
) {
    pods.synced().await;
    nodes.synced().await;
    services.synced().await;
    kubelet.follow(&pods);

    let mirror = |kubelet: Arc<Kubelet>| kubelet.mirror_static_pods(client.clone(), pods.clone(), nodes.clone());
    restart::after_panics("mirror pods", kubelet, mirror).await;
}
