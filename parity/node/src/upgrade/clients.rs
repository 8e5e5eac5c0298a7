//! Clients that keep one flow each open and in use, and pods' DNS queries.

use std::{
    net::{IpAddr, SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use hickory_proto::{
    op::{Message, Query},
    rr::{Name, RecordType},
};
use serde_json::json;

use super::SERVERS;
use crate::{
    api::{self, Api, text},
    dns, fixture, flows,
    node::Node,
    sockets::{Flow, PORT, Site},
};

const PAUSE: Duration = Duration::from_millis(100);
/// Also a resolver's default.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Clients {
    is_done: Arc<AtomicBool>,
    /// Each with its name. It returns a summary.
    threads: Vec<(String, JoinHandle<Result<String>>)>,
}

impl Clients {
    /// `pods` has one on each node. A DNS query is retried for `dns_gap_max`.
    pub(super) async fn start(api: &Api, nodes: &[Node; 2], pods: Vec<Site>, dns_gap_max: Duration) -> Result<Self> {
        let ports =
            ["TCP", "UDP"].map(|protocol| json!({"name": protocol.to_lowercase(), "protocol": protocol, "port": PORT}));
        let spec = json!({"type": "LoadBalancer", "selector": {"app": SERVERS}, "ports": ports});
        let service = api::object("v1", "Service", SERVERS, json!({"spec": spec}));
        api.apply(&service).await?;

        let (spec, public) = fixture::until("a load balancer", async || {
            let mut service = api.get(&api::path_of(&service)).await?;
            let public: IpAddr = text(&service["status"]["loadBalancer"]["ingress"][0]["ip"]).parse()?;
            Ok((service["spec"].take(), public))
        })
        .await?;
        let cluster_ip: IpAddr = text(&spec["clusterIP"]).parse()?;

        let outside = Site::outside()?;
        let mut clients = Self::default();
        for port in api::items(&spec["ports"]) {
            let protocol = text(&port["protocol"]);
            let node_port = flows::port(&port["nodePort"]).context("the Service has no node port")?;
            for (node, pod) in nodes.iter().zip(&pods) {
                clients.add_flow(protocol, pod, (cluster_ip, PORT).into()).await?;
                clients.add_flow(protocol, &outside, (node.host.address, node_port).into()).await?;
            }
            clients.add_flow(protocol, &outside, (public, PORT).into()).await?;
        }

        for pod in pods {
            // As nginx's resolver does.
            let kept = pod.enter(dns_socket)??;
            clients.add(format!("DNS from one socket of {}", pod.address), move || resolve(&kept, dns_gap_max));
            clients.add(format!("DNS from {}", pod.address), move || resolve(&pod.enter(dns_socket)??, dns_gap_max));
        }
        Ok(clients)
    }

    async fn add_flow(&mut self, protocol: &str, from: &Site, to: SocketAddr) -> Result<()> {
        let name = format!("{protocol} from {} to {to}", from.address);
        let (first, mut flow) = fixture::until(&name, async || {
            let mut flow =
                from.enter(|| if protocol == "TCP" { Flow::tcp(to, TIMEOUT) } else { Flow::udp(0, to, TIMEOUT) })??;
            Ok((flow.ask()?, flow))
        })
        .await?;

        self.add(name, move || {
            let reply = flow.ask()?;
            ensure!(reply == first, "the flow has moved from {first:?} to {reply:?}");
            Ok(())
        });
        Ok(())
    }

    fn add(&mut self, name: String, mut request: impl FnMut() -> Result<()> + Send + 'static) {
        let is_done = self.is_done.clone();
        let thread = thread::spawn(move || {
            let mut count = 0;
            let mut longest = Duration::ZERO;
            while !is_done.load(Ordering::Relaxed) {
                let began = Instant::now();
                request().with_context(|| format!("after {count} responses"))?;
                count += 1;
                longest = longest.max(began.elapsed());
                thread::sleep(PAUSE);
            }
            Ok(format!("{count} responses, the slowest after {longest:.0?}"))
        });
        self.threads.push((name, thread));
    }

    /// Returns each client's name and result.
    pub(super) fn stop(self) -> Vec<(String, Result<String>)> {
        self.is_done.store(true, Ordering::Relaxed);
        self.threads
            .into_iter()
            .map(|(name, thread)| (name, thread.join().ok().context("it has panicked").flatten()))
            .collect()
    }
}

fn dns_socket() -> Result<UdpSocket> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect((dns::OURS, 53))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

fn resolve(socket: &UdpSocket, gap_max: Duration) -> Result<()> {
    let began = Instant::now();
    loop {
        match query(socket) {
            Err(_) if began.elapsed() < gap_max => thread::sleep(PAUSE),
            result => return result,
        }
    }
}

fn query(socket: &UdpSocket) -> Result<()> {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii("kubernetes.default.svc.cluster.local.")?, RecordType::A));
    socket.send(&query.to_vec()?)?;

    let mut buffer = [0; 512];
    let length = socket.recv(&mut buffer)?;
    ensure!(!Message::from_vec(&buffer[..length])?.answers.is_empty(), "the response has no address");
    Ok(())
}
