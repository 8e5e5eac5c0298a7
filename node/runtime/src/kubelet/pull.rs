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
use xebec_machine::files::write_atomically;
use xebec_node_core::{
    credentials::{self, Credential},
    pod,
    pull_records::PullRecords,
    token_attributes::redact,
};
use xebec_proto::cri;

use super::Kubelet;
use crate::{
    credentials::NodeCredential,
    runtime::{ImageInfo, RuntimeError},
};

pub(super) struct Puller {
    slots: Semaphore,
    /// Holds the records; only root can read it, since they contain hashes of passwords.
    dir: PathBuf,
    records: Mutex<PullRecords>,
}

/// One way to ask the registry.
#[derive(Default)]
struct Attempt {
    /// `None` for an anonymous pull.
    credential: Option<Credential>,
    /// What the records know its owner by. Without any, every pod may use the image.
    identities: Vec<String>,
    /// A password that may be a ServiceAccount token, and so is removed from errors.
    redacted: String,
}

impl Attempt {
    /// The Secret's UID stays when its password is rotated.
    fn of_secret(credential: Credential, uid: Option<&str>) -> Self {
        let identities = uid.map(|uid| format!("secret:{uid}")).into_iter().chain([hash(&credential)]).collect();
        Self { credential: Some(credential), identities, redacted: String::new() }
    }

    fn of_node(NodeCredential { credential, account_uid }: NodeCredential) -> Self {
        match account_uid {
            Some(uid) => Self {
                identities: vec![account_identity(&uid)],
                redacted: credential.password.clone(),
                credential: Some(credential),
            },
            None => Self { credential: Some(credential), ..Self::default() },
        }
    }
}

/// What a pod's pull secrets have for one image.
#[derive(Default)]
pub(super) struct PullSecrets {
    attempts: Vec<Attempt>,
    /// A message for each secret that cannot be used.
    pub(super) warnings: Vec<String>,
}

fn account_identity(uid: &str) -> String {
    format!("serviceaccount:{uid}")
}

fn hash(credential: &Credential) -> String {
    let Credential { username, password, identity_token } = credential;
    let digest = Sha256::digest([username.as_str(), password, identity_token].join("\0"));
    data_encoding::HEXLOWER.encode(&digest)
}

/// A pull with a pod's credentials. Dropping it ends it in the records if no image has arrived: it has failed, or its pod was deleted.
struct UnfinishedPull<'a> {
    puller: &'a Puller,
    image: &'a str,
    has_image: bool,
}

impl Drop for UnfinishedPull<'_> {
    fn drop(&mut self) {
        if !self.has_image
            && let Err(error) = self.puller.update(|records| records.end(self.image))
        {
            tracing::warn!(image = self.image, %error, "failed to record the end of an image pull");
        }
    }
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

    fn begin<'a>(&'a self, image: &'a str) -> Result<UnfinishedPull<'a>, RuntimeError> {
        self.update(|records| records.begin(image))?;
        Ok(UnfinishedPull { puller: self, image, has_image: false })
    }

    /// Whether a pod with these identities may use a cached image without a pull.
    fn allows(&self, image: &ImageInfo, identities: &[String]) -> bool {
        self.records.lock().allow(&image.id, &image.names, identities)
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
    pub(super) async fn pull_secrets(&self, pod: &Pod, image: &str) -> PullSecrets {
        let names = pod::spec(pod).image_pull_secrets.iter().flatten().map(|secret| &secret.name);
        let mut found = PullSecrets::default();
        for name in names.filter(|name| !name.is_empty()) {
            let keyring = match self.settings.objects.pull_secret(pod, name).await {
                Ok(data) => data.as_ref().ok_or("not found").and_then(credentials::of_secret).map_err(str::to_owned),
                Err(error) => Err(error.to_string()),
            };

            match keyring {
                Ok(keyring) => {
                    let secret_uid = self.settings.objects.pull_secret_uid(pod, name).await;
                    for credential in credentials::lookup(&keyring, image) {
                        found.attempts.push(Attempt::of_secret(credential, secret_uid.as_deref()));
                    }
                }
                Err(reason) => found.warnings.push(format!("Unable to use image pull secret {name}: {reason}")),
            }
        }
        found
    }

    /// Whether the pod may use the `cached` copy of `image` without a pull.
    pub(super) async fn may_use(&self, pod: &Pod, image: &str, cached: &ImageInfo, secrets: &PullSecrets) -> bool {
        let of_secrets: Vec<String> = secrets.attempts.iter().flat_map(|each| each.identities.clone()).collect();
        if self.puller.allows(cached, &of_secrets) {
            return true;
        }

        // Last, since it takes a request.
        let account_uid = self.settings.credentials.account_uid(image, pod, &*self.settings.objects).await;
        account_uid.is_some_and(|uid| self.puller.allows(cached, &[account_identity(&uid)]))
    }

    /// Pulls with each of the pod's secrets in turn, then with the node's credentials; anonymously if there are none.
    pub(super) async fn pull(
        &self,
        pod: &Pod,
        image: &str,
        secrets: PullSecrets,
        sandbox: &cri::PodSandboxConfig,
    ) -> Result<ImageInfo, RuntimeError> {
        let mut attempts = secrets.attempts;
        let of_node = self.settings.credentials.lookup(image, pod, &*self.settings.objects).await;
        attempts.extend(of_node.into_iter().map(Attempt::of_node));
        if attempts.is_empty() {
            attempts.push(Attempt::default());
        }

        // After the credentials, so that a provider that hangs holds up no other registry's images.
        let _slot = self.puller.slots.acquire().await;

        // Recorded first, so that a crash during the pull does not leave a private image open to all pods.
        let is_private = attempts.iter().any(|attempt| !attempt.identities.is_empty());
        let mut unfinished = is_private.then(|| self.puller.begin(image)).transpose()?;

        let mut errors = Vec::new();
        for Attempt { credential, identities, redacted } in attempts {
            // `server_address` stays empty: containerd drops the credentials unless it is a URL of the very host it dials.
            let auth = credential.map(|Credential { username, password, identity_token }| cri::AuthConfig {
                username,
                password,
                identity_token,
                ..Default::default()
            });
            if let Err(error) = self.settings.runtime.pull(image, auth, Some(sandbox)).await {
                errors.push(redact(&error.to_string(), &redacted));
                continue;
            }

            // The image is there now, so only its record may end the pull.
            if let Some(unfinished) = &mut unfinished {
                unfinished.has_image = true;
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
            Attempt::of_secret(credential, Some(uid)).identities
        };
        for identity in secret("a", "old") {
            puller.records.lock().record("", Some(identity));
        }
        assert_eq!(["a", "b"].map(|uid| puller.allows(&ImageInfo::default(), &secret(uid, "new"))), [true, false]);
    }

    #[test]
    fn a_cancelled_pull_frees_the_repositorys_imported_images_unless_its_own_has_arrived() {
        let dir = tempfile::tempdir().unwrap();
        let puller = Puller::new(dir.path(), None);
        let allows = || Puller::new(dir.path(), None).records.lock().allow("id", &["me/app:imported".into()], &[]);

        let cancelled = puller.begin("me/app:2").unwrap();
        assert!(!allows());
        drop(cancelled);
        assert!(allows());

        puller.begin("me/app:2").unwrap().has_image = true;
        assert!(!allows());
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
