//! `xebec certs`: certificates' ends, and rotation without an outage (ADR 50).

use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::{Args, Subcommand};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Secret};
use kube::{
    Api, ResourceExt as _,
    api::{ListParams, PostParams},
};
use serde_json::{Value, json};
use xebec_api::typed::enums::{ConditionStatus, NodeConditionType};
use xebec_installer_core::{
    args,
    encryption::{covers_secrets, readable_prefixes},
    health::{Severity, WORSE_MAX},
    own_keys,
    plan::Refusal,
    plans::rotate::{self, Kinds, Observation, Step, Unfinished},
    report::Report,
};
use xebec_pki::{CertificateSummary, KeyKind, Phase};

use super::{
    CheckArgs, Location,
    output::{OutputFlags, PlanFlags, carry_out, columns},
    revoke, status,
};
use crate::{
    health::{self, Guard},
    machine::{
        Machine, encryption,
        keys::{Keys, Rotation, SharedKeys, active_ca},
        read_document,
        records::{KEYRING_KEY, MASTERS_PREFIX, SERVICE_ACCOUNT_ROTATION_KEY},
        store_client::StoreClient,
    },
    wait::retry,
};

/// Time for all masters to restart once, or for all nodes to renew their certificates.
const STEP_MAX: Duration = Duration::from_secs(600);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// After so long, a rotation names the node that it waits for.
const SILENT_WAIT_MAX: Duration = Duration::from_secs(30);
/// Time in which a failed request is retried: a master has just restarted, or a webhook.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Secrets that may fail before one pass over them ends.
const FAILED_REWRITES_MAX: usize = 3;
/// Kubelets replace every token within it.
const TOKENS_IN_USE_MAX: Duration = Duration::from_hours(24);
const WAY_BACK: &str = "the old keys are accepted until a rotation's last step, so remove the cause and run `xebec certs rotate`; \
                        after that step, only a backup has them";
const COLUMNS: [(&str, &str); 4] =
    [("FILE", "file"), ("ENDS", "ends"), ("DAYS LEFT", "daysLeft"), ("ISSUER", "issuer")];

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
    Check(OutputFlags),
    /// Make the API servers reject a client certificate, or all that a user has so far
    Revoke(revoke::Revoke),
    /// List what was revoked
    Revoked(OutputFlags),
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
        #[command(flatten)]
        plan: PlanFlags,
    },
}

pub(super) async fn run(flags: Certs, check_args: CheckArgs) -> Result<()> {
    let machine = Machine::load_master(&flags.location.config_dir)?;
    match flags.action {
        Action::Check(output) => {
            output.print_items(COLUMNS, &items(&machine)?);
            Ok(())
        }
        Action::Revoke(flags) => flags.run(&machine).await,
        Action::Revoked(output) => revoke::list(&machine, output).await,
        Action::Rotate { ca, service_account_key, encryption_key, plan } => {
            rotate(
                &machine,
                Kinds { ca, service_account: service_account_key, encryption: encryption_key },
                plan,
                check_args,
            )
            .await
        }
    }
}

pub(super) fn list(machine: &Machine) -> Result<String> {
    Ok(columns(COLUMNS, &items(machine)?))
}

fn items(machine: &Machine) -> Result<Vec<Value>> {
    let now = Timestamp::now().as_second();
    let row = |(file, found): (String, CertificateSummary)| {
        let end = Timestamp::from_second(found.not_after_unix_seconds)?.strftime("%Y-%m-%d").to_string();
        let days_left = (found.not_after_unix_seconds - now) / 86_400;
        Ok(json!({"file": file, "ends": end, "daysLeft": days_left, "issuer": found.issuer}))
    };
    machine.certificates()?.summaries()?.into_iter().map(row).collect()
}

async fn rotate(machine: &Machine, wanted: Kinds, flags: PlanFlags, check_args: CheckArgs) -> Result<()> {
    let (survey, reports) = status::before_restarts(machine, check_args).await?;
    let mut rotating = Rotating::begin(machine, wanted).await?;

    let authorities = machine.certificates()?.summaries()?.into_iter().filter(|(file, _)| file.ends_with("ca.crt"));
    let authorities: Vec<_> = authorities.map(|(_, ca)| ca).collect();
    let external = authorities.iter().filter(|ca| rotate::is_external_ca(&ca.subject, &ca.issuer));
    let own_encryption = encryption::own_config(machine).map(read_document).transpose()?;
    let seen = Observation {
        survey,
        reports,
        unfinished: rotating.keys.shared.rotation.as_ref().map(unfinished),
        external_cas: external.map(|ca| ca.subject.clone()).collect(),
        has_own_encryption: own_encryption.as_ref().is_some_and(covers_secrets),
    };

    let mut plan = rotate::plan(&seen, wanted, flags.force)?;
    let is_resumed = seen.unfinished.is_some();
    if wanted.ca && !is_resumed {
        plan.require(own_keys::require_none_of_cas(&files_of(machine, &authorities)?), flags.force)?;
    }
    if wanted.service_account && !is_resumed {
        let apiserver = &machine.config.args.apiserver;
        plan.require(own_keys::require_installers_token_key(apiserver, &machine.cert_dir()), flags.force)?;

        if may_use_the_key_before_last(machine).await? {
            let reason = "the ServiceAccount key was rotated less than a day ago, and tokens of the key before it would be rejected at once";
            let refusal = Refusal::new(reason, "wait until the pods and other clients have new tokens");
            plan.require(Err(refusal), flags.force)?;
        }
    }

    let mut guard = Guard::new(machine, WAY_BACK);
    if flags.force && rotating.kinds.contains(&KeyKind::ServiceAccount) {
        guard.force(xebec_installer_core::health::Check::Tokens);
    }
    carry_out(plan, flags.dry_run, async |step| match step {
        Step::AwaitMasters | Step::AwaitNodes => rotating.perform(step).await,
        // An earlier run may have stopped for harm that it did itself, which no comparison of this run would show.
        Step::Retire if is_resumed && !flags.force => {
            let healthy = retry(WORSE_MAX, async || check_health(machine).await).await;
            healthy.context("the old keys are kept; repair this and run `xebec certs rotate` again, or add --force")?;
            guard.step_of_masters(rotating.perform(step)).await
        }
        step => guard.step_of_masters(rotating.perform(step)).await,
    })
    .await?;
    if !flags.dry_run {
        outln!("rotated; copy {} again, and take a backup", machine.kubeconfig().display());
    }
    Ok(())
}

/// The files that the masters' flags name, beside the installer's, with a certificate that one of `authorities` has issued. A
/// self-signed CA is its own issuer.
fn files_of(machine: &Machine, authorities: &[CertificateSummary]) -> Result<Vec<String>> {
    let own = machine.certificates()?.summaries()?;
    let is_installers = |path: &PathBuf| own.iter().any(|(file, _)| machine.cert_dir().join(file) == *path);
    let is_issued = |path: &PathBuf| {
        // Most such files hold no certificate.
        let certificates = xebec_pki::read_certificates(path).unwrap_or_default();
        let mut summaries = certificates.iter().filter_map(|der| CertificateSummary::from_der(der).ok());
        summaries.any(|found| authorities.iter().any(|ca| ca.subject == found.issuer))
    };

    let flags = &machine.config.args;
    let components = [&flags.store, &flags.apiserver, &flags.scheduler, &flags.controllers, &flags.cloud_controller];
    let named: BTreeSet<_> = components.into_iter().flatten().flat_map(|entry| args::files(entry)).collect();
    let stale = named.iter().filter(|path| !is_installers(path) && is_issued(path));
    Ok(stale.map(|path| path.display().to_string()).collect())
}

/// Whether there may be pods with tokens that the next rotation of the ServiceAccount key makes invalid.
async fn may_use_the_key_before_last(machine: &Machine) -> Result<bool> {
    let store = StoreClient::local(machine)?;
    Ok(store.get(SERVICE_ACCOUNT_ROTATION_KEY).await?.is_some()
        && store.has_prefix(&machine.registry_key("minions/")).await?)
}

fn unfinished(rotation: &Rotation) -> Unfinished {
    let has = |kind| rotation.kinds.contains(&kind);
    let kinds = Kinds {
        ca: has(KeyKind::Ca),
        service_account: has(KeyKind::ServiceAccount),
        encryption: has(KeyKind::Encryption),
    };
    Unfinished { kinds, has_switched: rotation.phase != Phase::Trust }
}

/// Restarts all masters, one at a time, with the same keys and new certificates.
pub(super) async fn restart_masters(machine: &Machine, limit: Duration) -> Result<()> {
    let mut rotating = Rotating::begin(machine, Kinds::default()).await?;
    rotating.wait_for_masters(limit).await?;
    rotating.publish(None).await?;
    rotating.wait_for_masters(limit).await
}

/// One run of a rotation.
struct Rotating<'a> {
    machine: &'a Machine,
    /// As the store has them.
    keys: Keys,
    kinds: Vec<KeyKind>,
}

impl<'a> Rotating<'a> {
    async fn begin(machine: &'a Machine, wanted: Kinds) -> Result<Self> {
        let mut keys = Keys::load(machine)?;
        keys.shared = fetch(machine, &keys).await?.0;

        let chosen = [
            (wanted.ca, KeyKind::Ca),
            (wanted.service_account, KeyKind::ServiceAccount),
            (wanted.encryption, KeyKind::Encryption),
        ];
        let kinds = match &keys.shared.rotation {
            Some(rotation) => rotation.kinds.clone(),
            None => chosen.into_iter().filter_map(|(is_chosen, kind)| is_chosen.then_some(kind)).collect(),
        };
        Ok(Self { machine, keys, kinds })
    }

    async fn perform(&mut self, step: Step) -> Result<()> {
        match step {
            Step::AwaitMasters => {}
            Step::RenewCertificates => self.publish(None).await?,
            Step::Trust => self.publish(Some(Phase::Trust)).await?,
            Step::Switch => {
                if self.kinds.contains(&KeyKind::ServiceAccount) {
                    StoreClient::local(self.machine)?
                        .put_for(SERVICE_ACCOUNT_ROTATION_KEY, Vec::new(), TOKENS_IN_USE_MAX)
                        .await?;
                }
                self.publish(Some(Phase::Switch)).await?;
            }
            Step::RewriteSecrets => retry(RETRY_MAX, async || self.rewrite_secrets().await)
                .await
                .context("the old key is kept; remove the cause, and run `xebec certs rotate` again")?,
            Step::AwaitNodes => {
                if let Err(error) = retry(SILENT_WAIT_MAX, async || check_nodes(self.machine).await).await {
                    errln!("still waiting: {error:#}. If a node's certificate has ended, run `xebec join` there again");
                    let renewed = retry(STEP_MAX, async || check_nodes(self.machine).await).await;
                    renewed.context("repair or delete that Node, and run `xebec certs rotate` again")?;
                }
            }
            Step::Retire => self.publish(Some(Phase::Retire)).await?,
        }
        self.wait_for_masters(STEP_MAX).await.context("see `xebec status`, and run `xebec certs rotate` again")
    }

    /// Publishes the next generation. Each one also replaces the masters' certificates.
    async fn publish(&mut self, phase: Option<Phase>) -> Result<()> {
        let mut next = self.keys.shared.clone();
        next.generation += 1;
        if let Some(phase) = phase {
            for kind in &self.kinds {
                next.keyring.advance(*kind, phase, next.generation)?;
            }
            next.rotation = (phase != Phase::Retire).then(|| Rotation { kinds: self.kinds.clone(), phase });
        }

        let (stored, revision) = fetch(self.machine, &self.keys).await?;
        let is_only = stored.generation == self.keys.shared.generation
            && StoreClient::local(self.machine)?
                .compare_and_put(KEYRING_KEY, revision, self.keys.seal(&next)?, 0)
                .await?;
        ensure!(is_only, "another `xebec certs rotate` is running");
        self.keys.shared = next;
        Ok(())
    }

    /// A master that will not restart ends the wait at once.
    async fn wait_for_masters(&self, limit: Duration) -> Result<()> {
        let restarted = retry(limit, async || {
            let store = StoreClient::local(self.machine)?;
            let reports = store.list::<Report>(MASTERS_PREFIX).await?;
            for name in store.members().await?.iter().map(|member| member.label()) {
                match reports.get(&name) {
                    Some(report) if report.generation >= self.keys.shared.generation => {}
                    Some(Report { config_error: Some(error), .. }) => {
                        return Ok(Err(anyhow!("{name} would not start again: {error}")));
                    }
                    _ => bail!("{name} has not restarted with the new keys"),
                }
            }
            Ok(Ok(()))
        });
        restarted.await.flatten()
    }

    /// Succeeds only if the store has no Secret under the old key. No response of the API proves that: a webhook may reject an
    /// update with any code.
    async fn rewrite_secrets(&self) -> Result<()> {
        let prefixes = readable_prefixes(&self.keys.shared.keyring.encryption_config());
        let is_stale = |prefix: &String| prefixes[1..].contains(prefix);
        let mut stale = encryption::stored_secrets(self.machine, is_stale).await?;
        // Unencrypted ones last: they stay readable either way.
        stale.sort_by_key(|secret| secret.prefix.is_empty());

        let client = self.machine.client().await?;
        let mut failures = Vec::new();
        for secret in stale {
            if failures.len() == FAILED_REWRITES_MAX {
                break;
            }
            if let Err(error) = rewrite(&client, &secret.name).await {
                failures.push(format!("\n  Secret {}: {error}", secret.name));
            }
        }

        let left = encryption::stored_secrets(self.machine, is_stale).await?;
        if let Some(secret) = left.iter().find(|secret| !secret.prefix.is_empty()) {
            bail!("Secret {} is still stored under the old key{}", secret.name, failures.concat());
        }
        if !left.is_empty() {
            errln!("warning: {} Secrets stay unencrypted{}", left.len(), failures.concat());
        }
        Ok(())
    }
}

async fn fetch(machine: &Machine, keys: &Keys) -> Result<(SharedKeys, i64)> {
    retry(RETRY_MAX, async || keys.fetch(&StoreClient::local(machine)?).await?.context("the store has no keys")).await
}

/// An update without changes rewrites a Secret that is stored under an old key.
async fn rewrite(client: &kube::Client, path: &str) -> Result<()> {
    let (namespace, name) = path.split_once('/').context("its key has no namespace")?;
    let api = Api::<Secret>::namespaced(client.clone(), namespace);
    let Some(secret) = api.get_opt(name).await? else { return Ok(()) };

    match api.replace(name, &PostParams::default(), &secret).await {
        Err(kube::Error::Api(status)) => bail!("{}", status.message),
        replaced => Ok(replaced.map(drop)?),
    }
}

async fn check_health(machine: &Machine) -> Result<()> {
    let health = health::examine(machine).await;
    let failures = health.messages(Severity::Failure);
    ensure!(failures.is_empty(), "{}", failures.join(" "));
    Ok(())
}

/// Succeeds if every Node reports, and its kubelet serves a certificate of the new CA. A node renews its client certificate first.
async fn check_nodes(machine: &Machine) -> Result<()> {
    let ca = active_ca(machine)?;
    for node in Api::<Node>::all(machine.client().await?).list(&ListParams::default()).await? {
        let name = node.name_any();
        let status = node.status.unwrap_or_default();
        let ready = status.conditions.iter().flatten().find(|condition| NodeConditionType::Ready.is(&condition.type_));
        ensure!(ready.is_none_or(|ready| !ConditionStatus::Unknown.is(&ready.status)), "Node {name} does not report");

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
