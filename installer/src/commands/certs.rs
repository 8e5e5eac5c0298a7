//! `xebec certs`: certificates' ends, and rotation without an outage (ADR 50).

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Secret};
use kube::{
    Api, ResourceExt as _,
    api::{ListParams, PostParams},
};
use xebec_pki::{CertificateSummary, KeyKind, Phase};

use super::{Location, member, print_table, retry};
use crate::machine::{
    Machine,
    keys::{Keys, Rotation, SharedKeys, active_ca},
    records::{KEYRING_KEY, MASTERS_PREFIX, MasterStatus},
    store_client::StoreClient,
};

/// Time for all masters to restart once, or for all nodes to renew their certificates.
const STEP_MAX: Duration = Duration::from_secs(600);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const SECRETS_PER_PAGE: u32 = 100;

/// Flags of `xebec certs`.
#[derive(Args)]
pub struct Certs {
    #[command(flatten)]
    location: Location,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List this master's certificates and their ends
    Check,
    /// Replace all masters' certificates, restarting one master at a time; or finish an interrupted rotation
    Rotate {
        /// Also replace the CAs. Copies of admin.kubeconfig, and other client certificates of the old CA, stop working
        #[arg(long)]
        ca: bool,
        /// Also replace the key that signs ServiceAccount tokens; the old one verifies until the next such rotation
        #[arg(long)]
        service_account_key: bool,
        /// Also replace the key that encrypts Secrets, and rewrite them all
        #[arg(long)]
        encryption_key: bool,
    },
}

pub(super) async fn run(flags: Certs) -> Result<()> {
    let machine = Machine::load_master(&flags.location.config_dir)?;
    let Action::Rotate { ca, service_account_key, encryption_key } = flags.action else { return check(&machine) };
    let chosen =
        [(ca, KeyKind::Ca), (service_account_key, KeyKind::ServiceAccount), (encryption_key, KeyKind::Encryption)];
    rotate(&machine, chosen.into_iter().filter_map(|(is_chosen, kind)| is_chosen.then_some(kind)).collect()).await
}

fn check(machine: &Machine) -> Result<()> {
    let now = Timestamp::now().as_second();
    let row = |(file, found): (String, CertificateSummary)| {
        let end = Timestamp::from_second(found.not_after_unix_seconds)?.strftime("%Y-%m-%d").to_string();
        Ok([file, end, ((found.not_after_unix_seconds - now) / 86_400).to_string(), found.issuer])
    };
    let rows: Vec<_> = machine.certificates()?.summaries()?.into_iter().map(row).collect::<Result<_>>()?;
    print_table(["FILE", "ENDS", "DAYS LEFT", "ISSUER"], rows);
    Ok(())
}

async fn rotate(machine: &Machine, kinds: Vec<KeyKind>) -> Result<()> {
    let (keys, store) = (Keys::load(machine)?, StoreClient::local(machine)?);
    if let Some(state) = store.member_states().await?.iter().find(|state| !state.is_healthy()) {
        anyhow::bail!("master {} is not healthy; start or remove it first", member::name(&state.member));
    }
    let mut shared = keys.unseal(&store.get(KEYRING_KEY).await?.context("the store has no keys")?.value)?;
    if let Some(rotation) = &shared.rotation {
        ensure!(
            kinds.is_empty() || kinds == rotation.kinds,
            "another rotation is not finished; run `xebec certs rotate` without flags first"
        );
    } else {
        // An earlier command may have been interrupted in its last step.
        wait_for_masters(machine, shared.generation).await?;
        shared = publish(machine, &keys, &shared, next(&shared, &kinds)?).await?;
    }
    loop {
        let step = shared.rotation.as_ref().map_or("new certificates", |rotation| describe(rotation.phase));
        eprintln!("{step}: restarting the masters one at a time");
        wait_for_masters(machine, shared.generation).await?;
        let Some(Rotation { kinds, phase }) = shared.rotation.clone() else { break };
        if phase == Phase::Switch && kinds.contains(&KeyKind::Encryption) {
            eprintln!("rewriting all Secrets");
            retry(STEP_MAX, async || rewrite_secrets(machine).await).await?;
        }
        if phase == Phase::Switch && kinds.contains(&KeyKind::Ca) {
            eprintln!("waiting for the nodes to renew their certificates");
            retry(STEP_MAX, async || check_nodes(machine).await)
                .await
                .context("start or delete that Node, and run `xebec certs rotate` again")?;
        }
        shared = publish(machine, &keys, &shared, next(&shared, &kinds)?).await?;
    }
    println!("rotated; copy {} again, and take a backup", machine.kubeconfig().display());
    Ok(())
}

fn describe(phase: Phase) -> &'static str {
    if phase == Phase::Trust { "trusting the new keys" } else { "switching to the new keys" }
}

/// The keys after the next step. Every generation also replaces the masters' certificates.
fn next(shared: &SharedKeys, kinds: &[KeyKind]) -> Result<SharedKeys> {
    let phase = match shared.rotation.as_ref().map(|rotation| rotation.phase) {
        None => Phase::Trust,
        Some(Phase::Trust) => Phase::Switch,
        Some(Phase::Switch | Phase::Retire) => Phase::Retire,
    };
    let (generation, mut keyring) = (shared.generation + 1, shared.keyring.clone());
    kinds.iter().try_for_each(|kind| keyring.advance(*kind, phase, generation))?;
    let rotation = (phase != Phase::Retire && !kinds.is_empty()).then(|| Rotation { kinds: kinds.to_vec(), phase });
    Ok(SharedKeys { generation, rotation, keyring })
}

async fn publish(machine: &Machine, keys: &Keys, old: &SharedKeys, new: SharedKeys) -> Result<SharedKeys> {
    let store = StoreClient::local(machine)?;
    let found = store.get(KEYRING_KEY).await?.context("the store has no keys")?;
    let is_only = keys.unseal(&found.value)?.generation == old.generation
        && store.compare_and_put(KEYRING_KEY, found.mod_revision, keys.seal(&new)?, 0).await?;
    ensure!(is_only, "another `xebec certs rotate` is running");
    Ok(new)
}

async fn wait_for_masters(machine: &Machine, generation: u64) -> Result<()> {
    let restarted = retry(STEP_MAX, async || {
        let store = StoreClient::local(machine)?;
        let reports = store.list::<MasterStatus>(MASTERS_PREFIX).await?;
        for name in store.members().await?.iter().map(member::name) {
            ensure!(
                reports.get(&name).is_some_and(|report| report.generation >= generation),
                "{name} has not taken the new keys"
            );
        }
        Ok(())
    });
    restarted.await.context("see `xebec status`, and run `xebec certs rotate` again")
}

/// An update without changes rewrites a Secret that is stored under an old key.
async fn rewrite_secrets(machine: &Machine) -> Result<()> {
    let (client, mut page) = (machine.client().await?, ListParams::default().limit(SECRETS_PER_PAGE));
    loop {
        let list = Api::<Secret>::all(client.clone()).list(&page).await?;
        for secret in &list.items {
            let api = Api::<Secret>::namespaced(client.clone(), &secret.namespace().unwrap_or_default());
            match api.replace(&secret.name_any(), &PostParams::default(), secret).await {
                // Deleted meanwhile, or written meanwhile and so under the new key.
                Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => {}
                other => drop(other?),
            }
        }
        page.continue_token = list.metadata.continue_.filter(|token| !token.is_empty());
        if page.continue_token.is_none() {
            return Ok(());
        }
    }
}

/// Succeeds if every kubelet serves a certificate of the new CA. A node renews its client certificate first.
async fn check_nodes(machine: &Machine) -> Result<()> {
    let ca = active_ca(machine)?;
    for node in Api::<Node>::all(machine.client().await?).list(&ListParams::default()).await? {
        let (name, status) = (node.name_any(), node.status.unwrap_or_default());
        let address = status.addresses.iter().flatten().find(|address| address.type_ == "InternalIP");
        let port =
            status.daemon_endpoints.and_then(|endpoints| endpoints.kubelet_endpoint).map(|endpoint| endpoint.port);
        let (address, port) = address.zip(port).with_context(|| format!("Node {name} has no address"))?;
        let served = xebec_pki::served_certificate(
            SocketAddr::new(address.address.parse()?, port.try_into()?),
            xebec_pki::unverified_client_config(),
        );
        let served = tokio::time::timeout(HANDSHAKE_TIMEOUT, served).await.ok().and_then(Result::ok);
        let served = served.with_context(|| format!("Node {name} does not respond"))?;
        ensure!(
            CertificateSummary::from_der(&served)?.issuer == ca.subject,
            "Node {name} has not renewed its certificates"
        );
    }
    Ok(())
}
