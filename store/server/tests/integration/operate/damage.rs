//! Disk corruption under a running member: it reports it, becomes unready, gives up leadership and still serves intact
//! data.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use tonic::Code;
use xebec_proto::etcdserverpb::{
    AlarmRequest, DefragmentRequest, RangeRequest, kv_client::KvClient, maintenance_client::MaintenanceClient,
};

use crate::{
    operate::background::noise,
    processes::{Cluster, get, wait_for},
};

/// Bytes of a value by which it is found in a table.
const SAMPLE_BYTES: usize = 32;
/// What the member says in its log, once.
const TOLD: &str = "data corruption detected; remove this member";

/// The tables that have the sample, and where.
fn find(database: &Path, sample: &[u8]) -> Vec<(PathBuf, usize)> {
    let tables = fs::read_dir(database).unwrap().map(|entry| entry.unwrap().path());
    let tables = tables.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    let found = tables.filter_map(|table| {
        let bytes = fs::read(&table).unwrap_or_default();
        let at = bytes.windows(sample.len()).position(|window| window == sample)?;
        Some((table, at))
    });
    found.collect()
}

async fn fetch(url: &str) -> (u16, String) {
    let client: Client<_, Full<Bytes>> = Client::builder(TokioExecutor::new()).build_http();
    let request = Request::builder().uri(url).body(Full::new(Bytes::new())).unwrap();
    let response = client.request(request).await.unwrap();
    let code = response.status().as_u16();
    let text = response.into_body().collect().await.unwrap().to_bytes().to_vec();
    (code, String::from_utf8(text).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_corrupt_disk_reports_it_and_transfers_leadership() {
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let victim = cluster.leader().await;
    let channel = cluster.channel(victim);
    let url = cluster.client_url(victim);
    // Does not compress, and so is on disk as it is.
    let value = noise(1);
    cluster.write(victim, "damaged", &value).await;
    cluster.write(victim, "whole", b"value").await;
    cluster.ready(victim).await;
    MaintenanceClient::new(channel.clone()).defragment(DefragmentRequest {}).await.unwrap();
    wait_for("tables to be merged", || async { cluster.log(victim).contains("reclaimed disk space").then_some(()) })
        .await;
    let database = cluster.data_dir(victim).join("member/keyspace/db-1");
    let sample = &value[value.len() / 2..][..SAMPLE_BYTES];
    let [(table, at)] = wait_for("those that were merged to go", || async {
        <[(PathBuf, usize); 1]>::try_from(find(&database, sample)).ok()
    })
    .await;
    assert_eq!(fetch(&format!("{url}/readyz")).await.0, 200);
    File::options().write(true).open(&table).unwrap().write_all_at(&[!sample[0]], at as u64).unwrap();

    let mut kv = KvClient::new(channel);
    let all = RangeRequest { range_end: Bytes::from_static(b"\0"), ..get(b"\0") };
    assert_eq!(kv.range(all).await.unwrap_err().code(), Code::Internal);
    let name = table.file_name().unwrap().to_str().unwrap();
    let (code, text) = fetch(&format!("{url}/readyz")).await;
    let failed = "[-]data_corruption failed: data corruption detected on this member: ";
    assert!(code == 503 && text.starts_with(failed) && text.contains(name), "{code} {text}");
    for probe in ["health", "livez"] {
        assert_eq!(fetch(&format!("{url}/{probe}")).await.0, 200, "a restart would not help: {probe}");
    }

    let successor = wait_for("another to lead", || async {
        let leader = cluster.leader().await;
        (leader != victim).then_some(leader)
    })
    .await;
    assert_eq!(kv.range(get(b"whole")).await.unwrap().into_inner().kvs.len(), 1, "it serves what is whole");
    assert_eq!(fetch(&format!("{}/readyz", cluster.client_url(successor))).await.0, 200, "the others are ready");
    let alarms = MaintenanceClient::new(cluster.channel(successor)).alarm(AlarmRequest::default()).await.unwrap();
    assert!(alarms.get_ref().alarms.is_empty(), "an alarm would stop writes everywhere: {alarms:?}");
    // Of the remaining two, the healthy one eventually leads.
    cluster.kill(successor);
    let last = (0..3).find(|number| ![victim, successor].contains(number)).unwrap();
    wait_for("the sound one to lead", || async { (cluster.leader().await == last).then_some(()) }).await;
    let log =
        wait_for("the member to say so", || async { Some(cluster.log(victim)).filter(|log| log.contains(TOLD)) }).await;
    let told: Vec<&str> = log.lines().filter(|line| line.contains(TOLD)).collect();
    assert!(matches!(told[..], [line] if line.contains(name)), "{told:?}");
}
