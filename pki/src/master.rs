//! The certificates of a cluster's masters, with kubeadm's file names (`docs/configuration.md`).

use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
};

use rcgen::KeyPair;

use crate::{
    Authority, Error, MasterCertificates,
    authority::{write_file, write_private},
    identity::spki_sha256,
    private_key::{self, key_pair},
    renewal::client,
    tls::read_certificates,
};

/// File stem and common name of the CA that aggregated API servers trust. It is separate from the cluster CA, so that no
/// ordinary client certificate can assert another user in request headers.
const FRONT_PROXY_CA: &str = "front-proxy-ca";

/// A cluster's three CAs and its ServiceAccount signing key.
pub struct ClusterAuthorities {
    dir: PathBuf,
    cluster: Authority,
    etcd: Authority,
    front_proxy: Authority,
}

/// The names by which one master is known.
#[derive(Clone, Debug)]
pub struct MasterNames {
    /// The host name.
    pub host: String,
    /// Addresses of the host, the loopback address included where clients use it.
    pub addresses: Vec<IpAddr>,
    /// Addresses under which the API server is reached besides its own: its balancer's and its Service's.
    pub api_addresses: Vec<IpAddr>,
    /// The cluster's DNS domain.
    pub cluster_domain: String,
}

impl ClusterAuthorities {
    /// Loads the CAs in `dir`, and creates those that are missing.
    ///
    /// # Errors
    /// The file that cannot be read or written, or is not what its name says.
    pub fn load_or_create(dir: &Path) -> Result<Self, Error> {
        let etcd_dir = dir.join("etcd");
        fs::create_dir_all(&etcd_dir).map_err(|e| Error::file(&etcd_dir, e))?;
        let cluster = load_or_create(dir, "ca", "kubernetes")?;
        let etcd = load_or_create(&etcd_dir, "ca", "etcd-ca")?;
        let front_proxy = load_or_create(dir, FRONT_PROXY_CA, FRONT_PROXY_CA)?;
        if !dir.join("sa.pub").exists() {
            let key = load_or_create_key(&dir.join("sa.key"))?;
            write_file(&dir.join("sa.pub"), &key.public_key_pem(), 0o644)?;
        }
        Ok(Self { dir: dir.to_owned(), cluster, etcd, front_proxy })
    }

    /// The cluster CA's certificate.
    pub fn ca_pem(&self) -> &str {
        self.cluster.certificate_pem()
    }

    /// The pin that a joining node checks: `sha256:` and the hash of the CA's public key in hex.
    ///
    /// # Errors
    /// `ca.crt` cannot be read.
    pub fn ca_hash(&self) -> Result<String, Error> {
        let ca = read_certificates(&self.dir.join("ca.crt"))?;
        let hash = spki_sha256(&ca[0])?;
        Ok(format!("sha256:{}", data_encoding::HEXLOWER.encode(&hash)))
    }

    /// Issues a client certificate of the cluster CA.
    ///
    /// # Errors
    /// [`Error::Issue`] if a name is not valid in a certificate.
    pub fn issue_client(&self, common_name: &str, organization: Option<&str>) -> Result<crate::Issued, Error> {
        self.cluster.issue(&client(common_name, organization))
    }

    /// Writes everything a master needs into its certificate directory; certificates already there are kept.
    ///
    /// # Errors
    /// The file that cannot be read or written.
    pub fn write_master(&self, names: &MasterNames, dir: &Path) -> Result<(), Error> {
        let etcd_dir = dir.join("etcd");
        fs::create_dir_all(&etcd_dir).map_err(|e| Error::file(&etcd_dir, e))?;
        self.cluster.write(dir)?;
        self.etcd.write(&etcd_dir)?;
        self.front_proxy.write_as(dir, FRONT_PROXY_CA)?;
        for name in ["sa.key", "sa.pub"] {
            let from = self.dir.join(name);
            let text = fs::read_to_string(&from).map_err(|e| Error::file(&from, e))?;
            write_file(&dir.join(name), &text, if name == "sa.key" { 0o600 } else { 0o644 })?;
        }
        MasterCertificates::new(dir, names, &[]).issue_missing()
    }
}

fn load_or_create(dir: &Path, stem: &str, common_name: &str) -> Result<Authority, Error> {
    let certificate = dir.join(format!("{stem}.crt"));
    let key = dir.join(format!("{stem}.key"));
    if certificate.exists() {
        let authority = Authority::load(&certificate, &key)?;
        if !authority.has_certified_key() {
            return Err(Error::malformed(&key, format!("not the key of the first certificate in {stem}.crt")));
        }
        return Ok(authority);
    }

    let authority = Authority::create_on(common_name, load_or_create_key(&key)?)?;
    write_file(&certificate, authority.certificate_pem(), 0o644)?;
    Ok(authority)
}

/// A key that is there is never replaced: it may be the operator's only copy.
fn load_or_create_key(path: &Path) -> Result<KeyPair, Error> {
    if path.exists() {
        let pem = fs::read_to_string(path).map_err(|e| Error::file(path, e))?;
        return key_pair(&pem).map_err(|e| Error::malformed(path, e));
    }

    let key = private_key::generate()?;
    write_private(path, &key.serialize_pem())?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Identity;

    #[test]
    fn an_existing_cluster_gains_front_proxy_certificates_and_keeps_all_others() {
        let dir = tempfile::tempdir().unwrap();
        let pki = dir.path().join("pki");
        let certs = dir.path().join("certs");
        let names =
            MasterNames { host: "m1".into(), addresses: vec![], api_addresses: vec![], cluster_domain: "local".into() };
        let set_up = || ClusterAuthorities::load_or_create(&pki).unwrap().write_master(&names, &certs).unwrap();
        let read = |name: &str| fs::read(certs.join(name)).unwrap();
        let others = || ["ca.crt", "ca.key", "etcd/ca.crt", "apiserver.crt", "sa.key"].map(read);

        set_up();
        let before = others();
        for (dir, stem) in [(&pki, FRONT_PROXY_CA), (&certs, FRONT_PROXY_CA), (&certs, "front-proxy-client")] {
            fs::remove_file(dir.join(format!("{stem}.crt"))).unwrap();
            fs::remove_file(dir.join(format!("{stem}.key"))).unwrap();
        }

        set_up();
        assert_eq!(others(), before);
        let chain = read_certificates(&certs.join("front-proxy-client.crt")).unwrap();
        let identity = Identity::from_der(&chain[0]).unwrap();
        assert_eq!((identity.common_name.as_str(), identity.organizations.len()), ("front-proxy-client", 0));
        assert_eq!(chain[1..], read_certificates(&certs.join("front-proxy-ca.crt")).unwrap());

        let ca = read("front-proxy-ca.crt");
        set_up();
        assert!(read("front-proxy-ca.crt") == ca && ca != read("ca.crt"));
    }

    #[test]
    fn a_key_without_its_public_half_is_kept_and_a_wrong_one_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let key = private_key::generate().unwrap();
        for name in ["sa.key", "ca.key"] {
            fs::write(dir.path().join(name), key.serialize_pem()).unwrap();
        }

        ClusterAuthorities::load_or_create(dir.path()).unwrap();
        let found = ["sa.key", "ca.key", "sa.pub"].map(|name| fs::read_to_string(dir.path().join(name)).unwrap());
        assert_eq!(found, [key.serialize_pem(), key.serialize_pem(), key.public_key_pem()]);

        fs::write(dir.path().join("etcd/ca.key"), key.serialize_pem()).unwrap();
        let error = ClusterAuthorities::load_or_create(dir.path()).err().unwrap().to_string();
        assert!(error.contains("etcd/ca.key: not the key of"), "{error}");
    }
}
