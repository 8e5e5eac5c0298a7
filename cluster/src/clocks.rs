//! Wall clocks of hosts: a file on each host that has one, and one library for the processes of all.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};
use xebec_chaos_clock::{Clock, install};

use crate::{ClusterSpec, Host};

impl Host {
    /// Its wall clock, if it has one of its own.
    pub fn clock(&self) -> Clock {
        Clock::at(self.dir.join("clock"))
    }
}

impl ClusterSpec {
    /// Gives a host a wall clock of its own, which goes right. What is started on the host from now on goes by it.
    pub fn make_clock(&self, host: &Host) -> Result<()> {
        fs::create_dir_all(&host.dir).with_context(|| format!("cannot make {}", host.dir.display()))?;
        install(&self.clock_library()).context("cannot write the library for clocks")?;
        host.clock().make().with_context(|| format!("cannot make a clock for {}", host.name))
    }

    /// What a host's process must have in its environment to go by the host's clock.
    pub fn clock_environment(&self, host: &Host) -> Vec<(String, String)> {
        let clock = Some(host.clock()).filter(Clock::exists);
        clock.map(|clock| clock.environment(&self.clock_library())).unwrap_or_default()
    }

    /// Takes a host's clock away, if it has one; its processes must have ended.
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
