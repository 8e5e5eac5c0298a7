//! Following a rotation of the cluster's CA: the node trusts the published bundle, and replaces certificates of an outgoing CA.

use std::{fs, path::Path, time::Duration};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio_util::sync::CancellationToken;
use xebec_pki::CertificateSummary;

use crate::bootstrap::{self, BootstrapError, CsrSpec, Identities};

const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Runs until `stop`. `certificates` are replaced in their order. It has no effect unless nodes may read the bundle, which
/// `xebec init` allows.
pub(crate) async fn follow(
    identities: Identities,
    client: kube::Client,
    certificates: [CsrSpec; 2],
    stop: CancellationToken,
) {
    while stop.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
        match check(&identities, &client, &certificates, &stop).await {
            Err(BootstrapError::Api(kube::Error::Api(status))) if status.code == 403 => {}
            Err(error) => tracing::warn!(%error, "failed to check the cluster's CA; retrying"),
            Ok(()) => {}
        }
    }
}

async fn check(
    identities: &Identities,
    client: &kube::Client,
    certificates: &[CsrSpec],
    stop: &CancellationToken,
) -> Result<(), BootstrapError> {
    let published = Api::<ConfigMap>::namespaced(client.clone(), "kube-system").get("kube-root-ca.crt").await?;
    let bundle = published.data.unwrap_or_default().remove("ca.crt").unwrap_or_default();
    let authorities = subjects(&bundle)?;

    let read =
        |path: &Path| fs::read_to_string(path).map_err(|source| BootstrapError::File { path: path.to_owned(), source });
    if read(&identities.ca())? != bundle {
        xebec_pki::write_private(&identities.ca(), &bundle)?;
        tracing::info!(?authorities, "cluster CA bundle updated");
    }

    for csr in certificates {
        let issuer = CertificateSummary::from_pem(&read(&identities.pair(csr.stem).0)?)?.issuer;
        // The first CA of the bundle is the one that signs.
        if authorities[0] != issuer && authorities.contains(&issuer) {
            bootstrap::obtain(identities, client, csr, stop).await?;
        }
    }
    Ok(())
}

/// The subjects of a bundle; at least one.
fn subjects(bundle: &str) -> Result<Vec<String>, xebec_pki::Error> {
    CertificateSummary::from_pem(bundle)?;
    let subject = |der: Result<CertificateDer<'_>, rustls::pki_types::pem::Error>| {
        Ok(CertificateSummary::from_der(&der.map_err(|error| xebec_pki::Error::Parse(error.to_string()))?)?.subject)
    };
    CertificateDer::pem_slice_iter(bundle.as_bytes()).map(subject).collect()
}
