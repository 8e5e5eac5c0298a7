//! A node's credentials: from a kubeconfig or by TLS bootstrapping, and their renewal.

use std::path::Path;

use tokio_util::sync::CancellationToken;
use xebec_client::{ConnectOptions, Connection};
use xebec_machine::files::write_atomically;

use crate::{
    bootstrap::{self, CsrSpec, Identities},
    cluster_ca, cluster_verifier,
    error::Error,
};

/// The node's credentials.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) connection: Connection,
    identities: Identities,
    /// Whether the client certificate is the node's own to renew.
    own_certificate: bool,
}

/// What a node gets its credentials from.
#[derive(Clone, Copy)]
pub(crate) struct IdentitySources<'a> {
    /// Used as it is, in place of the others.
    pub(crate) kubeconfig: Option<&'a Path>,
    /// Needed only while the data directory has no CA.
    pub(crate) ca_cert_hash: Option<&'a str>,
    /// Needed only while it has no valid client certificate.
    pub(crate) token: Option<&'a str>,
}

/// The node's credentials, bootstrapped at its first start. `None` if it is stopped before.
pub(crate) async fn load(
    sources: IdentitySources<'_>,
    name: &str,
    servers: &[String],
    data_dir: &Path,
    stop: &CancellationToken,
) -> Result<Option<Identity>, Error> {
    std::fs::create_dir_all(data_dir).map_err(|error| Error::io(data_dir.display().to_string(), error))?;
    let identities = Identities::new(data_dir)?;

    if let Some(kubeconfig) = sources.kubeconfig {
        let options = ConnectOptions {
            kubeconfig: Some(kubeconfig.to_owned()),
            servers: servers.to_vec(),
            component: "node".into(),
            ..Default::default()
        };
        save_kubeconfig_ca(kubeconfig, &identities)?;
        let connection = Connection::open(options).await?;
        return Ok(Some(Identity { connection, identities, own_certificate: false }));
    }

    if !identities.has_ca() {
        let hash = sources.ca_cert_hash.ok_or_else(|| {
            Error::flag("ca-cert-hash", "required on a node's first start, or without a valid pki/ca.crt")
        })?;
        bootstrap::discover_ca(&identities, servers, hash, stop).await?;
    }
    if stop.is_cancelled() {
        return Ok(None);
    }

    let base = ConnectOptions {
        servers: servers.to_vec(),
        tls: Some(cluster_verifier::client_config(&identities.ca(), data_dir)?),
        component: "node".into(),
        ..Default::default()
    };
    let csr = CsrSpec::client(name);
    if !identities.is_good(csr.stem, &csr.common_name()) {
        let token = sources.token.ok_or_else(|| {
            Error::flag("token", "required on a node's first start, to request its client certificate")
        })?;
        let client =
            Connection::open(ConnectOptions { token: Some(token.to_owned()), ..base.clone() }).await?.client()?;
        bootstrap::obtain(&identities, &client, &csr, stop).await?;
    }
    if stop.is_cancelled() {
        return Ok(None);
    }

    let (cert, key) = identities.pair(csr.stem);
    let options = ConnectOptions { cert_file: Some(cert), key_file: Some(key), ..base };
    Ok(Some(Identity { connection: Connection::open(options).await?, identities, own_certificate: true }))
}

/// The cluster of the current context; without such a context, the first.
fn current_cluster(mut config: kube::config::Kubeconfig) -> Option<kube::config::Cluster> {
    let current = config.contexts.iter().find(|named| Some(&named.name) == config.current_context.as_ref());
    if let Some(context) = current.and_then(|named| named.context.as_ref()) {
        config.clusters.retain(|named| named.name == context.cluster);
    }
    config.clusters.into_iter().find_map(|named| named.cluster)
}

/// Takes the CA out of a kubeconfig: the kubelet's clients are checked against it.
fn save_kubeconfig_ca(path: &Path, identities: &Identities) -> Result<(), Error> {
    let wrong = |reason: String| Error::flag("kubeconfig", reason);
    let config = xebec_client::read_kubeconfig(path).map_err(|error| wrong(error.to_string()))?;
    let cluster = current_cluster(config).ok_or_else(|| wrong("the file defines no cluster".into()))?;

    let pem = match (cluster.certificate_authority_data, cluster.certificate_authority) {
        (Some(data), _) => base64::Engine::decode(&base64::engine::general_purpose::STANDARD, data)
            .map_err(|error| wrong(error.to_string()))?,
        (None, Some(file)) => std::fs::read(&file).map_err(|error| Error::io(file, error))?,
        (None, None) => return Err(wrong("the cluster has no certificate-authority".into())),
    };

    let target = identities.ca();
    write_atomically(&target, &pem, 0o644).map_err(|error| Error::io(target.display().to_string(), error))
}

/// Renews the node's certificates until `stop`, and follows the cluster's CA if the client certificate is the node's own.
pub(crate) async fn renew_certificates(
    identity: Identity,
    client: kube::Client,
    own: CsrSpec,
    serving: CsrSpec,
    stop: CancellationToken,
) {
    let identities = identity.identities;
    // The client certificate first: `xebec certs rotate` retires the old CA once it sees the new serving certificate.
    let follow = cluster_ca::follow(identities.clone(), client.clone(), [own.clone(), serving.clone()], stop.clone());
    let serve = bootstrap::rotate(identities.clone(), client.clone(), serving, stop.clone());

    if identity.own_certificate {
        tokio::join!(serve, follow, bootstrap::rotate(identities, client, own, stop));
    } else {
        serve.await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::current_cluster;

    #[test]
    fn the_client_ca_is_that_of_the_current_context() {
        let cluster = |name: &str| json!({"name": name, "cluster": {"certificate-authority": name}});
        let config = json!({
            "clusters": [cluster("other"), cluster("own")],
            "contexts": [{"name": "node", "context": {"cluster": "own"}}],
            "current-context": "node",
            "users": [],
        });

        let found = current_cluster(serde_json::from_value(config).unwrap()).unwrap();
        assert_eq!(found.certificate_authority.as_deref(), Some("own"));
    }
}
