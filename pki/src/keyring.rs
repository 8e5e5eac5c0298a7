//! The keys that all masters of a cluster share, and their rotation (ADR 50).

use std::{collections::BTreeMap, fs, io::ErrorKind, path::Path};

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{Authority, ClusterAuthorities, Error, authority::write_file, random_key, renewal::CROSS_SIGNED_FILE};

/// File stem and common name of each CA.
const AUTHORITIES: [(&str, &str); 3] =
    [("ca", "kubernetes"), ("etcd/ca", "etcd-ca"), ("front-proxy-ca", "front-proxy-ca")];
/// The API server's EncryptionConfiguration.
pub const ENCRYPTION_FILE: &str = "encryption.json";
/// Clients that trust one of this many earlier CAs still verify the API server. webpki follows at most six intermediates.
const CROSS_SIGNED_MAX: usize = 2;

/// What a rotation replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyKind {
    /// The cluster's, the store's and the front proxy's CA.
    Ca,
    /// The key that signs ServiceAccount tokens.
    ServiceAccount,
    /// The key that encrypts Secrets.
    Encryption,
}

/// The steps of a rotation. Masters that are one step apart work together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// A new key is accepted, but not used.
    Trust,
    /// The new key is used, and the old one still accepted.
    Switch,
    /// The old key is no longer accepted.
    Retire,
}

/// A key in use, with its successor or predecessor while they are accepted too.
#[derive(Clone, Serialize, Deserialize)]
struct Versions {
    active: Key,
    next: Option<Key>,
    previous: Option<Key>,
}

/// A private key and its certificate or public key, as PEM; or an encryption key and its name.
#[derive(Clone, Serialize, Deserialize)]
struct Key {
    public: String,
    private: String,
    /// For a CA: its certificate as its predecessor signed it, then its predecessor's likewise.
    #[serde(default)]
    cross_signed: Vec<String>,
}

/// CAs, the ServiceAccount key and the encryption key. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, Serialize, Deserialize)]
pub struct Keyring {
    /// By file stem.
    authorities: BTreeMap<String, Versions>,
    service_account: Versions,
    encryption: Versions,
}

impl Versions {
    fn of(public: String, private: String) -> Self {
        Self { active: Key { public, private, cross_signed: Vec::new() }, next: None, previous: None }
    }

    fn accepted(&self) -> impl Iterator<Item = &Key> {
        [Some(&self.active), self.next.as_ref(), self.previous.as_ref()].into_iter().flatten()
    }

    fn bundle(&self) -> String {
        self.accepted().map(|key| format!("{}\n", key.public.trim_end())).collect()
    }

    fn advance(&mut self, phase: Phase, successor: impl FnOnce(&Key) -> Result<Key, Error>) -> Result<(), Error> {
        match phase {
            Phase::Trust => self.next = Some(successor(&self.active)?),
            Phase::Switch => {
                if let Some(next) = self.next.take() {
                    self.previous = Some(std::mem::replace(&mut self.active, next));
                }
            }
            Phase::Retire => self.previous = None,
        }
        Ok(())
    }
}

impl Keyring {
    /// Takes the CAs and the ServiceAccount key that `dir` has under kubeadm's names, and creates the other keys.
    ///
    /// # Errors
    /// A file cannot be read or written, or is malformed.
    pub fn load_or_create(dir: &Path) -> Result<Self, Error> {
        ClusterAuthorities::load_or_create(dir)?;
        let read = |name: String| fs::read_to_string(dir.join(&name)).map_err(|e| Error::file(&dir.join(name), e));
        let authority = |(stem, _): &(&str, &str)| {
            Ok(((*stem).to_owned(), Versions::of(read(format!("{stem}.crt"))?, read(format!("{stem}.key"))?)))
        };
        Ok(Self {
            authorities: AUTHORITIES.iter().map(authority).collect::<Result<_, Error>>()?,
            service_account: Versions::of(read("sa.pub".into())?, read("sa.key".into())?),
            encryption: Versions::of("key-0".into(), encryption_key()?),
        })
    }

    /// Takes one step of a rotation. `serial` must differ between rotations; it becomes part of the new keys' names.
    ///
    /// # Errors
    /// A key cannot be generated.
    pub fn advance(&mut self, kind: KeyKind, phase: Phase, serial: u64) -> Result<(), Error> {
        match kind {
            KeyKind::Ca => {
                for (stem, name) in AUTHORITIES {
                    let versions =
                        self.authorities.get_mut(stem).ok_or_else(|| Error::malformed(Path::new(stem), "missing"))?;
                    versions.advance(phase, |old| successor(old, &format!("{name}-{serial}")))?;
                }
                Ok(())
            }
            // Pods hold tokens for up to a day, so the old key verifies until the next rotation replaces it.
            KeyKind::ServiceAccount if phase == Phase::Retire => Ok(()),
            KeyKind::ServiceAccount => self.service_account.advance(phase, |_| {
                let key = crate::private_key::generate()?;
                Ok(Key { public: key.public_key_pem(), private: key.serialize_pem(), cross_signed: Vec::new() })
            }),
            KeyKind::Encryption => self.encryption.advance(phase, |_| {
                Ok(Key { public: format!("key-{serial}"), private: encryption_key()?, cross_signed: Vec::new() })
            }),
        }
    }

    /// Writes the files that the components read. The active certificate or key comes first in each.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn write(&self, dir: &Path) -> Result<(), Error> {
        fs::create_dir_all(dir.join("etcd")).map_err(|e| Error::file(dir, e))?;

        for (stem, _) in AUTHORITIES {
            let versions = self.authorities.get(stem).ok_or_else(|| Error::malformed(Path::new(stem), "missing"))?;
            write_if_changed(&dir.join(format!("{stem}.key")), &versions.active.private, 0o600)?;
            write_if_changed(&dir.join(format!("{stem}.crt")), &versions.bundle(), 0o644)?;
            if stem == "ca" {
                write_if_changed(&dir.join(CROSS_SIGNED_FILE), &versions.active.cross_signed.concat(), 0o644)?;
            }
        }

        write_if_changed(&dir.join("sa.key"), &self.service_account.active.private, 0o600)?;
        write_if_changed(&dir.join("sa.pub"), &self.service_account.bundle(), 0o644)?;
        write_if_changed(&dir.join(ENCRYPTION_FILE), &format!("{:#}\n", self.encryption_config()), 0o600)
    }

    /// The EncryptionConfiguration with the accepted keys, the active one first. Its last provider, `identity`, reads Secrets that
    /// came from a cluster without encryption.
    pub fn encryption_config(&self) -> serde_json::Value {
        let keys: Vec<_> =
            self.encryption.accepted().map(|key| json!({"name": key.public, "secret": key.private})).collect();
        json!({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
            "resources": [{"resources": ["secrets"], "providers": [{"secretbox": {"keys": keys}}, {"identity": {}}]}],
        })
    }
}

fn encryption_key() -> Result<String, Error> {
    random_key().map_err(|_| rcgen::Error::RingUnspecified.into())
}

fn successor(old: &Key, common_name: &str) -> Result<Key, Error> {
    let (new, cross_signed) = Authority::from_pem(&old.public, &old.private)?.create_successor(common_name)?;
    let cross_signed =
        [cross_signed].into_iter().chain(old.cross_signed.iter().cloned()).take(CROSS_SIGNED_MAX).collect();
    Ok(Key { public: new.certificate_pem().to_owned(), private: new.key_pem(), cross_signed })
}

fn write_if_changed(path: &Path, content: &str, mode: u32) -> Result<(), Error> {
    match fs::read_to_string(path) {
        Ok(found) if found == content => Ok(()),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::file(path, error)),
        _ => write_file(path, content, mode),
    }
}

#[cfg(test)]
mod tests {
    use std::{net::Ipv4Addr, sync::Arc};

    use rustls::{
        RootCertStore,
        client::{WebPkiServerVerifier, danger::ServerCertVerifier as _},
        pki_types::UnixTime,
    };
    use tempfile::TempDir;

    use super::*;
    use crate::{ClientCa, MasterCertificates, MasterNames, read_certificates};

    /// A master's certificate directory under `keyring`.
    fn master(keyring: &Keyring) -> TempDir {
        let dir = TempDir::new().unwrap();
        keyring.write(dir.path()).unwrap();
        let addresses = vec![Ipv4Addr::LOCALHOST.into()];
        let names = MasterNames { host: "m".into(), addresses, api_addresses: vec![], cluster_domain: "local".into() };
        MasterCertificates::new(dir.path(), &names, &[]).issue_all().unwrap();
        dir
    }

    fn verifies_server(client: &TempDir, ca: &str, server: &TempDir, certificate: &str) -> bool {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(read_certificates(&client.path().join(ca)).unwrap());
        let provider = Arc::new(crate::ring_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap();
        let chain = read_certificates(&server.path().join(certificate)).unwrap();
        verifier
            .verify_server_cert(&chain[0], &chain[1..], &"127.0.0.1".try_into().unwrap(), &[], UnixTime::now())
            .is_ok()
    }

    fn accepts_client(server: &TempDir, ca: &str, client: &TempDir, certificate: &str) -> bool {
        let chain = read_certificates(&client.path().join(certificate)).unwrap();
        ClientCa::load(&server.path().join(ca)).unwrap().has_issued(&chain)
    }

    fn rotated(keyring: &mut Keyring, kind: KeyKind, serial: u64) -> Vec<TempDir> {
        let mut masters = vec![master(keyring)];
        for phase in [Phase::Trust, Phase::Switch, Phase::Retire] {
            keyring.advance(kind, phase, serial).unwrap();
            masters.push(master(keyring));
        }
        masters
    }

    fn keyring() -> Keyring {
        Keyring::load_or_create(TempDir::new().unwrap().path()).unwrap()
    }

    #[test]
    fn masters_one_step_apart_in_a_ca_rotation_accept_each_other() {
        let masters = rotated(&mut keyring(), KeyKind::Ca, 1);
        for pair in masters.windows(2) {
            for (a, b) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
                assert!(
                    verifies_server(a, "ca.crt", b, "apiserver.crt") && accepts_client(a, "ca.crt", b, "admin.crt")
                );
                assert!(verifies_server(a, "etcd/ca.crt", b, "etcd/peer.crt"));
                assert!(accepts_client(a, "front-proxy-ca.crt", b, "front-proxy-client.crt"));
            }
        }
    }

    #[test]
    fn after_a_ca_rotation_old_certificates_are_rejected_and_old_clients_still_verify_the_server() {
        let mut keyring = keyring();
        let first = rotated(&mut keyring, KeyKind::Ca, 1);
        let second = rotated(&mut keyring, KeyKind::Ca, 2);
        for new in [&first[3], &second[3]] {
            assert!(!accepts_client(new, "ca.crt", &first[0], "admin.crt"));
            assert!(!verifies_server(new, "etcd/ca.crt", &first[0], "etcd/peer.crt"));
            assert!(verifies_server(&first[0], "ca.crt", new, "apiserver.crt"));
        }
    }

    #[test]
    fn an_encryption_key_is_read_by_all_before_it_writes() {
        let names = |dir: &TempDir| {
            let file: serde_json::Value =
                serde_json::from_slice(&fs::read(dir.path().join(ENCRYPTION_FILE)).unwrap()).unwrap();
            let keys = file["resources"][0]["providers"][0]["secretbox"]["keys"].as_array().unwrap().iter();
            keys.map(|key| key["name"].as_str().unwrap()).collect::<Vec<_>>().join(",")
        };
        let steps: Vec<_> = rotated(&mut keyring(), KeyKind::Encryption, 7).iter().map(names).collect();
        assert_eq!(steps, ["key-0", "key-0,key-7", "key-7,key-0", "key-7"]);
    }

    #[test]
    fn a_service_account_key_verifies_until_the_rotation_after_its_own() {
        let public = |dir: &TempDir| fs::read_to_string(dir.path().join("sa.pub")).unwrap();
        let mut keyring = keyring();
        let first = rotated(&mut keyring, KeyKind::ServiceAccount, 1);
        let original = public(&first[0]);
        assert!(public(&first[3]).contains(&original) && !public(&first[3]).starts_with(&original));
        assert!(!public(&rotated(&mut keyring, KeyKind::ServiceAccount, 2)[3]).contains(&original));
    }
}
