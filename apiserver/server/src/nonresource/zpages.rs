//! `/flagz` and `/statusz` (KEP-4828, KEP-4827): this server's flags and its state, as text or as an object of `config.k8s.io`.

use crate::cluster_version::VersionFlags;
use crate::flags::Flags;
use crate::http::{Reply, bytes_reply, json_reply, text_reply};
use http::header::{ACCEPT, WARNING};
use http::{HeaderMap, HeaderValue, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;
use xebec_api::{Feature, Features, Release, Status, time};
use xebec_apiserver_core::request::MediaType;
use xebec_apiserver_core::request::accept::{PageForm, negotiate_page};

const COMPONENT: &str = "apiserver";
const NOTICE: &str = "Warning: This endpoint is not meant to be machine parseable, has no formatting compatibility guarantees and is for debugging purposes only.";
/// Roots that `/statusz` does not list: they are of no use for debugging.
const UNLISTED_ROOTS: [&str; 6] = ["/.well-known", "/api", "/apis", "/openapi", "/openid", STATUSZ];

pub(super) const FLAGZ: &str = "/flagz";
pub(super) const STATUSZ: &str = "/statusz";

/// What the two pages show of the server's start.
pub struct Zpages {
    /// An error if a path is not UTF-8.
    flags: Result<BTreeMap<String, String>, String>,
    started_at: Timestamp,
    started: Instant,
}

impl Zpages {
    /// `flags` are those in effect, with what a master has set.
    pub fn new(flags: &Flags) -> Self {
        Self { flags: flag_values(flags), started_at: Timestamp::now(), started: Instant::now() }
    }

    pub(super) fn flagz(&self, version: &VersionFlags, release: Release, headers: &HeaderMap) -> Result<Reply, Status> {
        let mut flags = self.flags.clone().map_err(|error| Status::internal_error(&error))?;
        let compatible = version.min_compatibility_minor(release);
        flags.insert("min-compatibility-version".to_owned(), format!("1.{compatible}"));

        let lines: Vec<String> = flags.iter().map(|(name, value)| format!("{name}={value}")).collect();
        respond("Flagz", headers, &lines, json!({"flags": flags}))
    }

    pub(super) fn statusz(&self, features: Features, headers: &HeaderMap) -> Result<Reply, Status> {
        let seconds = self.started.elapsed().as_secs();
        let binary = format!("{}.0", Release::NEWEST);
        let served = features.release.to_string();

        let roots = super::ROOT_PATHS.iter().copied().chain(paths(features)).map(root_of);
        let roots: BTreeSet<&str> = roots.filter(|root| !UNLISTED_ROOTS.contains(root)).collect();
        let roots = Vec::from_iter(roots);

        let lines = [
            String::new(),
            format!("Started: {}", self.started_at.strftime("%a %b %e %H:%M:%S UTC %Y")),
            format!("Up: {} hr {:02} min {:02} sec", seconds / 3600, seconds / 60 % 60, seconds % 60),
            "Go version: ".to_owned(),
            format!("Binary version: {binary}"),
            format!("Emulation version: {served}"),
            format!("Paths: {}", roots.join(" ")),
        ];
        let fields = json!({
            "startTime": time::format_time(self.started_at), "uptimeSeconds": seconds, "goVersion": "",
            "binaryVersion": binary, "emulationVersion": served, "paths": roots,
        });
        respond("Statusz", headers, &lines, fields)
    }
}

/// The pages that the cluster's release serves.
pub(super) fn paths(features: Features) -> Vec<&'static str> {
    let pages = [(FLAGZ, "ComponentFlagz"), (STATUSZ, "ComponentStatusz")];
    // The gates also stand for the pages of other components, and so may be `Missing`.
    pages.into_iter().filter(|(_, gate)| features.state(gate) != Feature::Off).map(|(path, _)| path).collect()
}

/// `/metrics` of `/metrics/slis`.
fn root_of(path: &str) -> &str {
    path.match_indices('/').nth(1).map_or(path, |(end, _)| &path[..end])
}

fn respond(kind: &str, headers: &HeaderMap, lines: &[String], mut object: Value) -> Result<Reply, Status> {
    let page = kind.to_lowercase();
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let form = negotiate_page(accept, kind)
        .ok_or_else(|| Status::not_acceptable(&["application/json", "application/yaml", "text/plain"]))?;
    let PageForm::Object { media, version } = form else {
        return Ok(text_reply(StatusCode::OK, format!("\n{COMPONENT} {page}\n{NOTICE}\n{}\n", lines.join("\n"))));
    };

    object["kind"] = json!(kind);
    object["apiVersion"] = json!(format!("config.k8s.io/{version}"));
    object["metadata"] = json!({"name": COMPONENT});
    let mut reply = if media == MediaType::Yaml {
        let text = serde_saphyr::to_string(&object).map_err(|error| Status::internal_error(&error.to_string()))?;
        bytes_reply(StatusCode::OK, media.as_str(), text)
    } else {
        json_reply(StatusCode::OK, &object)
    };

    if version == "v1alpha1" {
        let warning =
            format!("299 - \"This version of the {page} endpoint is deprecated. Please use a newer version.\"");
        reply.headers_mut().insert(WARNING, HeaderValue::try_from(warning).expect("it is ASCII"));
    }
    Ok(reply)
}

fn flag_values(flags: &Flags) -> Result<BTreeMap<String, String>, String> {
    let fields = serde_json::to_value(flags).map_err(|error| error.to_string())?;
    let fields = fields.as_object().into_iter().flatten();
    let mut values: BTreeMap<_, _> = fields.map(|(field, value)| (field.replace('_', "-"), text(value))).collect();

    let defaults = Features::of(Release::NEWEST);
    let configured = Features { settings: flags.version.gates(), ..defaults };
    let switched = Features::gates().filter(|gate| configured.state(gate) != defaults.state(gate));
    let switched: Vec<String> = switched.map(|gate| format!("{gate}=false")).collect();
    values.insert("feature-gates".to_owned(), switched.join(","));

    for (flag, release) in [
        ("emulated-version", flags.version.emulated_version),
        ("initial-kubernetes-version", Some(flags.version.initial())),
        ("imported-kubernetes-version", flags.version.imported()),
    ] {
        values.insert(flag.to_owned(), release.map(|release| release.to_string()).unwrap_or_default());
    }
    Ok(values)
}

/// A flag's value as Go prints it.
fn text(value: &Value) -> String {
    match (value, value["secs"].as_i64(), value["nanos"].as_i64()) {
        (_, Some(seconds), Some(nanos)) => {
            time::format_duration(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
        }
        (Value::Null, ..) => String::new(),
        (Value::String(string), ..) => without_credentials(string),
        (Value::Array(items), ..) => format!("[{}]", items.iter().map(text).collect::<Vec<_>>().join(",")),
        _ => value.to_string(),
    }
}

/// Flags name the files that hold secrets. Only a URL can hold one itself: before its host, or in its query.
fn without_credentials(value: &str) -> String {
    let (scheme, rest) = value.split_at(value.find("://").map_or(0, |at| at + "://".len()));
    let (rest, query) = match rest.split_once('?') {
        Some((location, _)) if !scheme.is_empty() => (location, "?CLASSIFIED"),
        _ => (rest, ""),
    };

    // The store's endpoints may lack a scheme.
    match rest.rsplit_once('@') {
        Some((user, host)) if !scheme.is_empty() || user.contains(':') => format!("{scheme}CLASSIFIED@{host}{query}"),
        _ => format!("{scheme}{rest}{query}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args as _, Command, FromArgMatches as _};

    fn command() -> Command {
        Flags::augment_args(Command::new("apiserver").no_binary_name(true))
    }

    fn values(words: &[&str]) -> BTreeMap<String, String> {
        let matches = command().try_get_matches_from([&["--client-ca-file=c"][..], words].concat()).unwrap();
        flag_values(&Flags::from_arg_matches(&matches).unwrap()).unwrap()
    }

    #[test]
    fn every_flag_is_shown_and_none_is_a_secret_itself() {
        let mut shown: BTreeSet<String> = values(&["--etcd-servers=s"]).into_keys().collect();
        shown.insert("min-compatibility-version".to_owned());

        let flags: BTreeSet<String> =
            command().get_arguments().filter_map(|flag| flag.get_long()).map(str::to_owned).collect();
        assert_eq!(shown, flags);
        for suffix in ["-token", "-secret", "-password"] {
            assert!(!flags.iter().any(|flag| flag.ends_with(suffix)), "/flagz must hide the flag *{suffix}");
        }
    }

    #[test]
    fn values_are_in_gos_notation_and_without_credentials() {
        let shown = values(&[
            "--etcd-servers=https://a:hidden@s1:2379,a:hidden@s2,s3",
            "--service-account-jwks-uri=https://keys.test/jwks?signature=hidden@hidden",
            "--service-account-signing-endpoint=@signer",
            "--runtime-config=api/alpha=false",
            "--feature-gates=HPAGeneration=false",
        ]);

        for (flag, value) in [
            ("etcd-servers", "[https://CLASSIFIED@s1:2379,CLASSIFIED@s2,s3]"),
            ("service-account-jwks-uri", "https://keys.test/jwks?CLASSIFIED"),
            ("service-account-signing-endpoint", "@signer"),
            ("runtime-config", "[api/alpha=false]"),
            ("feature-gates", "HPAGeneration=false"),
            ("request-timeout", "1m0s"),
            ("audit-log-mode", "blocking"),
            ("secure-port", "6443"),
            ("audit-log-path", ""),
        ] {
            assert_eq!(shown[flag], value);
        }
    }
}
