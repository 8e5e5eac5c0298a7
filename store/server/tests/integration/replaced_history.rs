//! A member whose applied entries the cluster has lost.

use xebec_machine::shell;
use xebec_proto::etcdserverpb::kv_client::KvClient;

use crate::processes::{Cluster, get};

/// The leader and one follower acknowledge writes. That follower returns from an older disk image, and elects a leader with the
/// third member, which never had them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_history_was_replaced_serves_no_read_and_exits_with_the_remedy() {
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let first = cluster.leader().await;
    let reverted = (first + 1) % 3;
    let absent = (first + 2) % 3;

    cluster.kill(absent);
    cluster.kill(reverted);
    let data_dir = cluster.data_dir(reverted);
    let image = data_dir.with_extension("image");
    shell::run("cp", &["-a", data_dir.to_str().unwrap(), image.to_str().unwrap()]).unwrap();
    cluster.start(reverted);
    for _ in 0..20 {
        cluster.write(first, "key", b"lost").await;
    }

    cluster.kill(reverted);
    cluster.terminate(first);
    cluster.ended(first).await;
    std::fs::remove_dir_all(&data_dir).unwrap();
    std::fs::rename(&image, &data_dir).unwrap();
    cluster.start(reverted);
    cluster.start(absent);
    cluster.write(absent, "key", b"current").await;

    cluster.start(first);
    let mut kv = KvClient::new(cluster.channel(first));
    let first_read = async {
        let mut ticks = tokio::time::interval(std::time::Duration::from_millis(5));
        loop {
            if let Ok(response) = kv.range(get(b"key")).await {
                return response.into_inner().kvs;
            }
            ticks.tick().await;
        }
    };
    tokio::select! {
        read = first_read => panic!("the member served {read:?}"),
        status = cluster.ended(first) => assert!(!status.success()),
    }

    let log = cluster.log(first);
    assert!(log.contains("has replaced log entries that this member applied") && log.contains("add it again"), "{log}");
}
