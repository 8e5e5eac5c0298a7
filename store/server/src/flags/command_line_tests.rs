//! Real-world etcd command lines and environments, and the flags they parse to.

use std::time::Duration;

use clap::{Args, Command};

use super::{Flags, check, find};

/// The flag values that the tests compare.
#[derive(Debug, PartialEq, Eq)]
struct Essence {
    name: &'static str,
    data_dir: &'static str,
    wal_dir: Option<&'static str>,
    clients: &'static str,
    peers: &'static str,
    cluster: Option<&'static str>,
    joins: bool,
    /// Whether clients and peers must show certificates.
    certificates: (bool, bool),
    corrupt_check: bool,
    progress: Duration,
}

/// etcd's defaults.
const DEFAULTS: Essence = Essence {
    name: "default",
    data_dir: "default.etcd",
    wal_dir: None,
    clients: "http://localhost:2379",
    peers: "http://localhost:2380",
    cluster: None,
    joins: false,
    certificates: (false, false),
    corrupt_check: false,
    progress: Duration::from_secs(600),
};

/// The flags that every kubeadm release sets (kubernetes `cmd/kubeadm/app/phases/etcd/local.go`).
const KUBEADM: &str = "--name=m1 --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379 \
    --advertise-client-urls=https://10.0.0.1:2379 --listen-peer-urls=https://10.0.0.1:2380 \
    --initial-advertise-peer-urls=https://10.0.0.1:2380 --data-dir=/var/lib/etcd --cert-file=/pki/server.crt \
    --key-file=/pki/server.key --trusted-ca-file=/pki/ca.crt --client-cert-auth=true --peer-cert-file=/pki/peer.crt \
    --peer-key-file=/pki/peer.key --peer-trusted-ca-file=/pki/ca.crt --peer-client-cert-auth=true --snapshot-count=10000 \
    --listen-metrics-urls=http://127.0.0.1:2381";
const KUBEADMS: Essence = Essence {
    name: "m1",
    data_dir: "/var/lib/etcd",
    clients: "https://127.0.0.1:2379,https://10.0.0.1:2379",
    peers: "https://10.0.0.1:2380",
    certificates: (true, true),
    corrupt_check: true,
    progress: Duration::from_secs(5),
    ..DEFAULTS
};

/// All variables that etcd 3.4's documentation has, with the values that they have there by default.
const VARIABLES: &str = "ETCD_NAME=default ETCD_DATA_DIR=default.etcd ETCD_WAL_DIR= ETCD_SNAPSHOT_COUNT=100000 \
    ETCD_HEARTBEAT_INTERVAL=100 ETCD_ELECTION_TIMEOUT=1000 ETCD_LISTEN_PEER_URLS=http://localhost:2380 \
    ETCD_LISTEN_CLIENT_URLS=http://localhost:2379 ETCD_MAX_SNAPSHOTS=5 ETCD_MAX_WALS=5 ETCD_CORS= ETCD_QUOTA_BACKEND_BYTES=0 \
    ETCD_BACKEND_BATCH_LIMIT=0 ETCD_BACKEND_BATCH_INTERVAL=0 ETCD_MAX_TXN_OPS=128 ETCD_MAX_REQUEST_BYTES=1572864 \
    ETCD_GRPC_KEEPALIVE_MIN_TIME=5s ETCD_GRPC_KEEPALIVE_INTERVAL=2h ETCD_GRPC_KEEPALIVE_TIMEOUT=20s \
    ETCD_INITIAL_ADVERTISE_PEER_URLS=http://localhost:2380 ETCD_INITIAL_CLUSTER=default=http://localhost:2380 \
    ETCD_INITIAL_CLUSTER_STATE=new ETCD_INITIAL_CLUSTER_TOKEN=etcd-cluster ETCD_ADVERTISE_CLIENT_URLS=http://localhost:2379 \
    ETCD_DISCOVERY= ETCD_DISCOVERY_SRV= ETCD_DISCOVERY_SRV_NAME= ETCD_DISCOVERY_FALLBACK=proxy ETCD_DISCOVERY_PROXY= \
    ETCD_STRICT_RECONFIG_CHECK=true ETCD_AUTO_COMPACTION_RETENTION=0 ETCD_AUTO_COMPACTION_MODE=periodic ETCD_ENABLE_V2=false \
    ETCD_PROXY=off ETCD_PROXY_FAILURE_WAIT=5000 ETCD_PROXY_REFRESH_INTERVAL=30000 ETCD_PROXY_DIAL_TIMEOUT=1000 \
    ETCD_PROXY_WRITE_TIMEOUT=5000 ETCD_PROXY_READ_TIMEOUT=0 ETCD_CA_FILE= ETCD_CERT_FILE= ETCD_KEY_FILE= \
    ETCD_CLIENT_CERT_AUTH=false ETCD_CLIENT_CRL_FILE= ETCD_CLIENT_CERT_ALLOWED_HOSTNAME= ETCD_TRUSTED_CA_FILE= \
    ETCD_AUTO_TLS=false ETCD_PEER_CA_FILE= ETCD_PEER_CERT_FILE= ETCD_PEER_KEY_FILE= ETCD_PEER_CLIENT_CERT_AUTH=false \
    ETCD_PEER_CRL_FILE= ETCD_PEER_TRUSTED_CA_FILE= ETCD_PEER_AUTO_TLS=false ETCD_PEER_CERT_ALLOWED_CN= \
    ETCD_PEER_CERT_ALLOWED_HOSTNAME= ETCD_CIPHER_SUITES= ETCD_LOGGER=capnslog ETCD_LOG_OUTPUTS=default ETCD_LOG_LEVEL=info \
    ETCD_DEBUG=false ETCD_LOG_PACKAGE_LEVELS= ETCD_FORCE_NEW_CLUSTER=false ETCD_CONFIG_FILE= ETCD_ENABLE_PPROF=false \
    ETCD_METRICS=basic ETCD_LISTEN_METRICS_URLS= ETCD_AUTH_TOKEN=simple ETCD_EXPERIMENTAL_BACKEND_BBOLT_FREELIST_TYPE=array \
    ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME=0s ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT=1000 \
    ETCD_EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION=false ETCD_VERSION=v3.4.23";

/// Every flag of etcd 3.4.0 to 3.7.1 (`server/embed/config.go`, `server/etcdmain/config.go`).
const FLAGS: &str = "advertise-client-urls auth-token auth-token-ttl auto-compaction-mode auto-compaction-retention auto-tls \
    backend-batch-interval backend-batch-limit backend-bbolt-freelist-type bcrypt-cost \
    bootstrap-defrag-threshold-megabytes cert-file cipher-suites client-cert-allowed-hostname client-cert-auth \
    client-cert-file client-crl-file client-key-file cluster-active-size cluster-remove-delay cluster-sync-interval \
    compact-hash-check-time compaction-batch-limit compaction-sleep-interval config config-file corrupt-check-time \
    cors data-dir debug discovery discovery-cacert discovery-cert discovery-dial-timeout discovery-endpoints \
    discovery-fallback discovery-insecure-skip-tls-verify discovery-insecure-transport discovery-keepalive-time \
    discovery-keepalive-timeout discovery-key discovery-password discovery-proxy discovery-request-timeout \
    discovery-srv discovery-srv-name discovery-token discovery-user distributed-tracing-address \
    distributed-tracing-instance-id distributed-tracing-sampling-rate distributed-tracing-service-name \
    downgrade-check-time election-timeout enable-distributed-tracing enable-grpc-gateway enable-log-rotation \
    enable-pprof enable-v2 experimental-backend-bbolt-freelist-type \
    experimental-bootstrap-defrag-threshold-megabytes experimental-compact-hash-check-enabled \
    experimental-compact-hash-check-time experimental-compaction-batch-limit experimental-compaction-sleep-interval \
    experimental-corrupt-check-time experimental-distributed-tracing-address \
    experimental-distributed-tracing-instance-id experimental-distributed-tracing-sampling-rate \
    experimental-distributed-tracing-service-name experimental-downgrade-check-time \
    experimental-enable-distributed-tracing experimental-enable-lease-checkpoint \
    experimental-enable-lease-checkpoint-persist experimental-enable-v2v3 experimental-initial-corrupt-check \
    experimental-max-learners experimental-memory-mlock experimental-peer-skip-client-san-verification \
    experimental-snapshot-catchup-entries experimental-stop-grpc-service-on-defrag \
    experimental-txn-mode-write-with-shared-buffer experimental-wait-cluster-ready-timeout \
    experimental-warning-apply-duration experimental-warning-unary-request-duration \
    experimental-watch-progress-notify-interval feature-gates force force-new-cluster grpc-keepalive-interval \
    grpc-keepalive-min-time grpc-keepalive-timeout heartbeat-interval host-whitelist initial-advertise-peer-urls \
    initial-cluster initial-cluster-state initial-cluster-token initial-election-tick-advance key-file \
    listen-client-http-urls listen-client-urls listen-metrics-urls listen-peer-urls log-format log-level log-output \
    log-outputs log-package-levels log-rotation-config-json logger max-concurrent-streams max-learners \
    max-request-bytes max-result-buffer max-retry-attempts max-snapshots max-txn-ops max-wals memory-mlock metrics \
    name next-cluster-version-compatible peer-auto-tls peer-cert-allowed-cn peer-cert-allowed-hostname \
    peer-cert-file peer-client-cert-auth peer-client-cert-file peer-client-key-file peer-crl-file \
    peer-election-timeout peer-heartbeat-interval peer-key-file peer-skip-client-san-verification \
    peer-trusted-ca-file pre-vote proxy proxy-dial-timeout proxy-failure-wait proxy-read-timeout \
    proxy-refresh-interval proxy-write-timeout quota-backend-bytes raft-read-timeout raft-write-timeout \
    retry-interval self-signed-cert-validity snapshot snapshot-catchup-entries snapshot-count socket-reuse-address \
    socket-reuse-port strict-reconfig-check test.coverprofile test.outputdir tls-max-version tls-min-version \
    trusted-ca-file unsafe-no-fsync v v2-deprecation version vv wal-dir warning-apply-duration \
    warning-unary-request-duration watch-progress-notify-interval";

fn pairs(variables: &str) -> Vec<(&str, &str)> {
    variables.split_whitespace().map(|pair| pair.split_once('=').unwrap()).collect()
}

fn read(line: &str, environment: &[(&str, &str)]) -> Flags {
    let environment = environment.iter().map(|(name, value)| (name.into(), value.into()));
    let flags = Flags::read(line.split_whitespace(), environment).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(check(&flags), Ok(()));
    assert!(!flags.membership.discovery.is_asked(&flags).unwrap());
    flags
}

fn assert_essence(what: &str, flags: &Flags, expected: &Essence) {
    let text = |path: &Option<std::path::PathBuf>| path.as_ref().map(|path| path.display().to_string());
    assert_eq!(flags.name, expected.name, "{what}");
    assert_eq!(flags.data_dir().display().to_string(), expected.data_dir, "{what}");
    assert_eq!(text(&flags.wal_dir).as_deref(), expected.wal_dir, "{what}");
    assert_eq!(flags.listen_client_urls.join(","), expected.clients, "{what}");
    assert_eq!(flags.initial_advertise_peer_urls.join(","), expected.peers, "{what}");
    assert_eq!(flags.initial_cluster.as_deref(), expected.cluster, "{what}");
    assert_eq!(flags.initial_cluster_state == "existing", expected.joins, "{what}");
    assert_eq!((flags.client_cert_auth, flags.peer_client_cert_auth), expected.certificates, "{what}");
    let corrupt_check = flags.upkeep.initial_corrupt_check || flags.feature_gates.initial_corrupt_check();
    assert_eq!(corrupt_check, expected.corrupt_check, "{what}");
    assert_eq!(flags.progress_interval(), expected.progress, "{what}");
}

#[test]
fn real_etcd_command_lines_parse_to_the_same_values() {
    let cluster = Some("m1=https://10.0.0.1:2380");
    for (what, line, environment, expected) in [
        ("no flags", String::new(), vec![], DEFAULTS),
        (
            "kubeadm with etcd 3.5",
            format!(
                "{KUBEADM} --experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s \
                 --initial-cluster=m1=https://10.0.0.1:2380"
            ),
            vec![],
            Essence { cluster, ..KUBEADMS },
        ),
        (
            "kubeadm with etcd 3.6, joining",
            format!(
                "{KUBEADM} --feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s \
                 --initial-cluster=m1=https://10.0.0.1:2380 --initial-cluster-state=existing"
            ),
            vec![],
            Essence { cluster, joins: true, ..KUBEADMS },
        ),
        (
            "Debian's unit, all variables set to nothing",
            String::new(),
            pairs(VARIABLES).into_iter().map(|(name, _)| (name, "")).chain([("ETCD_NAME", "m1")]).collect(),
            Essence { name: "m1", data_dir: "m1.etcd", ..DEFAULTS },
        ),
        (
            "Debian's unit, all variables as documented",
            String::new(),
            pairs(VARIABLES),
            Essence { cluster: Some("default=http://localhost:2380"), ..DEFAULTS },
        ),
        (
            "etcd 3.5's end-to-end tests",
            "--name test-0 --listen-client-urls http://localhost:20000 --advertise-client-urls http://localhost:20000 \
             --listen-peer-urls http://localhost:20001 --initial-advertise-peer-urls http://localhost:20001 \
             --initial-cluster-token new --data-dir /tmp/x --snapshot-count 10 --listen-client-http-urls http://localhost:20004 \
             --force-new-cluster --quota-backend-bytes 100 --strict-reconfig-check=false --experimental-initial-corrupt-check \
             --experimental-stop-grpc-service-on-defrag --listen-metrics-urls http://localhost:20002 --auto-tls --peer-auto-tls \
             --client-crl-file /crl --client-cert-auth --cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 --auth-token \
             jwt,pub-key=/a,priv-key=/b,sign-method=RS256,ttl=1s --v2-deprecation not-yet --log-level debug \
             --max-concurrent-streams 7 --experimental-corrupt-check-time 1s --experimental-compact-hash-check-enabled \
             --experimental-compact-hash-check-time 1m0s --experimental-watch-progress-notify-interval 100ms \
             --experimental-compaction-batch-limit 1000 --wal-dir /tmp/y --experimental-snapshot-catchup-entries 100 \
             --next-cluster-version-compatible --initial-cluster test-0=http://localhost:20001 --initial-cluster-state new"
                .to_owned(),
            vec![],
            Essence {
                name: "test-0",
                data_dir: "/tmp/x",
                wal_dir: Some("/tmp/y"),
                clients: "http://localhost:20000",
                peers: "http://localhost:20001",
                cluster: Some("test-0=http://localhost:20001"),
                certificates: (true, false),
                corrupt_check: true,
                progress: Duration::from_millis(100),
                ..DEFAULTS
            },
        ),
        (
            "one dash, Go's truth, a variable behind a flag",
            "-name m1 -data-dir=x -client-cert-auth=1 -peer-client-cert-auth=F -trusted-ca-file=".to_owned(),
            vec![("ETCD_NAME", "m2"), ("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "True"), ("ETCD_TRUSTED_CA_FILE", "/ca")],
            Essence { name: "m1", data_dir: "x", certificates: (true, false), corrupt_check: true, ..DEFAULTS },
        ),
    ] {
        assert_essence(what, &read(&line, &environment), &expected);
    }
}

#[test]
fn every_flag_that_etcd_has_or_had_is_known() {
    let command = Flags::augment_args(Command::new("store"));
    // Also `version`, which prints and exits.
    let unknown = FLAGS.split_whitespace().filter(|name| *name != "version" && find(&command, name).is_none());
    assert_eq!(unknown.collect::<Vec<_>>(), Vec::<&str>::new());
}
