//! Members and snapshots with command lines written for etcd and its tools.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use tokio_util::sync::CancellationToken;
use xebec_store::OperateError;

use crate::processes::Cluster;

#[derive(clap::Parser)]
struct Store {
    #[command(flatten)]
    command: xebec_store::StoreCommand,
}

/// Does what `xebec store LINE` does, with these variables.
async fn store(line: &str, environment: &[(&str, &str)]) -> Result<(), OperateError> {
    let environment = environment.iter().map(|(name, value)| (name.into(), value.into()));
    let words = ["xebec", "store"].into_iter().chain(line.split(' ')).map(Into::into);
    let words = xebec_store::command_line(words, environment).into_iter().skip(1);
    let store = <Store as clap::Parser>::try_parse_from(words).unwrap();
    xebec_store::command(store.command, CancellationToken::new()).await
}

fn is_apart(data_dir: &Path, wal_dir: &Path) -> bool {
    fs::symlink_metadata(data_dir.join("member/log")).unwrap().is_symlink() && wal_dir.join("log/lock").exists()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn separate_wal_directory_is_found_by_all_commands() {
    let mut cluster = Cluster::prepared(1, &[]);
    let path = |name: &str| cluster.dir.path().join(name);
    let disk = path("disk");
    let snapshot = path("x.db");
    let restored = path("restored");
    let other_disk = path("other");

    cluster.more_flags.push(format!("--wal-dir={}", disk.display()));
    cluster.start(0);
    cluster.ready(0).await;
    cluster.write(0, "key", b"value").await;
    assert!(is_apart(&cluster.data_dir(0), &disk));

    let line = format!(
        "--endpoints {} --debug snapshot save --command-timeout=60s {}",
        cluster.client_url(0),
        snapshot.display()
    );
    // Left by a killed attempt of a version that made the file world-readable.
    let left = snapshot.with_added_extension("part");
    fs::write(&left, "").unwrap();
    fs::set_permissions(&left, fs::Permissions::from_mode(0o644)).unwrap();
    store(&line, &[("ETCDCTL_API", "3"), ("ETCDCTL_CACERT", "")]).await.unwrap();
    assert_eq!(fs::metadata(&snapshot).unwrap().permissions().mode() & 0o777, 0o600);

    cluster.kill(0);
    store(&format!("check --data-dir={}", cluster.data_dir(0).display()), &[]).await.unwrap();

    // The flag may be forgotten from now on.
    cluster.more_flags.clear();
    cluster.start(0);
    cluster.ready(0).await;
    assert!(cluster.sees(0, "key").await);
    cluster.kill(0);

    let line = format!(
        "snapshot restore {} --data-dir {} --wal-dir {} --skip-hash-check=false --bump-revision 10 --mark-compacted=true \
         --initial-memory-map-size=0",
        snapshot.display(),
        restored.display(),
        other_disk.display()
    );
    store(&line, &[]).await.unwrap();
    assert!(is_apart(&restored, &other_disk));
    store(&format!("check --data-dir={}", restored.display()), &[]).await.unwrap();
    store(&format!("-w fields snapshot status {}", snapshot.display()), &[]).await.unwrap();
}
