//! The certificates of a benchmark's cluster, and clients that use them.

use std::{
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use anyhow::Result;
use serde_json::json;
use xebec_client::{ConnectOptions, Connection};
use xebec_pki::{ClusterAuthorities, MasterNames};

pub struct Credentials {
    pub authorities: ClusterAuthorities,
    /// A master's certificate directory, with kubeadm's file names. All masters share it, as they share an address.
    pub dir: PathBuf,
}

impl Credentials {
    pub fn create(parent: &Path) -> Result<Self> {
        let authorities = ClusterAuthorities::load_or_create(&parent.join("ca"))?;
        let dir = parent.join("pki");
        let names = MasterNames {
            host: "bench".into(),
            addresses: vec![Ipv4Addr::LOCALHOST.into()],
            api_addresses: Vec::new(),
            cluster_domain: "cluster.local".into(),
        };

        authorities.write_master(&names, &dir)?;
        Ok(Self { authorities, dir })
    }

    pub fn file(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    /// Writes the kubeconfig of a user in a group, and returns its path.
    pub fn kubeconfig(&self, server: &str, user: &str, group: &str) -> Result<String> {
        let issued = self.authorities.issue_client(user, Some(group))?;
        let [certificate, key, path] =
            ["crt", "key", "kubeconfig"].map(|suffix| self.file(&format!("{user}.{suffix}")));

        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "bench",
            "clusters": [{"name": "bench", "cluster": {"server": server, "certificate-authority": self.file("ca.crt")}}],
            "users": [{"name": user, "user": {"client-certificate": certificate, "client-key": key}}],
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": user}}],
        });

        fs::write(certificate, &issued.certificate_pem)?;
        fs::write(key, &issued.key_pem)?;
        fs::write(&path, config.to_string())?;
        Ok(path)
    }
}

pub async fn connect(kubeconfig: &str, servers: &[String]) -> Result<Connection> {
    let options = ConnectOptions {
        kubeconfig: Some(kubeconfig.into()),
        servers: servers.to_vec(),
        component: "bench".into(),
        head_timeout: Some(std::time::Duration::from_secs(60)),
        ..ConnectOptions::default()
    };
    Ok(Connection::open(options).await?)
}
