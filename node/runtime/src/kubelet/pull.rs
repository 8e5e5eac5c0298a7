//! Pulling an image: with which credentials, how many at a time, and the record of who may use the result.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;
use xebec_client::EventType;
use xebec_machine::files::write_atomically;
use xebec_node_core::{
    credentials::{self, Credential},
    pod,
    pull_records::PullRecords,
};
use xebec_proto::cri;

use super::Kubelet;
use crate::runtime::{ImageInfo, RuntimeError};

pub(super) struct Puller {
    slots: Semaphore,
    /// Holds the records; only root can read it, since they contain hashes of passwords.
    dir: PathBuf,
    records: Mutex<PullRecords>,
}

/// A credential from one of a pod's pull secrets.
pub(super) struct PodCredential {
    credential: Credential,
    secret_uid: Option<String>,
}

impl PodCredential {
    /// What the records know it by. The Secret's UID stays when its password is rotated.
    fn identities(&self) -> Vec<String> {
        self.secret_uid.iter().map(|uid| format!("secret:{uid}")).chain([hash(&self.credential)]).collect()
    }
}

fn hash(credential: &Credential) -> String {
    let Credential { username, password, identity_token } = credential;
    let digest = Sha256::digest([username.as_str(), password, identity_token].join("\0"));
    data_encoding::HEXLOWER.encode(&digest)
}

impl Puller {
    pub(super) fn new(data_dir: &Path, parallel_max: Option<u16>) -> Self {
        let dir = data_dir.join("image-pulls");
        let path = dir.join("records.json");
        let records = match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(records) => records,
            Err(error) if error.kind() == io::ErrorKind::NotFound => PullRecords::default(),
            Err(error) => {
                tracing::error!(?path, %error, "failed to read the image pull records; cached images need a new pull");
                PullRecords::lost()
            }
        };

        let slots = Semaphore::new(parallel_max.unwrap_or(u16::MAX).into());
        Self { slots, dir, records: Mutex::new(records) }
    }

    /// Whether a pod with these credentials may use a cached image without a pull.
    pub(super) fn allows(&self, image: &ImageInfo, credentials: &[PodCredential]) -> bool {
        self.records.lock().allow(
            &image.id,
            &image.names,
            &credentials.iter().flat_map(PodCredential::identities).collect::<Vec<_>>(),
        )
    }

    /// Changes the records, in memory and on disk.
    pub(super) fn update(&self, change: impl FnOnce(&mut PullRecords)) -> Result<(), RuntimeError> {
        let mut records = self.records.lock();
        change(&mut records);
        let save = || -> io::Result<()> {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            write_atomically(&self.dir.join("records.json"), serde_json::to_vec(&*records)?, 0o600)
        };
        save().map_err(|error| RuntimeError::Failed(format!("failed to save the image pull records: {error}")))
    }
}

impl Kubelet {
    /// The credentials for an image from all of the pod's pull secrets. A secret that cannot be used causes a warning.
    pub(super) async fn pod_credentials(&self, pod: &Pod, image: &str) -> Vec<PodCredential> {
        let names = pod::spec(pod).image_pull_secrets.iter().flatten().map(|secret| &secret.name);
        let mut found = Vec::new();
        for name in names.filter(|name| !name.is_empty()) {
            let keyring = match self.settings.objects.pull_secret(pod, name).await {
                Ok(data) => data.as_ref().ok_or("not found").and_then(credentials::of_secret).map_err(str::to_owned),
                Err(error) => Err(error.to_string()),
            };

            match keyring {
                Ok(keyring) => {
                    let secret_uid = self.settings.objects.pull_secret_uid(pod, name).await;
                    for credential in credentials::lookup(&keyring, image) {
                        found.push(PodCredential { credential, secret_uid: secret_uid.clone() });
                    }
                }
                Err(reason) => {
                    let message = format!("Unable to use image pull secret {name}: {reason}");
                    self.event(pod, None, EventType::Warning, "FailedToRetrieveImagePullSecret", message);
                }
            }
        }
        found
    }

    /// Pulls with each of the pod's credentials in turn, then with the node's; anonymously if there are none.
    pub(super) async fn pull(
        &self,
        image: &str,
        of_pod: Vec<PodCredential>,
        sandbox: &cri::PodSandboxConfig,
    ) -> Result<ImageInfo, RuntimeError> {
        let _slot = self.puller.slots.acquire().await;

        let is_private = !of_pod.is_empty();
        let mut attempts: Vec<_> = of_pod.into_iter().map(|each| (each.identities(), Some(each.credential))).collect();
        attempts.extend(self.settings.credentials.lookup(image).await.into_iter().map(|each| (Vec::new(), Some(each))));
        if attempts.is_empty() {
            attempts.push((Vec::new(), None));
        }

        // Recorded first, so that a crash during the pull does not leave a private image open to all pods.
        if is_private {
            self.puller.update(|records| records.begin(image))?;
        }

        let mut errors = Vec::new();
        for (identities, credential) in attempts {
            // `server_address` stays empty: containerd drops the credentials unless it is a URL of the very host it dials.
            let auth = credential.map(|Credential { username, password, identity_token }| cri::AuthConfig {
                username,
                password,
                identity_token,
                ..Default::default()
            });
            if let Err(error) = self.settings.runtime.pull(image, auth, Some(sandbox)).await {
                errors.push(error.to_string());
                continue;
            }

            let found = self.settings.runtime.image(image).await?;
            let found = found.ok_or_else(|| RuntimeError::NotFound("the image, after it was pulled".into()))?;
            self.puller.update(|records| {
                if identities.is_empty() {
                    records.record(&found.id, None);
                }
                for identity in identities {
                    records.record(&found.id, Some(identity));
                }
                if is_private {
                    records.end(image);
                }
            })?;
            return Ok(found);
        }

        if is_private {
            self.puller.update(|records| records.end(image))?;
        }
        errors.dedup();
        Err(RuntimeError::Failed(errors.join("; ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_keeps_its_images_when_its_password_is_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let puller = Puller::new(dir.path(), None);
        let secret = |uid: &str, password: &str| {
            let credential =
                Credential { username: "u".into(), password: password.into(), identity_token: String::new() };
            PodCredential { credential, secret_uid: Some(uid.into()) }
        };
        for identity in secret("a", "old").identities() {
            puller.records.lock().record("", Some(identity));
        }
        assert_eq!(["a", "b"].map(|uid| puller.allows(&ImageInfo::default(), &[secret(uid, "new")])), [true, false]);
    }

    #[test]
    fn after_unreadable_records_only_images_pulled_since_are_allowed() {
        let dir = tempfile::tempdir().unwrap();
        let allows = |id| Puller::new(dir.path(), None).records.lock().allow(id, &[], &[]);
        assert!(allows("cached"));

        fs::create_dir(dir.path().join("image-pulls")).unwrap();
        fs::write(dir.path().join("image-pulls/records.json"), "").unwrap();
        assert!(!allows("cached"));

        Puller::new(dir.path(), None).update(|records| records.record("pulled", None)).unwrap();
        assert!(allows("pulled") && !allows("cached"));
    }
}
