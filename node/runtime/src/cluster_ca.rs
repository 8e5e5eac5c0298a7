//! Following a rotation of the cluster's CA: the node trusts the published bundle, and replaces certificates of an outgoing CA.

use std::{fs, path::Path, time::Duration};

use futures::TryStreamExt as _;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{
    Api,
    api::{WatchEvent, WatchParams},
};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use xebec_client::failure;
use xebec_pki::CertificateSummary;

use crate::bootstrap::{self, BootstrapError, CsrSpec, Identities};

pub(crate) const BUNDLE: &str = "kube-root-ca.crt";
/// The least time between two checks. It is also their interval where nodes may get the bundle, but not watch it.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The longest time between two checks, which also find a certificate that an outgoing CA has signed late. A step of
/// `xebec certs rotate` waits twice as long.
const QUIET_MAX: Duration = Duration::from_secs(270);

/// Runs until `stop`. `certificates` are replaced in their order. It has no effect unless nodes may read the bundle, which
/// `xebec init` allows.
pub(crate) async fn follow(
    identities: Identities,
    client: kube::Client,
    certificates: [CsrSpec; 2],
    stop: CancellationToken,
) {
    let maps = Api::<ConfigMap>::namespaced(client.clone(), "kube-system");
    let mut may_watch = true;
    let rounds = async {
        let mut next = Instant::now() + CHECK_INTERVAL;
        loop {
            tokio::time::sleep_until(next).await;
            next = Instant::now() + CHECK_INTERVAL;

            match check(&identities, &client, &maps, &certificates, &stop).await {
                Ok(Certificates::Current { bundle_version }) if may_watch => {
                    let watched = tokio::time::timeout(QUIET_MAX, until_changed(&maps, bundle_version)).await;
                    may_watch = !matches!(watched, Ok(Err(error)) if failure::is_forbidden(&error));
                }
                Ok(_) => {}
                Err(BootstrapError::Api(error)) if failure::is_forbidden(&error) => next += QUIET_MAX,
                Err(error) => tracing::warn!(%error, "failed to check the cluster's CA; retrying"),
            }
        }
    };
    stop.run_until_cancelled(rounds).await;
}

/// Returns when the bundle has another version than `known`, or the watch ends.
async fn until_changed(maps: &Api<ConfigMap>, known: Option<String>) -> kube::Result<()> {
    // From the present, since the bundle's own version is usually compacted.
    let params = WatchParams::default().fields(&format!("metadata.name={BUNDLE}")).disable_bookmarks();
    let mut events = std::pin::pin!(maps.watch(&params, "0").await?);

    while let Some(WatchEvent::Added(bundle)) = events.try_next().await? {
        if bundle.metadata.resource_version != known {
            break;
        }
    }
    Ok(())
}

enum Certificates {
    Current {
        bundle_version: Option<String>,
    },
    /// Their signer may not have had the new CA yet, so they are checked again soon.
    Replaced,
}

async fn check(
    identities: &Identities,
    client: &kube::Client,
    maps: &Api<ConfigMap>,
    certificates: &[CsrSpec],
    stop: &CancellationToken,
) -> Result<Certificates, BootstrapError> {
    let published = maps.get(BUNDLE).await?;
    let bundle = published.data.unwrap_or_default().remove("ca.crt").unwrap_or_default();
    let authorities = subjects(&bundle)?;

    let read =
        |path: &Path| fs::read_to_string(path).map_err(|source| BootstrapError::File { path: path.to_owned(), source });
    if read(&identities.ca())? != bundle {
        xebec_pki::write_private(&identities.ca(), &bundle)?;
        tracing::info!(?authorities, "cluster CA bundle updated");
    }

    let mut state = Certificates::Current { bundle_version: published.metadata.resource_version };
    for csr in certificates {
        let issuer = CertificateSummary::from_pem(&read(&identities.pair(csr.stem).0)?)?.issuer;
        // The first CA of the bundle is the one that signs.
        if authorities[0] != issuer && authorities.contains(&issuer) {
            bootstrap::obtain(identities, client, csr, stop).await?;
            state = Certificates::Replaced;
        }
    }
    Ok(state)
}

/// The subjects of a bundle; at least one.
fn subjects(bundle: &str) -> Result<Vec<String>, xebec_pki::Error> {
    CertificateSummary::from_pem(bundle)?;
    let subject = |der: Result<CertificateDer<'_>, rustls::pki_types::pem::Error>| {
        Ok(CertificateSummary::from_der(&der.map_err(|error| xebec_pki::Error::Parse(error.to_string()))?)?.subject)
    };
    CertificateDer::pem_slice_iter(bundle.as_bytes()).map(subject).collect()
}
