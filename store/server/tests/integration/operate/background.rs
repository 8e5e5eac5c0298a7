//! Disk space, corruption, auto-compaction and downgrades.

use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::Command,
};

use bytes::Bytes;
use tonic::{Code, Status, transport::Channel};
use xebec_proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    AuthenticateRequest, CompactionRequest, DefragmentRequest, DeleteRangeRequest, DowngradeRequest, MemberAddRequest,
    PutRequest, RangeRequest, RequestOp, StatusRequest, StatusResponse, TxnRequest, WatchCreateRequest,
    alarm_request::AlarmAction, auth_client::AuthClient, cluster_client::ClusterClient,
    downgrade_request::DowngradeAction, kv_client::KvClient, maintenance_client::MaintenanceClient,
    request_op::Request,
};
use xebec_store_raft::Reserve;

use crate::{
    operate::workload::{all_at, compact, play, revision},
    processes::{Cluster, get, put, wait_for, watch},
};

const VALUE_BYTES: usize = 512 * 1024;
/// Of the values on a full disk so many are deleted.
const DELETED: usize = 120;
/// Of the disk that is filled.
const DISK: &str = "size=256m";

/// Bytes that do not compress.
pub fn noise(seed: u64) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    (0..VALUE_BYTES / 8).flat_map(|_| next().to_le_bytes()).collect()
}

/// Keys without values, whose tombstones need more space than a full disk has left, and the batch size for putting
/// them.
const CROWD: usize = 40_000;
const CROWD_AT_ONCE: usize = 100;

pub async fn gather_crowd(channel: &Channel) {
    for first in (0..CROWD).step_by(CROWD_AT_ONCE) {
        let puts = (first..first + CROWD_AT_ONCE).map(|number| put(format!("crowd/{number:05}").as_bytes(), b""));
        let success = puts.map(|put| RequestOp { request: Some(Request::RequestPut(put)) }).collect();
        KvClient::new(channel.clone()).txn(TxnRequest { success, ..Default::default() }).await.unwrap();
    }
}

/// Puts large values until NOSPACE, and returns the number acknowledged.
pub async fn fill(channel: &Channel, limit: usize) -> usize {
    let mut kv = KvClient::new(channel.clone());
    for number in 0..limit {
        let request = put(format!("fill/{number:05}").as_bytes(), &noise(number as u64));
        if let Err(status) = kv.put(request).await {
            assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
            assert_eq!(status.message(), "etcdserver: mvcc: database space exceeded");
            return number;
        }
    }
    panic!("{limit} values were taken");
}

async fn count(channel: &Channel) -> i64 {
    let request = RangeRequest { range_end: Bytes::from_static(b"\0"), count_only: true, ..get(b"\0") };
    KvClient::new(channel.clone()).range(request).await.unwrap().into_inner().count
}

async fn try_delete(channel: &Channel, from: &str, to: &str) -> Result<i64, Status> {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let request = DeleteRangeRequest { key: bytes(from), range_end: bytes(to), prev_kv: false };
    Ok(KvClient::new(channel.clone()).delete_range(request).await?.into_inner().deleted)
}

async fn delete(channel: &Channel, from: &str, to: &str) {
    try_delete(channel, from, to).await.unwrap();
}

pub async fn status(channel: &Channel) -> StatusResponse {
    MaintenanceClient::new(channel.clone()).status(StatusRequest {}).await.unwrap().into_inner()
}

pub async fn writes_again(channel: &Channel) {
    wait_for("writes to be taken again", || async {
        KvClient::new(channel.clone()).put(put(b"again", b"value")).await.ok()
    })
    .await;
    let alarms = MaintenanceClient::new(channel.clone()).alarm(AlarmRequest::default()).await.unwrap();
    assert!(alarms.get_ref().alarms.is_empty());
}

/// A small file system, unmounted when dropped.
pub struct SmallDisk(pub PathBuf);

impl SmallDisk {
    /// # Panics
    /// If mounting is not permitted, since the test proves nothing without a full disk.
    pub fn mount(path: &Path) -> SmallDisk {
        fs::create_dir_all(path).unwrap();
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", DISK, "tmpfs"]).arg(path).output().unwrap();
        let reason = String::from_utf8_lossy(&mounted.stderr);
        assert!(mounted.status.success(), "cannot mount a small file system, which takes root: {reason}");
        SmallDisk(path.to_owned())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        Command::new("umount").arg("-l").arg(&self.0).status().unwrap();
    }
}

/// Appends to a file until nothing goes in any more.
pub fn fill_up(path: &Path) {
    let mut file = File::options().create(true).append(true).open(path).unwrap();
    for piece in [64 * 1024, 4 * 1024, 1] {
        while file.write_all(&vec![1; piece]).is_ok() {}
    }
}

/// Leaves a paused member its reserve, or as much room if it has given that up already.
fn fill_all_but_the_reserve(disk: &SmallDisk, filler: &Path) {
    let reserve = Reserve::of(&disk.0).measure().unwrap();
    let given_up_bytes = Reserve::size_bytes(reserve.total_bytes) - reserve.reserved_bytes;
    fill_up(filler);
    let file = File::options().write(true).open(filler).unwrap();
    file.set_len(file.metadata().unwrap().len().saturating_sub(given_up_bytes)).unwrap();
}

/// Each defragmentation flushes, and so does each retry of a Raft snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flushes_on_a_full_disk_do_not_keep_the_keyspace_from_resuming() {
    if !xebec_machine::skip::has_root("mount a small disk") {
        return;
    }

    let mut cluster = Cluster::prepared(1, &[]);
    let disk = SmallDisk::mount(&cluster.data_dir(0));
    cluster.start(0);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    let defragment_and_put = || async {
        drop(MaintenanceClient::new(channel.clone()).defragment(DefragmentRequest {}).await);
        KvClient::new(channel.clone()).put(put(b"key", b"value")).await
    };

    // Another process also takes the reserve that the member gives up, so that a flush fails.
    let filler = disk.0.join("filler");
    wait_for("a failed flush", || async {
        fill_up(&filler);
        // A rejected compaction still changes the applied index, so there is something to flush.
        drop(KvClient::new(channel.clone()).compact(CompactionRequest { revision: 1, physical: false }).await);
        drop(defragment_and_put().await);
        cluster.log(0).contains("failed to reclaim disk space").then_some(())
    })
    .await;

    fs::remove_file(&filler).unwrap();
    wait_for("a write", || async { defragment_and_put().await.ok() }).await;
    cluster.kill(0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_writes_serves_reads_loses_nothing_and_recovers() {
    if !xebec_machine::skip::has_root("mount a small disk") {
        return;
    }

    let mut cluster = Cluster::prepared(1, &[]);
    let disk = SmallDisk::mount(&cluster.data_dir(0));
    cluster.start(0);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    gather_crowd(&channel).await;
    let taken = fill(&channel, 1_000).await;
    assert!(taken > 150, "{taken}");
    let there = (taken + CROWD) as i64;
    assert_eq!(count(&channel).await, there);
    // Another process fills the rest.
    let filler = disk.0.join("filler");
    cluster.pause(0);
    fill_all_but_the_reserve(&disk, &filler);
    cluster.resume(0);
    assert_eq!(count(&channel).await, there, "reads go on");
    let refused = KvClient::new(channel.clone()).put(put(b"more", b"value")).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    // Deletions and compaction pass, on the reserve.
    for number in 0..5 {
        let key = format!("fill/{number:05}");
        wait_for("a deletion", || async { try_delete(&channel, &key, "").await.ok() }).await;
    }
    compact(&channel, revision(&channel).await).await;
    assert_eq!(count(&channel).await, there - 5);
    // Every deletion writes a tombstone, and there is no space for this many.
    let refused = try_delete(&channel, "crowd/", "crowd0").await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");
    let crowd = DeleteRangeRequest { key: "crowd/".into(), range_end: "crowd0".into(), prev_kv: false };
    let success = vec![RequestOp { request: Some(Request::RequestDeleteRange(crowd)) }];
    let refused = KvClient::new(channel.clone()).txn(TxnRequest { success, ..Default::default() }).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded", "in a transaction, too");
    // Not even a crash loses anything, nor does a start on a full disk.
    cluster.kill(0);
    fill_up(&filler);
    cluster.start(0);
    cluster.ready(0).await;
    assert_eq!(count(&channel).await, there - 5);
    let refused = KvClient::new(channel.clone()).put(put(b"more", b"value")).await.unwrap_err();
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
    );
    fs::remove_file(&filler).unwrap();
    // A deletion needs no space for the deleted values.
    let kept_from = format!("fill/{DELETED:05}");
    wait_for("room for a deletion", || async { try_delete(&channel, "fill/", &kept_from).await.ok() }).await;
    compact(&channel, revision(&channel).await).await;
    writes_again(&channel).await;
    assert_eq!(count(&channel).await, there - DELETED as i64 + 1);
    for number in DELETED..taken {
        let key = format!("fill/{number:05}");
        let read = KvClient::new(channel.clone()).range(get(key.as_bytes())).await.unwrap().into_inner();
        assert!(read.kvs[0].value == noise(number as u64), "{key}");
    }
    cluster.kill(0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_quota_counts_live_bytes_and_its_alarm_ends_when_they_are_gone() {
    let cluster = Cluster::with_flags(1, &["--quota-backend-bytes=20000000"]);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    let taken = fill(&channel, 500).await;
    assert_eq!(taken, 20_000_000 / (VALUE_BYTES + 100), "a version has less than 100 bytes beside its value");
    let full = status(&channel).await;
    assert!(full.errors.iter().any(|error| error.contains("NOSPACE")), "{full:?}");
    assert_eq!(full.db_size_quota, 20_000_000);
    delete(&channel, "fill/", "fill0").await;
    compact(&channel, revision(&channel).await).await;
    writes_again(&channel).await;
    let after = status(&channel).await;
    assert!(after.errors.is_empty() && after.db_size_in_use < 18_000_000, "{after:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unapplied_alarm_of_a_killed_member_also_clears_automatically() {
    let mut cluster = Cluster::with_flags(1, &["--quota-backend-bytes=5000000"]);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    fill(&channel, 100).await;
    cluster.kill(0);
    cluster.start(0);
    cluster.ready(0).await;
    delete(&channel, "fill/", "fill0").await;
    compact(&channel, revision(&channel).await).await;
    writes_again(&channel).await;
}

/// Watches a key as soon as the member serves, and returns the error that ends the watch.
async fn end_of_a_watch(channel: &Channel) -> Status {
    wait_for("the end of a watch", || async {
        let create = WatchCreateRequest { key: Bytes::from_static(b"unwritten"), ..Default::default() };
        let watched = async {
            let mut responses = watch(channel, create).await?;
            while responses.message().await?.is_some() {}
            Ok::<(), Status>(())
        };
        watched.await.err().filter(|status| status.code() != Code::Unavailable)
    })
    .await
}

/// Modifies a key's value, bypassing the keyspace.
fn tamper(data_dir: &Path, key: &[u8]) {
    let keyspace = data_dir.join("member/keyspace");
    let database = fs::read_dir(&keyspace).unwrap().map(|entry| entry.unwrap().path()).find(|path| path.is_dir());
    let database = database.unwrap();
    let options = rocksdb::Options::default();
    let columns = rocksdb::DB::list_cf(&options, &database).unwrap();
    let db = rocksdb::DB::open_cf(&options, &database, &columns).unwrap();
    let current = db.cf_handle("current").unwrap();
    let mut value = db.get_cf(current, key).unwrap().expect("the key is on disk");
    *value.last_mut().unwrap() ^= 1;
    db.put_cf(current, key, value).unwrap();
    db.flush_cf(current).unwrap();
}

/// Waits until a member answers that its data is corrupt.
async fn stops_serving(channel: &Channel) {
    wait_for("the member to stop serving", || async {
        let answer = KvClient::new(channel.clone()).range(get(b"k1")).await;
        answer.err().filter(|status| status.code() == Code::DataLoss).map(|status| {
            assert_eq!(status.message(), "etcdserver: corrupt cluster");
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_modified_data_is_detected_and_stops_serving() {
    // No flag is needed: members always compare their data.
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
    }

    let sound = cluster.channel(0);
    let victim = cluster.channel(2);
    let mut kv = KvClient::new(sound.clone());
    for number in 0..100 {
        cluster.write(0, &format!("k{number}"), b"value").await;
    }
    cluster.ready(2).await;

    // A start without the log's replay: the keys are on the victim's disk when its marker says so.
    overwrite(&sound).await;
    cluster.ready(2).await;
    let tables = cluster.data_dir(2).join("member/keyspace/db-1");
    let tables = || fs::read_dir(&tables).unwrap().filter_map(Result::ok).map(|entry| entry.path());
    let begun = tables().filter(|path| path.extension().is_some_and(|it| it == "sst")).count();
    MaintenanceClient::new(victim.clone()).defragment(DefragmentRequest {}).await.unwrap();
    wait_for("tables", || async {
        let now = tables().filter(|path| path.extension().is_some_and(|it| it == "sst")).count();
        (now != begun).then_some(())
    })
    .await;

    cluster.kill(2);
    tamper(&cluster.data_dir(2), b"k7");
    let report = xebec_store_raft::check_data(&cluster.data_dir(2));
    assert!(report.problems.iter().any(|problem| problem.contains("k7 does not match the put")), "{report:?}");

    // With the flag it does not even start.
    let initial = format!("--initial-cluster={}", cluster.initial_cluster(0..3));
    cluster.start_with(2, &[initial, "--initial-corrupt-check".to_owned()]);
    assert!(!cluster.ended(2).await.success());
    assert!(cluster.log(2).contains("this member's data is corrupt"), "{}", cluster.log(2));

    // Without it, the first command that meets the change tells it from the others, if it has not read the change before.
    cluster.start(2);
    let meet = async {
        kv.put(put(b"k7", b"new")).await.ok();
        stops_serving(&victim).await;
    };
    let (watched, ()) = tokio::join!(end_of_a_watch(&victim), meet);

    let alarm = wait_for("the alarm", || async {
        let answer = MaintenanceClient::new(sound.clone()).alarm(AlarmRequest::default()).await.unwrap();
        answer.into_inner().alarms.first().cloned()
    })
    .await;

    // As in etcd, Status still reports the problem.
    let ill = status(&victim).await;
    assert_eq!((alarm.member_id, alarm.alarm), (ill.header.unwrap().member_id, 2));
    wait_for("the victim to name its alarm", || async {
        let told = format!("memberID:{} alarm:CORRUPT ", alarm.member_id);
        status(&victim).await.errors.contains(&told).then_some(())
    })
    .await;
    assert_eq!((watched.code(), watched.message()), (Code::DataLoss, "etcdserver: corrupt cluster"));

    assert!(kv.range(get(b"k1")).await.is_ok(), "the others go on serving what they have");
    let refused = kv.put(PutRequest { ..put(b"k1", b"x") }).await.unwrap_err();
    assert_eq!((refused.code(), refused.message()), (Code::DataLoss, "etcdserver: corrupt cluster"));

    // A restart does not repair it.
    cluster.kill(2);
    cluster.start(2);
    stops_serving(&victim).await;
}

/// Has member 0 write to its keyspace's files what it has applied, for the first time since the cluster began.
async fn bring_to_disk(cluster: &Cluster) {
    MaintenanceClient::new(cluster.channel(0)).defragment(DefragmentRequest {}).await.unwrap();
    wait_for("files to be written", || async { cluster.log(0).contains("reclaimed disk space").then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_member_does_not_serve_after_a_restart_until_its_alarm_is_cleared() {
    // There is no peer to compare with, so only its alarm shows the corruption.
    let mut cluster = Cluster::new(1);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    let member_id = status(&channel).await.header.unwrap().member_id;
    let alarm = async |action: AlarmAction| {
        let request = AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Corrupt.into() };
        MaintenanceClient::new(channel.clone()).alarm(request).await.unwrap();
    };

    alarm(AlarmAction::Activate).await;
    // The last start finds it there, and its end in the log only.
    bring_to_disk(&cluster).await;

    cluster.kill(0);
    cluster.start(0);
    stops_serving(&channel).await;

    // It is the only one that can be asked to.
    alarm(AlarmAction::Deactivate).await;
    cluster.kill(0);
    cluster.start(0);
    cluster.ready(0).await;
    KvClient::new(channel.clone()).put(put(b"k1", b"value")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_waits_until_a_member_knows_whether_its_data_is_corrupt() {
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
    }

    let channel = cluster.channel(0);
    let member_id = status(&channel).await.header.unwrap().member_id;
    let request = AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm: AlarmType::Corrupt.into() };
    MaintenanceClient::new(channel.clone()).alarm(request).await.unwrap();
    bring_to_disk(&cluster).await;
    (0..3).for_each(|number| cluster.kill(number));

    // Alone it cannot learn whether the alarm was cleared.
    cluster.start(0);
    let end = async || {
        let create = WatchCreateRequest { key: Bytes::from_static(b"key"), ..Default::default() };
        watch(&channel, create).await?.message().await
    };
    wait_for("an end that a client takes for a passing one", || async {
        let refused = end().await.expect_err("a response that refuses a watch ends it for good");
        assert_eq!(refused.code(), Code::Unavailable, "{refused}");
        (refused.message() == "etcdserver: no leader").then_some(())
    })
    .await;
}

/// Waits until a member has logged the given number of successful comparisons with `members` voters.
async fn agrees(cluster: &Cluster, number: usize, members: usize, times: usize) {
    let texts = ["consistency check passed: digests match", "consistency check passed: range hashes match"];
    let count = format!("members={members}");
    wait_for("members that hold the same", || async {
        KvClient::new(cluster.channel(1)).put(put(b"tick", b"tock")).await.ok();
        let log = cluster.log(number);
        let found = |text: &&str| log.lines().filter(|line| line.contains(*text) && line.contains(&count)).count();
        texts.iter().all(|text| found(text) >= times).then_some(())
    })
    .await;
}

/// More data than the log retains, in few keys.
async fn overwrite(channel: &Channel) {
    for number in 0..150u64 {
        let request = put(format!("large/{}", number % 10).as_bytes(), &noise(number));
        // So much of it can cost a busy machine a leader.
        wait_for("a put", || async { KvClient::new(channel.clone()).put(request.clone()).await.ok() }).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn digests_agree_through_compactions_restarts_snapshots_and_new_members() {
    let mut cluster = Cluster::with_flags(3, &["--corrupt-check-time=1s"]);
    for number in 0..3 {
        cluster.ready(number).await;
    }

    let channel = cluster.channel(1);
    play(&channel).await;
    for number in 0..3 {
        agrees(&cluster, number, 3, 1).await;
    }

    // One is behind, while the others compact and shorten their logs.
    cluster.kill(2);
    overwrite(&channel).await;
    compact(&channel, revision(&channel).await - 20).await;
    overwrite(&channel).await;
    cluster.start(2);
    agrees(&cluster, 2, 3, 2).await;

    // All but one lose what they had in memory.
    for number in [0, 2] {
        cluster.kill(number);
        cluster.start(number);
        cluster.ready(number).await;
    }
    agrees(&cluster, 0, 3, 2).await;

    let fourth = cluster.add_slot();
    let request = MemberAddRequest { peer_ur_ls: vec![cluster.peer_url(fourth)], is_learner: false };
    wait_for("a fourth member to be welcome", || async {
        ClusterClient::new(channel.clone()).member_add(request.clone()).await.ok()
    })
    .await;
    cluster.join(fourth, &[0, 1, 2, fourth]);
    cluster.ready(fourth).await;
    agrees(&cluster, fourth, 4, 1).await;

    compact(&channel, revision(&channel).await).await;
    cluster.kill(fourth);
    cluster.start_with(fourth, &[]);
    agrees(&cluster, fourth, 4, 2).await;

    let alarms = MaintenanceClient::new(channel.clone()).alarm(AlarmRequest::default()).await.unwrap();
    assert!(alarms.get_ref().alarms.is_empty(), "{alarms:?}");
    for number in 0..4 {
        let log = cluster.log(number);
        assert!(!log.contains("data is corrupt") && !log.contains("differs from the majority"), "{log}");
        assert!(log.contains("corruption check of the live keys passed"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_auto_compacts() {
    let cluster = Cluster::with_flags(1, &["--auto-compaction-mode=periodic", "--auto-compaction-retention=1s"]);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    let mut kv = KvClient::new(channel.clone());
    for number in 0..20 {
        kv.put(put(b"key", format!("{number}").as_bytes())).await.unwrap();
    }
    wait_for("history to go", || async {
        kv.clone().put(put(b"other", b"value")).await.unwrap();
        all_at(&channel, 10).await.is_none().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_auto_compacts_with_authentication_enabled() {
    let cluster = Cluster::with_flags(1, &["--auto-compaction-mode=periodic", "--auto-compaction-retention=1s"]);
    cluster.ready(0).await;
    let channel = cluster.channel(0);

    let mut auth = AuthClient::new(channel.clone());
    let user = AuthUserAddRequest { name: "root".into(), password: "pw".into(), ..Default::default() };
    auth.user_add(user).await.unwrap();
    auth.role_add(AuthRoleAddRequest { name: "root".into() }).await.unwrap();
    auth.user_grant_role(AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await.unwrap();
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();

    let who = AuthenticateRequest { name: "root".into(), password: "pw".into() };
    let token = auth.authenticate(who).await.unwrap().into_inner().token;

    let mut kv = KvClient::new(channel.clone());
    let mut last = 0;
    for number in 0..20 {
        let mut request = tonic::Request::new(put(b"key", format!("{number}").as_bytes()));
        request.metadata_mut().insert("token", token.parse().unwrap());
        last = kv.put(request).await.unwrap().into_inner().header.unwrap().revision;
    }

    let compacted = format!("revision={last}");
    wait_for("a compaction", || async {
        let log = cluster.log(0);
        log.lines().any(|line| line.contains("auto-compaction completed") && line.contains(&compacted)).then_some(())
    })
    .await;
    assert!(!cluster.log(0).contains("auto-compaction rejected"), "{}", cluster.log(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downgrade_is_one_minor_version_and_can_be_canceled() {
    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    let now = status(&channel).await.storage_version;
    let minor: u64 = now.split('.').nth(1).unwrap().parse().unwrap();
    let ask = async |action: DowngradeAction, version: String| {
        let request = DowngradeRequest { action: action.into(), version };
        MaintenanceClient::new(channel.clone()).downgrade(request).await.map(|response| response.into_inner().version)
    };
    let below = format!("3.{}.0", minor - 1);

    let refused = ask(DowngradeAction::Validate, format!("3.{}.0", minor - 2)).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert_eq!(ask(DowngradeAction::Validate, below.clone()).await.unwrap(), format!("3.{minor}"));

    assert_eq!(ask(DowngradeAction::Enable, below.clone()).await.unwrap(), format!("3.{}", minor - 1));
    let under_way = status(&channel).await;
    assert_eq!(under_way.storage_version, below);
    let info = under_way.downgrade_info.unwrap();
    assert!(info.enabled && info.target_version == below);

    ask(DowngradeAction::Cancel, String::new()).await.unwrap();
    let after = status(&channel).await;
    assert_eq!((after.storage_version, after.downgrade_info.unwrap().enabled), (now, false));
}
