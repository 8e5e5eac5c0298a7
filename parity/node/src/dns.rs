//! The same queries about seeded Services for our node's DNS and for CoreDNS.

use std::{
    fs,
    net::{IpAddr, UdpSocket},
    path::Path,
    time::{Duration, Instant},
};

use anyhow::Result;
use hickory_proto::{
    op::{Message, Query},
    rr::{Name, RData, Record, RecordType},
};
use serde_json::{Value, json};
use xebec_cluster::Cluster;
use xebec_machine::{
    process::{Launch, Slot},
    shell,
};
use xebec_store_rng::SeededRng;

use crate::{
    api::{self, Api, items, text},
    report::{self, Report},
    snapshot::Snapshot,
};

pub(crate) const OURS: &str = "10.96.0.10";
const STOCK: &str = "127.0.0.1";
const SERVICES: usize = 12;
const TYPES: [RecordType; 5] = [RecordType::A, RecordType::AAAA, RecordType::SRV, RecordType::CNAME, RecordType::TXT];
/// Names below the cluster's domain that belong to no Service.
const OTHER_NAMES: [&str; 11] = [
    "svc",
    "pod",
    "default.svc",
    "absent.svc",
    "absent.default.svc",
    "dns-version",
    "absent",
    "example.test.default.svc",
    "10-244-0-9.default.pod",
    "10-244-0-9.absent.pod",
    "invalid.default.pod",
];
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for both servers to learn of the Services.
const SYNC_MAX: Duration = Duration::from_secs(20);
const RETRY: Duration = Duration::from_secs(2);

pub(crate) async fn compare(
    api: &Api,
    cluster: &Cluster,
    coredns: &Path,
    seed: u64,
    report: &mut Report,
) -> Result<()> {
    let mut rng = SeededRng::new(seed);
    let objects: Vec<Value> = (0..SERVICES).flat_map(|index| service(&mut rng, index)).collect();
    for object in &objects {
        api.apply(object).await?;
    }
    let queries = queries(items(&api.get(&api::path("services")).await?["items"]), &objects)?;

    shell::run("ip", &["route", "replace", OURS, "via", &cluster.spec.worker(1).address.to_string()])?;
    let server = start_coredns(cluster, coredns)?;
    let started = Instant::now();
    let compared = loop {
        tokio::time::sleep(RETRY).await;
        let compared = ask(STOCK, &queries).and_then(|stock| Ok(ask(OURS, &queries)?.differences(&stock)));
        if compared.as_ref().is_ok_and(|differences| differences.iter().all(report::is_known))
            || started.elapsed() > SYNC_MAX
        {
            break compared;
        }
    };
    server.ensure_running()?;
    server.stop()?;

    // Two stay, for the pods' service links.
    for index in 2..SERVICES {
        api.delete(&api::path(&format!("services/{}", service_name(index)))).await?;
    }
    eprintln!("{} DNS queries compared", queries.len());
    report.values += queries.len();
    report.add("dns", &format!("seed {seed}"), &compared?, &objects.into())
}

fn start_coredns(cluster: &Cluster, program: &Path) -> Result<Slot> {
    let plugin = format!(
        "kubernetes cluster.local in-addr.arpa ip6.arpa {{\npods insecure\nkubeconfig {}\n}}",
        cluster.kubeconfig().display()
    );
    let corefile = cluster.spec.dir.join("Corefile");
    fs::write(&corefile, format!(". {{\nbind {STOCK}\n{plugin}\n}}\n"))?;

    let slot = Slot::new(&cluster.spec.dir, "coredns");
    let argv = vec![program.display().to_string(), format!("-conf={}", corefile.display())];
    slot.start(&Launch { argv, network_namespace: None, env: Vec::new() })?;
    Ok(slot)
}

fn service_name(index: usize) -> String {
    if index % 6 == 5 { format!("alias-{index}") } else { format!("service-{index}") }
}

/// A Service, and its EndpointSlice if it has one.
fn service(rng: &mut SeededRng, index: usize) -> Vec<Value> {
    let name = service_name(index);
    let with = |spec: Value| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
    if name.starts_with("alias") {
        return vec![with(json!({"type": "ExternalName", "externalName": "kubernetes.default.svc.cluster.local"}))];
    }

    let choices =
        [json!([{"port": 80}]), json!([{"name": "http", "port": 80}, {"name": "dns", "port": 53, "protocol": "UDP"}])];
    let ports = rng.pick(&choices);
    let is_headless = index % 2 == 1;
    let is_ipv6 = is_headless && rng.percent(25);

    let mut endpoints = Vec::new();
    for number in 1..=*rng.pick(&[0, 1, 2, 3, 60]) {
        let address = if is_ipv6 { format!("fd00:1{index}::{number}") } else { format!("10.245.{index}.{number}") };
        let mut endpoint = json!({"addresses": [address], "conditions": {"ready": rng.percent(80)}});
        if rng.percent(50) {
            endpoint["hostname"] = json!(format!("host-{number}"));
        }
        endpoints.push(endpoint);
    }

    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
        "addressType": if is_ipv6 { "IPv6" } else { "IPv4" },
        "ports": ports,
        "endpoints": endpoints,
    });
    vec![with(if is_headless { json!({"clusterIP": "None", "ports": ports}) } else { json!({"ports": ports}) }), slice]
}

/// Only about the cluster: other names would go to the machine's resolver.
fn queries(services: &[Value], objects: &[Value]) -> Result<Vec<Query>> {
    let mut names: Vec<String> = OTHER_NAMES.map(str::to_owned).into();
    let mut addresses = Vec::new();
    for service in services {
        let prefixes = ["", "_http._tcp.", "_dns._udp.", "_dns._tcp.", "_tcp.", "host-1.", "HOST-2."];
        names.extend(prefixes.map(|prefix| format!("{prefix}{}.default.svc", text(&service["metadata"]["name"]))));
        addresses.push(text(&service["spec"]["clusterIP"]));
    }
    for slice in objects {
        for endpoint in items(&slice["endpoints"]).iter().take(3) {
            let address = text(&endpoint["addresses"][0]);
            names.push(format!(
                "{}.{}.default.svc",
                address.replace(['.', ':'], "-"),
                text(&slice["metadata"]["name"])
            ));
            if endpoint["conditions"]["ready"] == true {
                addresses.push(address);
            }
        }
    }

    let mut queries = Vec::new();
    for name in names {
        let name = Name::from_ascii(format!("{name}.cluster.local."))?;
        queries.extend(TYPES.map(|kind| Query::query(name.clone(), kind)));
    }
    let addresses = addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok());
    queries.extend(addresses.map(|address| Query::query(address.into(), RecordType::PTR)));
    Ok(queries)
}

fn ask(server: &str, queries: &[Query]) -> Result<Snapshot> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect((server, 53))?;
    socket.set_read_timeout(Some(QUERY_TIMEOUT))?;

    let mut snapshot = Snapshot::default();
    let mut buffer = [0; 512];
    for query in queries {
        let mut message = Message::query();
        message.add_query(query.clone());
        socket.send(&message.to_vec()?)?;

        let length = socket.recv(&mut buffer)?;
        let response = Message::from_vec(&buffer[..length])?;
        snapshot.add(format!("dns[{}].{}", query.name().to_ascii(), query.query_type()), &describe(&response));
    }
    Ok(snapshot)
}

fn describe(response: &Message) -> String {
    let code = response.metadata.response_code;
    // Which records fit depends on their order, which is random.
    if response.metadata.truncation && !response.answers.is_empty() {
        return format!("{code:?}, truncated with records");
    }

    let section = |records: &[Record]| {
        // A SOA's serial number is a time.
        let line = |record: &Record| {
            if matches!(record.data, RData::SOA(_)) { "soa".to_owned() } else { record.to_string().to_lowercase() }
        };
        let mut lines: Vec<String> = records.iter().map(line).collect();
        lines.sort();
        lines.join("; ")
    };
    format!(
        "{code:?} [{}] [{}] [{}]",
        section(&response.answers),
        section(&response.authorities),
        section(&response.additionals)
    )
}
