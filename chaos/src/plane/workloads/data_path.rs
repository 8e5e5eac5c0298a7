//! Requests over the data path: from a node's network, by a Service's address, to real containers.

use std::{
    fs::File,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use nix::sched::{CloneFlags, setns};
use serde_json::json;
use tokio::time::Instant;
use xebec_chaos_core::history::{Action, Answer};
use xebec_machine::shell;

use super::{WorkloadContext, deployments::deployment, establish};
use crate::{api::ApiClient, etcd::Failure, workloads::Client};

/// The Deployment's and the Service's name.
const NAME: &str = "web";
/// Backends.
const REPLICAS: u32 = 2;
/// Between requests.
const PAUSE: Duration = Duration::from_millis(200);
/// A connection attempt, a write and a read of a request take at most this long each.
const STEP_MAX: Duration = Duration::from_secs(2);
/// As the run counts: longer, so that the client is heard.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(7);
/// Once its backends are available, a Service answers within this time, or that counts as an outage.
const UP_MAX: Duration = Duration::from_secs(20);
/// What a backend runs.
const SERVE: &str = "mkdir -p /tmp/www && echo here > /tmp/www/index.html && exec httpd -f -p 8080 -h /tmp/www";
/// What a backend says.
const SAID: &str = "here";

/// Probes a Service from a node's network namespace. Does nothing on a cluster without containers.
pub async fn run(mut client: Client<ApiClient>, stage: Arc<WorkloadContext>) {
    let Some(network) = stage.node_network.clone() else { return };
    let Some(address) = prepare(&mut client, &stage).await else { return };
    let service = format!("{}/{NAME}", stage.namespace);

    // Failures are recorded only after the Service has had time to come up.
    let up_by = Instant::now() + UP_MAX;
    while client.goes_on() && Instant::now() < up_by && ask(&network, address).await.is_err() {
        client.rest(PAUSE).await;
    }

    while client.goes_on() {
        let action = Action::Probe { service: service.clone() };
        client.perform_within(RESPONSE_TIMEOUT, action, ask(&network, address)).await;
        client.rest(PAUSE).await;
    }
}

/// Creates the Deployment and the Service, and waits for the backends. Returns the Service's address.
async fn prepare(client: &mut Client<ApiClient>, stage: &WorkloadContext) -> Option<SocketAddr> {
    let mut backends = deployment(NAME, &stage.image, REPLICAS);
    let container = &mut backends["spec"]["template"]["spec"]["containers"][0];
    container["command"] = json!(["sh", "-c", SERVE]);
    // Without a probe, a backend is an endpoint before it listens. A readiness probe could also fail later, on a busy machine.
    container["startupProbe"] = json!({"tcpSocket": {"port": 8080}, "periodSeconds": 1, "failureThreshold": 60});

    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": NAME},
        "spec": {"selector": {"app": NAME}, "ports": [{"port": 80, "targetPort": 8080}]}});

    establish(client, &stage.collection("deployments"), &backends, |_| true).await?;
    let service = establish(client, &stage.collection("services"), &service, |_| true).await?;
    let address: Ipv4Addr = service.pointer("/spec/clusterIP")?.as_str()?.parse().ok()?;

    let object = stage.object("deployments", NAME);
    tokio::select! {
        () = stage.world.until(&object, |facts| facts.converged() && facts.generations.is_some_and(|(_, seen)| seen > 0)) => {}
        () = client.stop.cancelled() => return None,
    }
    Some((address, 80).into())
}

async fn ask(network: &str, address: SocketAddr) -> Result<Answer, Failure> {
    let path = format!("/run/netns/{network}");
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // A thread of its own: it stays in the namespace that it enters.
    std::thread::spawn(move || {
        // The caller may have timed out.
        drop(sender.send(exchange(&path, address)));
    });

    match receiver.await {
        Ok(Ok(())) => Ok(Answer::default()),
        Ok(Err(error)) => Err(Failure::Refused(format!("{error:#}"))),
        Err(_) => Err(Failure::Refused("the client's thread ended".to_owned())),
    }
}

/// One HTTP request from within a network namespace.
fn exchange(namespace: &str, address: SocketAddr) -> Result<()> {
    let file = File::open(namespace).with_context(|| format!("cannot open {namespace}"))?;
    setns(file, CloneFlags::CLONE_NEWNET).context("cannot enter the namespace")?;

    let connected = TcpStream::connect_timeout(&address, STEP_MAX);
    let mut stream = connected.with_context(|| format!("no connection (conntrack: {})", unanswered_flow(address)))?;
    stream.set_read_timeout(Some(STEP_MAX))?;
    stream.set_write_timeout(Some(STEP_MAX))?;

    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").context("no request")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).context("no answer")?;
    if !(answer.contains(" 200 ") && answer.ends_with(&format!("{SAID}\n"))) {
        bail!("answered {answer:?}");
    }
    Ok(())
}

/// The newest entry of a flow to `address` that got no reply, in this thread's namespace. Its second pair of addresses shows
/// whether NAT has chosen an endpoint.
fn unanswered_flow(address: SocketAddr) -> String {
    let filter = ["--proto", "tcp", "--state", "SYN_SENT", "--orig-dst", &address.ip().to_string()];
    let Ok(entries) = shell::run("conntrack", &[&["--dump"], &filter[..]].concat()) else {
        return "cannot be read".to_owned();
    };

    let seconds_left = |entry: &&str| entry.split_whitespace().nth(2).and_then(|seconds| seconds.parse::<u32>().ok());
    entries.lines().max_by_key(seconds_left).unwrap_or("no entry").to_owned()
}
