//! A member's files may contain secrets, so only its user can read them.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use crate::processes::Cluster;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_is_created_or_made_owner_only() {
    let mut cluster = Cluster::new(1);
    cluster.ready(0).await;

    let data_dir = cluster.data_dir(0);
    let member = cluster.data_dir(0).join("member");
    assert_eq!((mode(&data_dir), mode(&member)), (0o700, 0o700));
    for part in ["log", "keyspace"] {
        assert_eq!(mode(&member.join(part)), 0o700, "{part}");
    }
    for entry in fs::read_dir(member.join("log")).unwrap() {
        let path = entry.unwrap().path();
        assert_eq!(mode(&path), 0o600, "{}", path.display());
    }

    cluster.kill(0);
    for dir in [&data_dir, &member] {
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755)).unwrap();
    }
    cluster.start(0);
    cluster.ready(0).await;

    // The parent may be a mount point and is left unchanged.
    assert_eq!((mode(&data_dir), mode(&member)), (0o755, 0o700));
    assert!(cluster.log(0).contains("data directory is accessible to other users"));
}
