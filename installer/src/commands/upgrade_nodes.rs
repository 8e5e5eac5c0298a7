//! `xebec upgrade --nodes`: asks the nodes, a few at a time, to [take this master's program](crate::node_upgrades).

use std::{num::NonZeroUsize, time::Duration};

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use futures::future::join_all;
use k8s_openapi::api::core::v1::Node;
use kube::{
    Api, ResourceExt as _,
    api::{ListParams, Patch, PatchParams},
};
use serde_json::{Value, json};
use xebec_api::typed::enums::NodeConditionType;
use xebec_api::url::Url;
use xebec_installer_core::{
    node_upgrade::{
        self, Batch, Binary, NodeProgram, PROGRAM_ANNOTATION, REQUEST_ANNOTATION, Request, UNCORDON,
        UPGRADING_ANNOTATION,
    },
    report::Report,
};

use super::{
    drain,
    output::{PlanFlags, carry_out, one_line},
};
use crate::{
    health::Guard,
    machine::{Machine, program, records::MASTERS_PREFIX, store_client::StoreClient},
    node_upgrades::{annotate, annotation},
    wait::retry,
};

/// Time for which a restarted node must stay up: a kubelet reports its status every 10 s.
const STABLE_MIN: Duration = Duration::from_secs(10);
/// Further time in which the new agent's self-check reports a failure. Only the first batch is watched for so long: a bad release shows
/// there, and a later batch's failure stops the ones after it.
const SELF_CHECK_MAX: Duration = Duration::from_secs(35);
const WAY_BACK: &str = "to go back, install the previous package on the upgraded nodes and restart xebec-node; to go on, run the command again";

/// Flags of `xebec upgrade --nodes`.
#[derive(Args)]
pub struct NodeUpgradeFlags {
    /// Upgrade the nodes that allow it to the program that the masters run, and leave the masters alone
    #[arg(long, conflicts_with = "kubernetes")]
    pub(super) nodes: bool,
    /// With --nodes: nodes that are upgraded at the same time
    #[arg(long, value_name = "COUNT", default_value = "1", requires = "nodes")]
    max_unavailable: NonZeroUsize,
    /// With --nodes: only those with these labels, such as zone=a
    #[arg(long, short = 'l', value_name = "SELECTOR", requires = "nodes")]
    selector: Option<String>,
    /// With --nodes: first evict each node's pods, as their disruption budgets allow. Without it, containers keep running
    #[arg(long, requires = "nodes")]
    drain: bool,
}

struct Upgrading<'a> {
    machine: &'a Machine,
    nodes: Api<Node>,
    wanted: Binary,
    drains: bool,
    force: bool,
    limit: Duration,
}

pub(super) async fn run(
    machine: &Machine,
    flags: &NodeUpgradeFlags,
    plan_flags: PlanFlags,
    limit: Duration,
) -> Result<()> {
    require_masters_upgraded(machine).await?;
    let wanted = program::this_binary().await?;
    let nodes = Api::<Node>::all(machine.client().await?);

    let listed = nodes.list(&ListParams { label_selector: flags.selector.clone(), ..ListParams::default() }).await?;
    let seen: Vec<_> = listed.iter().map(observe).collect();
    ensure!(
        seen.iter().any(|node| node.program.is_some()),
        "none of {} nodes allows upgrades; a node of release 0.4 or later does while it has the file /etc/xebec/allow-upgrades",
        seen.len()
    );
    let release = xebec_machine::version::describe();
    let plan = node_upgrade::plan(&seen, &wanted, release, flags.max_unavailable, plan_flags.force)?;
    let count: usize = plan.steps.iter().map(|batch| batch.0.len()).sum();

    let upgrading = Upgrading { machine, nodes, wanted, drains: flags.drain, force: plan_flags.force, limit };
    let mut guard = Guard::new(machine, WAY_BACK);
    let mut observation = SELF_CHECK_MAX;
    carry_out(plan, plan_flags.dry_run, async |batch| {
        let observed = async {
            upgrading.upgrade_batch(batch).await?;
            tokio::time::sleep(std::mem::take(&mut observation)).await;
            Ok(())
        };
        guard.step(observed).await
    })
    .await?;
    if !plan_flags.dry_run {
        outln!("upgraded {count} of {} nodes to {release}", seen.len());
    }
    Ok(())
}

/// No node may be newer than a master.
async fn require_masters_upgraded(machine: &Machine) -> Result<()> {
    let store = StoreClient::local(machine)?;
    let reports = store.list::<Report>(MASTERS_PREFIX).await?;
    let version = xebec_machine::version::describe();

    let is_upgraded = |report: &Report| {
        report.version == version && report.program.as_ref().is_some_and(|program| !program.is_replaced)
    };
    for member in store.members().await? {
        ensure!(
            reports.get(&member.name).is_some_and(is_upgraded),
            "refused: {} does not run this program; run `xebec upgrade` first",
            member.label()
        );
    }
    Ok(())
}

fn observe(node: &Node) -> node_upgrade::Node {
    node_upgrade::Node {
        name: node.name_any(),
        is_ready: NodeConditionType::Ready.holds(node),
        program: annotation(node, PROGRAM_ANNOTATION),
        is_upgrading: node.annotations().contains_key(UPGRADING_ANNOTATION),
    }
}

impl Upgrading<'_> {
    async fn upgrade_batch(&self, Batch(names): Batch) -> Result<()> {
        let results = join_all(names.iter().map(|name| self.upgrade(name))).await;
        let failed = names.iter().zip(results).filter_map(|(name, result)| Some((name, result.err()?)));
        let failures: String = failed.map(|(name, error)| format!("\n  {name}: {}", one_line(&error))).collect();
        ensure!(failures.is_empty(), "the upgrade has stopped; remove the cause, and run the command again{failures}");
        Ok(())
    }

    async fn upgrade(&self, name: &str) -> Result<()> {
        let node = self.nodes.get(name).await?;
        ensure!(NodeConditionType::Ready.holds(&node), "it is not ready");
        let mut must_uncordon = node.annotations().get(UPGRADING_ANNOTATION).is_some_and(|value| value == UNCORDON);

        if self.program_of(name).await?.binary != self.wanted {
            let client = self.nodes.clone().into_client();
            if self.drains {
                drain::pods_to_evict(&client, name, self.force).await?;
                // A node that the operator has cordoned stays so.
                must_uncordon |= node.spec.and_then(|spec| spec.unschedulable) != Some(true);
            }

            let mark = json!({UPGRADING_ANNOTATION: if must_uncordon { UNCORDON } else { "" }});
            self.patch(name, mark, self.drains.then_some(true)).await?;
            if self.drains {
                drain::run(&client, name, self.force, self.limit).await.context("it stays cordoned")?;
            }
            self.replace_program(name).await?;
        }

        retry(self.limit, async || self.check_healthy(name).await).await.context("it did not become healthy")?;
        self.patch(name, json!({UPGRADING_ANNOTATION: null, REQUEST_ANNOTATION: null}), must_uncordon.then_some(false))
            .await
    }

    async fn patch(&self, name: &str, annotations: Value, unschedulable: Option<bool>) -> Result<()> {
        let mut patch = json!({"metadata": {"annotations": annotations}});
        if let Some(unschedulable) = unschedulable {
            patch["spec"] = json!({"unschedulable": unschedulable});
        }
        Ok(self.nodes.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)?)
    }

    async fn program_of(&self, name: &str) -> Result<NodeProgram> {
        annotation(&self.nodes.get(name).await?, PROGRAM_ANNOTATION).context("it no longer allows upgrades")
    }

    async fn replace_program(&self, name: &str) -> Result<()> {
        let nonce = self.program_of(name).await?.nonce;
        let request = Request { nonce, sha256: self.wanted.sha256.clone(), master: self.machine.installation.address };
        annotate(&self.nodes, name, REQUEST_ANNOTATION, Some(json!(request).to_string())).await?;

        let answered = retry(self.limit, async || {
            let program = self.program_of(name).await?;
            ensure!(program.nonce != request.nonce, "it has not come back with the new program; read its log");
            Ok(program)
        });
        let answered = answered.await;

        // A node that was cut off must not upgrade itself later, unwatched.
        annotate(&self.nodes, name, REQUEST_ANNOTATION, None).await?;
        match answered? {
            NodeProgram { binary, .. } if binary == self.wanted => Ok(()),
            NodeProgram { failure: Some(failure), .. } => Err(anyhow!(failure)),
            NodeProgram { .. } => Err(anyhow!("it has restarted with its old program")),
        }
    }

    /// The Node's status alone may be that of the old agent.
    async fn check_healthy(&self, name: &str) -> Result<()> {
        let before = self.program_of(name).await?;
        tokio::time::sleep(STABLE_MIN).await;
        self.machine.get(self.machine.installation.address, &Url::node_proxy(name, "healthz")).await?;

        let after = observe(&self.nodes.get(name).await?);
        ensure!(after.program == Some(before), "it keeps restarting");
        ensure!(after.is_ready, "it is not ready");
        Ok(())
    }
}
