//! Approves the serving certificate of the node that shares this master's machine.
//!
//! That node has an API server's address, which the controllers never approve: whoever holds a bootstrap token could claim it.
//! The agent's own copy of the request, on this machine's disk, proves where the request was made.

use std::time::Duration;

use anyhow::Result;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use kube::api::{Api, PostParams};

use super::State;
use crate::{files::read_json, machine::Machine};

/// Pause between two looks at the agent's file.
const POLL: Duration = Duration::from_secs(1);
/// In the node's data directory, while its request is pending.
const PENDING_REQUEST: &str = "pki/kubelet-server.csr.json";
const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";

pub(super) async fn approve_serving_certificates(state: &State) -> Result<()> {
    state.ready.cancelled().await;
    loop {
        if let Err(error) = approve_pending(&state.machine).await {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to approve the local node's serving certificate; retrying"
            );
        }
        tokio::time::sleep(POLL).await;
    }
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
