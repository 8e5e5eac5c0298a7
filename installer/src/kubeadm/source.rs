//! A kubeadm master's /etc/kubernetes, or a copy of it.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use xebec_api::Release;
use xebec_installer_core::kubeadm::{Component, StaticPod};
use xebec_pki::{CertificateSummary, Keyring};

use super::InputError;
use crate::{files, machine::API_PORT};

pub const DEFAULT_DIR: &str = "/etc/kubernetes";
/// The store gets a CA of its own, so that no old etcd member or API server can connect to it.
const KEYRING_FILES: [&str; 5] = ["ca.crt", "ca.key", "front-proxy-ca.crt", "front-proxy-ca.key", "sa.key"];

pub struct Source {
    dir: PathBuf,
    pub api_server: StaticPod,
    pub controllers: StaticPod,
    scheduler: StaticPod,
    /// `None` with an external etcd.
    pub etcd: Option<StaticPod>,
    /// The certificate directory, as the flags name it.
    pub pki_dir: String,
    /// Where the API server listened.
    pub server: SocketAddr,
}

fn read(path: PathBuf) -> Result<String, InputError> {
    fs::read_to_string(&path).map_err(|source| InputError::Read { path, source })
}

/// Whether a PEM text has all of another, however their lines are broken.
pub fn contains_pem(bundle: &str, pem: &str) -> bool {
    bundle.replace(char::is_whitespace, "").contains(&pem.replace(char::is_whitespace, ""))
}

impl Source {
    pub fn read(dir: &Path) -> Result<Self, InputError> {
        let path = |component: Component| dir.join(format!("manifests/{}.yaml", component.name()));
        let pod = |component| {
            let manifest = xebec_yaml::read(read(path(component))?.as_bytes()).unwrap_or_default();
            StaticPod::parse(component, &manifest.value).ok_or(InputError::Manifest(path(component)))
        };

        let api_server = pod(Component::ApiServer)?;
        let invalid = |flag| InputError::Flag(Component::ApiServer.name(), flag);
        let certificate = api_server.value("kubelet-client-certificate").and_then(|file| file.rsplit_once('/'));
        let pki_dir = certificate.ok_or(invalid("kubelet-client-certificate"))?.0.to_owned();
        let address: Option<IpAddr> = api_server.value("advertise-address").and_then(|text| text.parse().ok());
        let port = api_server.value("secure-port").map_or(Ok(API_PORT), str::parse);

        Ok(Self {
            dir: dir.to_owned(),
            server: (address.ok_or(invalid("advertise-address"))?, port.map_err(|_| invalid("secure-port"))?).into(),
            api_server,
            controllers: pod(Component::ControllerManager)?,
            scheduler: pod(Component::Scheduler)?,
            etcd: path(Component::Etcd).exists().then(|| pod(Component::Etcd)).transpose()?,
            pki_dir,
        })
    }

    /// The Kubernetes version at which the cluster goes on: the nearest to its own that can be served.
    pub fn release(&self) -> Release {
        let minor = self.api_server.minor_version().unwrap_or_default();
        Release::of_minor(minor.min(Release::NEWEST.minor())).unwrap_or(Release::OLDEST)
    }

    pub fn pods(&self) -> impl Iterator<Item = &StaticPod> {
        [&self.api_server, &self.controllers, &self.scheduler].into_iter().chain(&self.etcd)
    }

    /// Where this machine has the file that a pod knows by `path`.
    pub fn locate(&self, pod: &StaticPod, path: &Path) -> PathBuf {
        let on_host = pod.host_path(path);
        on_host.strip_prefix(DEFAULT_DIR).map_or(on_host.clone(), |rest| self.dir.join(rest))
    }

    fn pki_path(&self, name: &str) -> PathBuf {
        self.locate(&self.api_server, &Path::new(&self.pki_dir).join(name))
    }

    pub fn pki_file(&self, name: &str) -> Result<String, InputError> {
        read(self.pki_path(name))
    }

    pub fn certificate(&self, name: &str) -> Result<CertificateSummary, InputError> {
        let summary = CertificateSummary::from_pem(&self.pki_file(name)?);
        summary.map_err(|source| InputError::Pki { dir: self.pki_path(name), source })
    }

    /// Checks the CAs and the ServiceAccount key, and copies them to `cert_dir`, where a keyring is made of them.
    pub fn copy_keys(&self, cert_dir: &Path) -> anyhow::Result<()> {
        files::create_dir(cert_dir, 0o700)?;
        for name in KEYRING_FILES {
            if name.ends_with(".crt") && self.certificate(name)?.not_after_unix_seconds < Timestamp::now().as_second() {
                return Err(InputError::Expired(self.pki_path(name)).into());
            }
            files::write(&cert_dir.join(name), self.pki_file(name)?)?;
        }

        // This derives sa.pub. kubeadm's may hold further keys, from a rotation.
        Keyring::load_or_create(cert_dir).map_err(|source| InputError::Pki { dir: self.pki_path(""), source })?;
        let public = self.pki_file("sa.pub")?;
        if !contains_pem(&public, &read(cert_dir.join("sa.pub"))?) {
            return Err(InputError::ServiceAccountKey(self.pki_path("sa.pub")).into());
        }
        files::write(&cert_dir.join("sa.pub"), public)
    }
}
