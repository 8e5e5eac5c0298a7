//! Registry credentials, and which of them apply to an image (upstream's `pkg/credentialprovider`).

use std::{collections::BTreeMap, fmt};

use base64::Engine as _;
use serde::Deserialize;

const DOCKER_HUB: &str = "docker.io";
/// Other names by which Docker's configuration files refer to Docker Hub.
const DOCKER_HUB_ALIASES: [&str; 2] = ["index.docker.io", "registry-1.docker.io"];

/// A login to a registry.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Credential {
    /// The user's name.
    pub username: String,
    /// The password.
    pub password: String,
    /// An OAuth refresh token, in place of the password.
    #[serde(rename = "identitytoken")]
    pub identity_token: String,
}

impl fmt::Debug for Credential {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Credential").field("username", &self.username).finish_non_exhaustive()
    }
}

/// Credentials by registry pattern.
pub type Keyring = BTreeMap<String, Credential>;

#[derive(Deserialize)]
struct Entry {
    #[serde(flatten)]
    credential: Credential,
    /// `user:password` in base64, which wins over the separate fields.
    #[serde(default)]
    auth: String,
}

/// Reads Docker's `config.json`, or the older `.dockercfg`, which lacks the `auths` level.
///
/// # Errors
/// The document is malformed. The message quotes nothing from it.
pub fn parse(document: &[u8]) -> Result<Keyring, &'static str> {
    let mut value: serde_json::Value = serde_json::from_slice(document).map_err(|_| "invalid JSON")?;
    let entries = value.get_mut("auths").map(serde_json::Value::take).unwrap_or(value);
    let entries: BTreeMap<String, Entry> = serde_json::from_value(entries).map_err(|_| "not a Docker configuration")?;

    let read = |(pattern, Entry { mut credential, auth }): (String, Entry)| {
        if !auth.is_empty() {
            let decoded = base64::engine::general_purpose::STANDARD_NO_PAD.decode(auth.trim().trim_end_matches('='));
            let text = decoded.ok().and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default();
            let (user, password) = text.split_once(':').ok_or("the auth field is not user:password in base64")?;
            credential.username = user.to_owned();
            credential.password = password.to_owned();
        }
        Ok((pattern, credential))
    };
    entries.into_iter().map(read).collect()
}

/// The keyring of a pull secret, of either type.
///
/// # Errors
/// The Secret has neither key, or its value is malformed.
pub fn of_secret(data: &BTreeMap<String, Vec<u8>>) -> Result<Keyring, &'static str> {
    let document = data.get(".dockerconfigjson").or_else(|| data.get(".dockercfg"));
    parse(document.ok_or("it has neither a .dockerconfigjson nor a .dockercfg key")?)
}

/// The credentials for an image, in the order in which to try them: longer paths first, wildcards last.
pub fn lookup(keyring: &Keyring, image: &str) -> Vec<Credential> {
    let mut found: Vec<_> = keyring.iter().filter(|(pattern, _)| matches(pattern, image)).collect();
    found.sort_by_key(|(pattern, _)| (std::cmp::Reverse(split_pattern(pattern).1.len()), pattern.contains('*')));
    found.into_iter().map(|(_, credential)| credential.clone()).collect()
}

/// An image's registry and repository path, without tag and digest: `docker.io/library/nginx` for `nginx:1`.
pub fn repository(image: &str) -> String {
    let name = image.split('@').next().unwrap_or(image);
    let name = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name);
    let (host, path) = match name.split_once('/') {
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (canonical(host), path),
        _ => (DOCKER_HUB, name),
    };
    let library = if host == DOCKER_HUB && !path.contains('/') { "library/" } else { "" };
    format!("{host}/{library}{path}")
}

fn canonical(host: &str) -> &str {
    if DOCKER_HUB_ALIASES.contains(&host) { DOCKER_HUB } else { host }
}

/// A pattern's host with port, and its path without the registry API's version.
fn split_pattern(pattern: &str) -> (&str, &str) {
    let pattern = pattern.trim_start_matches("https://").trim_start_matches("http://");
    let (host, path) = pattern.split_once('/').unwrap_or((pattern, ""));
    (canonical(host), path.strip_prefix("v1/").or_else(|| path.strip_prefix("v2/")).unwrap_or(path))
}

/// Whether a pattern covers an image: equal ports, host labels that match one by one with `*` as a wildcard, and the
/// pattern's path a prefix of the image's.
pub fn matches(pattern: &str, image: &str) -> bool {
    fn labels_and_port(host: &str) -> (Vec<&str>, &str) {
        let (name, port) = host.rsplit_once(':').unwrap_or((host, ""));
        (name.split('.').collect(), port)
    }

    let repository = repository(image);
    let (host, path) = repository.split_once('/').unwrap_or_default();
    let (pattern_host, prefix) = split_pattern(pattern);
    let (globs, pattern_port) = labels_and_port(pattern_host);
    let (labels, port) = labels_and_port(host);

    pattern_port == port
        && globs.len() == labels.len()
        && globs.iter().zip(labels).all(|(glob, label)| glob_matches(glob, label))
        && path.starts_with(prefix)
}

fn glob_matches(glob: &str, text: &str) -> bool {
    let Some((head, last)) = glob.rsplit_once('*') else { return glob == text };
    let mut pieces = head.split('*');
    let rest = text.strip_prefix(pieces.next().unwrap_or_default());
    let rest = rest.and_then(|rest| pieces.try_fold(rest, |rest, piece| Some(rest.split_once(piece)?.1)));
    rest.is_some_and(|rest| rest.ends_with(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_key_matches_its_images_only() {
        for (pattern, image, expected) in [
            ("https://index.docker.io/v1/", "nginx", true),
            ("https://index.docker.io/v1/", "docker.io/me/app:1", true),
            ("docker.io", "index.docker.io/me/app@sha256:0", true),
            ("docker.io/me", "you/app", false),
            ("index.docker.io", "registry.example/app", false),
            ("http://localhost:5000", "localhost:5000/app:1", true),
            ("localhost", "localhost:5000/app", false),
            ("localhost", "localhost/app", true),
            ("*.example.com", "a.example.com/app", true),
            ("*.example.com", "a.b.example.com/app", false),
            ("*.example.com", "a.example.com.other.net/app", false),
            ("app*-*.example.com", "app1-eu.example.com/x", true),
            ("app*-*.example.com", "app1.example.com/x", false),
            ("example.com/team", "example.com/team/app", true),
            ("https://example.com/v2/team", "example.com/other/app", false),
        ] {
            assert_eq!(matches(pattern, image), expected, "{pattern} {image}");
        }
    }

    #[test]
    fn both_file_formats_are_read_and_the_most_specific_key_comes_first() {
        let entries =
            r#"{"*.io": {"auth": "YTpiOmM"}, "r.io": {"username": "host"}, "r.io/team": {"username": "team"}}"#;
        for document in [entries.to_owned(), format!(r#"{{"auths": {entries}}}"#)] {
            let found = lookup(&parse(document.as_bytes()).unwrap(), "r.io/team/app");
            let users: Vec<&str> = found.iter().map(|credential| credential.username.as_str()).collect();
            assert_eq!((users, found[2].password.as_str()), (vec!["team", "host", "a"], "b:c"));
            assert!(!format!("{found:?}").contains("b:c"));
        }
        assert!(parse(br#"{"auths": {"r.io": {"auth": "!"}}}"#).is_err());
    }
}
