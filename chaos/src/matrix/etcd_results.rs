//! etcd's measurements, kept in a file between runs.

use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, Result};
use clap::ValueEnum as _;
use xebec_chaos_core::matrix::Measurement;
use xebec_machine::{files, shell};

use super::cell::Cell;

pub(super) struct EtcdResults {
    file: Option<PathBuf>,
    /// What all measurements of this run have in common.
    setup: String,
    measurements: Mutex<BTreeMap<String, Measurement>>,
}

impl EtcdResults {
    /// Without a file, nothing is kept.
    pub(super) fn open(file: Option<PathBuf>, etcd: &Path, cell_time: Duration) -> Result<Self> {
        let version = shell::run(&etcd.to_string_lossy(), &["--version"])?;
        let setup = format!("{}, {cell_time:?}", version.lines().next().unwrap_or_default());

        let measurements = match &file {
            Some(file) => read(file).with_context(|| format!("failed to read {}", file.display()))?,
            None => BTreeMap::new(),
        };
        Ok(Self { file, setup, measurements: Mutex::new(measurements) })
    }

    pub(super) fn get(&self, cell: Cell) -> Option<Measurement> {
        self.measurements.lock().unwrap_or_else(PoisonError::into_inner).get(&self.key(cell)).cloned()
    }

    pub(super) fn save(&self, cell: Cell, measurement: &Measurement) -> Result<()> {
        let mut measurements = self.measurements.lock().unwrap_or_else(PoisonError::into_inner);
        measurements.insert(self.key(cell), measurement.clone());

        let Some(file) = &self.file else { return Ok(()) };
        files::write_atomically(file, serde_json::to_vec(&*measurements)?, 0o644)
            .with_context(|| format!("failed to write {}", file.display()))
    }

    /// The fault's description has its parameters, so a fault that has changed is measured again.
    fn key(&self, cell: Cell) -> String {
        let description = cell.fault.to_possible_value().and_then(|value| value.get_help().cloned());
        format!("{}, {cell}: {}", self.setup, description.unwrap_or_default())
    }
}

fn read(file: &Path) -> Result<BTreeMap<String, Measurement>> {
    match fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeMap::new()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}
