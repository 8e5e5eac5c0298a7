//! A node's part in `xebec upgrade --nodes` (ADR 142).
//!
//! If its own configuration directory allows it, the node names its binary in an annotation of its Node, and watches for a request.
//! The binary comes only from a master, so permission to annotate a Node does not allow choosing it.

use std::{
    fs::{self, Permissions},
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures::{FutureExt as _, TryStreamExt as _, future::LocalBoxFuture};
use k8s_openapi::api::core::v1::Node;
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams, WatchEvent, WatchParams},
};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::{process::Command, time::sleep};
use xebec_installer_core::node_upgrade::{NodeProgram, PROGRAM_ANNOTATION, REQUEST_ANNOTATION, Request};

use crate::{
    commands::join_node::node_client,
    files,
    machine::{ALLOW_UPGRADES_FILE, Machine, program, url},
    maintenance::node_requests,
    wait::within,
};

/// Pause between two looks at the file that allows upgrades, and after a failure.
const POLL: Duration = Duration::from_secs(3);
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns when a new program is installed, into which the node must restart. `balancer` is the agent's, for the API servers.
pub fn wait_for_node_upgrade(machine: &Machine, balancer: SocketAddr) -> LocalBoxFuture<'_, ()> {
    let address = if balancer.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { balancer.ip() };
    let mut upgrades = Upgrades { machine, server: url(address, balancer.port()), program: None };
    async move {
        loop {
            sleep(POLL).await;
            let is_allowed = is_allowed(machine);
            let followed = tokio::select! {
                followed = upgrades.follow(is_allowed) => followed,
                () = permission_changes_from(machine, is_allowed) => Ok(false),
            };
            match followed {
                Ok(true) => return,
                Err(error) if is_allowed => {
                    tracing::warn!(error = format!("{error:#}"), "failed to watch for upgrades; retrying")
                }
                // The agent reports it if the API cannot be reached.
                Ok(false) | Err(_) => {}
            }
        }
    }
    .boxed_local()
}

fn is_allowed(machine: &Machine) -> bool {
    machine.dir.join(ALLOW_UPGRADES_FILE).exists()
}

async fn permission_changes_from(machine: &Machine, was_allowed: bool) {
    while is_allowed(machine) == was_allowed {
        sleep(POLL).await;
    }
}

pub(crate) fn annotation<T: DeserializeOwned>(node: &Node, key: &str) -> Option<T> {
    serde_json::from_str(node.annotations().get(key)?).ok()
}

/// Sets an annotation, or removes it.
pub(crate) async fn annotate(nodes: &Api<Node>, name: &str, key: &str, value: Option<String>) -> Result<()> {
    let patch = Patch::Merge(json!({"metadata": {"annotations": {key: value}}}));
    Ok(nodes.patch(name, &PatchParams::default(), &patch).await.map(drop)?)
}

fn nonce() -> String {
    format!("{:016x}", rand::random::<u64>())
}

struct Upgrades<'a> {
    machine: &'a Machine,
    server: String,
    /// The binary is hashed only if upgrades are allowed.
    program: Option<NodeProgram>,
}

impl Upgrades<'_> {
    /// One watch. Returns whether a new program was installed.
    async fn follow(&mut self, is_allowed: bool) -> Result<bool> {
        let name = &self.machine.installation.name;
        let nodes = Api::<Node>::all(node_client(self.machine, vec![self.server.clone()]).await?);
        if !is_allowed {
            if nodes.get(name).await?.annotations().contains_key(PROGRAM_ANNOTATION) {
                annotate(&nodes, name, PROGRAM_ANNOTATION, None).await?;
            }
            return std::future::pending().await;
        }

        let own = match &mut self.program {
            Some(known) => known,
            unknown => unknown.insert(NodeProgram {
                binary: program::this_binary().await?,
                release: xebec_machine::version::describe().to_owned(),
                nonce: nonce(),
                failure: None,
            }),
        };
        let selector = WatchParams::default().fields(&format!("metadata.name={name}"));
        let mut events = Box::pin(nodes.watch(&selector, "0").await?);
        while let Some(event) = events.try_next().await? {
            let (WatchEvent::Added(node) | WatchEvent::Modified(node)) = event else { continue };

            if let Some(request) = annotation::<Request>(&node, REQUEST_ANNOTATION)
                && request.nonce == own.nonce
            {
                let Err(error) = install(self.machine, &request).await else { return Ok(true) };
                tracing::error!(error = format!("{error:#}"), "failed to upgrade this node");
                own.nonce = nonce();
                own.failure = Some(format!("{error:#}"));
            }
            if annotation::<NodeProgram>(&node, PROGRAM_ANNOTATION).as_ref() != Some(own) {
                annotate(&nodes, name, PROGRAM_ANNOTATION, Some(json!(own).to_string())).await?;
            }
        }
        Ok(false)
    }
}

async fn install(machine: &Machine, request: &Request) -> Result<()> {
    let installed = program::installed_program().canonicalize().context("failed to find the installed program")?;
    if program::sha256(&installed).await? == request.sha256 {
        return check_accepts_config(machine, &installed).await;
    }
    ensure!(
        machine.installation.master.is_none(),
        "its master has another program installed; run `xebec upgrade` first"
    );

    let staged = installed.with_added_extension("new");
    let replacing = async {
        node_requests::download_program(machine, request.master, &staged).await?;
        replace(machine, &installed, &staged, &request.sha256).await
    };
    replacing.await.and(files::remove_file(&staged))
}

async fn replace(machine: &Machine, installed: &Path, staged: &Path, sha256: &str) -> Result<()> {
    let found = program::sha256(staged).await?;
    ensure!(found == sha256, "the master's program has the SHA-256 {found}, not {sha256}");
    fs::set_permissions(staged, Permissions::from_mode(0o755))?;
    check_accepts_config(machine, staged).await?;

    let previous = installed.with_added_extension("previous");
    files::remove_file(&previous)?;
    fs::hard_link(installed, &previous)
        .and_then(|()| fs::rename(staged, installed))
        .with_context(|| format!("failed to replace {}", installed.display()))?;
    tracing::info!(sha256, "new program installed");
    files::sync_parent(installed)
}

async fn check_accepts_config(machine: &Machine, binary: &Path) -> Result<()> {
    let mut check = Command::new(binary);
    check.args(["config", "check", "--config-dir"]).arg(&machine.dir).env("XEBEC_LOG", "off");
    within(CHECK_TIMEOUT, program::run(&mut check)).await.context("the new program would not start").map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[tokio::test]
    async fn only_a_program_with_the_hash_that_accepts_the_configuration_is_installed() {
        let (dir, machine) = testing::machine("");
        let installed = dir.path().join("xebec");
        fs::write(&installed, "old").unwrap();
        let offer = async |source: &str, hashed: &str| {
            // By another process: a file that this one has had open for writing may be busy in a parallel test's child.
            let staged = dir.path().join("xebec.new");
            program::run(Command::new("sh").args(["-c", r#"printf '#!/bin/sh\n%s' "$0" >"$1""#, source]).arg(&staged))
                .await
                .unwrap();
            replace(&machine, &installed, &staged, &crate::machine::keys::hash(&format!("#!/bin/sh\n{hashed}"))).await
        };

        assert!(offer("true", "other").await.unwrap_err().to_string().contains("SHA-256"));
        assert!(offer("false", "false").await.unwrap_err().to_string().contains("would not start"));
        assert_eq!(fs::read_to_string(&installed).unwrap(), "old");

        offer("true", "true").await.unwrap();
        assert!(fs::read_to_string(&installed).unwrap().ends_with("true"));
        assert_eq!(fs::read_to_string(dir.path().join("xebec.previous")).unwrap(), "old");
    }
}
