//! `xebec upgrade --kubernetes`: rehearses a change of the cluster's Kubernetes version, and makes it.
//!
//! The API server judges the objects, the masters and the nodes, and stores the version. This command adds what no single server
//! knows: that no master is down, who uses deprecated APIs through any of them, and that all have followed.

use std::{collections::BTreeMap, net::IpAddr, path::Path, time::Duration};

use anyhow::{Context as _, Result, anyhow, ensure};
use http::{Method, Request};
use kube::Client;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use xebec_api::Release;
use xebec_api::url::Url;
use xebec_client::{ConnectOptions, Connection};
use xebec_installer_core::plan::Plan;

use super::output::{OutputFlags, PlanFlags};
use crate::{
    backup,
    health::Guard,
    machine::{Machine, survey},
    wait::{retry, within},
};

const PATH: &str = "/xebec.io/v1/kubernetes";
/// Above the API server's own limit of 60 s, so that its error is the one reported.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);

pub(super) struct Cluster {
    /// One for each master that is known; never empty.
    servers: Vec<Client>,
    machine: Option<Machine>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct State {
    version: String,
    deprecated_requests: Vec<DeprecatedRequest>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeprecatedRequest {
    api: String,
    deprecated_in: String,
    user: String,
    user_agent: String,
    last_request: String,
}

/// A master of release 0.3 does not have the path.
#[derive(Debug, thiserror::Error)]
#[error(
    "refused: a master serves only Kubernetes {}; run `xebec upgrade` with the new package first",
    Release::UNRECORDED
)]
struct OldMaster;

/// One response of a rehearsal. Only the first has blockers and changes.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Rehearsal {
    from: String,
    blockers: Vec<String>,
    changes: Vec<String>,
    objects: Vec<String>,
    checked: usize,
    #[serde(rename = "continue")]
    next: Option<String>,
}

impl Rehearsal {
    /// All that the text shows.
    fn document(&self, target: Release, deprecated_requests: &[String]) -> Value {
        json!({
            "from": self.from,
            "to": target.to_string(),
            "changes": self.changes,
            "checkedObjects": self.checked,
            "findings": self.objects,
            "deprecatedRequests": deprecated_requests,
            "blockers": self.blockers,
        })
    }
}

impl Cluster {
    pub async fn of_kubeconfig(kubeconfig: &Path) -> Result<Self> {
        let options = ConnectOptions {
            kubeconfig: Some(kubeconfig.to_owned()),
            component: "upgrade".into(),
            ..Default::default()
        };
        Ok(Self { servers: vec![Connection::open(options).await?.for_command().client()?], machine: None })
    }

    /// A master that is down has no lease, so the API servers cannot tell which package it would come back with.
    pub async fn installed(machine: Machine, force: bool) -> Result<Self> {
        let survey = survey::thorough(&machine).await;
        Plan::<()>::of([]).require(survey.require_all_healthy(), force)?;

        // This master comes first and makes the change, since another may have an old package.
        let mut members = survey.members().to_vec();
        members.sort_by_key(|member| member.address != machine.installation.address);

        let mut servers = Vec::new();
        for member in members {
            match within(REQUEST_TIMEOUT, machine.get(member.address, "/readyz")).await {
                Ok(_) => servers.push(machine.connection_to(member.address).await?.client()?),
                Err(error) if force => {
                    errln!("warning: {} is not ready, and is not checked: {error:#}", member.name)
                }
                Err(error) => return Err(error.context(format!("refused: {} is not ready", member.name))),
            }
        }
        ensure!(!servers.is_empty(), "no master is ready; see `xebec status`");
        Ok(Self { servers, machine: Some(machine) })
    }
}

pub(super) async fn change(
    cluster: &Cluster,
    target: Release,
    plan: PlanFlags,
    output: OutputFlags,
    limit: Duration,
) -> Result<()> {
    let server = &cluster.servers[0];
    let url = Url::from_escaped(PATH).query("version", target).query("force", plan.force);

    let rehearsal = rehearse(server, &url).await?;
    if output.is_json() {
        outln!("{:#}", rehearsal.document(target, &deprecated_requests(cluster, target).await));
        ensure!(rehearsal.blockers.is_empty(), "refused: see the blockers (--force overlooks those of nodes)");
        return require_new_masters(cluster, target).await;
    }
    if rehearsal.from == target.to_string() && rehearsal.blockers.is_empty() {
        // An earlier run may have been interrupted.
        wait_until_followed(cluster, target, limit).await?;
        outln!("the cluster is at Kubernetes {target}");
        return Ok(());
    }

    outln!("Kubernetes {} to {target}", rehearsal.from);
    print_section("Changes", &rehearsal.changes);
    print_section(&format!("Findings in {} stored objects", rehearsal.checked), &rehearsal.objects);
    print_section("Requests to deprecated APIs in the last 35 days", &deprecated_requests(cluster, target).await);
    print_section("Blockers", &rehearsal.blockers);
    ensure!(rehearsal.blockers.is_empty(), "refused: see the blockers above (--force overlooks those of nodes)");

    require_new_masters(cluster, target).await?;

    if plan.dry_run {
        outln!("dry run: nothing was changed");
        return Ok(());
    }

    let way_back = format!("the way back is `xebec upgrade --kubernetes {}`", rehearsal.from);
    let step = async {
        let changed = call::<Rehearsal>(server, Method::PUT, &url).await;
        changed.context("failed to change the version; run the command again")?;
        wait_until_followed(cluster, target, limit).await
    };
    match &cluster.machine {
        Some(machine) => {
            backup::take_unless_test_copy(machine)
                .await
                .context("failed to take a backup, so the version is unchanged")?;
            Guard::new(machine, &way_back).step_of_masters(step).await?;
        }
        None => step.await?,
    }

    outln!("the cluster is at Kubernetes {target}; {way_back}");
    Ok(())
}

/// The lease of a slow master may have expired, and then it is no blocker. An old one does not serve this path.
async fn require_new_masters(cluster: &Cluster, target: Release) -> Result<()> {
    if target.to_string() != Release::UNRECORDED {
        for server in &cluster.servers {
            call::<State>(server, Method::GET, PATH).await?;
        }
    }
    Ok(())
}

async fn wait_until_followed(cluster: &Cluster, target: Release, limit: Duration) -> Result<()> {
    for server in &cluster.servers {
        let followed = retry(limit, async || {
            let version = match call::<State>(server, Method::GET, PATH).await {
                Err(error) if error.is::<OldMaster>() => Release::UNRECORDED.to_owned(),
                state => state?.version,
            };
            ensure!(version == target.to_string(), "it serves {version}");
            Ok(())
        });
        followed.await.context("the version is stored, but a master has not followed; see `xebec status`")?;
    }
    Ok(())
}

/// For `xebec init`: fails unless this master serves `release`.
pub(super) async fn require(machine: &Machine, release: Release) -> Result<()> {
    let version = version_at(machine, machine.installation.address).await?;
    ensure!(
        version == release.to_string(),
        "the cluster is at Kubernetes {version}; change that with `xebec upgrade --kubernetes {release}`"
    );
    Ok(())
}

async fn version_at(machine: &Machine, address: IpAddr) -> Result<String> {
    let server = machine.connection_to(address).await?.client()?;
    Ok(call::<State>(&server, Method::GET, PATH).await?.version)
}

async fn rehearse(server: &Client, url: &str) -> Result<Rehearsal> {
    let url = Url::from_escaped(url).query("dryRun", "All");
    let mut whole: Rehearsal = call(server, Method::PUT, &url).await?;

    // Each response ends at a later key.
    while let Some(start) = whole.next.take() {
        let url = url.clone().query("continue", start);
        let part: Rehearsal = call(server, Method::PUT, &url).await?;
        whole.objects.extend(part.objects);
        whole.checked += part.checked;
        whole.next = part.next;
    }
    Ok(whole)
}

async fn deprecated_requests(cluster: &Cluster, target: Release) -> Vec<String> {
    let mut last_requests: BTreeMap<String, String> = BTreeMap::new();
    for server in &cluster.servers {
        let state = match call::<State>(server, Method::GET, PATH).await {
            Ok(state) => state,
            Err(error) => {
                errln!("warning: one master's requests to deprecated APIs are not shown: {error:#}");
                continue;
            }
        };

        for request in state.deprecated_requests {
            if request.deprecated_in.parse::<Release>().is_ok_and(|release| release <= target) {
                let client = format!("{} by {:?} with {:?}", request.api, request.user, request.user_agent);
                let last = last_requests.entry(client).or_default();
                *last = request.last_request.max(last.clone());
            }
        }
    }
    last_requests.iter().map(|(client, time)| format!("{client}, last at {time}")).collect()
}

fn print_section(title: &str, lines: &[String]) {
    outln!("\n{title}:{}", if lines.is_empty() { " none" } else { "" });
    for line in lines {
        outln!("  {line}");
    }
}

async fn call<T: DeserializeOwned>(server: &Client, method: Method, url: &str) -> Result<T> {
    let request = Request::builder().method(method).uri(url).body(Vec::new())?;
    let response = async {
        server.request(request).await.map_err(|error| match error {
            kube::Error::Api(status) if matches!(status.code, 404 | 405) => anyhow::Error::new(OldMaster),
            kube::Error::Api(status) => anyhow!("{}", status.message),
            error => anyhow::Error::new(error),
        })
    };
    within(REQUEST_TIMEOUT, response).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rehearsals_findings_and_deprecated_requests_reach_its_json() {
        let response = json!({"from": "1.35", "objects": ["Service a/b: externalIPs"], "checked": 7});
        let rehearsal: Rehearsal = serde_json::from_value(response).unwrap();

        let document = rehearsal.document(Release::NEWEST, &["v1 endpoints by alice".to_owned()]);

        assert_eq!(document["findings"], json!(["Service a/b: externalIPs"]));
        assert_eq!(document["deprecatedRequests"], json!(["v1 endpoints by alice"]));
        assert_eq!(document["checkedObjects"], 7);
    }
}
