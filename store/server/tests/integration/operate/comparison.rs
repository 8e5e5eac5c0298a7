//! Members compare all their data. One that diverges stops serving and reports what differs.

use std::path::{Path, PathBuf};

use tonic::Code;
use xebec_proto::{
    authpb::{Permission, permission::Type},
    etcdserverpb::{
        AuthRoleAddRequest, AuthRoleGrantPermissionRequest, DefragmentRequest, LeaseGrantRequest,
        auth_client::AuthClient, kv_client::KvClient, lease_client::LeaseClient, maintenance_client::MaintenanceClient,
    },
};

use crate::processes::{Cluster, get, put, wait_for};

/// The bytes of a value that are to be changed, and what is to stand there.
struct Change {
    column: &'static str,
    from: &'static [u8],
    to: &'static [u8],
}

/// A record, and where in its value the bytes are.
type Found = (Box<[u8]>, Box<[u8]>, usize);

impl Change {
    fn find(&self, db: &rocksdb::DB) -> Option<Found> {
        let records = db.iterator_cf(db.cf_handle(self.column)?, rocksdb::IteratorMode::Start);
        records.filter_map(Result::ok).find_map(|(key, value)| {
            let at = value.windows(self.from.len()).position(|window| window == self.from)?;
            Some((key, value, at))
        })
    }

    /// Whether it is on a running member's disk.
    fn is_there(&self, database: &Path) -> bool {
        let options = rocksdb::Options::default();
        let columns = rocksdb::DB::list_cf(&options, database).unwrap_or_default();
        let db = rocksdb::DB::open_cf_for_read_only(&options, database, columns, false);
        db.is_ok_and(|db| self.find(&db).is_some())
    }

    /// Makes the change, bypassing the keyspace.
    fn make(&self, database: &Path) {
        let options = rocksdb::Options::default();
        let columns = rocksdb::DB::list_cf(&options, database).unwrap();
        let db = rocksdb::DB::open_cf(&options, database, columns).unwrap();
        let (key, mut value, at) = self.find(&db).unwrap();
        value[at..at + self.to.len()].copy_from_slice(self.to);
        let column = db.cf_handle(self.column).unwrap();
        db.put_cf(column, key, value).unwrap();
        db.flush_cf(column).unwrap();
    }
}

/// Two versions of a key, a lease and a role.
async fn fill(cluster: &Cluster) {
    let channel = cluster.channel(0);
    for value in ["first", "second"] {
        KvClient::new(channel.clone()).put(put(b"key", value.as_bytes())).await.unwrap();
    }
    LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
    let mut auth = AuthClient::new(channel);
    auth.role_add(AuthRoleAddRequest { name: "reader".into() }).await.unwrap();
    let secret = Permission { perm_type: Type::Read.into(), key: "secret".into(), ..Default::default() };
    let request = AuthRoleGrantPermissionRequest { name: "reader".into(), perm: Some(secret) };
    auth.role_grant_permission(request).await.unwrap();
}

/// Modifies one member's disk and waits until it detects that; `named` is the category that it must report.
async fn is_found_out(change: Change, named: &str) {
    // No flag is needed: members always compare their data.
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
    }
    fill(&cluster).await;
    cluster.ready(2).await;

    let sound = KvClient::new(cluster.channel(0));
    let victim = cluster.channel(2);
    let database: PathBuf = cluster.data_dir(2).join("member/keyspace/db-1");
    wait_for("the record on disk", || async {
        MaintenanceClient::new(victim.clone()).defragment(DefragmentRequest {}).await.unwrap();
        change.is_there(&database).then_some(())
    })
    .await;

    cluster.kill(2);
    change.make(&database);
    cluster.start(2);

    wait_for("the member to stop serving", || async {
        // Comparisons are rare while nothing is written.
        sound.clone().put(put(b"tick", b"tock")).await.ok();
        let answer = KvClient::new(victim.clone()).range(get(b"key")).await;
        answer.err().filter(|status| status.code() == Code::DataLoss)
    })
    .await;

    let log = cluster.log(2);
    assert!(log.contains("this member's data is corrupt") && log.contains(&format!("has other {named}")), "{log}");
    assert!(sound.clone().range(get(b"key")).await.is_ok(), "the others go on serving what they have");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn initial_members_with_differing_peer_names_are_consistent() {
    let mut cluster = Cluster::prepared(3, &[]);
    for number in 0..3 {
        // As with `--discovery-srv`, each member knows only its own name.
        let name = |other| if other == number { format!("m{other}") } else { format!("host{other}") };
        let members: Vec<String> = (0..3).map(|other| format!("{}={}", name(other), cluster.peer_url(other))).collect();
        cluster.start_with(number, &[format!("--initial-cluster={}", members.join(","))]);
    }
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let is_agreed =
        |line: &str| line.contains("consistency check passed: range hashes match") && line.contains("members=3");
    wait_for("all to have read the same", || async { cluster.log(0).lines().any(is_agreed).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_divergent_history_stops_serving_and_reports_it() {
    is_found_out(Change { column: "by_revision", from: b"first", to: b"worst" }, "history").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_a_divergent_lease_stops_serving_and_reports_it() {
    // 600 seconds and 601.
    let change = Change { column: "leases", from: b"\x58\x02\0\0\0\0\0\0", to: b"\x59\x02\0\0\0\0\0\0" };
    is_found_out(change, "leases").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_a_divergent_role_stops_serving_and_reports_it() {
    is_found_out(Change { column: "meta", from: b"secret", to: b"public" }, "users and roles").await;
}
