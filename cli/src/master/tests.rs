use std::{fs, time::Duration};

use clap::Parser;
use tempfile::TempDir;
use xebec_pki::{ClusterAuthorities, MasterNames};

use super::{Components, Flags, overrides::UNSET};

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    flags: Flags,
}

/// A directory with a master's certificates under `certs`.
fn master_dir() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let names =
        MasterNames { host: "m1".into(), addresses: vec![], api_addresses: vec![], cluster_domain: "local".into() };
    let authorities = ClusterAuthorities::load_or_create(&dir.path().join("pki")).unwrap();
    authorities.write_master(&names, &dir.path().join("certs")).unwrap();
    dir
}

fn configure(dir: &TempDir, extra: &[&str]) -> anyhow::Result<Components> {
    let cert_dir = format!("--cert-dir={}", dir.path().join("certs").display());
    let data_dir = format!("--data-dir={}", dir.path().join("data").display());
    let members = "--initial-cluster=m1=https://192.0.2.1:2380";
    let line = ["master", "--name=m1", "--advertise-address=192.0.2.1", members, &cert_dir, &data_dir];
    let flags = CommandLine::try_parse_from(line.iter().chain(extra))?.flags;
    Components::configure(&flags, [("ETCD_NAME".into(), "other".into()), ("ETCD_MAX_TXN_OPS".into(), "7".into())])
}

#[test]
fn components_are_configured_from_the_masters_flags() {
    let dir = master_dir();
    let all = configure(&dir, &["--node-monitor-grace-period=1m30s"]).unwrap();
    assert!(!format!("{all:?}").contains(UNSET), "the master must set every required flag: {all:?}");
    assert_eq!((all.store.name.as_str(), all.store.max_txn_ops), ("m1", 7));
    assert_eq!(all.store.listen_client_urls, ["https://192.0.2.1:2379", "https://127.0.0.1:2379"]);
    assert!(all.store.client_cert_auth && all.store.peer_client_cert_auth);
    assert_eq!(all.apiserver.etcd_servers, ["https://192.0.2.1:2379"]);
    assert_eq!(all.apiserver.tls_cert_file, dir.path().join("certs/apiserver.crt"));
    assert_eq!(all.apiserver.etcd_prefix, "/registry");
    assert_eq!(all.apiserver.journal.dir(), Some(dir.path().join("data/journal").as_path()));
    assert_eq!(all.loops.controllers.node_monitor_grace_period, Duration::from_secs(90));
    assert!(fs::read_to_string(all.loops.scheduler.kubeconfig).unwrap().contains("https://127.0.0.1:6443"));
}

#[test]
fn an_operators_flags_reach_their_component_and_take_precedence() {
    let dir = master_dir();
    let extra = [
        "--store-arg=quota-backend-bytes=1024",
        "--store-arg=data-dir=/srv/store",
        "--apiserver-arg=etcd-prefix=/a=b",
        "--apiserver-arg",
        "--secure-port=7443",
        "--apiserver-arg=service-account-key-file=old.pub",
        "--apiserver-arg=service-account-key-file=new.pub",
        "--scheduler-arg=scheduler-name=mine",
        "--controllers-arg=allocate-node-cidrs=false",
    ];
    let all = configure(&dir, &extra).unwrap();
    assert_eq!((all.store.quota_backend_bytes, all.store.data_dir), (1024, Some("/srv/store".into())));
    assert_eq!((all.apiserver.etcd_prefix.as_str(), all.apiserver.secure_port), ("/a=b", 7443));
    assert_eq!(all.apiserver.service_account_key_file, ["old.pub", "new.pub"].map(std::path::PathBuf::from));
    assert_eq!(all.loops.scheduler.scheduler_name, "mine");
    assert!(!all.loops.controllers.allocate_node_cidrs);
    assert!(fs::read_to_string(all.loops.controllers.kubeconfig).unwrap().contains("https://127.0.0.1:7443"));
}

#[test]
fn the_journal_is_limited_or_turned_off_without_naming_its_directory() {
    let dir = master_dir();
    let journal = |flag| configure(&dir, &[flag]).unwrap().apiserver.journal;

    assert_eq!(journal("--apiserver-arg=journal-retention=2d").journal_retention, Duration::from_hours(48));
    assert_eq!(journal("--apiserver-arg=journal-retention=0").dir(), None);
}

#[test]
fn an_external_token_signer_replaces_the_masters_key_files() {
    let dir = master_dir();
    let all = configure(&dir, &["--apiserver-arg=service-account-signing-endpoint=@signer"]).unwrap();
    assert!(all.apiserver.service_account_key_file.is_empty());
    assert_eq!(all.apiserver.service_account_signing_key_file, None);
}

#[test]
fn a_flag_that_a_component_cannot_use_is_rejected_by_name() {
    let dir = master_dir();
    for (flag, expected) in [
        ("--apiserver-arg=no-such-flag=1", "--apiserver-arg: unknown flag \"no-such-flag\""),
        ("--scheduler-arg=", "--scheduler-arg: unknown flag \"\""),
        ("--controllers-arg=concurrent-syncs=many", "invalid --controllers-arg"),
        ("--store-arg=max-txn-ops=many", "invalid --store-arg"),
        ("--store-arg=log-level=debug", "set XEBEC_LOG"),
    ] {
        let error = format!("{:#}", configure(&dir, &[flag]).unwrap_err());
        assert!(error.contains(expected), "{flag}: {error}");
    }
}

#[test]
fn a_master_does_not_start_empty_beside_data_that_was_restored_into_its_directory() {
    let dir = master_dir();
    fs::create_dir_all(dir.path().join("data/journal")).unwrap();
    configure(&dir, &[]).unwrap();
    fs::create_dir_all(dir.path().join("data/member")).unwrap();
    assert!(configure(&dir, &[]).unwrap_err().to_string().contains("refusing to start an empty store beside"));
    fs::create_dir_all(dir.path().join("data/store/member")).unwrap();
    configure(&dir, &[]).unwrap();
}
