//! `xebec upgrade --kubernetes`: rehearses a change of the cluster's Kubernetes version, and makes it.
//!
//! The API server judges the objects, the masters and the nodes, and stores the version. This command adds what no single server
//! knows: that no master is down, who uses deprecated APIs through any of them, and that all have followed.

use std::{collections::BTreeMap, path::Path, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use http::{Method, Request};
use kube::Client;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, de::DeserializeOwned};
use xebec_api::internal::Release;
use xebec_client::{ConnectOptions, Connection};

use super::output::PlanFlags;
use crate::{
    backup,
    machine::{Machine, survey},
    wait::retry,
};

const PATH: &str = "/xebec.io/v1/kubernetes";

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
        if !force {
            survey.require_all_healthy()?;
        }

        let mut servers = Vec::new();
        for member in survey.members() {
            match machine.get(member.address, "/readyz").await {
                Ok(_) => servers.push(machine.connection_to(member.address).await?.client()?),
                Err(error) if force => {
                    eprintln!("warning: {} is not ready, and is not checked: {error:#}", member.name)
                }
                Err(error) => return Err(error.context(format!("refused: {} is not ready", member.name))),
            }
        }
        ensure!(!servers.is_empty(), "no master is ready; see `xebec status`");
        Ok(Self { servers, machine: Some(machine) })
    }
}

pub(super) async fn change(cluster: &Cluster, target: Release, plan: PlanFlags, limit: Duration) -> Result<()> {
    let server = &cluster.servers[0];
    let url = format!("{PATH}?version={target}&force={}", plan.force);

    let rehearsal = rehearse(server, &url).await?;
    if rehearsal.from == target.to_string() && rehearsal.blockers.is_empty() {
        println!("the cluster is at Kubernetes {target}");
        return Ok(());
    }

    println!("Kubernetes {} to {target}", rehearsal.from);
    print_section("Changes", &rehearsal.changes);
    print_section(&format!("Findings in {} stored objects", rehearsal.checked), &rehearsal.objects);
    print_section("Requests to deprecated APIs since the masters started", &deprecated_requests(cluster, target).await);
    print_section("Blockers", &rehearsal.blockers);
    ensure!(rehearsal.blockers.is_empty(), "refused: see the blockers above (--force overlooks those of nodes)");

    // The lease of a slow master may have expired, and then it is no blocker. An old one does not serve this path.
    for server in &cluster.servers {
        call::<State>(server, Method::GET, PATH).await?;
    }

    if plan.dry_run {
        println!("dry run: nothing was changed");
        return Ok(());
    }

    if let Some(machine) = &cluster.machine {
        backup::take_now(machine).await.context("failed to take a backup, so the version is unchanged")?;
    }
    call::<Rehearsal>(server, Method::PUT, &url).await?;

    for server in &cluster.servers {
        let followed = retry(limit, async || {
            let state: State = call(server, Method::GET, PATH).await?;
            ensure!(state.version == target.to_string(), "it serves {}", state.version);
            Ok(())
        });
        followed.await.context("the version is stored, but a master has not followed; see `xebec status`")?;
    }
    println!("the cluster is at Kubernetes {target}; the way back is `xebec upgrade --kubernetes {}`", rehearsal.from);
    Ok(())
}

async fn rehearse(server: &Client, url: &str) -> Result<Rehearsal> {
    let url = format!("{url}&dryRun=All");
    let mut whole: Rehearsal = call(server, Method::PUT, &url).await?;

    // Each response ends at a later key.
    while let Some(start) = whole.next.take() {
        let url = format!("{url}&continue={}", utf8_percent_encode(&start, NON_ALPHANUMERIC));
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
        // A master that is too old for this path is a blocker.
        let Ok(state) = call::<State>(server, Method::GET, PATH).await else { continue };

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
    println!("\n{title}:{}", if lines.is_empty() { " none" } else { "" });
    for line in lines {
        println!("  {line}");
    }
}

async fn call<T: DeserializeOwned>(server: &Client, method: Method, url: &str) -> Result<T> {
    match server.request(Request::builder().method(method).uri(url).body(Vec::new())?).await {
        Ok(response) => Ok(response),
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 405) => {
            bail!(
                "refused: a master serves only Kubernetes {}; run `xebec upgrade` with the new package first",
                Release::OLDEST
            )
        }
        Err(kube::Error::Api(status)) => bail!("{}", status.message),
        Err(error) => Err(error.into()),
    }
}
