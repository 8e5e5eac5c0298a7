//! `xebec certs revoke`: the list of client certificates that the API servers reject (ADR 143).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use clap::{Args, builder::NonEmptyStringValueParser};
use jiff::Timestamp;
use k8s_openapi::api::rbac::v1::{ClusterRoleBinding, RoleBinding, Subject};
use kube::{Api, api::ListParams};
use serde_json::{Value, json};
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};
use xebec_installer_core::{advice::CLOCK_SKEW_MAX, config_rollout::require_settled};
use xebec_pki::{CertificateSummary, Identity, REVOKED_CLIENTS_KEY, RevokedClients, RevokedKey, RevokedUser};

use super::output::OutputFlags;
use crate::{
    endpoint::Endpoint,
    files,
    machine::{Machine, shared_config, store_client::StoreClient},
    pages,
    wait::within,
};

/// Every API server reads the list every few seconds.
const ENTRIES_MAX: usize = 1_000;
const WRITE_ATTEMPTS_MAX: usize = 5;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const EMBEDDED_FIELD: &str = "client-certificate-data";
/// The users of the masters' own certificates.
const MASTER_USERS: [&str; 4] =
    ["kubernetes-admin", "system:kube-scheduler", "system:kube-controller-manager", "kube-apiserver-kubelet-client"];

/// Flags of `xebec certs revoke`.
#[derive(Args)]
pub struct Revoke {
    /// Certificates in PEM, or a kubeconfig with one. Every certificate of their keys is revoked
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
        outln!("the API servers {} {subject} within seconds", if self.undo { "accept" } else { "reject" });

        if require_settled(&shared_config::masters(&StoreClient::local(machine)?).await?).is_err() {
            errln!("warning: a master of release 0.3 or older ignores the list; see `xebec status`");
        }
        Ok(())
    }

    async fn revoke_key(&self, machine: &Machine, path: &Path) -> Result<String> {
        let certificates = read_certificates(path).with_context(|| format!("failed to read {}", path.display()))?;

        // By the hash of the key. A chain ends with its CA.
        let mut users = BTreeMap::new();
        for certificate in &certificates {
            let user = Identity::from_der(certificate)?.common_name;
            let summary = CertificateSummary::from_der(certificate)?;
            if summary.subject == summary.issuer {
                continue;
            }
            if MASTER_USERS.contains(&user.as_str()) && !self.undo {
                require_replaced(machine, &summary).await?;
            }
            users.insert(summary.key_hash, user);
        }
        ensure!(!users.is_empty(), "{} is a CA; replace one with `xebec certs rotate --ca`", path.display());

        let revoked_unix_seconds = Timestamp::now().as_second();
        let change = |list: &mut RevokedClients| {
            for (key, user) in &users {
                if self.undo {
                    list.keys.remove(key).with_context(|| format!("this certificate of {user} is not on the list"))?;
                } else {
                    list.keys.insert(key.clone(), RevokedKey { user: user.clone(), revoked_unix_seconds });
                }
            }
            Ok(())
        };
        update(machine, change).await?;

        let which = if users.len() == 1 { "this certificate" } else { "these certificates" };
        Ok(format!("{which} of {}", users.into_values().collect::<Vec<_>>().join(", ")))
    }

    async fn revoke_user(&self, machine: &Machine, user: &str) -> Result<String> {
        ensure!(
            !MASTER_USERS.contains(&user),
            "refused: the masters themselves act as {user}; revoke a single certificate"
        );
        ensure!(
            self.undo || !user.starts_with("system:serviceaccount:"),
            "refused: a ServiceAccount has tokens, not certificates; delete it to revoke them, and create it again"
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

        // No record of issued certificates exists, so this is all that can show a misspelt name.
        if !self.undo
            && !user.starts_with("system:node:")
            && is_bound(machine, user).await.is_ok_and(|is_bound| !is_bound)
        {
            errln!("warning: no RBAC binding names {user}; check the spelling against the certificate's common name");
        }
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

async fn is_bound(machine: &Machine, user: &str) -> Result<bool> {
    let client = machine.client().await?;
    let is_named = |subjects: &Option<Vec<Subject>>| subjects.iter().flatten().any(|subject| subject.name == user);

    let in_cluster = Api::<ClusterRoleBinding>::all(client.clone()).list(&ListParams::default()).await?;
    let if_named = |binding: RoleBinding| is_named(&binding.subjects).then_some(());
    let in_namespaces = pages::list(Api::<RoleBinding>::all(client), ListParams::default(), if_named).await?;
    Ok(in_cluster.iter().any(|binding| is_named(&binding.subjects)) || !in_namespaces.is_empty())
}

/// Those of a PEM file, or that of a kubeconfig's one user.
fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let text = files::read_text(path)?;
    let certificates = from_pem(&text)?;
    if !certificates.is_empty() {
        return Ok(certificates);
    }

    let kubeconfig = xebec_yaml::read(text.as_bytes()).unwrap_or_default().value;
    match users_with(&kubeconfig, "client-certificate")[..] {
        [file] if users_with(&kubeconfig, EMBEDDED_FIELD).is_empty() => {
            from_pem(&files::read_text(&path.parent().unwrap_or(path).join(file))?)
        }
        _ => Ok(vec![embedded_certificate(&kubeconfig)?]),
    }
}

fn from_pem(text: &str) -> Result<Vec<CertificateDer<'static>>> {
    Ok(CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>()?)
}

/// The values that a kubeconfig's users have in this field.
fn users_with<'a>(kubeconfig: &'a Value, field: &str) -> Vec<&'a str> {
    kubeconfig["users"].as_array().into_iter().flatten().filter_map(|user| user["user"][field].as_str()).collect()
}

fn embedded_certificate(kubeconfig: &Value) -> Result<CertificateDer<'static>> {
    let found = users_with(kubeconfig, EMBEDDED_FIELD);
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

#[cfg(test)]
mod tests {
    use xebec_pki::Authority;

    use super::*;

    #[test]
    fn every_certificate_of_a_file_is_read_however_it_was_saved() {
        let dir = tempfile::tempdir().unwrap();
        let read = |name: &str, content: String| {
            fs::write(dir.path().join(name), content).unwrap();
            read_certificates(&dir.path().join(name)).unwrap().len()
        };
        let pem = ["a", "b"].map(|name| Authority::create(name).unwrap().certificate_pem().to_owned()).concat();

        assert_eq!(read("two.pem", pem.clone()), 2);
        assert_eq!(read("windows.pem", format!("\u{feff}{}", pem.replace('\n', "\r\n"))), 2);
        assert_eq!(read("kubeconfig", "users: [{user: {client-certificate: two.pem}}]".to_owned()), 2);
    }
}
