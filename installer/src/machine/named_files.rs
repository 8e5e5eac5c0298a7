//! The files that config.yaml names, and those that they name in turn. They travel with backups and to joining masters.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Read as _,
    os::unix::fs::{MetadataExt as _, chown},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use xebec_installer_core::args;

use super::{Machine, encryption};
use crate::files;

pub const FILES_MAX: usize = 64;
pub const FILE_BYTES_MAX: u64 = 4 << 20;
/// The stems of the files that each master derives from the keyring.
const GENERATED: [&str; 13] = [
    "ca",
    "sa",
    "front-proxy-ca",
    "front-proxy-client",
    "admin",
    "apiserver",
    "apiserver-etcd-client",
    "apiserver-kubelet-client",
    "scheduler",
    "controller-manager",
    "etcd/ca",
    "etcd/server",
    "etcd/peer",
];

/// Contents in base64, by path. It has no `Debug`: they hold keys.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedFiles(pub BTreeMap<PathBuf, String>);

/// The files of a configuration that could be read, and why the others could not.
pub struct Found {
    pub files: NamedFiles,
    master_errors: Vec<String>,
    node_errors: Vec<String>,
    /// Whether it also names a file that the installation makes, such as the CA's certificate.
    pub names_generated_file: bool,
}

impl NamedFiles {
    /// The machine's own files.
    pub fn read(machine: &Machine) -> Found {
        Self::default().complete(machine)
    }

    /// The files that the machine has once these carried ones are installed. Its own stay, but for the EncryptionConfiguration,
    /// which must be the one that the data was written with.
    pub fn complete(&self, machine: &Machine) -> Found {
        let entries = &machine.config.args;
        let mut files = Self::default();
        let (master_errors, names_generated_file) = self.collect(machine, entries.of_master(), &mut files);
        let (node_errors, _) = self.collect(machine, entries.node.iter(), &mut files);
        Found { files, master_errors, node_errors, names_generated_file }
    }

    /// The files that these entries of a master name.
    pub fn of_entries<'a>(machine: &Machine, entries: impl Iterator<Item = &'a String>) -> Found {
        let mut files = Self::default();
        let (master_errors, names_generated_file) = Self::default().collect(machine, entries, &mut files);
        Found { files, master_errors, node_errors: Vec::new(), names_generated_file }
    }

    /// One of these files as YAML or JSON; `None` if it is missing or invalid.
    pub fn document(&self, path: &Path) -> Option<Value> {
        let content = STANDARD.decode(self.0.get(path)?).ok()?;
        Some(xebec_yaml::read(&content).ok()?.value)
    }

    /// The files with which a master runs, as far as that is known. `started` are those of its revision of the shared
    /// configuration. The others are read from the disk.
    pub fn in_use(machine: &Machine, started: Self) -> Result<Self> {
        let on_disk = Self::read(machine).files;
        let mut files = on_disk.clone();
        files.0.extend(started.0);

        // It may have been reloaded since the start, or the revision be unknown.
        if let Some(path) = encryption::own_config(machine)
            && let Some(in_use) = encryption::own_config_in_use(machine)?
            && files.document(path).as_ref() != Some(&in_use)
        {
            let same_file = on_disk.0.get(path).filter(|_| on_disk.document(path).as_ref() == Some(&in_use));
            let content = same_file.cloned().unwrap_or_else(|| STANDARD.encode(format!("{in_use:#}\n")));
            files.0.insert(path.to_owned(), content);
        }
        Ok(files)
    }

    /// Writes all these files, also over the machine's own.
    pub fn write(&self) -> Result<()> {
        for (path, content) in &self.0 {
            files::create_dir(path.parent().unwrap_or(path), 0o755)?;
            let before = path.metadata().ok();
            files::replace(path, STANDARD.decode(content)?)?;

            // Other programs may read it too.
            if let Some(before) = before
                && before.ino() != path.metadata()?.ino()
            {
                chown(path, Some(before.uid()), Some(before.gid()))?;
                fs::set_permissions(path, before.permissions())?;
            }
        }
        Ok(())
    }

    /// Adds the entries' files to `found`. Returns the errors, and whether a generated file was left out.
    fn collect<'a>(
        &self,
        machine: &Machine,
        entries: impl Iterator<Item = &'a String>,
        found: &mut Self,
    ) -> (Vec<String>, bool) {
        let mut pending: Vec<_> = entries.flat_map(|arg| args::files(arg)).collect();
        let mut errors = Vec::new();
        let mut names_generated_file = false;

        while let Some(path) = pending.pop() {
            if is_generated(machine, &path) {
                names_generated_file = true;
                continue;
            }
            if found.0.contains_key(&path) {
                continue;
            }
            if found.0.len() + errors.len() >= FILES_MAX {
                errors.push(format!("config.yaml names more than {FILES_MAX} files"));
                break;
            }

            match self.content(machine, &path) {
                Ok(content) => {
                    // Certificates and token lists are not YAML, and name nothing.
                    let document = xebec_yaml::read(&content).unwrap_or_default().value;
                    pending.extend(args::files_in_document(&document, path.parent().unwrap_or(&path)));
                    found.0.insert(path, STANDARD.encode(content));
                }
                Err(error) => errors.push(format!("config.yaml needs {}: {error:#}", path.display())),
            }
        }
        (errors, names_generated_file)
    }

    fn content(&self, machine: &Machine, path: &Path) -> Result<Vec<u8>> {
        if let Some(carried) = self.0.get(path)
            && (!path.exists() || encryption::own_config(machine) == Some(path))
        {
            return Ok(STANDARD.decode(carried)?);
        }

        let mut content = Vec::new();
        File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut content)?;
        ensure!(content.len() as u64 <= FILE_BYTES_MAX, "it has more than {FILE_BYTES_MAX} bytes");
        Ok(content)
    }

    /// Writes those of the files that the machine's configuration names.
    pub fn install(&self, machine: &Machine) -> Result<()> {
        self.complete(machine).files.write()
    }
}

impl Found {
    pub fn require_for_master(&self, with_node: bool) -> Result<()> {
        ensure!(self.master_errors.is_empty(), "{}", self.master_errors.join("; "));
        if with_node { self.require_for_node() } else { Ok(()) }
    }

    pub fn require_for_node(&self) -> Result<()> {
        ensure!(self.node_errors.is_empty(), "{}", self.node_errors.join("; "));
        Ok(())
    }
}

fn is_generated(machine: &Machine, path: &Path) -> bool {
    let dir = machine.cert_dir();
    GENERATED.iter().any(|stem| path.with_extension("") == dir.join(stem))
        || path == dir.join(xebec_pki::ENCRYPTION_FILE)
        || path == machine.kubeconfig()
}

/// Reads a YAML or JSON file. An error quotes nothing of it.
pub fn read_document(path: &Path) -> Result<Value> {
    let content = fs::read(path).with_context(|| format!("failed to read {}", path.display()))?;
    match xebec_yaml::read(&content) {
        Ok(document) => Ok(document.value),
        Err(xebec_yaml::Error::Invalid { line, .. }) => bail!("{} is not valid YAML at line {line}", path.display()),
        Err(error) => bail!("{}: {error}", path.display()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{machine::keys::Keys, testing};

    #[test]
    fn missing_files_arrive_and_only_the_encryption_config_replaces_a_machines_own() {
        let (dir, machine) = testing::machine(
            "args: {apiserver: [audit-webhook-config-file=DIR/hook, audit-policy-file=DIR/policy, \
             encryption-provider-config=DIR/encryption, oidc-ca-file=DIR/pki/ca.crt]}",
        );
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        write("hook", "users: [{user: {client-key: hook.key}}]");
        for name in ["hook.key", "policy", "encryption"] {
            write(name, "carried");
        }
        let mut carried = NamedFiles::read(&machine).files;
        carried.0.insert(dir.path().join("unnamed"), String::new());

        fs::remove_file(dir.path().join("hook.key")).unwrap();
        write("policy", "own");
        write("encryption", "own");
        assert!(NamedFiles::read(&machine).require_for_master(false).unwrap_err().to_string().contains("hook.key"));
        carried.complete(&machine).require_for_master(false).unwrap();

        carried.install(&machine).unwrap();
        let found = ["hook.key", "policy", "encryption"].map(|name| fs::read_to_string(dir.path().join(name)).unwrap());
        assert_eq!(found, ["carried", "own", "carried"]);
        assert!(!dir.path().join("unnamed").exists());
    }

    #[test]
    fn a_backup_holds_the_files_in_use_and_no_edit_that_was_not_applied() {
        let (dir, machine) =
            testing::machine("args: {apiserver: [audit-policy-file=DIR/policy, encryption-provider-config=DIR/keys]}");
        let keys_file = dir.path().join("keys");
        let write_key = |name: &str| {
            let providers = format!("[{{aesgcm: {{keys: [{{name: {name}, secret: x}}]}}}}]");
            fs::write(&keys_file, format!("resources: [{{resources: [secrets], providers: {providers}}}]")).unwrap();
        };
        write_key("old");
        fs::write(dir.path().join("policy"), "applied").unwrap();
        let keyring = Keys::load_or_create(&machine).unwrap().shared.keyring;
        encryption::write_merged(&machine, &keyring).unwrap();
        let started = NamedFiles::read(&machine).files;

        write_key("new");
        fs::write(dir.path().join("policy"), "edited").unwrap();
        assert!(NamedFiles::in_use(&machine, started.clone()).unwrap() == started);

        let without_store = NamedFiles::in_use(&machine, NamedFiles::default()).unwrap();
        assert_eq!(without_store.document(&keys_file), started.document(&keys_file));

        // The API server reloads it.
        encryption::write_merged(&machine, &keyring).unwrap();
        let reloaded = NamedFiles::in_use(&machine, started).unwrap();
        assert_eq!(reloaded.0[&keys_file], STANDARD.encode(fs::read(&keys_file).unwrap()));
    }
}
