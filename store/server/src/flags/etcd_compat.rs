//! The table of etcd flags that are not regular flags here. Each is a former name of one, is accepted and logged as
//! having no effect, or is rejected with a reason. None is ignored silently (etcd 3.4 to 3.7: `server/embed/config.go`,
//! `server/etcdmain/config.go`).

use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches};

/// How a flag is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handling {
    /// The current name. `command_line` substitutes it before clap parses.
    RenamedTo(&'static str),
    /// Accepted; why it has no effect.
    NoEffect(&'static str),
    /// Accepted with one of these values, which disable the feature; otherwise rejected with this reason.
    Only(&'static [&'static str], &'static str),
}

use Handling::{NoEffect, Only, RenamedTo};

const LOG_BY_BYTES: &str = "the Raft log is purged by size, once the keyspace is flushed";
const NO_BBOLT: &str = "the keyspace is RocksDB, not bbolt; it batches commits and frees space automatically";
const NO_SLOWNESS: &str = "slow requests are not logged; --metrics=extensive exposes RPC latencies";
const NO_TRACING: &str = "there is no OpenTelemetry exporter, spans go to the log; remove the flag";
const BACKGROUND: &str = "compacted versions are removed in the background at an automatic pace";
const DIGESTS: &str = "members always compare digests of their data every few seconds";
const LEASES: &str = "lease deadlines are always replicated";
const NO_PROXY: &str = "there is no v2 proxy; connect clients to any member, or through `xebec balancer`";
const NO_V2: &str = "there is no v2 API; remove the flag once no client needs v2";
const V2_DISCOVERY: &str = "there is no v2 discovery; list the members in --initial-cluster, or use v3 discovery with \
 --discovery-endpoints and --discovery-token";
/// Flags that etcd itself has ignored since version 3.
const LONG_GONE: &str = "etcd ignores this flag too";
const OFF: &[&str] = &["false"];

/// Name, whether the value is optional, and handling.
const TABLE: &[(&str, bool, Handling)] = &[
    ("snapshot-count", false, NoEffect(LOG_BY_BYTES)),
    ("snapshot-catchup-entries", false, NoEffect(LOG_BY_BYTES)),
    ("max-wals", false, NoEffect(LOG_BY_BYTES)),
    ("max-snapshots", false, NoEffect("snapshots are not kept as files")),
    ("backend-bbolt-freelist-type", false, NoEffect(NO_BBOLT)),
    ("backend-batch-interval", false, NoEffect(NO_BBOLT)),
    ("backend-batch-limit", false, NoEffect(NO_BBOLT)),
    ("bootstrap-defrag-threshold-megabytes", false, NoEffect(NO_BBOLT)),
    ("memory-mlock", true, NoEffect("the keyspace is not memory-mapped; it has a block cache")),
    ("unsafe-no-fsync", true, NoEffect("acknowledged writes are always fsynced")),
    ("initial-election-tick-advance", true, NoEffect("a starting member always runs a pre-vote before it campaigns")),
    ("pre-vote", true, NoEffect("pre-vote is always enabled")),
    ("compaction-batch-limit", false, NoEffect(BACKGROUND)),
    ("compaction-sleep-interval", false, NoEffect(BACKGROUND)),
    ("compact-hash-check-time", false, NoEffect(DIGESTS)),
    ("downgrade-check-time", false, NoEffect("a downgrade is validated when it is requested")),
    ("warning-apply-duration", false, NoEffect(NO_SLOWNESS)),
    ("warning-unary-request-duration", false, NoEffect(NO_SLOWNESS)),
    (
        "enable-log-rotation",
        true,
        Only(OFF, "log files are appended to; remove the flag and use logrotate with copytruncate"),
    ),
    ("log-rotation-config-json", false, NoEffect("--enable-log-rotation is off")),
    ("enable-pprof", true, NoEffect("pprof is specific to Go; profile with perf")),
    ("enable-distributed-tracing", true, Only(OFF, NO_TRACING)),
    ("distributed-tracing-address", false, NoEffect(NO_TRACING)),
    ("distributed-tracing-service-name", false, NoEffect(NO_TRACING)),
    ("distributed-tracing-instance-id", false, NoEffect(NO_TRACING)),
    ("distributed-tracing-sampling-rate", false, NoEffect(NO_TRACING)),
    ("client-cert-file", false, NoEffect("the gateway calls the services in process")),
    ("client-key-file", false, NoEffect("the gateway calls the services in process")),
    ("grpc-keepalive-min-time", false, NoEffect("clients are never disconnected for frequent pings")),
    ("socket-reuse-port", true, NoEffect("SO_REUSEPORT is not set; stop the old process before starting the new one")),
    ("socket-reuse-address", true, NoEffect("SO_REUSEADDR is always set")),
    ("raft-read-timeout", false, NoEffect("peers are pinged every second")),
    ("raft-write-timeout", false, NoEffect("peers are pinged every second")),
    ("discovery-keepalive-time", false, NoEffect("discovery connections are short-lived")),
    ("discovery-keepalive-timeout", false, NoEffect("discovery connections are short-lived")),
    ("discovery-insecure-transport", true, NoEffect("the scheme of --discovery-endpoints selects TLS")),
    ("discovery", false, Only(&[], V2_DISCOVERY)),
    ("discovery-proxy", false, Only(&[], V2_DISCOVERY)),
    ("discovery-fallback", false, NoEffect("there is no v2 discovery to fall back from")),
    ("proxy", false, Only(&["off"], NO_PROXY)),
    ("proxy-failure-wait", false, NoEffect(NO_PROXY)),
    ("proxy-refresh-interval", false, NoEffect(NO_PROXY)),
    ("proxy-dial-timeout", false, NoEffect(NO_PROXY)),
    ("proxy-write-timeout", false, NoEffect(NO_PROXY)),
    ("proxy-read-timeout", false, NoEffect(NO_PROXY)),
    ("enable-v2", true, Only(OFF, NO_V2)),
    ("v2-deprecation", false, NoEffect("there is no v2 API")),
    ("next-cluster-version-compatible", true, NoEffect("a member cannot join a cluster of etcd members")),
    ("debug", true, NoEffect("use --log-level=debug")),
    ("log-package-levels", false, NoEffect("use XEBEC_LOG for per-module levels")),
    ("log-output", false, RenamedTo("log-outputs")),
    ("experimental-enable-v2v3", false, Only(&[], NO_V2)),
    ("experimental-enable-lease-checkpoint", true, NoEffect(LEASES)),
    ("experimental-enable-lease-checkpoint-persist", true, NoEffect(LEASES)),
    ("experimental-compact-hash-check-enabled", true, NoEffect(DIGESTS)),
    ("experimental-stop-grpc-service-on-defrag", true, NoEffect("requests are served during defragmentation")),
    ("experimental-txn-mode-write-with-shared-buffer", true, NoEffect(NO_BBOLT)),
    ("experimental-wait-cluster-ready-timeout", false, NoEffect("clients are served from the start")),
    // In configuration files only, the second as a misspelling.
    ("skip-client-san-verification", true, NoEffect("client addresses are not checked against SANs")),
    ("experimental-snapshot-catch-up-entries", false, NoEffect(LOG_BY_BYTES)),
    ("experimental-snapshot-catchup-entries", false, RenamedTo("snapshot-catchup-entries")),
    ("experimental-backend-bbolt-freelist-type", false, RenamedTo("backend-bbolt-freelist-type")),
    ("experimental-bootstrap-defrag-threshold-megabytes", false, RenamedTo("bootstrap-defrag-threshold-megabytes")),
    ("experimental-compact-hash-check-time", false, RenamedTo("compact-hash-check-time")),
    ("experimental-compaction-batch-limit", false, RenamedTo("compaction-batch-limit")),
    ("experimental-compaction-sleep-interval", false, RenamedTo("compaction-sleep-interval")),
    ("experimental-corrupt-check-time", false, RenamedTo("corrupt-check-time")),
    ("experimental-distributed-tracing-address", false, RenamedTo("distributed-tracing-address")),
    ("experimental-distributed-tracing-instance-id", false, RenamedTo("distributed-tracing-instance-id")),
    ("experimental-distributed-tracing-sampling-rate", false, RenamedTo("distributed-tracing-sampling-rate")),
    ("experimental-distributed-tracing-service-name", false, RenamedTo("distributed-tracing-service-name")),
    ("experimental-downgrade-check-time", false, RenamedTo("downgrade-check-time")),
    ("experimental-enable-distributed-tracing", true, RenamedTo("enable-distributed-tracing")),
    ("experimental-initial-corrupt-check", true, RenamedTo("initial-corrupt-check")),
    ("experimental-max-learners", false, RenamedTo("max-learners")),
    ("experimental-memory-mlock", true, RenamedTo("memory-mlock")),
    ("experimental-peer-skip-client-san-verification", true, RenamedTo("peer-skip-client-san-verification")),
    ("experimental-warning-apply-duration", false, RenamedTo("warning-apply-duration")),
    ("experimental-warning-unary-request-duration", false, RenamedTo("warning-unary-request-duration")),
    ("experimental-watch-progress-notify-interval", false, RenamedTo("watch-progress-notify-interval")),
    ("cluster-active-size", true, NoEffect(LONG_GONE)),
    ("cluster-remove-delay", true, NoEffect(LONG_GONE)),
    ("cluster-sync-interval", true, NoEffect(LONG_GONE)),
    ("config", true, NoEffect(LONG_GONE)),
    ("force", true, NoEffect(LONG_GONE)),
    ("max-result-buffer", true, NoEffect(LONG_GONE)),
    ("max-retry-attempts", true, NoEffect(LONG_GONE)),
    ("peer-heartbeat-interval", true, NoEffect(LONG_GONE)),
    ("peer-election-timeout", true, NoEffect(LONG_GONE)),
    ("retry-interval", true, NoEffect(LONG_GONE)),
    ("snapshot", true, NoEffect(LONG_GONE)),
    ("v", true, NoEffect(LONG_GONE)),
    ("vv", true, NoEffect(LONG_GONE)),
    ("test.coverprofile", true, NoEffect(LONG_GONE)),
    ("test.outputdir", true, NoEffect(LONG_GONE)),
];

/// The current name of a flag.
pub(super) fn current_name(name: &str) -> &str {
    match TABLE.iter().find(|row| row.0 == name) {
        Some((.., RenamedTo(today))) => today,
        _ => name,
    }
}

/// The former names of a flag.
pub(super) fn older_names(name: &str) -> impl Iterator<Item = &str> {
    TABLE.iter().filter(move |row| matches!(row.2, RenamedTo(today) if today == name)).map(|row| row.0)
}

/// The flags of the table that were given.
#[derive(Debug, Clone, Default)]
pub struct EtcdCompatFlags {
    given: Vec<(&'static str, String)>,
}

impl EtcdCompatFlags {
    /// Logs the flags that have no effect.
    ///
    /// # Errors
    /// A message for the first unsupported flag.
    pub(crate) fn check(&self) -> Result<(), String> {
        for (name, value) in &self.given {
            let handling = TABLE.iter().find(|row| row.0 == *name).map(|row| row.2);
            match handling {
                Some(Only(allowed, reason)) if !allowed.contains(&value.as_str()) => {
                    return Err(format!("--{name}={value} is not supported: {reason}"));
                }
                Some(NoEffect(reason)) => tracing::info!(flag = name, value, reason, "flag has no effect"),
                Some(Only(..) | RenamedTo(_)) | None => {}
            }
        }
        Ok(())
    }
}

impl FromArgMatches for EtcdCompatFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let given = TABLE.iter().filter_map(|(name, ..)| {
            // A former name is not a clap argument.
            let value = matches.try_get_one::<String>(name).ok()??;
            Some((*name, value.clone()))
        });
        Ok(Self { given: given.collect() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for EtcdCompatFlags {
    fn augment_args(command: Command) -> Command {
        let rows = TABLE.iter().filter(|row| !matches!(row.2, RenamedTo(_)));
        rows.fold(command, |command, (name, is_switch, _)| {
            let arg = Arg::new(*name).long(*name).hide(true).action(ArgAction::Set);
            command.arg(match is_switch {
                true => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
                false => arg,
            })
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Flags;

    fn checked(flag: &str) -> Result<(), String> {
        Flags::read([flag], []).map_err(|error| error.to_string())?.elsewhere.check()
    }

    #[test]
    fn flags_without_an_effect_are_accepted_or_rejected_by_name() {
        for accepted in
            ["--snapshot-count=10000", "-pre-vote=0", "--enable-pprof", "--enable-v2=F", "--proxy=off", "-vv"]
        {
            assert_eq!(checked(accepted), Ok(()), "{accepted}");
        }
        for refused in
            ["--enable-log-rotation", "--enable-v2=1", "--proxy=on", "--discovery=https://discovery.etcd.io/x"]
        {
            let reason = checked(refused).unwrap_err();
            let name = refused.split('=').next().unwrap();
            assert!(reason.starts_with(name) && reason.contains("is not supported: "), "{reason}");
        }
        assert!(checked("--no-such-flag").unwrap_err().contains("--no-such-flag"));
    }

    #[test]
    fn rows_are_unique_and_former_names_map_to_a_flag() {
        let mut names: Vec<&str> = TABLE.iter().map(|row| row.0).collect();
        names.sort_unstable();
        let count = names.len();
        names.dedup();
        assert_eq!(names.len(), count);
        let command = Flags::augment_args(Command::new("store"));
        for (name, _, handling) in TABLE {
            if let RenamedTo(today) = handling {
                assert!(command.get_arguments().any(|arg| arg.get_long() == Some(today)), "{name}");
            }
        }
    }
}
