//! Allocation of names, subnets and ports among concurrent runs on one machine.

use std::{
    fs::{File, OpenOptions},
    os::unix::fs::OpenOptionsExt as _,
};

use anyhow::{Context as _, Result, bail};
use nix::fcntl::{Flock, FlockArg};
use xebec_cluster::Placement;

/// Runs of a kind at the same time on one machine.
const RUNS_MAX: u8 = 8;

/// The name prefixes and address ranges of one kind of run.
#[derive(Debug)]
pub(crate) struct Kind {
    /// Prefix of the run's namespaces and links.
    name: &'static str,
    /// Prefix of the run's lock file.
    lock: &'static str,
    /// Third byte of the first run's addresses, apart from the reference cluster's.
    subnet: u8,
    /// First port of the first run, where hosts cannot be made.
    base_port: u16,
    /// Ports of a run: ten for each host, and ten for the balancer.
    ports: u16,
}

/// Runs on a store.
pub(crate) const OF_STORES: Kind =
    Kind { name: "xchaos", lock: "xebec-chaos-", subnet: 78, base_port: 24_400, ports: 90 };
/// Runs on a control plane.
pub(crate) const OF_PLANES: Kind =
    Kind { name: "xplane", lock: "xebec-chaos-plane-", subnet: 100, base_port: 25_200, ports: 50 };

/// A run's slot number, locked until it is dropped.
#[derive(Debug)]
pub(crate) struct Claim {
    kind: &'static Kind,
    number: u8,
    _lock: Flock<File>,
}

impl Claim {
    /// Takes the first free slot.
    pub(crate) fn take(kind: &'static Kind) -> Result<Self> {
        for number in 0..RUNS_MAX {
            let path = std::env::temp_dir().join(format!("{}{number}.lock", kind.lock));
            let file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o666).open(&path);
            // Another user's file cannot be written, but it can be locked.
            let file = file.or_else(|error| File::open(&path).or(Err(error)));
            let file = file.with_context(|| format!("cannot make {}", path.display()))?;
            if let Ok(lock) = Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                return Ok(Self { kind, number, _lock: lock });
            }
        }
        bail!("{RUNS_MAX} such chaos runs are in progress on this machine: wait for one to end")
    }

    /// Prefix of everything the run makes on the machine.
    pub(crate) fn name(&self) -> String {
        format!("{}{}", self.kind.name, self.number)
    }

    /// Hosts of their own as root, else the loopback address.
    pub(crate) fn placement(&self) -> Placement {
        match nix::unistd::geteuid().is_root() {
            true => Placement::Namespaces { subnet: self.kind.subnet + self.number },
            false => Placement::Loopback { base_port: self.kind.base_port + self.kind.ports * u16::from(self.number) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_runs_have_the_same_number() {
        let one = Claim::take(&OF_STORES).unwrap();
        let other = Claim::take(&OF_STORES).unwrap();
        assert_ne!(one.number, other.number);
        let freed = one.number;
        drop(one);
        let mut again = Vec::new();
        // Kept, or the same number would come again without end.
        while let Ok(claim) = Claim::take(&OF_STORES) {
            again.push(claim);
        }
        assert!(again.iter().any(|claim| claim.number == freed));
    }

    #[test]
    fn kinds_of_runs_have_nothing_in_common() {
        let last = RUNS_MAX - 1;
        assert!(OF_STORES.subnet + last < OF_PLANES.subnet);
        assert!(OF_STORES.base_port + OF_STORES.ports * u16::from(RUNS_MAX) <= OF_PLANES.base_port);
    }
}
