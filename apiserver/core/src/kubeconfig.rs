//! The kubeconfig file that gives the URL and credentials of an authentication, authorization or audit webhook.

use crate::config_file::{self, ConfigError};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

/// The server of the current context. Paths are relative to the file; `*_data` fields are base64 of PEM.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Cluster {
    /// An https URL.
    pub server: String,
    /// The file with the CAs of the serving certificate.
    pub certificate_authority: String,
    /// The CAs of the serving certificate.
    pub certificate_authority_data: String,
    insecure_skip_tls_verify: bool,
}

/// The credentials of the current context. It has no `Debug`, because it holds secrets.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Credentials {
    /// The file with the client certificate.
    pub client_certificate: String,
    /// The client certificate.
    pub client_certificate_data: String,
    /// The file with the client certificate's key.
    pub client_key: String,
    /// The client certificate's key.
    pub client_key_data: String,
    /// A bearer token.
    pub token: String,
    /// A file with a bearer token.
    #[serde(rename = "tokenFile")]
    pub token_file: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct File {
    clusters: Vec<NamedCluster>,
    users: Vec<NamedUser>,
    contexts: Vec<NamedContext>,
    current_context: String,
    /// kubectl's display settings.
    #[serde(rename = "preferences")]
    _preferences: IgnoredAny,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct NamedCluster {
    name: String,
    cluster: Cluster,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct NamedUser {
    name: String,
    user: Credentials,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct NamedContext {
    name: String,
    context: Context,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Context {
    cluster: String,
    user: String,
}

/// Decodes a document and selects its current context.
///
/// # Errors
/// A message for the operator that contains no secret.
pub fn connection(document: Value) -> Result<(Cluster, Credentials), ConfigError> {
    parse_with_schemes(document, &["https://"])
}

/// As [`connection`], for the audit webhook. It decides nothing, so it may be plain http, as Falco's is.
///
/// # Errors
/// As [`connection`], or an http server has credentials.
pub fn audit_connection(document: Value) -> Result<(Cluster, Credentials), ConfigError> {
    let (cluster, user) = parse_with_schemes(document, &["https://", "http://"])?;
    let credentials = [&user.token, &user.token_file, &user.client_certificate, &user.client_certificate_data];
    if cluster.server.starts_with("http://") && credentials.iter().any(|value| !value.is_empty()) {
        return Err(ConfigError::new("credentials are sent only to an https server"));
    }
    Ok((cluster, user))
}

fn parse_with_schemes(mut document: Value, schemes: &[&str]) -> Result<(Cluster, Credentials), ConfigError> {
    if let Some(fields) = document.as_object_mut() {
        fields.entry("apiVersion").or_insert("v1".into());
        fields.entry("kind").or_insert("Config".into());
    }
    let file: File = config_file::decode_document(document, "Config", &["v1"])?;

    let context = file.contexts.into_iter().find(|context| context.name == file.current_context);
    let context = context
        .ok_or_else(|| ConfigError::at("current-context", format!("{:?} is not defined", file.current_context)))?
        .context;

    let cluster = file.clusters.into_iter().find(|cluster| cluster.name == context.cluster);
    let cluster =
        cluster.ok_or_else(|| ConfigError::new(format!("cluster {:?} is not defined", context.cluster)))?.cluster;
    if !schemes.iter().any(|scheme| cluster.server.starts_with(scheme)) || cluster.insecure_skip_tls_verify {
        return Err(ConfigError::new("server must be an https URL, and insecure-skip-tls-verify is not supported"));
    }

    match file.users.into_iter().find(|user| user.name == context.user) {
        Some(user) => Ok((cluster, user.user)),
        None if context.user.is_empty() => Ok((cluster, Credentials::default())),
        None => Err(ConfigError::new(format!("user {:?} is not defined", context.user))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_supported_connections_are_accepted() {
        let read = |cluster: Value, user: Value| {
            let context = json!({"name": "x", "context": {"cluster": "c", "user": "u"}});
            let file = json!({"clusters": [{"name": "c", "cluster": cluster}], "users": [{"name": "u", "user": user}],
                "contexts": [context], "current-context": "x", "preferences": {}});
            connection(file).map(|(cluster, user)| (cluster.server, user.token))
        };
        let https = json!({"server": "https://a"});
        assert_eq!(read(https.clone(), json!({"token": "t"})), Ok(("https://a".into(), "t".into())));
        assert!(read(json!({"server": "http://a"}), json!({})).unwrap_err().to_string().contains("https"));
        assert!(read(json!({"server": "https://a", "insecure-skip-tls-verify": true}), json!({})).is_err());
        assert!(read(https, json!({"exec": {}})).unwrap_err().to_string().contains("unknown field `exec`"));
    }
}
