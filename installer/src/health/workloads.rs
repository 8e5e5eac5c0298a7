//! The objects that wait. Each list is one page, so a large cluster is judged by a sample.

use anyhow::Result;
use futures::future::try_join_all;
use jiff::Timestamp;
use xebec_api::typed::network_policy;
use xebec_installer_core::health::{Finding, workloads};

use super::{api_server::ApiServer, extensions};
use crate::machine::Machine;

const PENDING_PODS_PATH: &str = "/api/v1/pods?limit=100&fieldSelector=spec.nodeName%3D,status.phase%3DPending";
const DEPLOYMENTS_PATH: &str = "/apis/apps/v1/deployments?limit=200";
const POLICIES_PATH: &str = "/apis/networking.k8s.io/v1/networkpolicies?limit=500";
const QUOTAS_PATH: &str = "/api/v1/resourcequotas?limit=2000";
const POLICY_BINDINGS_PATH: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings?limit=500";
const FAILED_CREATIONS_PATH: &str = "/api/v1/events?limit=500&fieldSelector=reason%3DFailedCreate";
/// Denials whose owners are read.
const OWNERS_MAX: usize = 30;

/// What the scheduler or the controllers have not looked at.
pub(super) async fn unattended(machine: &Machine, server: &ApiServer) -> Result<Vec<Finding>> {
    let (pods, deployments, of_policies) = tokio::try_join!(
        server.get(PENDING_PODS_PATH),
        server.get(DEPLOYMENTS_PATH),
        unresolved_policy(machine, server)
    )?;

    let now = Timestamp::now();
    let findings = [workloads::of_pending_pods(&pods, now), workloads::of_deployments(&deployments, now), of_policies];
    Ok(findings.into_iter().flatten().collect())
}

async fn unresolved_policy(machine: &Machine, server: &ApiServer) -> Result<Option<Finding>> {
    // Another CNI plugin may enforce them.
    if machine.config.args.controllers.iter().any(|flag| flag.contains("-network-policy-controller")) {
        return Ok(None);
    }

    let policies = server.get_metadata(POLICIES_PATH).await?;
    if policies["items"][0].is_null() {
        return Ok(None);
    }
    let resolved = server.get_metadata(&format!("/api/v1/namespaces/{}/configmaps", network_policy::NAMESPACE)).await?;
    Ok(workloads::of_network_policies(&policies, &resolved, Timestamp::now()))
}

/// The quotas, webhooks and admission policies that deny controllers their pods.
pub(super) async fn denied(server: &ApiServer) -> Result<Vec<Finding>> {
    let (quotas, policy_bindings, webhooks) =
        tokio::try_join!(server.get(QUOTAS_PATH), server.get(POLICY_BINDINGS_PATH), extensions::webhooks(server))?;
    let webhooks = webhooks.iter().map(|webhook| webhook.name.as_str()).collect();
    let deniers = workloads::Deniers { quotas: &quotas, policy_bindings: &policy_bindings, webhooks };
    // A list of Events makes the API server cache them all.
    if deniers.is_empty() {
        return Ok(Vec::new());
    }

    let denials = workloads::denials(&server.get(FAILED_CREATIONS_PATH).await?, &deniers, Timestamp::now());
    let owners = try_join_all(denials.iter().take(OWNERS_MAX).map(|denial| server.get(&denial.owner_path))).await?;

    let lasting = denials.iter().zip(owners).filter(|(_, owner)| workloads::lacks_pods(owner));
    Ok(workloads::of_denials(&lasting.map(|(denial, _)| denial.clone()).collect::<Vec<_>>()))
}
