//! Per-host wall clocks for clock faults: an offset file on each host, and one preload library for all.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};
use xebec_chaos_clock::{Clock, install};

use crate::{ClusterSpec, Host};

impl Host {
    /// The host's wall clock; it exists only after [`ClusterSpec::make_clock`].
    pub fn clock(&self) -> Clock {
        Clock::at(self.dir.join("clock"))
    }
}

impl ClusterSpec {
    /// Gives a host its own wall clock, initially correct. Processes started on the host afterwards use it.
    pub fn make_clock(&self, host: &Host) -> Result<()> {
        fs::create_dir_all(&host.dir).with_context(|| format!("cannot make {}", host.dir.display()))?;
        install(&self.clock_library()).context("cannot write the clock preload library")?;
        host.clock().make().with_context(|| format!("cannot make a clock for {}", host.name))
    }

    /// Environment variables that make a process use the host's clock; empty if the host has none.
    pub fn clock_environment(&self, host: &Host) -> Vec<(String, String)> {
        let clock = Some(host.clock()).filter(Clock::exists);
        clock.map(|clock| clock.environment(&self.clock_library())).unwrap_or_default()
    }

    /// Removes a host's clock, if it has one. Its processes must have exited.
    pub fn remove_clock(&self, host: &Host) -> Result<()> {
        host.clock().remove().with_context(|| format!("cannot remove the clock of {}", host.name))?;
        let library = self.clock_library();
        if !library.exists() {
            return Ok(());
        }
        fs::remove_file(&library).with_context(|| format!("cannot remove {}", library.display()))
    }

    fn clock_library(&self) -> PathBuf {
        self.dir.join("clock.so")
    }
}
