//! Work that a master on trial must do before its configuration passes. The list alone sees a failure only after a user has met it,
//! and by then the other masters would have the same configuration.

use std::{net::Ipv4Addr, time::Duration};

use anyhow::{Context as _, Result, anyhow, ensure};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};
use xebec_api::url::Url;
use xebec_installer_core::{
    args,
    health::{Check, Finding, Health},
};

use super::{api_server::ApiServer, examine, signing};
use crate::{
    error_text::one_line,
    machine::{API_PORT, Machine},
    wait::{retry, within},
};

const DEPLOYMENTS_PATH: &str = "/apis/apps/v1/namespaces/kube-system/deployments";
const REPLICA_SETS_PATH: &str = "/apis/apps/v1/namespaces/kube-system/replicasets";
const NODES_PATH: &str = "/api/v1/nodes?limit=20";
const PODS_PATH: &str = "/api/v1/namespaces/kube-system/pods";
const ROOT_CA_PATH: &str = "/api/v1/namespaces/kube-system/configmaps/kube-root-ca.crt";
const SERVICE_PATH: &str = "/api/v1/namespaces/default/services/kubernetes";
const SERVICE_NAME: &str = "kubernetes.default.svc";
const ENDPOINTS_PATH: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
/// On the test's pod, with a random value. No node has it, so nothing runs.
const LABEL: &str = "xebec.io/smoke-test";
const STEP_MAX: Duration = Duration::from_secs(15);
/// Longer than the time between two heartbeats.
const STEADY_MIN: SignedDuration = SignedDuration::from_secs(15);
/// Time in which a node that joins first becomes ready.
const NEW_NODE_MAX: SignedDuration = SignedDuration::from_secs(60);
/// Ready nodes whose kubelets are tried. One response is enough.
const KUBELETS_MAX: usize = 3;

/// The list, with a finding for each step of the test that fails.
pub async fn examine_with_smoke_test(machine: &Machine) -> Health {
    let (mut health, failures) = tokio::join!(examine(machine), Box::pin(failures(machine)));
    health.findings.extend(failures);
    health
}

async fn failures(machine: &Machine) -> Vec<Finding> {
    // The list names an API server that is down.
    let Ok(server) = &ApiServer::at(machine, Ipv4Addr::LOCALHOST.into()).await else { return Vec::new() };
    let denial = smoke_test_denial(machine).await;
    let (deployed, certified, steady, called, listed, trusted) = tokio::join!(
        async { if denial.is_some() { Ok(()) } else { deploy(machine, server).await } },
        Box::pin(signing::get_and_use_certificate(machine, server, STEP_MAX)),
        within(STEP_MAX, async { check_steady(&server.get(NODES_PATH).await?, Timestamp::now()) }),
        within(STEP_MAX, call_kubelet(machine, server)),
        within(STEP_MAX, check_endpoint(machine, server)),
        within(STEP_MAX, verify_as_pod(server)),
    );

    let steps = [
        (Check::ControlLoops, "A new Deployment's pod does not get through the scheduler", deployed),
        (Check::Webhooks, "Admission denies the smoke test", denial.map_or(Ok(()), |denial| Err(anyhow!(denial)))),
        (Check::NodeCertificates, "A node gets no certificate that works", certified),
        (Check::Nodes, "The nodes keep becoming unready", steady),
        (Check::Kubelets, "This master calls no kubelet", called),
        (Check::Masters, "Pods do not reach this master through the Service kubernetes", listed),
        (Check::Tokens, "Pods cannot verify the API server", trusted),
    ];
    let finding = |(check, what, result): (Check, &str, Result<()>)| {
        Some(Finding::warning(check, format!("{what} ({}).", one_line(&result.err()?))).of("smoke test"))
    };
    steps.into_iter().filter_map(finding).collect()
}

/// Why admission would deny one of the test's objects. The scheduler and the controllers are then not tried.
pub async fn smoke_test_denial(machine: &Machine) -> Option<String> {
    let denial = async {
        let server = ApiServer::at(machine, Ipv4Addr::LOCALHOST.into()).await?;
        let deployment = deployment("xebec-smoke-test", "dry-run");
        let mut pod = deployment["spec"]["template"].clone();
        pod["metadata"]["name"] = deployment["metadata"]["name"].clone();

        let denials = tokio::join!(
            server.denial_of(DEPLOYMENTS_PATH, &deployment),
            server.denial_of(REPLICA_SETS_PATH, &deployment),
            server.denial_of(PODS_PATH, &pod),
        );
        Ok(denials.0.or(denials.1).or(denials.2))
    };
    within(STEP_MAX, denial).await.ok()?
}

/// Nodes that flap are ready most of the time, so the list would miss them. One that has just returned fails this only briefly.
fn check_steady(nodes: &Value, now: Timestamp) -> Result<()> {
    let age = |time: &Value| Some(now.duration_since(time.as_str()?.parse().ok()?));
    let has_just_changed = |node: &&Value| {
        let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        let ready = conditions.find(|condition| condition["type"] == "Ready");
        let changed = ready.and_then(|ready| age(&ready["lastTransitionTime"]));
        changed.is_some_and(|age| age.abs() < STEADY_MIN)
            && age(&node["metadata"]["creationTimestamp"]).is_some_and(|age| age > NEW_NODE_MAX)
    };

    let all = nodes["items"].as_array().map_or(&[][..], Vec::as_slice);
    let changed = all.iter().filter(has_just_changed).count();
    ensure!(changed * 2 <= all.len(), "{changed} of {} have just changed", all.len());
    Ok(())
}

async fn deploy(machine: &Machine, server: &ApiServer) -> Result<()> {
    let name = format!("xebec-smoke-test-{}", machine.installation.name);
    let path = format!("{DEPLOYMENTS_PATH}/{name}");
    let run = format!("{:x}", rand::random::<u64>());

    let scheduled = async {
        // An interrupted test has left it.
        server.delete(&path).await?;
        server.post(DEPLOYMENTS_PATH, &deployment(&name, &run)).await?;
        retry(STEP_MAX, async || {
            let pods = Url::from_escaped(PODS_PATH).query("labelSelector", format!("{LABEL}={run}"));
            check_scheduled(&server.get(&pods).await?)
        })
        .await
    };
    let scheduled = within(2 * STEP_MAX, scheduled).await;

    let deleted = within(STEP_MAX, server.delete(&path)).await;
    scheduled.and(deleted)
}

fn deployment(name: &str, run: &str) -> Value {
    let labels = json!({LABEL: run});

    // It meets the strictest Pod Security Standard, and a quota that wants resources stated.
    let security = json!({
        "runAsNonRoot": true, "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
    });
    let resources = json!({"limits": {"cpu": "10m", "memory": "16Mi"}});
    let container =
        json!({"name": "none", "image": "xebec.invalid/none", "securityContext": security, "resources": resources});
    json!({
        "metadata": {"name": name, "labels": labels},
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"nodeSelector": labels, "containers": [container]}},
        },
    })
}

fn check_scheduled(pods: &Value) -> Result<()> {
    let pod = &pods["items"][0];
    ensure!(!pod.is_null(), "the controllers have created none");

    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    ensure!(conditions.any(|condition| condition["type"] == "PodScheduled"), "the scheduler has not tried it");
    Ok(())
}

async fn call_kubelet(machine: &Machine, server: &ApiServer) -> Result<()> {
    let nodes = server.get(NODES_PATH).await?;
    let is_ready = |node: &&Value| {
        let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
    };
    let ready = nodes["items"].as_array().into_iter().flatten().filter(is_ready);

    let call = |name: &str| {
        let path = Url::node_proxy(name, "healthz");
        Box::pin(async move { machine.get(Ipv4Addr::LOCALHOST.into(), &path).await })
    };
    let calls: Vec<_> =
        ready.filter_map(|node| node["metadata"]["name"].as_str()).take(KUBELETS_MAX).map(call).collect();
    if !calls.is_empty() {
        futures::future::select_ok(calls).await?;
    }
    Ok(())
}

async fn check_endpoint(machine: &Machine, server: &ApiServer) -> Result<()> {
    let advertised = args::value(&machine.config.args.apiserver, "advertise-address").map(str::parse).transpose()?;
    let address = advertised.unwrap_or(machine.installation.address);

    let slice = server.get(ENDPOINTS_PATH).await?;
    let mut endpoints = slice["endpoints"].as_array().into_iter().flatten();
    ensure!(
        endpoints.any(|endpoint| endpoint["addresses"][0] == address.to_string()),
        "{address} is no endpoint of it"
    );
    machine.get(address, "/livez/ping").await.with_context(|| format!("at {address}")).map(drop)
}

/// A pod trusts the published bundle, and calls the Service by its address or by its name, for which the server may have another
/// certificate.
async fn verify_as_pod(server: &ApiServer) -> Result<()> {
    let (published, service) = tokio::try_join!(server.get(ROOT_CA_PATH), server.get(SERVICE_PATH))?;
    let bundle = published["data"]["ca.crt"].as_str().context("there is no ConfigMap kube-root-ca.crt")?;
    let address = service["spec"]["clusterIP"].as_str().context("there is no Service kubernetes")?;

    let connector = TlsConnector::from(xebec_pki::client_config_from_pem(bundle, Vec::new())?);
    for name in [address, SERVICE_NAME] {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, API_PORT)).await?;
        let verified = connector.connect(ServerName::try_from(name.to_owned())?, stream).await;
        verified.with_context(|| format!("as {name}, with the CAs in kube-root-ca.crt"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_says_which_loop_has_not_acted() {
        let error = |items: Value| check_scheduled(&json!({"items": items})).err().map(|error| error.to_string());

        assert_eq!(error(json!([])).unwrap(), "the controllers have created none");
        assert_eq!(error(json!([{"status": {}}])).unwrap(), "the scheduler has not tried it");
        assert_eq!(error(json!([{"status": {"conditions": [{"type": "PodScheduled", "status": "False"}]}}])), None);
    }

    #[test]
    fn nodes_flap_if_most_of_the_older_ones_have_just_changed() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let node = |created, changed| {
            let ready = json!({"type": "Ready", "lastTransitionTime": at(changed)});
            json!({"metadata": {"creationTimestamp": at(created)}, "status": {"conditions": [ready]}})
        };
        let is_steady = |nodes: &[Value]| check_steady(&json!({"items": nodes}), at(1000)).is_ok();

        assert!(!is_steady(&[node(0, 995), node(0, 990), node(0, 0)]));
        assert!(is_steady(&[node(0, 995), node(0, 0)]) && is_steady(&[node(980, 995)]) && is_steady(&[]));
    }
}
