//! The flags of etcd (etcd `server/embed/config.go`) that have an effect here.

mod background;
mod command_line;
#[cfg(test)]
mod command_line_tests;
mod config_file;
mod connections;
mod etcd_compat;
mod gates;
mod http;
mod log;
mod tls;

use std::{ffi::OsString, path::PathBuf, time::Duration};

use clap::{ArgAction, Args, Command, FromArgMatches as _, builder::ArgPredicate};

pub use background::BackgroundTaskFlags;
pub(crate) use command_line::{Environment, Line, MEMBER_PREFIX, find, is_switch, split, unrecognized};
pub(crate) use config_file::{check, from_words, parse as parse_config, read as read_config_file};
pub(crate) use connections::CONCURRENT_STREAMS_DEFAULT;
pub use connections::ConnectionFlags;
pub use etcd_compat::EtcdCompatFlags;
pub use gates::FeatureGates;
pub(crate) use gates::features;
pub use http::HttpFlags;
pub use log::{LogFlags, LogFormat, LogLevel};
pub use tls::TlsFlags;
pub(crate) use xebec_duration::{parse as parse_duration, parse_or_seconds as parse_duration_or_seconds};

use crate::{
    auth::{BCRYPT_COST_DEFAULT, TOKEN_TTL_SECONDS_DEFAULT},
    initial::MembershipFlags,
    response_budget::RESPONSE_BYTES_IN_FLIGHT_DEFAULT,
};

/// Default of `--max-request-bytes`, as in etcd.
pub const MAX_REQUEST_BYTES_DEFAULT: usize = 1536 * 1024;
/// Default of `--max-txn-ops`, as in etcd.
pub const MAX_TXN_OPS_DEFAULT: usize = xebec_store_core::validate::TXN_OPS_MAX_DEFAULT;
/// Time between progress notifications, if none is set (etcd `progressReportInterval`).
const PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(600);
/// Minimum progress notification interval (etcd `minWatchProgressInterval`).
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// etcd's default election timeout. An operator who sets only the heartbeat interval chose it to fit this value (etcd
/// `server/embed/config.go`, `Validate`).
const ETCDS_ELECTION_MILLIS: &str = "1000";
/// The default client URL.
const CLIENT_URL_DEFAULT: &str = "http://localhost:2379";

/// Flags of `xebec store`, with etcd's names and meanings.
///
/// As with Go's flags, the last occurrence of a repeated flag wins.
#[derive(Debug, Clone, Args)]
#[command(args_override_self = true)]
pub struct Flags {
    /// Name of this member; must appear in --initial-cluster.
    #[arg(long, default_value = "default")]
    pub name: String,
    /// Data directory of this member [default: ${name}.etcd].
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Directory for the Raft log, such as a dedicated disk of at least 1 GiB [default: inside --data-dir].
    #[arg(long)]
    pub wal_dir: Option<PathBuf>,
    /// Client URLs to advertise to the cluster and to clients; required with --listen-client-urls.
    // Declared before the flag that removes its default, like the election timeout below. `check` rejects an empty
    // value.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = CLIENT_URL_DEFAULT,
        default_value_if("listen_client_urls", ArgPredicate::IsPresent, None)
    )]
    pub advertise_client_urls: Vec<String>,
    /// URLs to listen on for client traffic, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = CLIENT_URL_DEFAULT)]
    pub listen_client_urls: Vec<String>,
    /// URLs to listen on for peer traffic, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "http://localhost:2380")]
    pub listen_peer_urls: Vec<String>,
    /// Peer URLs to advertise to the other members, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "http://localhost:2380")]
    pub initial_advertise_peer_urls: Vec<String>,
    /// Initial members as name=URL, comma-separated [default: this member alone].
    #[arg(long)]
    pub initial_cluster: Option<String>,
    /// `new` to bootstrap a cluster, `existing` to join one.
    #[arg(long, default_value = "new", value_parser = ["new", "existing"])]
    pub initial_cluster_state: String,
    /// Token that makes the cluster and member IDs unique at bootstrap.
    #[arg(long, default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    #[command(flatten)]
    pub membership: MembershipFlags,
    /// Minimum election timeout, in milliseconds; 1000 if only --heartbeat-interval is given.
    // Declared before --heartbeat-interval: clap tests for that flag's presence before applying its default.
    #[arg(
        long,
        default_value_t = xebec_store_raft::ELECTION_MILLIS_DEFAULT,
        default_value_if("heartbeat_interval", ArgPredicate::IsPresent, ETCDS_ELECTION_MILLIS)
    )]
    pub election_timeout: u64,
    /// Heartbeat interval, in milliseconds.
    #[arg(long, default_value_t = xebec_store_raft::HEARTBEAT_MILLIS_DEFAULT)]
    pub heartbeat_interval: u64,
    /// Database size at which the NOSPACE alarm is raised, in bytes; 0 means no limit but the disk (etcd: 2 GiB).
    #[arg(long, default_value_t = 0)]
    pub quota_backend_bytes: i64,
    /// Maximum size of a client request, in bytes.
    #[arg(long, default_value_t = MAX_REQUEST_BYTES_DEFAULT)]
    pub max_request_bytes: usize,
    /// Memory limit for all in-flight responses, in bytes. At the limit, requests wait and then fail. A response counts
    /// twice while it is encoded. Responses queued for slow watchers get an additional quarter of this limit.
    #[arg(long, default_value_t = RESPONSE_BYTES_IN_FLIGHT_DEFAULT)]
    pub max_response_bytes_in_flight: usize,
    /// Maximum number of operations in a transaction.
    #[arg(long, default_value_t = MAX_TXN_OPS_DEFAULT)]
    pub max_txn_ops: usize,
    /// Interval of progress notifications on an idle watch, as a duration: at least 100ms, 0 for 10m.
    #[arg(long, default_value = "10m", value_parser = xebec_duration::parse_or_seconds)]
    pub watch_progress_notify_interval: Duration,
    /// Path to an etcd YAML configuration file. If set, other flags and environment variables are ignored.
    #[arg(long)]
    pub config_file: Option<PathBuf>,
    /// Client connections.
    #[command(flatten)]
    pub connections: ConnectionFlags,
    /// TLS.
    #[command(flatten)]
    pub tls: TlsFlags,
    /// Plain HTTP.
    #[command(flatten)]
    pub http: HttpFlags,
    /// Server certificate for client connections (PEM).
    #[arg(long)]
    pub cert_file: Option<PathBuf>,
    /// Private key for --cert-file (PEM).
    #[arg(long)]
    pub key_file: Option<PathBuf>,
    /// Require a client certificate signed by --trusted-ca-file.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub client_cert_auth: bool,
    /// CA certificates for verifying clients (PEM). Setting it makes client certificates mandatory.
    #[arg(long)]
    pub trusted_ca_file: Option<PathBuf>,
    /// Certificate for peer connections, as server and as client (PEM).
    #[arg(long)]
    pub peer_cert_file: Option<PathBuf>,
    /// Private key for --peer-cert-file (PEM).
    #[arg(long)]
    pub peer_key_file: Option<PathBuf>,
    /// Require a peer certificate signed by --peer-trusted-ca-file.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub peer_client_cert_auth: bool,
    /// CA certificates for verifying peers (PEM). Setting it makes peer certificates mandatory.
    #[arg(long)]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// Auth token type: `simple`, or `jwt,sign-method=M,pub-key=FILE,priv-key=FILE,ttl=10m`.
    #[arg(long, default_value = "simple")]
    pub auth_token: String,
    /// Lifetime of an unused simple token, in seconds.
    #[arg(long, default_value_t = TOKEN_TTL_SECONDS_DEFAULT)]
    pub auth_token_ttl: u64,
    /// bcrypt cost factor for password hashes, from 4 to 31.
    #[arg(long, default_value_t = BCRYPT_COST_DEFAULT)]
    pub bcrypt_cost: u32,
    /// Logging.
    #[command(flatten)]
    pub log: LogFlags,
    /// etcd feature gates as name=true or name=false, comma-separated.
    #[arg(long, default_value = "")]
    pub feature_gates: FeatureGates,
    /// Auto-compaction and corruption checks.
    #[command(flatten)]
    pub upkeep: BackgroundTaskFlags,
    /// etcd flags without an effect here. Declared last, after all flags that have one.
    #[command(flatten)]
    pub elsewhere: EtcdCompatFlags,
}

impl Flags {
    /// Parses flags as etcd does, from the arguments after the program name and from the environment. This accepts Go
    /// flag syntax that clap alone does not.
    ///
    /// # Errors
    /// Returns clap's usage error if a flag is unknown or its value is invalid.
    pub fn read(
        words: impl IntoIterator<Item = impl Into<OsString>>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, clap::Error> {
        let command = Self::augment_args(Command::new("store"));
        let line = Line::new(&command, words.into_iter().map(Into::into));
        let words = line.with_environment(MEMBER_PREFIX, &environment.into_iter().collect()).into_words();
        let matches = command.try_get_matches_from(std::iter::once("store".into()).chain(words))?;
        Self::from_arg_matches(&matches)
    }

    /// The data directory, named after the member if it is not given.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.data_dir.clone().unwrap_or_else(|| PathBuf::from(format!("{}.etcd", self.name)))
    }

    /// The effective `--watch-progress-notify-interval` (etcd `v3rpc/watch.go`, `NewWatchServer`).
    pub(crate) fn progress_interval(&self) -> Duration {
        match self.watch_progress_notify_interval {
            Duration::ZERO => PROGRESS_INTERVAL_DEFAULT,
            interval => interval.max(PROGRESS_INTERVAL_MIN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_client_urls_requires_advertise_client_urls() {
        let judge = |words: &[&str]| check(&Flags::read(words, []).unwrap());
        let listen = "--listen-client-urls=http://0.0.0.0:1";
        let advertise = "--advertise-client-urls=http://m1:1";
        assert!(judge(&[listen]).unwrap_err().starts_with("--advertise-client-urls is required"));
        let accepted: [&[&str]; 3] = [&[], &[advertise], &[listen, advertise]];
        for words in accepted {
            assert_eq!(judge(words), Ok(()), "{words:?}");
        }
        let of_file = parse_config("listen-client-urls: http://0.0.0.0:1").unwrap();
        assert_eq!(check(&of_file), Ok(()));
        assert_eq!(of_file.advertise_client_urls, [CLIENT_URL_DEFAULT]);
    }

    #[test]
    fn setting_only_the_heartbeat_selects_etcds_election_timeout() {
        let millis = |words: &[&str]| {
            let flags = Flags::read(words, []).unwrap();
            check(&flags).unwrap();
            (flags.heartbeat_interval, flags.election_timeout)
        };
        assert_eq!(millis(&[]), (80, 400));
        assert_eq!(millis(&["--heartbeat-interval=200"]), (200, 1000));
        assert_eq!(millis(&["--election-timeout=500"]), (80, 500));
        assert_eq!(millis(&["--heartbeat-interval=200", "--election-timeout=2000"]), (200, 2000));
    }

    #[test]
    fn the_progress_interval_has_etcds_default_and_minimum() {
        let interval = |text: &str| {
            let words = ["store".to_owned(), format!("--watch-progress-notify-interval={text}")];
            from_words(words.into()).unwrap().progress_interval()
        };
        assert_eq!(interval("0"), Duration::from_secs(600), "and not without a pause");
        assert_eq!(interval("1ms"), Duration::from_millis(100));
        assert_eq!(
            from_words(vec!["store".to_owned()]).unwrap().progress_interval(),
            Duration::from_secs(600),
            "unset"
        );
        assert_eq!(interval("5s"), Duration::from_secs(5));
    }
}
