//! A run's own CA, and the certificates of its members and clients.

use std::{
    fmt, fs,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use anyhow::{Context as _, Result};
use xebec_cluster::Host;
use xebec_pki::{Authority, CertificateRequest, ClientTls, Usage};

/// Longer than any run.
const VALIDITY: Duration = Duration::from_secs(30 * 24 * 3600);
/// Certificates are backdated so that they stay valid when a clock fault sets a member back.
const CLOCK_SKEW: Duration = Duration::from_secs(2 * 24 * 3600);
/// Files of a certificate are `<stem>.crt` and `<stem>.key`.
const MEMBER: &str = "member";
const CLIENT: &str = "client";
/// Where a client's certificate goes when it is renewed.
const FORMER: &str = "former";
/// The CA bundle of members and clients.
const TRUSTED: &str = "trusted.crt";

/// The authority of a run, and the clients' certificate.
pub(crate) struct Identities {
    dir: PathBuf,
    signing: Mutex<Signing>,
}

struct Signing {
    authority: Authority,
    /// Number of earlier CAs.
    generation: u32,
}

impl fmt::Debug for Identities {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Identities").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Identities {
    /// A new authority, trusted by whoever reads `dir`, and a certificate for clients.
    pub(crate) fn create(dir: PathBuf) -> Result<Self> {
        fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        let signing = Signing { authority: authority(0)?, generation: 0 };
        replace(&dir.join(TRUSTED), signing.authority.certificate_pem())?;
        let identities = Self { dir, signing: Mutex::new(signing) };
        identities.issue(&identities.dir, CLIENT, None)?;
        Ok(identities)
    }

    /// A certificate for a member, in its host's directory: for clients and for other members alike.
    pub(crate) fn issue_member(&self, host: &Host) -> Result<()> {
        self.issue(&certificates(host), MEMBER, Some(host))
    }

    /// Another certificate for clients; the one before stays where [`Self::former_client`] finds it.
    pub(crate) fn renew_client(&self) -> Result<()> {
        for ending in ["crt", "key"] {
            let of = |stem: &str| self.dir.join(format!("{stem}.{ending}"));
            fs::copy(of(CLIENT), of(FORMER)).context("cannot keep the clients' former certificate")?;
        }
        self.issue(&self.dir, CLIENT, None)
    }

    /// From now on another authority signs. Both are trusted until [`Self::forget_former_authority`].
    pub(crate) fn replace_authority(&self) -> Result<()> {
        let mut signing = self.signing.lock().expect("the lock is not poisoned");
        let next = Signing { authority: authority(signing.generation + 1)?, generation: signing.generation + 1 };
        let both = format!("{}{}", signing.authority.certificate_pem(), next.authority.certificate_pem());
        replace(&self.dir.join(TRUSTED), &both)?;
        *signing = next;
        Ok(())
    }

    /// Only the authority that signs is trusted.
    pub(crate) fn forget_former_authority(&self) -> Result<()> {
        let signing = self.signing.lock().expect("the lock is not poisoned");
        replace(&self.dir.join(TRUSTED), signing.authority.certificate_pem())
    }

    /// Where certificates and keys lie.
    pub(crate) fn dirs(&self, hosts: &[Host]) -> Vec<PathBuf> {
        hosts.iter().map(certificates).chain([self.dir.clone()]).collect()
    }

    /// The clients' TLS configuration, which reloads its files.
    pub(crate) fn client(&self) -> ClientTls {
        self.shows(CLIENT)
    }

    /// A client configuration with the certificate from before the last renewal.
    pub(crate) fn former_client(&self) -> ClientTls {
        self.shows(FORMER)
    }

    fn shows(&self, stem: &str) -> ClientTls {
        ClientTls {
            ca: self.dir.join(TRUSTED),
            cert: Some(self.dir.join(format!("{stem}.crt"))),
            key: Some(self.dir.join(format!("{stem}.key"))),
            alpn: vec![b"h2".to_vec()],
        }
    }

    /// A member's TLS flags, for ours and for etcd, requiring client certificates on both ports.
    pub(crate) fn flags(&self, host: &Host) -> Vec<String> {
        let of = |ending: &str| certificates(host).join(format!("{MEMBER}.{ending}")).display().to_string();
        let trusted = self.dir.join(TRUSTED);
        ["", "peer-"]
            .iter()
            .flat_map(|to| {
                [
                    format!("--{to}cert-file={}", of("crt")),
                    format!("--{to}key-file={}", of("key")),
                    format!("--{to}trusted-ca-file={}", trusted.display()),
                    format!("--{to}client-cert-auth=true"),
                ]
            })
            .collect()
    }

    fn issue(&self, dir: &Path, stem: &str, host: Option<&Host>) -> Result<()> {
        fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;

        let mut addresses = vec![IpAddr::from([127, 0, 0, 1])];
        addresses.extend(host.map(|host| IpAddr::from(host.address)));
        let request = CertificateRequest {
            common_name: host.map_or_else(|| "xebec-chaos".to_owned(), |host| host.name.clone()),
            organization: None,
            dns_names: vec!["localhost".to_owned()],
            addresses,
            // A member is a client of the others, and of itself where it has a JSON gateway.
            usages: vec![Usage::Server, Usage::Client],
            validity: VALIDITY,
        };

        let issued = self.signing.lock().expect("the lock is not poisoned").authority.issue(&request)?;
        issued.write(dir, stem).context("cannot write a certificate")
    }
}

/// The leaf in a member's certificate file, as it is to be served.
pub(crate) fn member_leaf(host: &Host) -> Result<Vec<u8>> {
    let chain = xebec_pki::read_certificates(&certificates(host).join(format!("{MEMBER}.crt")))?;
    Ok(chain.first().context("the member's certificate file is empty")?.to_vec())
}

fn certificates(host: &Host) -> PathBuf {
    host.dir.join("certs")
}

fn authority(generation: u32) -> Result<Authority> {
    Ok(Authority::create_for_clocks(&format!("xebec-chaos-{generation}"), CLOCK_SKEW)?)
}

/// Replaces a file atomically.
fn replace(path: &Path, pem: &str) -> Result<()> {
    let next = path.with_extension("next");
    fs::write(&next, pem)
        .and_then(|()| fs::rename(&next, path))
        .with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trusted(identities: &Identities) -> usize {
        xebec_pki::read_certificates(&identities.client().ca).unwrap().len()
    }

    #[test]
    fn an_authority_is_replaced_in_two_steps() {
        let dir = tempfile::tempdir().unwrap();
        let identities = Identities::create(dir.path().to_owned()).unwrap();
        assert_eq!(trusted(&identities), 1);
        identities.replace_authority().unwrap();
        assert_eq!(trusted(&identities), 2);
        identities.forget_former_authority().unwrap();
        assert_eq!(trusted(&identities), 1);
    }

    #[test]
    fn a_renewed_client_certificate_is_another_one_and_the_former_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let identities = Identities::create(dir.path().to_owned()).unwrap();
        let shown = |tls: ClientTls| fs::read(tls.cert.unwrap()).unwrap();
        let before = shown(identities.client());
        identities.renew_client().unwrap();
        assert_ne!(shown(identities.client()), before);
        assert_eq!(shown(identities.former_client()), before);
    }
}
