//! Publishes the CA of the API servers' certificates as a ClusterTrustBundle (upstream
//! `pkg/controller/certificates/clustertrustbundlepublisher`).
//!
//! The bundle is named for its content. Other bundles of the signer are deleted only after it exists, so a pod that mounts the
//! signer's bundles never finds none.

use std::sync::Arc;

use k8s_openapi::{api::certificates::v1beta1::ClusterTrustBundleSpec, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use sha2::{Digest, Sha256};

use super::later_kinds::ClusterTrustBundle;
use crate::{Action, meta};

/// The signer of the API servers' certificates.
pub const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
/// Bytes of the content's hash in the name.
const HASH_BYTES: usize = 12;

fn name_for(root_ca: &str) -> String {
    let hash: Vec<String> = Sha256::digest(root_ca).iter().take(HASH_BYTES).map(|byte| format!("{byte:02x}")).collect();
    format!("{}:{}", SIGNER.replace('/', ":"), hash.concat())
}

/// Makes `root_ca` the only bundle of the signer.
#[must_use]
pub fn reconcile(root_ca: &str, bundles: &[Arc<ClusterTrustBundle>]) -> Vec<Action> {
    let name = name_for(root_ca);
    let spec = ClusterTrustBundleSpec { signer_name: Some(SIGNER.to_owned()), trust_bundle: root_ca.to_owned() };
    let own = bundles.iter().map(|bundle| &**bundle).filter(|bundle| bundle.spec.signer_name == spec.signer_name);
    let (current, others): (Vec<_>, Vec<_>) = own.partition(|bundle| meta::name(*bundle) == name);

    let mut actions = Vec::new();
    match current.first() {
        Some(current) if current.spec == spec => {}
        Some(current) => actions.push(Action::update(&ClusterTrustBundle { metadata: current.metadata.clone(), spec })),
        None => {
            let metadata = ObjectMeta { name: Some(name), ..ObjectMeta::default() };
            actions.push(Action::create(&ClusterTrustBundle { metadata, spec }));
        }
    }

    actions.extend(others.into_iter().filter(|other| !meta::is_deleting(*other)).map(Action::delete));
    actions
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{parse, printed, written};

    /// With the first bytes of the SHA-256 of `abc`.
    const NAME: &str = "kubernetes.io:kube-apiserver-serving:ba7816bf8f01cfea414140de";

    fn bundle(name: &str, signer: &str, content: &str) -> Arc<ClusterTrustBundle> {
        parse(json!({ "metadata": { "name": name }, "spec": { "signerName": signer, "trustBundle": content } }))
    }

    #[test]
    fn the_bundle_is_created_before_its_predecessor_is_deleted() {
        let actions = reconcile("abc", &[bundle("old", SIGNER, "x"), bundle("foreign", "example.com/a", "x")]);

        let resource = "clustertrustbundles.certificates.k8s.io";
        assert_eq!(printed(&actions), [format!("create {resource} {NAME}"), format!("delete {resource} old")]);
        assert_eq!(written(&actions)["apiVersion"], "certificates.k8s.io/v1");
    }

    #[test]
    fn an_edited_bundle_is_restored() {
        assert!(reconcile("abc", &[bundle(NAME, SIGNER, "abc")]).is_empty());
        assert_eq!(written(&reconcile("abc", &[bundle(NAME, SIGNER, "edited")]))["spec"]["trustBundle"], "abc");
    }
}
