//! The storage system behind the run's CSI driver. A disk is a directory of the machine, and is attached to at most one node.
//!
//! Like a cloud, it detaches a disk when it is told to, mounted or not. The checker says whether that was right.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use anyhow::{Context as _, Result, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use xebec_chaos_core::data::Event;

use super::history::History;

pub(super) const DRIVER: &str = "disks.chaos.xebec.io";

pub(super) struct Disks {
    dir: PathBuf,
    history: Arc<History>,
    /// By handle. Events are recorded under this lock, which keeps their order.
    disks: Mutex<BTreeMap<String, Disk>>,
}

#[derive(Default)]
struct Disk {
    /// The nodes for which it has a VolumeAttachment.
    requested: Vec<String>,
    attached: Option<String>,
    /// The node of each mount point.
    mounts: BTreeMap<PathBuf, String>,
}

impl Disks {
    pub(super) fn new(dir: PathBuf, history: Arc<History>) -> Self {
        Self { dir, history, disks: Mutex::default() }
    }

    pub(super) fn create(&self, handle: &str) -> Result<()> {
        fs::create_dir_all(self.dir.join(handle))?;
        self.lock().insert(handle.to_owned(), Disk::default());
        Ok(())
    }

    pub(super) fn handles(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }

    /// Takes note of a disk's VolumeAttachments. A restore may have removed one without a deletion. The disk is then detached once it
    /// is unmounted, as an administrator would do.
    pub(super) fn set_requested(&self, handle: &str, nodes: Vec<String>) -> Result<()> {
        self.with_disk(handle, |disk| {
            if disk.mounts.is_empty() {
                disk.attached.take_if(|node| !nodes.contains(node));
            }
            if disk.requested == nodes {
                return Ok(());
            }

            disk.requested.clone_from(&nodes);
            self.history.record(&Event::Attachments { disk: handle.to_owned(), nodes })
        })
    }

    /// Returns whether the disk is now attached to this node, and not to another.
    pub(super) fn attach(&self, handle: &str, node: &str) -> Result<bool> {
        self.with_disk(handle, |disk| Ok(disk.attached.get_or_insert_with(|| node.to_owned()) == node))
    }

    pub(super) fn detach(&self, handle: &str, node: &str) -> Result<()> {
        self.with_disk(handle, |disk| match disk.attached.take_if(|attached| attached == node) {
            Some(node) => self.history.record(&Event::Detached { disk: handle.to_owned(), node }),
            None => Ok(()),
        })
    }

    pub(super) fn mount(&self, handle: &str, node: &str, target: &Path) -> Result<()> {
        self.with_disk(handle, |disk| {
            ensure!(disk.attached.as_deref() == Some(node), "the disk {handle} is not attached to {node}");
            if disk.mounts.contains_key(target) {
                return Ok(());
            }

            fs::create_dir_all(target)?;
            mount(Some(&self.dir.join(handle)), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
            disk.mounts.insert(target.to_owned(), node.to_owned());

            let path = target.display().to_string();
            self.history.record(&Event::Mounted { disk: handle.to_owned(), node: node.to_owned(), path })
        })
    }

    pub(super) fn unmount(&self, handle: &str, target: &Path) -> Result<()> {
        self.with_disk(handle, |disk| {
            if !disk.mounts.contains_key(target) {
                return Ok(());
            }

            umount2(target, MntFlags::empty())?;
            disk.mounts.remove(target);
            self.history.record(&Event::Unmounted { path: target.display().to_string() })
        })
    }

    /// The node's mounts have gone with its host.
    pub(super) fn forget_mounts(&self, node: &str) -> Result<()> {
        let mut disks = self.lock();
        for disk in disks.values_mut() {
            disk.mounts.retain(|_, mounted_on| mounted_on != node);
        }
        self.history.record(&Event::PoweredOff { node: node.to_owned() })
    }

    fn with_disk<T>(&self, handle: &str, change: impl FnOnce(&mut Disk) -> Result<T>) -> Result<T> {
        change(self.lock().get_mut(handle).with_context(|| format!("there is no disk {handle}"))?)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Disk>> {
        self.disks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
