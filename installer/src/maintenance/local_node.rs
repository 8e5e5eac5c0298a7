//! The certificates of the node that shares this master's machine.
//!
//! Its client certificate is issued here if it has ended, as when the machine was off: the node can no longer ask for one.
//!
//! Its serving certificate has an API server's address, which the controllers never approve: whoever holds a bootstrap token could claim it.
//! The agent's own copy of the request, on this machine's disk, proves where the request was made.

use std::time::Duration;

use anyhow::Result;
use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use kube::api::{Api, PostParams};
use xebec_pki::{Authority, CertificateRequest, CertificateSummary, Usage};

use super::State;
use crate::{
    files::{read_json, read_optional},
    machine::Machine,
};

/// Pause between two looks at the agent's file.
const POLL: Duration = Duration::from_secs(1);
/// In the node's data directory, while its request is pending.
const PENDING_REQUEST: &str = "pki/kubelet-server.csr.json";
/// As the controllers sign by default.
const CLIENT_VALIDITY: Duration = Duration::from_hours(365 * 24);
const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";

pub(super) async fn keep_certified(state: &State) -> Result<()> {
    state.ready.cancelled().await;
    loop {
        if let Err(error) = renew_if_ended(&state.machine, Timestamp::now()) {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to renew the local node's client certificate; retrying"
            );
        }
        if let Err(error) = approve_pending(&state.machine).await {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to approve the local node's serving certificate; retrying"
            );
        }
        tokio::time::sleep(POLL).await;
    }
}

fn renew_if_ended(machine: &Machine, now: Timestamp) -> Result<()> {
    let dir = machine.node_dir().join("pki");
    let Some(pem) = read_optional(&dir.join("kubelet-client.crt"))? else { return Ok(()) };
    // A node without a readable certificate, or with another cluster's, has to join again.
    let Ok(old) = CertificateSummary::from_pem(&pem) else { return Ok(()) };
    if old.not_after_unix_seconds > now.as_second() {
        return Ok(());
    }

    let authority = Authority::load(&machine.cert_dir().join("ca.crt"), &machine.cert_dir().join("ca.key"))?;
    if old.issuer != CertificateSummary::from_pem(authority.certificate_pem())?.subject {
        return Ok(());
    }

    let request = CertificateRequest {
        common_name: format!("system:node:{}", machine.installation.name),
        organization: Some("system:nodes".to_owned()),
        dns_names: Vec::new(),
        addresses: Vec::new(),
        usages: vec![Usage::Client],
        validity: CLIENT_VALIDITY,
    };
    authority.issue(&request)?.write(&dir, "kubelet-client")?;
    tracing::info!("renewed the local node's client certificate, which had ended");
    Ok(())
}

async fn approve_pending(machine: &Machine) -> Result<()> {
    let Some(local) = read_json::<CertificateSigningRequest>(&machine.node_dir().join(PENDING_REQUEST))? else {
        return Ok(());
    };
    let Some(name) = &local.metadata.name else { return Ok(()) };
    let api = Api::<CertificateSigningRequest>::all(machine.client().await?);
    let stored = api.get_opt(name).await?;
    if let Some(request) = stored.and_then(|stored| approved(stored, &local, &machine.installation.name)) {
        api.replace_subresource("approval", name, &PostParams::default(), &request).await?;
        tracing::info!(csr = name, "approved the local node's serving certificate");
    }
    Ok(())
}

/// `stored` with its approval, if it is the undecided request that `node` made here.
fn approved(
    mut stored: CertificateSigningRequest,
    local: &CertificateSigningRequest,
    node: &str,
) -> Option<CertificateSigningRequest> {
    let is_local = stored.spec.request == local.spec.request
        && stored.spec.signer_name == KUBELET_SERVING
        && stored.spec.username == Some(format!("system:node:{node}"));
    let conditions = stored.status.get_or_insert_default().conditions.get_or_insert_default();
    if !is_local || !conditions.is_empty() {
        return None;
    }

    conditions.push(CertificateSigningRequestCondition {
        type_: "Approved".into(),
        status: "True".into(),
        reason: Some("AutoApproved".into()),
        message: Some("Auto approving kubelet serving certificate of a master's own node.".into()),
        ..Default::default()
    });
    Some(stored)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn request(content: &str, signer: &str, user: &str) -> CertificateSigningRequest {
        let spec = json!({"request": content, "signerName": signer, "username": user});
        serde_json::from_value(json!({"metadata": {"name": "node-csr-1"}, "spec": spec})).unwrap()
    }

    #[test]
    fn only_a_client_certificate_of_this_cluster_is_renewed_and_only_once_it_has_ended() {
        let (_dir, machine) = crate::testing::machine("");
        let own = Authority::create("own").unwrap();
        let dir = machine.node_dir().join("pki");
        for path in [&dir, &machine.cert_dir()] {
            std::fs::create_dir_all(path).unwrap();
        }
        own.write(&machine.cert_dir()).unwrap();

        let is_renewed = |authority: &Authority, hours_later| {
            let old = authority.issue_user("system:node:m1", &[], Duration::from_hours(2)).unwrap();
            old.write(&dir, "kubelet-client").unwrap();
            renew_if_ended(&machine, Timestamp::now() + Duration::from_hours(hours_later)).unwrap();
            read_optional(&dir.join("kubelet-client.crt")).unwrap() != Some(old.certificate_pem)
        };
        assert!(is_renewed(&own, 3));
        assert!(!is_renewed(&own, 1) && !is_renewed(&Authority::create("other").unwrap(), 3));
    }

    #[test]
    fn only_the_request_on_the_local_disk_is_approved_and_only_once() {
        let local = request("b3du", KUBELET_SERVING, "system:node:m1");
        let decided = approved(local.clone(), &local, "m1").unwrap();
        assert_eq!(json!(decided)["status"]["conditions"][0]["type"], "Approved");
        for other in [
            decided,
            request("b3RoZXI=", KUBELET_SERVING, "system:node:m1"),
            request("b3du", "kubernetes.io/kube-apiserver-client", "system:node:m1"),
            request("b3du", KUBELET_SERVING, "system:node:n1"),
        ] {
            assert_eq!(approved(other, &local, "m1"), None);
        }
    }
}
