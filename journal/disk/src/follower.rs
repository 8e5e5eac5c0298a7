//! Reading a journal that another process writes.

use crate::catalog::{self, Catalog, Check};
use crate::error::Error;
use crate::reader::Reader;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Follows one store's history in a directory. It takes no lock and changes nothing.
pub struct Follower {
    catalog: Arc<Catalog>,
}

impl Follower {
    /// Reads nothing yet.
    pub fn new(dir: &Path, cluster_id: u64) -> Self {
        Self { catalog: Arc::new(Catalog::new(dir, cluster_id)) }
    }

    /// The journal as it is now, with the blocks that are written but not yet synced. Only the segments that have changed
    /// since the last call are read.
    ///
    /// # Errors
    /// The directory does not exist, or cannot be read.
    pub fn reader(&mut self) -> Result<Reader, Error> {
        let catalog = Arc::make_mut(&mut self.catalog);
        let names = catalog::list(&catalog.dir, catalog.cluster_id)?;
        catalog.segments.retain(|name, _| names.binary_search_by(|other| name.cmp(other)).is_ok());

        for name in names {
            let state = fs::metadata(catalog.path(name)).ok().map(|file| (file.len(), catalog::modified(&file)));
            match catalog.segments.get(&name) {
                Some(known) if known.is_suspect.load(Ordering::Relaxed) => catalog.load(name, Check::Everything)?,
                Some(known) if state == Some((known.bytes, known.modified)) => {}
                _ => catalog.load(name, Check::Headers)?,
            }
        }
        Ok(Reader::new(Arc::clone(&self.catalog)))
    }
}
