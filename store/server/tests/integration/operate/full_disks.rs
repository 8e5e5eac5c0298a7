//! Members with full disks: what they block, and for how long.

use std::{
    cell::Cell,
    fs::{self, File},
    io::Write,
    path::PathBuf,
};

use tonic::{Code, transport::Channel};
use xebec_machine::shell;
use xebec_proto::etcdserverpb::{
    AlarmRequest, DefragmentRequest, MemberRemoveRequest, MoveLeaderRequest, cluster_client::ClusterClient,
    kv_client::KvClient, maintenance_client::MaintenanceClient,
};

use crate::{
    operate::{
        background::{SmallDisk, fill, fill_up, gather_crowd, noise, status, writes_again},
        workload::{all_at, compact, revision},
    },
    processes::{Cluster, put, wait_for},
};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
/// Left on a disk that is nearly full: less than the eighth below which it counts as that, and enough to go on.
const LEFT_BYTES: usize = 20 << 20;

async fn member_id(channel: &Channel) -> u64 {
    status(channel).await.header.unwrap().member_id
}

/// Whose alarms are raised.
async fn alarmed(channel: &Channel) -> Vec<u64> {
    let alarms = MaintenanceClient::new(channel.clone()).alarm(AlarmRequest::default()).await.unwrap();
    alarms.into_inner().alarms.into_iter().map(|alarm| alarm.member_id).collect()
}

async fn refuses_for_want_of_space(channel: &Channel) {
    wait_for("a put to be refused", || async {
        let refused = KvClient::new(channel.clone()).put(put(b"refused", b"value")).await.err()?;
        (refused.code() == Code::ResourceExhausted && refused.message() == NO_SPACE).then_some(())
    })
    .await;
}

/// Fills a disk but for a little, once its member has taken its reserves; the file that does.
async fn nearly_fill(disk: &SmallDisk) -> PathBuf {
    let reserve = disk.0.join("member/reserve-to-start");
    wait_for("the reserves", || async { reserve.exists().then_some(()) }).await;
    let told = shell::run("df", &["-B1", "--output=avail", disk.0.to_str().unwrap()]).unwrap();
    let available: usize = told.lines().last().unwrap().trim().parse().unwrap();
    let path = disk.0.join("filler");
    File::create(&path).unwrap().write_all(&vec![1; available - LEFT_BYTES]).unwrap();
    path
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_full_disk_of_three_blocks_nothing_and_its_member_catches_up() {
    if !xebec_machine::skip::has_root("mount a small disk") {
        return;
    }

    const VALUES: u64 = 20;
    let mut cluster = Cluster::prepared(3, &[]);
    let disk = SmallDisk::mount(&cluster.data_dir(0));
    (0..3).for_each(|number| cluster.start(number));
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let full = cluster.channel(0);
    let other = cluster.channel(1);
    let full_id = member_id(&full).await;
    // The hardest case: the one that leads.
    wait_for("the member to lead", || async {
        let leader = cluster.channel(cluster.leader().await);
        let request = MoveLeaderRequest { target_id: full_id };
        MaintenanceClient::new(leader).move_leader(request).await.ok()
    })
    .await;
    let filler = nearly_fill(&disk).await;
    wait_for("another leader", || async {
        let leader = status(&full).await.leader;
        (leader != 0 && leader != full_id).then_some(())
    })
    .await;
    // To the last byte, and what it had kept for this, too.
    fill_up(&filler);
    let reserve = disk.0.join("member/reserve");
    wait_for("the reserve to be given up", || async { (!reserve.exists()).then_some(()) }).await;
    fill_up(&filler);
    for number in 0..VALUES {
        cluster.write(1, &format!("more/{number}"), &noise(number)).await;
    }
    // Writes sent to it are forwarded.
    wait_for("a write through the full member", || async {
        KvClient::new(full.clone()).put(put(b"passed on", b"value")).await.ok()
    })
    .await;
    assert!(alarmed(&other).await.is_empty(), "nothing is wrong with the cluster");
    let errors = status(&full).await.errors;
    assert!(errors.iter().any(|error| error.contains("disk is nearly full")), "{errors:?}");
    assert_ne!(status(&other).await.leader, full_id);
    fs::remove_file(&filler).unwrap();
    cluster.ready(0).await;
    assert!(cluster.sees(0, &format!("more/{}", VALUES - 1)).await && cluster.sees(0, "passed on").await);
    wait_for("the member to have room", || async { status(&full).await.errors.is_empty().then_some(()) }).await;
    cluster.kill(0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_full_disks_of_three_stop_writes_until_one_has_room() {
    if !xebec_machine::skip::has_root("mount a small disk") {
        return;
    }

    let mut cluster = Cluster::prepared(3, &[]);
    let first = SmallDisk::mount(&cluster.data_dir(0));
    let second = SmallDisk::mount(&cluster.data_dir(1));
    (0..3).for_each(|number| cluster.start(number));
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let with_room = cluster.channel(2);
    let mut without_room = vec![member_id(&cluster.channel(0)).await, member_id(&cluster.channel(1)).await];
    without_room.sort_unstable();
    let filler = nearly_fill(&first).await;
    nearly_fill(&second).await;
    refuses_for_want_of_space(&with_room).await;
    wait_for("both to be named", || async { (alarmed(&with_room).await == without_room).then_some(()) }).await;
    fs::remove_file(&filler).unwrap();
    writes_again(&with_room).await;
    (0..2).for_each(|number| cluster.kill(number));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_physical_compaction_waits_for_room_when_the_disk_runs_full_under_it() {
    if !xebec_machine::skip::has_root("mount a small disk") {
        return;
    }

    // So much that its removal takes seconds.
    const CROWDS: usize = 4;
    let mut cluster = Cluster::prepared(1, &[]);
    let disk = SmallDisk::mount(&cluster.data_dir(0));
    cluster.start(0);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    for _ in 0..CROWDS {
        gather_crowd(&channel).await;
    }
    let upto = revision(&channel).await;
    let filler = disk.0.join("filler");
    let is_answered = Cell::new(false);
    let compaction = async {
        compact(&channel, upto).await;
        is_answered.set(true);
    };
    let shortage = async {
        wait_for("the compaction to be applied", || async { all_at(&channel, 1).await.is_none().then_some(()) }).await;
        wait_for("the keyspace to refuse writes", || async {
            // Also what the member gives up of its reserve. Defragment begins a flush, which is what fails first.
            fill_up(&filler);
            MaintenanceClient::new(channel.clone()).defragment(DefragmentRequest {}).await.unwrap();
            (is_answered.get() || cluster.log(0).contains("keyspace writes are waiting for free space")).then_some(())
        })
        .await;
        fs::remove_file(&filler).unwrap();
    };
    tokio::join!(compaction, shortage);
    writes_again(&channel).await;
    cluster.kill(0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_member_clears_its_alarm() {
    let mut cluster = Cluster::prepared(3, &[]);
    (0..2).for_each(|number| cluster.start(number));
    let initial = format!("--initial-cluster={}", cluster.initial_cluster(0..3));
    cluster.start_with(2, &[initial, "--quota-backend-bytes=1100000".to_owned()]);
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let stays = cluster.channel(0);
    let leaves = cluster.channel(2);

    // Two halves of a megabyte are nearly its quota; it may not have applied the second when the third comes.
    assert!(fill(&leaves, 10).await >= 2);
    // As in etcd, one member over its quota stops writes on all.
    refuses_for_want_of_space(&stays).await;

    let id = member_id(&leaves).await;
    cluster.kill(2);
    wait_for("the removal", || async {
        ClusterClient::new(stays.clone()).member_remove(MemberRemoveRequest { id }).await.ok()
    })
    .await;

    KvClient::new(stays.clone()).put(put(b"after", b"value")).await.unwrap();
    assert!(alarmed(&stays).await.is_empty());
}
