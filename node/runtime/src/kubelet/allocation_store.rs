//! The pods' allocations, with their checkpoint on disk.

use std::{
    fs, io,
    ops::Deref,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use xebec_machine::files::write_atomically;
use xebec_node_core::allocation::Allocations;

/// The [`Allocations`] of a node. The default is kept in memory only.
#[derive(Default)]
pub struct AllocationStore {
    current: Mutex<Allocations>,
    /// The file, and its content.
    checkpoint: Option<(PathBuf, Mutex<Allocations>)>,
}

impl AllocationStore {
    /// Loads the checkpoint in `data_dir`.
    ///
    /// # Errors
    /// It cannot be read. Starting without it could give two pods the same CPUs or host IDs.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join("allocations.json");
        let saved: Allocations = match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(saved) => saved,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Allocations::default(),
            Err(error) => {
                return Err(io::Error::other(format!(
                    "{}: {error}; drain the node and delete the file",
                    path.display()
                )));
            }
        };

        Ok(Self { current: Mutex::new(saved.clone()), checkpoint: Some((path, Mutex::new(saved))) })
    }

    pub(crate) fn read(&self) -> impl Deref<Target = Allocations> {
        self.current.lock()
    }

    /// Applies a change and saves it. After an error the change stays in memory, and the next call saves it.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Allocations) -> T) -> io::Result<T> {
        let mut current = self.current.lock();
        let result = change(&mut current);

        if let Some((path, saved)) = &self.checkpoint {
            let mut saved = saved.lock();
            let wanted = current.checkpoint();
            if *saved != wanted {
                write_atomically(path, serde_json::to_vec(&wanted)?, 0o644)?;
                *saved = wanted;
            }
        }
        Ok(result)
    }
}
