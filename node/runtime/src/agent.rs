//! One node: its kubelet, its Node object, its server, and the network services of its host.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::FutureExt as _;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use kube::Api;
use tokio_util::sync::CancellationToken;
use xebec_client::{Cache, Connection, Recorder, watch_node_pods};
use xebec_machine::files::write_atomically;
use xebec_node_core::{
    cni, pod,
    pod_network::{Mode, Peer},
    resources,
    security::HostSecurity,
};

use crate::{
    bootstrap::{self, CsrSpec, Identities},
    cgroups::CgroupOptions,
    credentials::NodeCredentials,
    cri::CriRuntime,
    device_plugins::DevicePlugins,
    dra,
    error::Error,
    flags::Flags,
    hollow::HollowRuntime,
    kubelet::{CtrImporter, HostKind, ImageImporter, Kubelet, Settings, evict_under_pressure, rotate_logs},
    machine::{self, Machine},
    masters::Discovered,
    network::Network,
    node_object::{self, HedgedClient, NodeConfig, parse_taint},
    objects::{ApiObjects, NoObjects, ObjectSource},
    restart::{self, Loops},
    runtime::Runtime,
    server, shutdown,
    volumes::{HollowVolumes, HostVolumes, NodeVolumes, Volumes, deletions},
};

/// Time between two scans of the directory of image archives.
const IMAGE_SCAN_PERIOD: Duration = Duration::from_secs(10);

/// Pause before a runtime that does not respond is asked again.
const RUNTIME_RETRY: Duration = Duration::from_secs(5);

/// The node's credentials.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) connection: Connection,
    pub(crate) identities: Identities,
    /// Whether the client certificate is the node's own to renew.
    pub(crate) own_certificate: bool,
}

/// The cluster of the current context; without such a context, the first.
fn current_cluster(mut config: kube::config::Kubeconfig) -> Option<kube::config::Cluster> {
    let current = config.contexts.iter().find(|named| Some(&named.name) == config.current_context.as_ref());
    if let Some(context) = current.and_then(|named| named.context.as_ref()) {
        config.clusters.retain(|named| named.name == context.cluster);
    }
    config.clusters.into_iter().find_map(|named| named.cluster)
}

/// Takes the CA out of a kubeconfig: the kubelet's clients are checked against it.
pub(crate) fn save_kubeconfig_ca(path: &Path, identities: &Identities) -> Result<(), Error> {
    let wrong = |reason: String| Error::flag("kubeconfig", reason);
    let config = xebec_client::read_kubeconfig(path).map_err(|error| wrong(error.to_string()))?;
    let cluster = current_cluster(config).ok_or_else(|| wrong("the file defines no cluster".into()))?;

    let pem = match (cluster.certificate_authority_data, cluster.certificate_authority) {
        (Some(data), _) => base64::Engine::decode(&base64::engine::general_purpose::STANDARD, data)
            .map_err(|error| wrong(error.to_string()))?,
        (None, Some(file)) => std::fs::read(&file).map_err(|error| Error::io(file, error))?,
        (None, None) => return Err(wrong("the cluster has no certificate-authority".into())),
    };

    let target = identities.ca();
    write_atomically(&target, &pem, 0o644).map_err(|error| Error::io(target.display().to_string(), error))
}

/// Runs one node until `stop`.
pub(crate) async fn run(
    flags: Flags,
    name: String,
    identity: Identity,
    masters: Option<Discovered>,
    stop: CancellationToken,
) -> Result<(), Error> {
    let hollow = flags.hollow.is_some();
    // Watches leave a hung master after about two heartbeats, and heartbeats after one.
    let heartbeat_period = node_object::heartbeat_period(flags.node_lease_duration_seconds);
    let connection = identity.connection.with_ping_timeout(heartbeat_period);
    let client = connection.client()?;
    let heartbeat_client = Arc::new(HedgedClient::connect(&connection, heartbeat_period)?);

    let machine = Machine::measure(&flags).map_err(|reason| Error::flag("capacity", reason))?;
    let address = node_ip(&flags)?;
    let listener = server::listen(&flags).await?;
    let port = listener.local_addr().map_err(|error| Error::io("kubelet port", error))?.port();

    let without_images = |node: &mut Node| {
        if let Some(status) = &mut node.status {
            status.images = None;
        }
    };
    let nodes = Cache::builder(Api::<Node>::all(client.clone())).transform(without_images);
    let nodes = nodes.fields(&format!("metadata.name={name}")).start(stop.clone());
    let pods = watch_node_pods(client.clone(), &name, stop.clone());

    let mut node_volumes = None;
    let (runtime, volumes, importer) = if hollow {
        let runtime = Arc::new(HollowRuntime::default());
        let hollow_runtime = runtime.clone();
        nodes.on_change(move |change| {
            let cidrs = change.new.as_deref().map(|node| Peer::of(node).ranges).unwrap_or_default();
            if let Some(cidr) = cidrs.first() {
                hollow_runtime.set_pod_cidr(*cidr);
            }
        });
        (runtime as Arc<dyn Runtime>, Arc::new(HollowVolumes) as Arc<dyn Volumes>, None)
    } else {
        if let Err(error) = std::fs::write("/proc/self/oom_score_adj", flags.oom_score_adj.to_string()) {
            tracing::warn!(%error, "failed to set the agent's oom_score_adj");
        }
        let (runtime, host, importer) = real_parts(&flags, &name)?;
        let volumes = Arc::new(
            NodeVolumes::open(host, &flags.data_dir, &flags.kubelet_dir, &name, client.clone())
                .map_err(|error| Error::io("failed to load the volumes' state", error))?,
        );
        node_volumes = Some(volumes.clone());
        (runtime, volumes as Arc<dyn Volumes>, importer)
    };
    let objects: Arc<dyn ObjectSource> = if hollow && !flags.hollow_nodes.hollow_watches {
        Arc::new(NoObjects)
    } else {
        Arc::new(ApiObjects::with_overflow(client.clone(), connection.separate().client()?))
    };
    let services = (!hollow).then(|| Cache::<Service>::start(client.clone(), stop.clone()));

    let mut settings = Settings {
        host: if hollow { HostKind::Hollow } else { HostKind::Linux },
        cgroup_root: cgroup_root(&flags, &name),
        cluster_dns: flags.cluster_dns.clone(),
        cluster_domain: flags.cluster_domain.clone(),
        host_resolv: machine::pod_resolv(&flags.resolv_conf),
        cpu_milli: machine.allocatable.get("cpu").map_or(0, resources::milli_value),
        memory_bytes: machine::memory_bytes(),
        importer: importer.clone(),
        services: services.clone(),
        client: Some(client.clone()),
        recorder: Some(Recorder::start(client.clone(), "kubelet", &name, stop.clone())),
        security: HostSecurity { allowed_unsafe_sysctls: flags.allowed_unsafe_sysctls.clone(), ..machine::security() },
        nodes: Some(nodes.clone()),
        restart_delay_max: flags.restart_delay_max()?,
        containers_exit: !hollow,
        ..Settings::new(name.clone(), address, flags.data_dir.clone(), runtime.clone(), volumes, objects)
    };
    if !hollow {
        settings = with_duties(settings, &flags, &machine)?;
        settings = crate::resource_flags::with_host(settings, &flags, &machine, &client)?;
    }
    let kubelet = Kubelet::start(settings, stop.clone());

    let mut loops = Loops::new(stop.clone());
    let node = node_config(&flags, &kubelet, machine, port)?;
    loops.spawn("node status", (nodes.clone(), stop.clone()), move |(nodes, stop)| {
        node_object::run(node.clone(), heartbeat_client.clone(), nodes, runtime.clone(), stop)
    });

    let addresses = CsrSpec::serving(&name, address);
    let own = CsrSpec::client(&name);
    loops.spawn("certificates", (client.clone(), addresses.clone(), stop.clone()), move |(client, serving, stop)| {
        certificates(identity.clone(), client, own.clone(), serving, stop)
    });

    loops.tasks.spawn(server::run(
        listener,
        kubelet.clone(),
        server_identity(&flags, &addresses)?,
        server::Options::of(&flags)?,
        client.clone(),
        stop.clone(),
    ));

    if let Some(resources) = kubelet.settings.dynamic_resources.clone() {
        loops.spawn("resource slices", (name.clone(), stop.clone()), move |(name, stop)| {
            stop.run_until_cancelled_owned(dra::wipe_abandoned_slices(resources.clone(), name)).map(drop)
        });
    }
    if let Some(importer) = importer {
        loops.spawn("image import", stop.clone(), move |stop| import_images(importer.clone(), stop));
    }
    if !hollow && let Some(collector) = flags.image_collector()? {
        loops.spawn("image GC", kubelet.clone(), move |kubelet| collector.clone().run(kubelet));
    }

    if !hollow {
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
    }

    if flags.hollow_nodes.hollow_watches {
        loops.spawn("hollow watches", client.clone(), crate::hollow_watches::run);
    }
    if let Some(services) = services.clone() {
        let slices = xebec_client::watch_endpoint_slices(client.clone(), stop.clone());
        if let Some(masters) = masters {
            masters.follow(&slices);
        }
        let peers = crate::peers::watch(client.clone(), stop.clone());
        let network = Network::open(flags, name, peers, services, slices);
        if let Some(enforcer) = kubelet.settings.network_policy.clone() {
            let runtime = kubelet.settings.runtime.clone();
            let sources = crate::network_policy::Sources { client: client.clone(), pods: pods.clone(), runtime };
            network.enforce_policies(&mut loops, enforcer, sources);
        }
        network.start(kubelet.settings.runtime.clone(), nodes.clone(), &mut loops, &stop);
    }

    if let Some(volumes) = node_volumes {
        let kubelet_dir = kubelet.settings.kubelet_dir.clone().expect("a real node has one");
        loops.spawn("volumes", (kubelet.clone(), pods.clone(), nodes.clone()), move |(kubelet, pods, nodes)| {
            crate::volume_maintenance::run(volumes.clone(), kubelet, kubelet_dir.clone(), pods, nodes)
        });
    } else {
        loops
            .spawn("volumes", (client.clone(), nodes.clone()), |(client, nodes)| deletions::confirm_all(client, nodes));
    }

    loops.tasks.spawn(follow_pods(kubelet, (!hollow).then_some(client), pods, (nodes, services), stop.clone()));
    while let Some(ended) = loops.tasks.join_next().await {
        ended.map_err(|error| Error::Defect(error.to_string()))?;
    }
    Ok(())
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

fn server_identity(flags: &Flags, csr: &CsrSpec) -> Result<server::ServerIdentity, Error> {
    let identities = Identities::new(&flags.data_dir)?;
    Ok(server::ServerIdentity { identities, stem: csr.stem, common_name: csr.common_name() })
}

/// Follows the API server's pods once all caches are synced: before, a pod could count as gone by mistake, or a running one be
/// reported as pending. Static pods start at once.
async fn follow_pods(
    kubelet: Arc<Kubelet>,
    mirror_client: Option<kube::Client>,
    pods: Cache<Pod>,
    (nodes, services): (Cache<Node>, Option<Cache<Service>>),
    stop: CancellationToken,
) {
    let from_api = async {
        pods.synced().await;
        nodes.synced().await;
        if let Some(services) = &services {
            services.synced().await;
        }

        kubelet.follow(&pods);
        if let Some(client) = mirror_client {
            let mirror =
                |kubelet: Arc<Kubelet>| kubelet.mirror_static_pods(client.clone(), pods.clone(), nodes.clone());
            restart::after_panics("mirror pods", kubelet.clone(), mirror).await;
        }
    };

    let known = |uid: &str| pods.is_synced().then(|| pods.list().iter().any(|found| pod::uid(found) == uid));
    tokio::join!(stop.run_until_cancelled(from_api), kubelet.clone().watch_runtime(known));
}

async fn certificates(
    identity: Identity,
    client: kube::Client,
    own: CsrSpec,
    serving: CsrSpec,
    stop: CancellationToken,
) {
    let identities = identity.identities;
    // The client certificate first: `xebec certs rotate` retires the old CA once it sees the new serving certificate.
    let follow =
        crate::cluster_ca::follow(identities.clone(), client.clone(), [own.clone(), serving.clone()], stop.clone());
    let serve = bootstrap::rotate(identities.clone(), client.clone(), serving, stop.clone());

    if identity.own_certificate {
        tokio::join!(serve, follow, bootstrap::rotate(identities, client, own, stop));
    } else {
        serve.await;
    }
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

/// Adds what only a real node does.
fn with_duties(settings: Settings, flags: &Flags, machine: &Machine) -> Result<Settings, Error> {
    if flags.resolv_conf != Path::new(machine::RESOLV_CONF) {
        std::fs::read(&flags.resolv_conf).map_err(|error| Error::flag("resolv-conf", error))?;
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

    Ok(Settings {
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

fn node_ip(flags: &Flags) -> Result<std::net::IpAddr, Error> {
    match (flags.node_ip, flags.hollow) {
        (Some(ip), _) => Ok(ip),
        (None, Some(_)) => Ok(std::net::Ipv4Addr::LOCALHOST.into()),
        (None, None) => {
            Err(Error::flag("node-ip", "required: the IP at which masters and other nodes reach this node"))
        }
    }
}

fn cgroup_root(flags: &Flags, name: &str) -> String {
    flags.cgroup_root.clone().unwrap_or_else(|| format!("/xebec/{name}"))
}

fn node_config(flags: &Flags, kubelet: &Kubelet, machine: Machine, port: u16) -> Result<NodeConfig, Error> {
    let settings = &kubelet.settings;
    let pair = |text: &String| {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        (key.to_owned(), value.to_owned())
    };
    let taints = flags.register_with_taints.iter().map(|text| parse_taint(text)).collect::<Result<Vec<_>, _>>();

    Ok(NodeConfig {
        name: settings.node_name.clone(),
        ip: settings.node_ip,
        secondary_ip: flags.secondary.node_ip,
        labels: flags.node_labels.iter().map(pair).collect(),
        taints: taints.map_err(|reason| Error::flag("register-with-taints", reason))?,
        machine,
        port,
        lease_seconds: flags.node_lease_duration_seconds,
        state: kubelet.node_state(),
        provider_id: flags.provider_id.clone(),
        external_cloud: flags.cloud_provider.is_some(),
    })
}

type RealParts = (Arc<dyn Runtime>, HostVolumes, Option<Arc<dyn ImageImporter>>);

fn real_parts(flags: &Flags, name: &str) -> Result<RealParts, Error> {
    let endpoint = &flags.container_runtime_endpoint;
    let runtime = CriRuntime::connect(endpoint).map_err(|reason| Error::flag("container-runtime-endpoint", reason))?;

    let pods_dir = flags.data_dir.join("pods");
    let memory_dir = flags.memory_dir.clone().or_else(|| machine::memory_dir(name)).unwrap_or_else(|| {
        tracing::warn!("neither /run nor /dev/shm is a tmpfs; Secrets are stored on disk");
        flags.data_dir.join("memory")
    });

    for dir in [&pods_dir, &memory_dir, &flags.pod_logs_dir, &flags.container_logs_dir] {
        std::fs::create_dir_all(dir).map_err(|error| Error::io(dir.display().to_string(), error))?;
    }
    let owner_only = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    std::fs::set_permissions(&memory_dir, owner_only)
        .map_err(|error| Error::io(memory_dir.display().to_string(), error))?;

    let volumes =
        HostVolumes { pods_dir, memory_dir, cgroups: Some(("/sys/fs/cgroup".into(), cgroup_root(flags, name))) };
    let importer =
        flags.image_dir.as_ref().map(|dir| Arc::new(CtrImporter::new(dir, endpoint)) as Arc<dyn ImageImporter>);
    Ok((Arc::new(runtime), volumes, importer))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::current_cluster;

    #[test]
    fn the_client_ca_is_that_of_the_current_context() {
        let cluster = |name: &str| json!({"name": name, "cluster": {"certificate-authority": name}});
        let config = json!({
            "clusters": [cluster("other"), cluster("own")],
            "contexts": [{"name": "node", "context": {"cluster": "own"}}],
            "current-context": "node",
            "users": [],
        });

        let found = current_cluster(serde_json::from_value(config).unwrap()).unwrap();
        assert_eq!(found.certificate_authority.as_deref(), Some("own"));
    }
}
