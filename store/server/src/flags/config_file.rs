//! `--config-file`: etcd's YAML, turned into the flags it stands for (etcd `server/embed/config.go`, `ConfigFromFile`).

use std::{error::Error as _, fs, path::Path};

use clap::error::{ContextKind, ErrorKind};
use serde_json::Value;
use xebec_yaml::Configuration;

use super::{CLIENT_URL_DEFAULT, Flags, etcd_compat::current_name};

/// Sections, and the prefix that their keys have as flags.
const SECTIONS: [(&str, &str); 3] =
    [("client-transport-security", ""), ("peer-transport-security", "peer-"), ("socket-options", "socket-")];
/// Section keys whose flag has another name: section, key, flag.
const RENAMED: [(&str, &str, &str); 4] = [
    ("client-transport-security", "allowed-cn", "client-cert-allowed-cn"),
    ("client-transport-security", "allowed-hostname", "client-cert-allowed-hostname"),
    ("peer-transport-security", "allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security", "allowed-hostname", "peer-cert-allowed-hostname"),
];

/// Reads flags from a configuration file. As in etcd, other flags and the environment are then ignored.
///
/// # Errors
/// A message with the file name, the line and the key, if it is unreadable or has unknown keys.
pub(crate) fn read(path: &Path) -> Result<Flags, String> {
    let failed = |reason: String| format!("--config-file {}: {reason}", path.display());
    let bytes = fs::read(path).map_err(|error| failed(error.to_string()))?;
    parse(bytes).map_err(failed)
}

/// Parses flags from a configuration file's text.
pub(crate) fn parse(text: impl AsRef<[u8]>) -> Result<Flags, String> {
    let file = Configuration::parse_with_repeated_keys(text.as_ref())?;
    let settings = settings(&file.value).map_err(|mistake| file.locate(&mistake))?;

    let arguments = settings.iter().map(|setting| setting.argument.as_str());
    let mut flags = Flags::read(arguments, []).map_err(|error| {
        settings.iter().find_map(Setting::mistake).map_or_else(|| error.to_string(), |mistake| file.locate(&mistake))
    })?;

    // etcd removes this default only for the command line and the environment (`server/etcdmain/config.go`,
    // `configFromCmdLine`).
    if flags.advertise_client_urls.is_empty() {
        flags.advertise_client_urls.push(CLIENT_URL_DEFAULT.to_owned());
    }
    Ok(flags)
}

/// A key of the file, and the argument that it stands for.
struct Setting {
    path: String,
    argument: String,
}

impl Setting {
    /// What is wrong with this setting alone, in the file's terms.
    fn mistake(&self) -> Option<String> {
        let error = Flags::read([self.argument.as_str()], []).err()?;
        let problem = match (error.kind(), error.source()) {
            (ErrorKind::UnknownArgument, _) => "unknown key".to_owned(),
            (ErrorKind::ValueValidation, Some(cause)) => format!("invalid value: {cause}"),
            (ErrorKind::ValueValidation | ErrorKind::InvalidValue, _) => match error.get(ContextKind::ValidValue) {
                Some(valid) => format!("expected one of {valid}"),
                None => "invalid value".to_owned(),
            },
            _ => return None,
        };
        Some(format!("{}: {problem}", self.path))
    }
}

fn settings(file: &Value) -> Result<Vec<Setting>, String> {
    let mut settings = Vec::new();
    let mut add = |path: String, flag: &str, value: &Value| -> Result<(), String> {
        let argument = argument(flag, value).map_err(|problem| format!("{path}: {problem}"))?;
        settings.extend(argument.map(|argument| Setting { path, argument }));
        Ok(())
    };

    for (key, value) in entries(file)? {
        let Some((section, prefix)) = SECTIONS.iter().find(|(section, _)| section == key) else {
            add(key.clone(), key, value)?;
            continue;
        };
        for (name, value) in entries(value).map_err(|problem| format!("{key}: {problem}"))? {
            let renamed = RENAMED.iter().find(|row| (row.0, row.1) == (*section, name.as_str()));
            let flag = renamed.map_or_else(|| format!("{prefix}{name}"), |row| row.2.to_owned());
            add(format!("{key}.{name}"), &flag, value)?;
        }
    }
    Ok(settings)
}

/// Parses a command line that starts with the program name, ignoring the environment.
pub(crate) fn from_words(words: Vec<String>) -> Result<Flags, String> {
    Flags::read(words.into_iter().skip(1), []).map_err(|error| error.to_string())
}

/// The entries of the file or of a section, either of which may be empty.
fn entries(value: &Value) -> Result<impl Iterator<Item = (&String, &Value)>, String> {
    match value {
        Value::Object(_) | Value::Null => Ok(value.as_object().into_iter().flatten()),
        _ => Err("not a mapping of names to values".to_owned()),
    }
}

/// A key as a flag; `None` if it has no value.
fn argument(flag: &str, value: &Value) -> Result<Option<String>, String> {
    let text = match value {
        Value::Null => return Ok(None),
        Value::String(text) => text.clone(),
        Value::Bool(flag) => flag.to_string(),
        // Go's durations are nanoseconds in YAML.
        Value::Number(number) if is_duration(flag) => format!("{number}ns"),
        Value::Number(number) => number.to_string(),
        Value::Array(items) => {
            let items: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
            items.ok_or("expected a list of strings")?.join(",")
        }
        Value::Object(_) => return Err("unexpected mapping".to_owned()),
    };
    Ok(Some(format!("--{flag}={text}")))
}

fn is_duration(flag: &str) -> bool {
    flag.starts_with("grpc-keepalive-")
        || matches!(current_name(flag), "watch-progress-notify-interval" | "corrupt-check-time")
}

/// Validates constraints between flags.
pub(crate) fn check(flags: &Flags) -> Result<(), String> {
    /// The longest election timeout, in milliseconds (etcd `maxElectionMs`).
    const ELECTION_MILLIS_MAX: u64 = 50_000;
    /// An election timeout has at least this many heartbeats.
    const HEARTBEATS_MIN: u64 = 5;

    let heartbeat = flags.heartbeat_interval;
    let election = flags.election_timeout;
    if heartbeat == 0 || election == 0 {
        return Err("--heartbeat-interval and --election-timeout must be >0 (milliseconds)".to_owned());
    }
    if HEARTBEATS_MIN * heartbeat > election {
        return Err(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        ));
    }
    if election > ELECTION_MILLIS_MAX {
        return Err(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than {ELECTION_MILLIS_MAX}ms"
        ));
    }

    // With the default, clients that sync endpoints would be sent to their own localhost (etcd
    // `server/embed/config.go`, `ErrUnsetAdvertiseClientURLsFlag`).
    if flags.advertise_client_urls.is_empty() {
        return Err("--advertise-client-urls is required when --listen-client-urls is set explicitly".to_owned());
    }

    flags.feature_gates.explain();
    flags.elsewhere.check()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_etcd_configuration_file_is_parsed() {
        let text = "
name: m1
data-dir: /var/lib/etcd
heartbeat-interval: 100
election-timeout: 1000
listen-client-urls: https://10.0.0.1:2379,https://127.0.0.1:2379
initial-cluster: m1=https://10.0.0.1:2380
grpc-keepalive-interval: 7200000000000
experimental-watch-progress-notify-interval: 5000000000
snapshot-count: 10000
log-outputs: [stderr]
discovery:
client-transport-security:
  cert-file: /pki/server.crt
  key-file: /pki/server.key
  client-cert-auth: true
  trusted-ca-file: /pki/ca.crt
  allowed-cn: [apiserver]
  skip-client-san-verification: true
peer-transport-security:
  cert-file: /pki/peer.crt
  key-file: /pki/peer.key
  allowed-cn: [m1, m2]
";
        let flags = parse(text).unwrap();

        assert_eq!((flags.name.as_str(), flags.listen_client_urls.len(), flags.election_timeout), ("m1", 2, 1000));
        assert_eq!(flags.connections.grpc_keepalive_interval, Duration::from_secs(7_200));
        assert_eq!(flags.watch_progress_notify_interval, Duration::from_secs(5));
        assert_eq!(flags.cert_file.as_deref(), Some(Path::new("/pki/server.crt")));
        assert_eq!(flags.peer_cert_file.as_deref(), Some(Path::new("/pki/peer.crt")));
        assert!(flags.client_cert_auth && !flags.peer_client_cert_auth);
        assert_eq!(flags.tls.client_cert_allowed_cn, ["apiserver"]);
        assert_eq!(flags.tls.peer_cert_allowed_cn, ["m1", "m2"]);
        assert_eq!(check(&flags), Ok(()));
    }

    #[test]
    fn files_are_read_as_etcd_reads_them() {
        let text = "name: 01\nquota-backend-bytes: 8.589934592e+09\nelection-timeout: 2000.0\nforce-new-cluster: on\n\
                    peer-transport-security:\n---\n";
        let utf_16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for flags in [parse(text).unwrap(), parse(utf_16).unwrap()] {
            assert_eq!((flags.name.as_str(), flags.election_timeout), ("1", 2000));
            assert_eq!(flags.quota_backend_bytes, 8_589_934_592);
            assert!(flags.membership.force_new_cluster);
        }
        assert_eq!(parse("# nothing\n").unwrap().name, "default");
        assert_eq!(parse("").unwrap().name, "default");
    }

    #[test]
    fn unknown_keys_and_contradictions_are_rejected() {
        for (text, reason) in [
            ("name: a\nnmae: x", "line 2: nmae: unknown key"),
            ("peer-transport-security: {x: 1}", "line 1: peer-transport-security.x: unknown key"),
            ("- a", "not a mapping"),
            ("\nelection-timeout: abc", "line 2: election-timeout: invalid value"),
            ("name: {a: b}", "line 1: name: unexpected mapping"),
        ] {
            let error = parse(text).map(drop).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
        let uneven = parse("heartbeat-interval: 100\nelection-timeout: 400").unwrap();
        assert!(check(&uneven).unwrap_err().contains("at least as 5 times"));
    }
}
