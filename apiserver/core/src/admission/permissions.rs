//! Permissions a write needs beyond the one to write: CertificateApproval, CertificateSigning, ClusterTrustBundleAttest,
//! and signing a PodCertificateRequest. And what no permission allows: CertificateSubjectRestriction.

use base64::Engine as _;
use serde_json::Value;
use x509_parser::prelude::{FromDer as _, X509CertificationRequest};
use xebec_api::{Status, meta};

use super::Request;

/// A permission the caller must hold; any of the names will do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// `approve`, `sign`, `attest`.
    pub verb: &'static str,
    /// The API group.
    pub api_group: &'static str,
    /// Plural resource name, such as `signers`.
    pub resource: &'static str,
    /// Names of which one must be allowed.
    pub names: Vec<String>,
    /// The message after `... is forbidden: ` if the user lacks it.
    pub refusal: String,
}

/// The permissions this request needs besides its own.
pub fn required_permissions(request: &Request<'_>, object: &Value) -> Vec<Permission> {
    let old = request.old.unwrap_or(&Value::Null);
    let differs = |field: &str| old["status"][field] != object["status"][field];
    let is_csr = request.is("certificates.k8s.io", "certificatesigningrequests");
    let (verb, subject) = match request.subresource {
        "approval" if is_csr => ("approve", old),
        "status" if is_csr && (differs("certificate") || differs("conditions")) => ("sign", old),
        "status"
            if request.is("certificates.k8s.io", "podcertificaterequests") && old["status"] != object["status"] =>
        {
            ("sign", old)
        }
        "" if request.is("certificates.k8s.io", "clustertrustbundles") && !only_collects_garbage(object, old) => {
            ("attest", object)
        }
        _ => return Vec::new(),
    };

    let signer = meta::str_at(subject, &["spec", "signerName"]).to_owned();
    if signer.is_empty() && !is_csr {
        return Vec::new();
    }

    let domain = signer.split('/').next().unwrap_or("");
    let refusal =
        format!("user not permitted to {verb} {} signerName {signer:?}", if is_csr { "requests with" } else { "for" });
    vec![Permission {
        verb,
        api_group: "certificates.k8s.io",
        resource: "signers",
        names: vec![signer.clone(), format!("{domain}/*")],
        refusal,
    }]
}

/// Whether an update changes nothing but the metadata that the garbage collector maintains.
fn only_collects_garbage(new: &Value, old: &Value) -> bool {
    new["spec"] == old["spec"]
        && meta::labels(new) == meta::labels(old)
        && meta::annotations(new) == meta::annotations(old)
}

/// No client certificate is requested for `system:masters`: authorization could never revoke it.
pub(super) fn restrict_subject(request: &Request<'_>, csr: &Value) -> Result<(), Status> {
    const SIGNER: &str = "kubernetes.io/kube-apiserver-client";
    if !request.creates("certificates.k8s.io", "certificatesigningrequests") || csr["spec"]["signerName"] != SIGNER {
        return Ok(());
    }

    let text = base64::engine::general_purpose::STANDARD.decode(meta::str_at(csr, &["spec", "request"]));
    let blocks = crate::validate::pem_blocks(&text.unwrap_or_default());
    let parsed = blocks.first().and_then(|block| X509CertificationRequest::from_der(&block.contents).ok());
    let (_, parsed) = parsed.ok_or_else(|| request.forbidden("failed to parse CSR"))?;

    // A group in an encoding that cannot be read here might be that one.
    let mut groups = parsed.certification_request_info.subject.iter_organization();
    if groups.any(|group| group.as_str().ok().is_none_or(|group| group == crate::SYSTEM_MASTERS)) {
        return Err(request.forbidden(format!("use of {SIGNER} signer with system:masters group is not allowed")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Operation;
    use crate::context::{User, test_context};
    use serde_json::json;
    use xebec_api::GroupResource;

    #[test]
    fn approving_needs_the_signers_leave() {
        let ctx = test_context(User::default());
        let resource = GroupResource::new("certificates.k8s.io", "certificatesigningrequests");
        let old = json!({"spec": {"signerName": "kubernetes.io/kubelet-serving"}});
        let request = Request {
            operation: Operation::Update,
            resource: &resource,
            subresource: "approval",
            namespace: "",
            name: "c",
            old: Some(&old),
            ctx: &ctx,
        };
        let permissions = required_permissions(&request, &old);
        assert_eq!((permissions[0].verb, permissions[0].names[1].as_str()), ("approve", "kubernetes.io/*"));
    }
}
