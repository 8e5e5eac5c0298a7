//! The CSI driver in `xtask/conformance-suite/csi-driver`: its image, its manifest and its volumes.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail};
use serde_json::json;
use xebec_machine::shell;

use super::{
    images::installed,
    oci::{Layer, Store},
};

const MANIFEST: &str = include_str!("../../conformance-suite/csi-driver/manifest.yaml");
/// The programs that the driver runs, and the Debian package of each.
pub const PROGRAMS: [(&str, &str); 4] =
    [("losetup", "mount"), ("mount", "mount"), ("mkfs.xfs", "xfsprogs"), ("xfs_growfs", "xfsprogs")];

pub fn write_image(store: &Store, base: &Layer, driver: &Path) -> Result<()> {
    let layer = store.layer(|tree| {
        for (name, _) in PROGRAMS {
            tree.program(&installed(name)?, &format!("/usr/sbin/{name}"))?;
        }
        tree.program(driver, "/csi-driver")
    })?;
    store.image("csi-driver:latest", &[base, &layer], json!({"Entrypoint": ["/csi-driver"]}))
}

/// The directory of the driver's volumes, which all nodes must see.
pub struct Volumes(PathBuf);

impl Volumes {
    pub fn below(dir: &Path) -> Self {
        Self(dir.join("csi-volumes"))
    }

    /// Creates the directory, and returns the manifest of a driver that uses it.
    pub fn prepare(&self) -> Result<String> {
        fs::create_dir_all(&self.0)?;
        Ok(MANIFEST.replace("VOLUMES_DIR", &json!(self.0).to_string()))
    }

    /// Fails if the driver has rejected a call as out of order since the last check.
    pub fn require_no_violation(&self) -> Result<()> {
        let path = self.0.join("violations");
        if path.exists() {
            let calls = fs::read_to_string(&path)?;
            fs::remove_file(path)?;
            bail!("the CSI driver got calls out of order:\n{calls}");
        }
        Ok(())
    }

    /// Deletes the volumes with their loop devices, which outlive a cluster.
    pub fn remove(&self) -> Result<()> {
        if !self.0.exists() {
            return Ok(());
        }

        for volume in fs::read_dir(&self.0)? {
            let image = volume?.path().join("image");
            let list = ["--noheadings", "--output=NAME", "--associated", &image.to_string_lossy()];
            for device in shell::run("losetup", &list)?.split_whitespace() {
                shell::run("losetup", &["--detach", device])?;
            }
        }
        Ok(fs::remove_dir_all(&self.0)?)
    }
}
