//! The files of a projected volume's `clusterTrustBundle` (KEP-3257) and `podCertificate` (KEP-4317) sources.
//!
//! A trust bundle's file has each certificate of the selected ClusterTrustBundles once, in a stable order. A source that selects
//! none is an error, or an empty file if it is optional. An absent label selector selects none, and an empty one all of the
//! signer's. A credential bundle is the private key, then the chain. All these files have the owner and the mode of a token.

use std::{collections::BTreeSet, sync::Arc};

use k8s_openapi::api::{
    certificates::v1beta1::ClusterTrustBundle,
    core::v1::{ClusterTrustBundleProjection, Pod, PodCertificateProjection, Volume, VolumeProjection},
};
use xebec_api::typed::selector;

use super::{
    files::{self, File, Files},
    pem,
    pod_certificate::Credentials,
};
use crate::byte_budget::{ByteBudget, TooLarge};

/// What the files of one volume are made from.
#[derive(Clone, Default)]
pub struct Certificates {
    /// At least the bundles that its sources select.
    pub bundles: Vec<Arc<ClusterTrustBundle>>,
    /// One for each of its [`pod_certificates`], in their order.
    pub credentials: Vec<Credentials>,
}

/// Why the files cannot be made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A required bundle does not exist.
    #[error("clustertrustbundle {0:?} not found")]
    NoBundle(String),
    /// A required selection is empty.
    #[error("no clustertrustbundle of signer {0:?} matches the label selector")]
    NoMatch(String),
    /// Credentials were not provided.
    #[error("no certificate of signer {0:?}")]
    NoCredentials(String),
    /// A path leaves the volume.
    #[error(transparent)]
    Path(#[from] files::Error),
    /// The pod's volumes are too large.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
}

fn sources(volume: &Volume) -> impl Iterator<Item = &VolumeProjection> {
    volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten())
}

/// The `clusterTrustBundle` sources of a volume.
pub fn trust_bundles(volume: &Volume) -> impl Iterator<Item = &ClusterTrustBundleProjection> {
    sources(volume).filter_map(|source| source.cluster_trust_bundle.as_ref())
}

/// The `podCertificate` sources of a volume.
pub fn pod_certificates(volume: &Volume) -> impl Iterator<Item = &PodCertificateProjection> {
    sources(volume).filter_map(|source| source.pod_certificate.as_ref())
}

/// The paths of the credential bundle, the key and the chain.
fn credential_paths(source: &PodCertificateProjection) -> [Option<&str>; 3] {
    [&source.credential_bundle_path, &source.key_path, &source.certificate_chain_path]
        .map(|path| path.as_deref().filter(|path| !path.is_empty()))
}

/// The paths of all files of [`render`], as the pod spells them.
pub(super) fn paths(volume: &Volume) -> impl Iterator<Item = &str> {
    let of_bundles = trust_bundles(volume).map(|source| source.path.as_str());
    of_bundles.chain(pod_certificates(volume).flat_map(credential_paths).flatten())
}

/// The files that a volume has besides those of [`files::volume_files`].
pub fn render(
    pod: &Pod,
    volume: &Volume,
    certificates: &Certificates,
    budget: &mut ByteBudget,
) -> Result<Files, Error> {
    let mut rendered = Files::new();
    let Some(projected) = &volume.projected else { return Ok(rendered) };
    let mode = files::token_mode(pod, projected.default_mode.unwrap_or(files::MODE_DEFAULT));
    let mut insert = |path: &str, content: String, budget: &mut ByteBudget| -> Result<(), Error> {
        budget.charge_entry(path, content.as_bytes())?;
        rendered.insert(files::checked(path)?, File { content: content.into_bytes(), mode });
        Ok(())
    };

    for source in trust_bundles(volume) {
        let content = trust_anchors(source, &certificates.bundles, budget)?;
        insert(&source.path, content, budget)?;
    }

    for (index, source) in pod_certificates(volume).enumerate() {
        let Some(Credentials { key, chain }) = certificates.credentials.get(index) else {
            return Err(Error::NoCredentials(source.signer_name.clone()));
        };
        let contents = [format!("{key}{chain}"), key.clone(), chain.clone()];
        for (path, content) in credential_paths(source).into_iter().zip(contents) {
            if let Some(path) = path {
                insert(path, content, budget)?;
            }
        }
    }
    Ok(rendered)
}

fn trust_anchors(
    source: &ClusterTrustBundleProjection,
    bundles: &[Arc<ClusterTrustBundle>],
    budget: &mut ByteBudget,
) -> Result<String, Error> {
    let selected: Vec<&Arc<ClusterTrustBundle>> = bundles.iter().filter(|bundle| selects(source, bundle)).collect();
    if selected.is_empty() && source.optional != Some(true) {
        return Err(match &source.name {
            Some(name) => Error::NoBundle(name.clone()),
            None => Error::NoMatch(source.signer_name.clone().unwrap_or_default()),
        });
    }

    let mut anchors: BTreeSet<String> = BTreeSet::new();
    for bundle in selected {
        // The input counts too: duplicates cost time, and leave nothing in the file.
        budget.charge(bundle.spec.trust_bundle.len())?;
        anchors.extend(pem::certificates(&bundle.spec.trust_bundle));
    }
    Ok(anchors.into_iter().collect())
}

fn selects(source: &ClusterTrustBundleProjection, bundle: &ClusterTrustBundle) -> bool {
    if source.name.is_some() {
        return source.name == bundle.metadata.name;
    }

    let Some(labels) = &source.label_selector else { return false };
    source.signer_name == bundle.spec.signer_name && selector::matches(labels, bundle.metadata.labels.as_ref())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// One certificate for each letter.
    fn anchors(letters: &str) -> String {
        letters.bytes().map(|letter| pem::encode("CERTIFICATE", &[letter])).collect()
    }

    fn bundle(name: &str, signer: &str, letters: &str) -> Arc<ClusterTrustBundle> {
        let spec = json!({"signerName": signer, "trustBundle": anchors(letters)});
        Arc::new(from_value(json!({"metadata": {"name": name, "labels": {"id": name}}, "spec": spec})).unwrap())
    }

    fn volume(source: Value) -> Volume {
        from_value(json!({"name": "v", "projected": {"sources": [source]}})).unwrap()
    }

    fn fill(pod: &Pod, volume: &Volume) -> Result<Files, Error> {
        let certificates = Certificates {
            bundles: vec![bundle("one", "s", "ba"), bundle("two", "s", "bc"), bundle("other", "t", "d")],
            credentials: vec![Credentials { key: "key\n".into(), chain: "chain\n".into() }],
        };
        render(pod, volume, &certificates, &mut ByteBudget::new(ByteBudget::VOLUMES_BYTES_MAX))
    }

    fn select(mut source: Value) -> Result<String, Error> {
        source["path"] = json!("ca");
        let files = fill(&Pod::default(), &volume(json!({"clusterTrustBundle": source})))?;
        Ok(String::from_utf8(files["ca"].content.clone()).unwrap())
    }

    #[test]
    fn each_certificate_of_the_selected_bundles_appears_once() {
        assert_eq!(select(json!({"name": "other"})), Ok(anchors("d")));
        assert_eq!(select(json!({"signerName": "s", "labelSelector": {}})), Ok(anchors("abc")));

        let by_label = json!({"signerName": "s", "labelSelector": {"matchLabels": {"id": "two"}}});
        assert_eq!(select(by_label), Ok(anchors("bc")));
    }

    #[test]
    fn an_empty_selection_is_an_error_unless_it_is_optional() {
        assert_eq!(select(json!({"name": "absent"})), Err(Error::NoBundle("absent".into())));
        assert_eq!(select(json!({"signerName": "s"})), Err(Error::NoMatch("s".into())));
        assert_eq!(select(json!({"signerName": "s", "optional": true})), Ok(String::new()));
    }

    #[test]
    fn credentials_belong_to_the_user_of_all_containers() {
        let spec = json!({"securityContext": {"runAsUser": 7}, "containers": [{"name": "c"}]});
        let pod: Pod = from_value(json!({"spec": spec})).unwrap();
        let paths = json!({"credentialBundlePath": "both", "keyPath": "key", "certificateChainPath": "chain"});
        let volume = volume(json!({"podCertificate": paths}));

        let filled = fill(&pod, &volume).unwrap();

        for (path, content) in [("both", "key\nchain\n"), ("key", "key\n"), ("chain", "chain\n")] {
            assert_eq!(filled[path], File { content: content.into(), mode: 0o600 });
            assert_eq!(files::owners(&pod, &volume)[path], 7);
        }
    }
}
