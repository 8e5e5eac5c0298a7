//! Compares an archive's encryption keys with its snapshot. A master may run with a file that lacks a key, as after an edit and a restart.

use std::path::Path;

use anyhow::Result;
use xebec_installer_core::encryption::prefix_of;

use super::{archive::Contents, snapshot};
use crate::machine::{Machine, encryption, needed_keys};

/// Says which key the objects in the snapshot need and `contents` lack, if any. Only a key's name is compared.
pub async fn first(machine: &Machine, contents: &Contents, snapshot: &Path) -> Result<Option<String>> {
    let configured = machine.with_config(contents.config.clone());
    let files = contents.files.complete(&configured).files;
    let own = encryption::own_config(&configured).and_then(|path| files.document(path));
    let config = encryption::with_keyring(own, &contents.keys.shared.keyring);

    let (path, root) = (snapshot.to_owned(), configured.registry_key(""));
    let read = move || snapshot::summaries(&path, &root, |value| Some(prefix_of(value)).filter(|key| !key.is_empty()));
    let encrypted = tokio::task::spawn_blocking(read).await??;
    Ok(needed_keys::missing(&config, encrypted).first().map(ToString::to_string))
}

#[cfg(test)]
mod tests {
    use xebec_installer_core::encryption::readable_prefixes;

    use super::*;
    use crate::{machine::keys::Keys, testing};

    #[tokio::test]
    async fn only_the_current_version_of_an_object_needs_its_key() {
        let (dir, machine) = testing::machine("");
        let own_key =
            readable_prefixes(&Keys::load_or_create(&machine).unwrap().shared.keyring.encryption_config()).remove(0);
        let contents = Contents::of(&machine).unwrap();
        let path = dir.path().join("snapshot.db");
        snapshot::create(&path, &Default::default(), &mut |_| Ok(())).unwrap();
        let store = |key: &str| snapshot::put(&path, "/registry/secrets/a/b", format!("{key}...").into()).unwrap();

        store("k8s:enc:aescbc:v1:dropped:");
        let missing = first(&machine, &contents, &path).await.unwrap().unwrap();
        assert!(missing.contains("lacks `k8s:enc:aescbc:v1:dropped:`, which secrets need"), "{missing}");

        store(&own_key);
        assert_eq!(first(&machine, &contents, &path).await.unwrap(), None);
    }
}
