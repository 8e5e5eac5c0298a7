//! `xebec certs revoke`: the list of client certificates that the API servers reject (ADR 143).

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use clap::{Args, builder::NonEmptyStringValueParser};
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};
use xebec_installer_core::{advice::CLOCK_SKEW_MAX, config_rollout::require_settled};
use xebec_pki::{CertificateSummary, Identity, REVOKED_CLIENTS_KEY, RevokedClients, RevokedKey, RevokedUser};

use super::output::OutputFlags;
use crate::{
    endpoint::Endpoint,
    machine::{Machine, shared_config, store_client::StoreClient},
    wait::within,
};

/// Every API server reads the list every few seconds.
const ENTRIES_MAX: usize = 1_000;
const WRITE_ATTEMPTS_MAX: usize = 5;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The users of the masters' own certificates.
const MASTER_USERS: [&str; 4] =
    ["kubernetes-admin", "system:kube-scheduler", "system:kube-controller-manager", "kube-apiserver-kubelet-client"];

/// Flags of `xebec certs revoke`.
#[derive(Args)]
pub struct Revoke {
    /// A certificate in PEM, or a kubeconfig with one. Every certificate of the same key is revoked
    #[arg(required_unless_present = "user", conflicts_with = "user")]
    file: Option<PathBuf>,
    /// Revoke all certificates that were issued to this user until now
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// Take the revocation off the list again
    #[arg(long)]
    undo: bool,
}

impl Revoke {
    pub(super) async fn run(self, machine: &Machine) -> Result<()> {
        let subject = match &self.file {
            Some(path) => self.revoke_key(machine, path).await?,
            None => self.revoke_user(machine, self.user.as_deref().context("name a file or a user")?).await?,
        };
        println!("the API servers {} {subject} within seconds", if self.undo { "accept" } else { "reject" });

        if require_settled(&shared_config::masters(&StoreClient::local(machine)?).await?).is_err() {
            eprintln!("warning: a master of release 0.3 or older ignores the list; see `xebec status`");
        }
        Ok(())
    }

    async fn revoke_key(&self, machine: &Machine, path: &Path) -> Result<String> {
        let certificate = read_certificate(path).with_context(|| format!("failed to read {}", path.display()))?;
        let user = Identity::from_der(&certificate)?.common_name;
        let summary = CertificateSummary::from_der(&certificate)?;
        ensure!(
            summary.subject != summary.issuer,
            "{} is a CA; replace one with `xebec certs rotate --ca`",
            path.display()
        );
        if MASTER_USERS.contains(&user.as_str()) && !self.undo {
            require_replaced(machine, &summary).await?;
        }

        let entry = RevokedKey { user: user.clone(), revoked_unix_seconds: Timestamp::now().as_second() };
        let change = |list: &mut RevokedClients| {
            if self.undo {
                list.keys.remove(&summary.key_hash).context("this certificate is not on the list")?;
            } else {
                list.keys.insert(summary.key_hash.clone(), entry.clone());
            }
            Ok(())
        };
        update(machine, change).await?;
        Ok(format!("this certificate of {user}"))
    }

    async fn revoke_user(&self, machine: &Machine, user: &str) -> Result<String> {
        ensure!(
            !MASTER_USERS.contains(&user),
            "refused: the masters themselves act as {user}; revoke a single certificate"
        );

        let entry = RevokedUser { revoked_unix_seconds: Timestamp::now().as_second(), later_keys: BTreeSet::new() };
        let change = |list: &mut RevokedClients| {
            if self.undo {
                list.users.remove(user).with_context(|| format!("{user} is not on the list"))?;
            } else {
                list.users.insert(user.to_owned(), entry.clone());
            }
            Ok(())
        };
        update(machine, change).await?;
        Ok(format!("the certificates that {user} has so far"))
    }
}

/// Proves that no master uses a certificate any more. A master issues all of its own at once, so the one that it serves tells.
async fn require_replaced(machine: &Machine, old: &CertificateSummary) -> Result<()> {
    let ca_pem = fs::read_to_string(machine.cert_dir().join("ca.crt"))?;
    for member in StoreClient::local(machine)?.members().await? {
        let name = member.label();
        let stream = within(HANDSHAKE_TIMEOUT, Endpoint::from(member.address).connect(&ca_pem)).await;
        let stream =
            stream.with_context(|| format!("refused: failed to ask {name} whether it uses this certificate"))?;

        let served = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).context("it has no certificate")?;
        let seconds_newer = CertificateSummary::from_der(served)?.not_before_unix_seconds - old.not_before_unix_seconds;
        ensure!(
            seconds_newer > CLOCK_SKEW_MAX.as_secs(),
            "refused: {name} may use this certificate itself; run `xebec certs rotate` first"
        );
    }
    Ok(())
}

fn read_certificate(path: &Path) -> Result<CertificateDer<'static>> {
    let content = fs::read(path)?;
    match CertificateDer::from_pem_slice(&content) {
        Ok(certificate) => Ok(certificate),
        Err(_) => embedded_certificate(&xebec_yaml::read(&content).unwrap_or_default().value),
    }
}

fn embedded_certificate(kubeconfig: &Value) -> Result<CertificateDer<'static>> {
    let users = kubeconfig["users"].as_array().into_iter().flatten();
    let found: Vec<_> = users.filter_map(|user| user["user"]["client-certificate-data"].as_str()).collect();
    let [encoded] = found[..] else { bail!("it holds {} client certificates, and must hold one", found.len()) };
    Ok(CertificateDer::from_pem_slice(&STANDARD.decode(encoded)?)?)
}

/// Exempts a new kubeconfig from a revocation of its user that was only minutes ago.
pub(super) async fn admit_new(machine: &Machine, user: &str, kubeconfig: &Value) -> Result<()> {
    let summary = CertificateSummary::from_der(&embedded_certificate(kubeconfig)?)?;
    let change = |list: &mut RevokedClients| {
        if list.covers(user, &summary)
            && let Some(revoked) = list.users.get_mut(user)
        {
            revoked.later_keys.insert(summary.key_hash.clone());
        }
        Ok(())
    };
    update(machine, change).await
}

async fn update(machine: &Machine, change: impl Fn(&mut RevokedClients) -> Result<()>) -> Result<()> {
    let store = StoreClient::local(machine)?;
    let key = machine.registry_key(REVOKED_CLIENTS_KEY);
    for _ in 0..WRITE_ATTEMPTS_MAX {
        let found = store.get(&key).await?;
        let before: RevokedClients =
            found.as_ref().map(|found| serde_json::from_slice(&found.value)).transpose()?.unwrap_or_default();

        let mut list = before.clone();
        change(&mut list)?;
        // A restore in place joins two lists, which may then be longer.
        let entries = |list: &RevokedClients| list.keys.len() + list.users.len();
        ensure!(
            entries(&list) <= ENTRIES_MAX.max(entries(&before)),
            "the list has {ENTRIES_MAX} entries; --undo those whose certificates have expired"
        );

        let revision = found.map_or(0, |found| found.mod_revision);
        if list == before || store.compare_and_put(&key, revision, serde_json::to_vec(&list)?, 0).await? {
            return Ok(());
        }
    }
    bail!("other commands keep changing the list; try again")
}

pub(super) async fn list(machine: &Machine, output: OutputFlags) -> Result<()> {
    let key = machine.registry_key(REVOKED_CLIENTS_KEY);
    let list: RevokedClients = StoreClient::local(machine)?.get_json(&key).await?.unwrap_or_default();

    let item = |user: &str, key: &str, seconds| json!({"user": user, "key": key, "revoked": Timestamp::from_second(seconds).ok()});
    let users = list.users.iter().map(|(user, entry)| item(user, "all", entry.revoked_unix_seconds));
    let keys = list.keys.iter().map(|(key, entry)| item(&entry.user, key, entry.revoked_unix_seconds));
    output.print_items(
        [("USER", "user"), ("REVOKED", "revoked"), ("KEY", "key")],
        &users.chain(keys).collect::<Vec<_>>(),
    );
    Ok(())
}
