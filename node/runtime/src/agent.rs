//! One node: its kubelet, its Node object, its server, and the network services of its host.
//!
//! [`real`] and [`hollow`] each put a node together in the same steps: measure the machine, connect, start the kubelet, start
//! the loops, and follow the pods. [`Agent`] has the steps that they share, and does not know which kind it serves.

pub(crate) mod hollow;
mod host;
mod managers;
pub(crate) mod real;

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use xebec_client::{Cache, Connection, Recorder, watch_node_pods};
use xebec_node_core::{pod, resources, security::HostSecurity};

use crate::{
    bootstrap::{CsrSpec, Identities},
    config_file,
    error::Error,
    flags::Flags,
    identity::{self, Identity},
    kubelet::{Kubelet, Settings},
    machine::{self, CapacityOptions, Machine},
    node_object::{self, HedgedClient, NodeConfig, ViewTracker, parse_taint},
    objects::{ApiObjects, ObjectSource},
    restart::Loops,
    runtime::Runtime,
    server,
    volumes::Volumes,
};

/// What every node has, real or hollow.
struct Agent {
    flags: Flags,
    name: String,
    ip: IpAddr,
    machine: Machine,
    identity: Identity,
    connection: Connection,
    client: kube::Client,
    heartbeat_client: Arc<HedgedClient>,
    view: ViewTracker,
    /// Only this node.
    nodes: Cache<Node>,
    /// Only this node's.
    pods: Cache<Pod>,
    stop: CancellationToken,
}

impl Agent {
    /// Starts the watches of the node's own Node and pods.
    fn connect(
        flags: Flags,
        name: String,
        ip: IpAddr,
        machine: Machine,
        identity: Identity,
        stop: CancellationToken,
    ) -> Result<Self, Error> {
        // Watches leave a hung master after about two heartbeats, and heartbeats after one.
        let heartbeat_period = node_object::heartbeat_period(flags.node_lease_duration_seconds);
        let connection = identity.connection.with_ping_timeout(heartbeat_period);
        let client = connection.client()?;
        let heartbeat_client = Arc::new(HedgedClient::connect(&connection, heartbeat_period)?);
        let view = ViewTracker::new(flags.node_lease_duration_seconds);

        let without_images = |node: &mut Node| {
            if let Some(status) = &mut node.status {
                status.images = None;
            }
        };
        let nodes = Cache::builder(Api::<Node>::all(client.clone())).transform(without_images);
        let nodes = nodes.fields(&format!("metadata.name={name}")).start(stop.clone());
        let pods = watch_node_pods(client.clone(), &name, stop.clone());

        Ok(Self { flags, name, ip, machine, identity, connection, client, heartbeat_client, view, nodes, pods, stop })
    }

    /// The ConfigMaps, Secrets and tokens of the API server.
    fn api_objects(&self) -> Result<Arc<dyn ObjectSource>, Error> {
        Ok(Arc::new(ApiObjects::with_overflow(self.client.clone(), self.connection.separate().client()?)))
    }

    fn cgroup_root(&self) -> String {
        self.flags.cgroup_root.clone().unwrap_or_else(|| format!("/xebec/{}", self.name))
    }

    /// The settings of a kubelet without optional duties.
    fn settings(
        &self,
        runtime: Arc<dyn Runtime>,
        volumes: Arc<dyn Volumes>,
        objects: Arc<dyn ObjectSource>,
    ) -> Result<Settings, Error> {
        let flags = &self.flags;
        Ok(Settings {
            cgroup_root: self.cgroup_root(),
            cluster_dns: flags.cluster_dns.clone(),
            cluster_domain: flags.cluster_domain.clone(),
            host_resolv: machine::pod_resolv(&flags.resolv_conf),
            cpu_milli: self.machine.allocatable.get("cpu").map_or(0, resources::milli_value),
            memory_bytes: machine::memory_bytes(),
            client: Some(self.client.clone()),
            recorder: Some(Recorder::start(self.client.clone(), "kubelet", &self.name, self.stop.clone())),
            security: HostSecurity {
                allowed_unsafe_sysctls: flags.allowed_unsafe_sysctls.clone(),
                ..machine::security()
            },
            nodes: Some(self.nodes.clone()),
            restart_delay_max: flags.restart_delay_max()?,
            ..Settings::new(self.name.clone(), self.ip, flags.data_dir.clone(), runtime, volumes, objects)
        })
    }

    /// Starts the loops that every node has: its Node object, its certificates and its server.
    fn start_loops(&self, kubelet: &Arc<Kubelet>, listener: TcpListener) -> Result<Loops, Error> {
        let mut loops = Loops::new(self.stop.clone());

        let port = listener.local_addr().map_err(|error| Error::io("kubelet port", error))?.port();
        let config = self.node_config(kubelet, port)?;
        let heartbeat_client = self.heartbeat_client.clone();
        let runtime = kubelet.settings.runtime.clone();
        loops.spawn("node status", (self.nodes.clone(), self.stop.clone()), move |(nodes, stop)| {
            node_object::run(config.clone(), heartbeat_client.clone(), nodes, runtime.clone(), stop)
        });

        let own = CsrSpec::client(&self.name);
        let serving = CsrSpec::serving(&self.name, self.ip);
        let inputs = (self.identity.clone(), self.client.clone(), own, serving.clone(), self.stop.clone());
        loops.spawn("certificates", inputs, |(identity, client, own, serving, stop)| {
            identity::renew_certificates(identity, client, own, serving, stop)
        });

        self.start_server(&mut loops, kubelet.clone(), listener, &serving)?;
        Ok(loops)
    }

    fn node_config(&self, kubelet: &Kubelet, port: u16) -> Result<NodeConfig, Error> {
        let flags = &self.flags;
        let pair = |text: &String| {
            let (key, value) = text.split_once('=').unwrap_or((text, ""));
            (key.to_owned(), value.to_owned())
        };
        let taints = flags.register_with_taints.iter().map(|text| parse_taint(text)).collect::<Result<Vec<_>, _>>();
        let own_gates = xebec_client::features::FeatureGates::new(None, &flags.features);

        Ok(NodeConfig {
            name: self.name.clone(),
            ip: self.ip,
            secondary_ip: flags.secondary.node_ip,
            labels: flags.node_labels.iter().map(pair).collect(),
            taints: taints.map_err(|reason| Error::flag("register-with-taints", reason))?,
            machine: self.machine.clone(),
            port,
            lease_seconds: flags.node_lease_duration_seconds,
            view: self.view.clone(),
            state: kubelet.node_state(),
            provider_id: flags.provider_id.clone(),
            external_cloud: flags.cloud_provider.is_some(),
            declared_features: xebec_node_core::declared_features::declared(|gate| own_gates.is_off(gate)),
            volumes: kubelet.settings.volumes.clone(),
        })
    }

    fn start_server(
        &self,
        loops: &mut Loops,
        kubelet: Arc<Kubelet>,
        listener: TcpListener,
        serving: &CsrSpec,
    ) -> Result<(), Error> {
        let identity = server::ServerIdentity {
            identities: Identities::new(&self.flags.data_dir)?,
            stem: serving.stem,
            common_name: serving.common_name(),
        };
        let options = server::Options {
            config: config_file::effective(&self.flags),
            cluster_cidrs: self.flags.cluster_cidrs(),
            log_access: self.flags.log_access()?,
        };

        loops.tasks.spawn(server::run(listener, kubelet, identity, options, self.client.clone(), self.stop.clone()));
        Ok(())
    }

    /// Lets the kubelet run pods, and returns when all loops have ended. Static pods start at once, and the API server's when
    /// `follow_api` hands them to the kubelet.
    async fn run_pods(
        &self,
        mut loops: Loops,
        kubelet: Arc<Kubelet>,
        follow_api: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), Error> {
        let pods = self.pods.clone();
        let stop = self.stop.clone();
        loops.tasks.spawn(async move {
            let known = |uid: &str| pods.is_synced().then(|| pods.list().iter().any(|found| pod::uid(found) == uid));
            tokio::join!(stop.run_until_cancelled(follow_api), kubelet.watch_runtime(known));
        });

        while let Some(ended) = loops.tasks.join_next().await {
            ended.map_err(|error| Error::Defect(error.to_string()))?;
        }
        Ok(())
    }
}

fn measure_machine(options: &CapacityOptions<'_>) -> Result<Machine, Error> {
    Machine::measure(options).map_err(|reason| Error::flag("capacity", reason))
}

/// Binds the kubelet's port.
async fn listen(address: IpAddr, port: u16) -> Result<TcpListener, Error> {
    let address = SocketAddr::new(address, port);
    TcpListener::bind(address).await.map_err(|error| Error::io(format!("failed to listen on {address}"), error))
}
