//! The clients, each of which does one thing that users need, again and again.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::{
    Testbed,
    workloads::{self, APPS, CORE, DATABASE_IP, DATABASE_NAME, ORDERS, PORT, SHORT_LIVED},
};

/// Time for the control loops and a node to carry out a change.
const CHANGE_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// Between a client's attempts, and between those that start a container or change every node's rules.
const PAUSE: Duration = Duration::from_secs(1);
const COSTLY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Client {
    /// At a master or the virtual IP: writes, reads the write from the watch cache, reads Secrets, and presents a token.
    Requests(Ipv4Addr),
    /// Reads a pod's log through each master.
    Logs {
        node: String,
    },
    /// Replaces the pod of a Deployment.
    Rollout {
        node: String,
    },
    /// Creates a Service, and connects to it from a pod.
    NewService {
        node: String,
    },
    Dns {
        node: String,
    },
    PodToPod {
        from: String,
        to: String,
    },
    /// Connects to the StatefulSet's Service from any node.
    Database,
    CustomResources,
    NamespaceDeletion,
}

impl Client {
    pub(super) fn all(servers: impl Iterator<Item = Ipv4Addr>, nodes: &[String]) -> Vec<Self> {
        let mut clients: Vec<Self> = servers.map(Self::Requests).collect();
        for node in nodes {
            clients.push(Self::Logs { node: node.clone() });
            clients.push(Self::Rollout { node: node.clone() });
            clients.push(Self::NewService { node: node.clone() });
            clients.push(Self::Dns { node: node.clone() });

            let others = nodes.iter().filter(|other| *other != node);
            clients.extend(others.map(|other| Self::PodToPod { from: node.clone(), to: other.clone() }));
        }
        clients.extend([Self::Database, Self::CustomResources, Self::NamespaceDeletion]);
        clients
    }

    /// Whether nothing could serve it without that node.
    pub(super) fn needs_node(&self, name: &str) -> bool {
        match self {
            Self::Logs { node } | Self::Rollout { node } | Self::NewService { node } | Self::Dns { node } => {
                node == name
            }
            Self::PodToPod { from, to } => from == name || to == name,
            Self::Requests(_) | Self::Database | Self::CustomResources | Self::NamespaceDeletion => false,
        }
    }

    pub(super) fn pause(&self) -> Duration {
        if matches!(self, Self::Rollout { .. } | Self::NewService { .. }) { COSTLY_PAUSE } else { PAUSE }
    }

    pub(super) fn attempt(&self, testbed: &Testbed<'_>) -> Result<()> {
        let Testbed { api, pods, nodes, .. } = testbed;
        match self {
            Self::Requests(server) => send_requests(testbed, *server),
            Self::Logs { node } => read_logs(testbed, node),
            Self::Rollout { node } => roll_out(testbed, node),
            Self::NewService { node } => use_new_service(testbed, node),
            Self::Dns { node } => pods.resolve(node, DATABASE_NAME, DATABASE_IP),
            Self::PodToPod { from, to } => pods.fetch(from, (pods.address(to)?, PORT).into()),
            Self::Database => {
                let is_reached = |node: &str| pods.fetch(node, (DATABASE_IP, PORT).into()).is_ok();
                ensure!(nodes.members.iter().any(|node| is_reached(&node.name)), "no pod reaches it");
                Ok(())
            }
            Self::CustomResources => {
                ensure!(!items(&api.get(ORDERS)?).is_empty(), "the object is missing");
                Ok(())
            }
            Self::NamespaceDeletion => delete_namespace(testbed),
        }
    }
}

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map_or(&[], Vec::as_slice)
}

/// Returns once `check` succeeds, or its last error after [`CHANGE_MAX`].
fn eventually(testbed: &Testbed<'_>, check: impl Fn() -> Result<()>) -> Result<()> {
    let started = Instant::now();
    loop {
        match check() {
            Err(_) if started.elapsed() < CHANGE_MAX && !testbed.is_over() => thread::sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

fn send_requests(testbed: &Testbed<'_>, server: Ipv4Addr) -> Result<()> {
    let api = testbed.api.at(server);
    let name = format!("write-{}", server.octets()[3]);
    let path = format!("{CORE}/configmaps/{name}");

    // Larger than a packet, as most objects are.
    let data = json!({"value": format!("{:04096}", rand::random::<u64>())});
    api.ensure(&format!("{CORE}/configmaps"), &json!({"metadata": {"name": name}})).context("a creation")?;
    api.patch(&path, &json!({"data": data})).context("a write")?;

    eventually(testbed, || {
        let cached = api.get(&format!("{CORE}/configmaps?resourceVersion=0&fieldSelector=metadata.name%3D{name}"))?;
        ensure!(cached["items"][0]["data"] == data, "the watch cache lacks the write");
        Ok(())
    })?;
    api.get(&format!("{CORE}/secrets/password")).context("a Secret")?;

    let review = json!({"spec": {"token": testbed.token()}});
    let reviewed = api.create("/apis/authentication.k8s.io/v1/tokenreviews", &review).context("a TokenReview")?;
    ensure!(reviewed["status"]["authenticated"] == true, "a token in use is rejected");
    Ok(())
}

fn read_logs(testbed: &Testbed<'_>, node: &str) -> Result<()> {
    let pods = testbed.api.get(&format!("{CORE}/pods?labelSelector=app%3Dweb&fieldSelector=spec.nodeName%3D{node}"))?;
    let pod = pods["items"][0]["metadata"]["name"].as_str().context("the node has no web server")?;

    for master in &testbed.cluster.hosts {
        let log = testbed.api.at(master.address).get(&format!("{CORE}/pods/{pod}/log"));
        log.with_context(|| format!("through {}", master.name))?;
    }
    Ok(())
}

/// A rollout that is stuck is waited for again, and not replaced: its pod stays pending, as a user's would.
fn roll_out(testbed: &Testbed<'_>, node: &str) -> Result<()> {
    let path = format!("{APPS}/deployments/{}", workloads::rolling_name(node));
    if is_rolled_out(&testbed.api.get(&path)?) {
        let annotations = json!({"round": rand::random::<u64>().to_string()});
        testbed.api.patch(&path, &json!({"spec": {"template": {"metadata": {"annotations": annotations}}}}))?;
    }

    eventually(testbed, || {
        ensure!(is_rolled_out(&testbed.api.get(&path)?), "the new pod is not available");
        Ok(())
    })
}

/// As `kubectl rollout status` decides it.
fn is_rolled_out(deployment: &Value) -> bool {
    let status = &deployment["status"];
    status["observedGeneration"] == deployment["metadata"]["generation"]
        && ["replicas", "updatedReplicas", "availableReplicas"].iter().all(|count| status[count] == 1)
}

fn use_new_service(testbed: &Testbed<'_>, node: &str) -> Result<()> {
    let name = format!("new-{node}");
    testbed.api.delete(&format!("{CORE}/services/{name}"))?;

    // Another port each time, so that stale rules do not serve a ClusterIP that is given out again.
    let port = rand::random_range(1024..u16::MAX);
    let service = testbed.api.create(&format!("{CORE}/services"), &workloads::service(&name, "web", port))?;
    let address: IpAddr = service["spec"]["clusterIP"].as_str().context("the Service has no ClusterIP")?.parse()?;

    // A packet that comes before the rules is dropped, and its attempt waits for the timeout.
    thread::sleep(POLL_INTERVAL);
    eventually(testbed, || testbed.pods.fetch(node, (address, port).into()))
}

fn delete_namespace(testbed: &Testbed<'_>) -> Result<()> {
    let path = &format!("/api/v1/namespaces/{SHORT_LIVED}");
    testbed.api.ensure("/api/v1/namespaces", &json!({"metadata": {"name": SHORT_LIVED}}))?;
    if testbed.api.get(path).is_ok_and(|namespace| namespace["metadata"]["deletionTimestamp"].is_null()) {
        testbed.api.delete(path)?;
    }

    eventually(testbed, || {
        ensure!(!testbed.api.exists(path)?, "the namespace remains");
        Ok(())
    })
}

impl fmt::Display for Client {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Requests(server) => write!(out, "requests at {server}"),
            Self::Logs { node } => write!(out, "logs on {node}"),
            Self::Rollout { node } => write!(out, "a rollout on {node}"),
            Self::NewService { node } => write!(out, "a new Service from {node}"),
            Self::Dns { node } => write!(out, "DNS from {node}"),
            Self::PodToPod { from, to } => write!(out, "pod to pod from {from} to {to}"),
            Self::Database => write!(out, "the database"),
            Self::CustomResources => write!(out, "custom resources"),
            Self::NamespaceDeletion => write!(out, "the deletion of a namespace"),
        }
    }
}
