//! The objects that wait. Each list is one page, so a large cluster is judged by a sample.

use anyhow::Result;
use futures::future::try_join_all;
use jiff::Timestamp;
use serde_json::Value;
use xebec_api::{typed::network_policy, url::Url};
use xebec_installer_core::health::{
    Finding, LINES_MAX, namespaces, pod_starts,
    scheduling::{self, Surroundings, Waiting},
    servers::Servers,
    workloads::{self, Deniers},
};

use super::{api_server::ApiServer, extensions};
use crate::machine::Machine;

const PENDING_PODS_PATH: &str = "/api/v1/pods?limit=100&fieldSelector=spec.nodeName%3D,status.phase%3DPending";
const DEPLOYMENTS_PATH: &str = "/apis/apps/v1/deployments?limit=200";
const POLICIES_PATH: &str = "/apis/networking.k8s.io/v1/networkpolicies?limit=500";
const QUOTAS_PATH: &str = "/api/v1/resourcequotas?limit=2000";
const POLICY_BINDINGS_PATH: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings?limit=500";
const MUTATING_BINDINGS_PATH: &str = "/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicybindings?limit=1";
const FAILED_CREATIONS_PATH: &str = "/api/v1/events?limit=500&fieldSelector=reason%3DFailedCreate";
const SECURED_NAMESPACES_PATH: &str =
    "/api/v1/namespaces?limit=2000&labelSelector=pod-security.kubernetes.io/enforce+in+(baseline,restricted)";
const LIMIT_RANGES_PATH: &str = "/api/v1/limitranges?limit=2000";
const STARTING_PODS_PATH: &str = "/api/v1/pods?limit=100&fieldSelector=spec.nodeName!%3D,status.phase%3DPending";
const FAILED_SANDBOXES_PATH: &str = "/api/v1/events?limit=500&fieldSelector=reason%3DFailedCreatePodSandBox";
const TERMINATING_NAMESPACES_PATH: &str = "/api/v1/namespaces?limit=100&fieldSelector=status.phase%3DTerminating";
/// Denials whose owners are read.
const OWNERS_MAX: usize = 30;
/// Groups of unschedulable pods whose cause is looked for.
const UNSCHEDULABLE_MAX: usize = 5;

/// What the scheduler or the controllers have not looked at, or cannot finish.
pub(super) async fn unattended(machine: &Machine, server: &ApiServer) -> Result<Vec<Finding>> {
    let (pods, deployments, terminating, of_policies) = tokio::try_join!(
        server.get(PENDING_PODS_PATH),
        server.get(DEPLOYMENTS_PATH),
        server.get(TERMINATING_NAMESPACES_PATH),
        unresolved_policy(machine, server)
    )?;

    let now = Timestamp::now();
    let waiting = scheduling::waiting(&pods, now);
    let causes = try_join_all(waiting.iter().take(UNSCHEDULABLE_MAX).map(|pods| unschedulable(server, pods))).await?;
    let of_scheduling = scheduling::distinct(causes.into_iter().flatten().collect());

    let unseen = [workloads::of_pending_pods(&pods, now), workloads::of_deployments(&deployments, now), of_policies];
    Ok(unseen.into_iter().flatten().chain(of_scheduling).chain(namespaces::findings(&terminating, now)).collect())
}

async fn unschedulable(server: &ApiServer, waiting: &Waiting<'_>) -> Result<Option<Finding>> {
    let in_namespace = |plural| Url::collection("v1", waiting.namespace, plural).query("limit", 100);
    let nodes = Url::collection("v1", "", "nodes").query("limit", 100).query("labelSelector", &waiting.node_selector);
    let pods = in_namespace("pods").query("fieldSelector", "status.phase=Running");
    let (nodes, pods) = tokio::try_join!(server.get(&nodes), server.get(&pods))?;

    let of_nodes = waiting.of_nodes(&Surroundings { nodes, pods });
    if of_nodes.is_some() || !waiting.lacks_resources() {
        return Ok(of_nodes);
    }

    let events = server.get(&in_namespace("events").query("fieldSelector", "reason=Preempted")).await?;
    let Some(preemption) = scheduling::last_preemption(&events, Timestamp::now()) else { return Ok(None) };
    let on_node = format!("spec.nodeName={}", preemption.node);
    let pods =
        server.get(&Url::collection("v1", "", "pods").query("limit", 250).query("fieldSelector", on_node)).await?;
    Ok(waiting.of_preemption(&preemption, &pods))
}

/// The nodes that do not start their pods.
pub(super) async fn unstarted(server: &ApiServer) -> Result<Vec<Finding>> {
    let pods = server.get(STARTING_PODS_PATH).await?;

    let pulls = pod_starts::failed_pulls(&pods);
    let paths: Vec<_> = pulls.iter().take(LINES_MAX).map(|pull| Url::object("v1", "", "nodes", pull.node)).collect();
    let nodes = try_join_all(paths.iter().map(|path| server.get(path))).await?;
    let mut findings: Vec<_> = pulls.iter().zip(nodes).filter_map(|(pull, node)| pull.finding(&node)).collect();

    let waiting = pod_starts::waiting(&pods, Timestamp::now());
    // A list of Events makes the API server cache them all.
    if !waiting.is_empty() {
        findings.extend(pod_starts::findings(&waiting, &server.get(FAILED_SANDBOXES_PATH).await?, Timestamp::now()));
    }
    Ok(findings)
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
    let resolved = server.get_metadata(&Url::collection("v1", network_policy::NAMESPACE, "configmaps")).await?;
    Ok(workloads::of_network_policies(&policies, &resolved, Timestamp::now()))
}

/// The quotas, webhooks and policies, which may deny what the control loops write.
pub(super) struct Admission {
    quotas: Value,
    policy_bindings: Value,
    mutating_bindings: Value,
    webhooks: Vec<String>,
    secured_namespaces: Value,
    limit_ranges: Value,
    of_pods: Vec<Finding>,
}

impl Admission {
    pub(super) async fn read(server: &ApiServer) -> Result<Self> {
        let (quotas, policy_bindings, mutating_bindings, webhooks, secured_namespaces, limit_ranges) = tokio::try_join!(
            server.get_metadata(QUOTAS_PATH),
            server.get(POLICY_BINDINGS_PATH),
            server.get_metadata(MUTATING_BINDINGS_PATH),
            extensions::webhooks(server),
            server.get_metadata(SECURED_NAMESPACES_PATH),
            server.get_metadata(LIMIT_RANGES_PATH),
        )?;
        let webhooks = webhooks.into_iter().map(|webhook| webhook.name).collect();
        let mut admission = Self {
            quotas,
            policy_bindings,
            mutating_bindings,
            webhooks,
            secured_namespaces,
            limit_ranges,
            of_pods: Vec::new(),
        };

        // A list of Events makes the API server cache them all.
        if !admission.deniers().is_empty() {
            admission.of_pods = denied_pods(server, &admission.deniers()).await?;
        }
        Ok(admission)
    }

    fn deniers(&self) -> Deniers<'_> {
        let Self { quotas, policy_bindings, mutating_bindings, secured_namespaces, limit_ranges, .. } = self;
        let webhooks = self.webhooks.iter().map(String::as_str).collect();
        Deniers { quotas, policy_bindings, mutating_bindings, webhooks, secured_namespaces, limit_ranges }
    }

    pub(super) fn findings(&self, servers: &Servers) -> Vec<Finding> {
        let writes: Vec<_> = servers.values().flat_map(|server| &server.self_check.denied_writes).collect();
        [self.of_pods.clone(), workloads::of_denied_writes(&writes, &self.deniers())].concat()
    }
}

async fn denied_pods(server: &ApiServer, deniers: &Deniers<'_>) -> Result<Vec<Finding>> {
    let denials = workloads::denials(&server.get(FAILED_CREATIONS_PATH).await?, deniers, Timestamp::now());
    let owners = try_join_all(denials.iter().take(OWNERS_MAX).map(|denial| server.get(&denial.owner_path))).await?;

    let lasting = denials.iter().zip(owners).filter(|(_, owner)| workloads::lacks_pods(owner));
    Ok(workloads::of_denials(&lasting.map(|(denial, _)| denial.clone()).collect::<Vec<_>>()))
}
