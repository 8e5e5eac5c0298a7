//! A writer of OCI images, in the layout that the registry serves: one directory, with each blob in a file named
//! `sha256:HEX` and each tagged manifest in a file named `NAME:TAG`.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use xebec_machine::shell;

pub const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The directory of images.
pub struct Store(PathBuf);

/// A packed layer.
pub struct Layer {
    /// Digest of the uncompressed archive.
    diff_id: String,
    descriptor: Value,
}

/// The directory tree of a layer that is being built. Paths are relative to its root.
pub struct Tree(PathBuf);

impl Store {
    pub fn create(dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
        Ok(Self(dir.to_owned()))
    }

    /// Packs the tree that `fill` creates.
    pub fn layer(&self, fill: impl FnOnce(&Tree) -> Result<()>) -> Result<Layer> {
        let tree = Tree(self.0.join("tree"));
        let archive = self.0.join("layer.tar");
        tree.directory("", 0o755)?;
        fill(&tree)?;

        let root = tree.0.to_string_lossy();
        let tar = archive.to_string_lossy();
        shell::run("tar", &["-C", &root, "--owner=0", "--group=0", "-cf", &tar, "."])?;
        fs::remove_dir_all(&tree.0)?;

        let diff_id = digest(&archive)?;
        shell::run("gzip", &["-1", "--no-name", &tar])?;
        Ok(Layer { diff_id, descriptor: self.adopt(&self.0.join("layer.tar.gz"), LAYER_TYPE)? })
    }

    /// Writes an image. `config` holds fields of the OCI image configuration, such as `Cmd`.
    pub fn image(&self, reference: &str, layers: &[&Layer], mut config: Value) -> Result<()> {
        config["Env"] = json!([PATH]);
        // Gives each tag its own image ID: specs that change a container's image wait for the ID to change.
        config["Labels"] = json!({"name": reference});

        let diff_ids: Vec<_> = layers.iter().map(|layer| &layer.diff_id).collect();
        let descriptors: Vec<_> = layers.iter().map(|layer| &layer.descriptor).collect();
        let architecture = if std::env::consts::ARCH == "aarch64" { "arm64" } else { "amd64" };
        let rootfs = json!({"type": "layers", "diff_ids": diff_ids});
        let config = json!({"architecture": architecture, "os": "linux", "config": config, "rootfs": rootfs});
        let config = self.blob(&config, CONFIG_TYPE)?;

        let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": descriptors});
        self.blob(&manifest, MANIFEST_TYPE)?;
        Ok(fs::write(self.0.join(reference), manifest.to_string())?)
    }

    fn blob(&self, content: &Value, media_type: &str) -> Result<Value> {
        let staged = self.0.join("blob.json");
        fs::write(&staged, content.to_string())?;
        self.adopt(&staged, media_type)
    }

    /// Renames a file after its digest, and returns its descriptor.
    fn adopt(&self, file: &Path, media_type: &str) -> Result<Value> {
        let digest = digest(file)?;
        let size = fs::metadata(file)?.len();
        fs::rename(file, self.0.join(&digest))?;
        Ok(json!({"mediaType": media_type, "digest": digest, "size": size}))
    }
}

impl Tree {
    /// The place of `path` on this machine; its parent directories are created.
    pub fn at(&self, path: &str) -> Result<PathBuf> {
        let place = self.0.join(path.trim_start_matches('/'));
        fs::create_dir_all(place.parent().context("a layer's file has no parent")?)?;
        Ok(place)
    }

    pub fn set_mode(&self, path: &str, mode: u32) -> Result<()> {
        Ok(fs::set_permissions(self.at(path)?, fs::Permissions::from_mode(mode))?)
    }

    pub fn directory(&self, path: &str, mode: u32) -> Result<()> {
        fs::create_dir_all(self.at(path)?)?;
        self.set_mode(path, mode)
    }

    pub fn file(&self, path: &str, content: &str) -> Result<()> {
        fs::write(self.at(path)?, content)?;
        self.set_mode(path, 0o644)
    }

    pub fn link(&self, path: &str, target: &str) -> Result<()> {
        Ok(symlink(target, self.at(path)?)?)
    }

    /// Copies a program with the shared libraries that it loads.
    pub fn program(&self, source: &Path, path: &str) -> Result<()> {
        fs::copy(source, self.at(path)?).with_context(|| format!("failed to copy {}", source.display()))?;
        // The exit status is ignored: ldd fails for a static program, which needs no libraries.
        let listing = Command::new("ldd").arg(source).output().context("failed to run ldd")?.stdout;
        for library in String::from_utf8_lossy(&listing).split_whitespace().filter(|word| word.starts_with('/')) {
            fs::copy(library, self.at(library)?).with_context(|| format!("failed to copy {library}"))?;
        }
        Ok(())
    }

    /// Compiles a static C program.
    pub fn compile(&self, source: &str, path: &str, mode: u32) -> Result<()> {
        let output = self.at(path)?;
        shell::run_with_input("cc", &["-static", "-Os", "-s", "-xc", "-", "-o", &output.to_string_lossy()], source)?;
        self.set_mode(path, mode)
    }
}

/// `sha256:HEX` of a file; by coreutils, to keep xtask's dependencies few.
pub fn digest(file: &Path) -> Result<String> {
    let output = shell::run("sha256sum", &[&file.to_string_lossy()])?;
    Ok(format!("sha256:{}", output.split_whitespace().next().context("sha256sum printed nothing")?))
}
