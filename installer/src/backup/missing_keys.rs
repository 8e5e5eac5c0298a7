//! Compares an archive's encryption keys with its snapshot. A master may run with a file that lacks a key, as after an edit and a restart.

use std::path::Path;

use anyhow::{Result, bail};
use xebec_installer_core::encryption::prefix_of;

use super::{archive::Contents, snapshot};
use crate::{
    files,
    machine::{MISSING_KEY_FILE, Machine, encryption, needed_keys},
};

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

/// Remembers what the newest archive lacks. It may be encrypted, so nobody here can look into it later.
pub fn note(machine: &Machine, missing: Option<&str>) -> Result<()> {
    let path = machine.master_dir().join(MISSING_KEY_FILE);
    missing.map_or_else(|| files::remove_file(&path), |missing| files::write(&path, missing))
}

/// Fails if the newest archive lacks a key.
pub fn check_newest(machine: &Machine) -> Result<()> {
    match files::read_optional(&machine.master_dir().join(MISSING_KEY_FILE))? {
        Some(missing) => {
            bail!("the newest archive cannot be restored whole: {missing}. Put the key back, and run `xebec backup`.")
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use xebec_installer_core::encryption::readable_prefixes;

    use super::*;
    use crate::{machine::keys::Keys, testing};

    #[test]
    fn an_archive_without_its_key_is_reported_until_a_whole_one_follows() {
        let (_dir, machine) = testing::machine("");
        files::create_dir(&machine.master_dir(), 0o700).unwrap();

        note(&machine, Some("it lacks `one`")).unwrap();
        assert!(check_newest(&machine).unwrap_err().to_string().contains("it lacks `one`"));

        note(&machine, None).unwrap();
        check_newest(&machine).unwrap();
    }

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
