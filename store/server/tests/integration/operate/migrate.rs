//! A migration produces one cluster, and never silently loses concurrent writes to the source.

use std::path::Path;

use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};
use xebec_proto::etcdserverpb::{MemberAddRequest, cluster_client::ClusterClient, kv_client::KvClient};

use crate::{
    operate::{
        restore::xebec_store,
        workload::{assert_same_history, play},
    },
    processes::{Cluster, put, wait_for},
};

/// More connections than a migration has with its source.
const CONNECTIONS_MAX: usize = 10;

/// The arguments that make the first member of `cluster` from `source`.
fn arguments(source: &Cluster, cluster: &Cluster) -> Vec<String> {
    vec![
        "migrate".to_owned(),
        format!("--from={}", source.client_url(0)),
        format!("--data-dir={}", cluster.data_dir(0).display()),
        "--name=m0".to_owned(),
        format!("--initial-advertise-peer-urls={}", cluster.peer_url(0)),
    ]
}

async fn migrate(arguments: &[String], more: &[&str]) -> Result<(), xebec_store::OperateError> {
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).chain(more.iter().copied()).collect();
    xebec_store(&arguments).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_is_migrated_and_the_others_join_it() {
    let source = Cluster::new(1);
    source.ready(0).await;
    play(&source.channel(0)).await;
    let mut cluster = Cluster::prepared(3, &[]);
    let arguments = arguments(&source, &cluster);

    // The flags usual for a snapshot restore would create three single-member clusters.
    let all = format!("--initial-cluster={}", cluster.initial_cluster(0..3));
    let refused = migrate(&arguments, &[&all]).await.unwrap_err().to_string();
    assert!(refused.contains("then add the others"), "{refused}");
    assert!(!cluster.data_dir(0).exists());

    migrate(&arguments, &[]).await.unwrap();
    cluster.start_with(0, &[]);
    cluster.ready(0).await;

    for number in 1..3 {
        let request = MemberAddRequest { peer_ur_ls: vec![cluster.peer_url(number)], is_learner: false };
        wait_for("another member to be welcome", || async {
            ClusterClient::new(cluster.channel(0)).member_add(request.clone()).await.ok()
        })
        .await;
        let members: Vec<usize> = (0..=number).collect();
        cluster.join(number, &members);
        cluster.ready(number).await;
    }

    for number in 0..3 {
        assert_same_history(&source.channel(0), &cluster.channel(number)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn source_with_concurrent_writes_is_not_migrated_unless_forced() {
    let source = Cluster::new(1);
    source.ready(0).await;

    let mut kv = KvClient::new(source.channel(0));
    let writer = tokio::spawn(async move {
        for number in 0..=u64::MAX {
            kv.put(put(b"beat", &number.to_be_bytes())).await.unwrap();
        }
    });
    wait_for("the first write", || async { source.sees(0, "beat").await.then_some(()) }).await;

    let cluster = Cluster::prepared(1, &[]);
    let arguments = arguments(&source, &cluster);
    for more in [&[][..], &["--without-history"]] {
        let refused = migrate(&arguments, more).await.unwrap_err().to_string();
        assert!(refused.contains("beat was put at revision") && refused.contains("--allow-source-writes"), "{refused}");
        assert!(is_untouched(&cluster.data_dir(0)), "{refused}");
    }

    migrate(&arguments, &["--allow-source-writes"]).await.unwrap();
    writer.abort();
}

/// Whether nothing is left of a migration.
fn is_untouched(data_dir: &Path) -> bool {
    let holds_anything = std::fs::read_dir(data_dir).is_ok_and(|mut entries| entries.next().is_some());
    !holds_anything && !data_dir.with_added_extension("migrate").exists()
}

/// A proxy port that forwards the given number of connections and then none.
async fn way_for(connections: usize, to: u16) -> u16 {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        for _ in 0..connections {
            let (mut near, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let mut far = TcpStream::connect(("127.0.0.1", to)).await.unwrap();
                if let Err(error) = copy_bidirectional(&mut near, &mut far).await {
                    println!("a connection to the source was cut: {error}");
                }
            });
        }
    });
    port
}

/// Regression: a migration whose final check of the source failed left a member that started.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_that_goes_away_leaves_nothing_that_starts() {
    let source = Cluster::new(1);
    source.ready(0).await;
    source.write(0, "key", b"v").await;

    for more in [&[][..], &["--without-history"]] {
        let cluster = Cluster::prepared(1, &[]);
        let mut arguments = arguments(&source, &cluster);

        let mut connections = 0;
        loop {
            let way = way_for(connections, source.clients[0]).await;
            arguments[1] = format!("--from=http://127.0.0.1:{way}");
            let Err(error) = migrate(&arguments, more).await else { break };
            assert!(is_untouched(&cluster.data_dir(0)), "after {connections} connections: {error}");
            connections += 1;
            assert!(connections < CONNECTIONS_MAX, "{error}");
        }

        assert!(connections > 2, "to begin with, to copy, and for the last look");
        assert!(cluster.data_dir(0).join("member").exists());
    }
}
