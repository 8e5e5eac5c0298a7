//! Eviction signals, and the flags that give each one a value.

use std::{collections::BTreeMap, str::FromStr};

use xebec_api::typed::enums::NodeConditionType;

use super::{Threshold, Thresholds};

/// A resource whose availability is monitored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    /// The machine's memory.
    Memory,
    /// The memory of all pods together. It has the thresholds of [`Self::Memory`].
    AllocatableMemory,
    /// Bytes of the data directory's file system.
    NodeFsBytes,
    /// Inodes of the data directory's file system.
    NodeFsInodes,
    /// Bytes of the runtime's file system for images and writable layers.
    ImageFsBytes,
    /// Inodes of that file system.
    ImageFsInodes,
    /// Process IDs.
    Pids,
}

/// A node condition that a signal sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// `MemoryPressure`.
    Memory,
    /// `DiskPressure`.
    Disk,
    /// `PIDPressure`.
    Pid,
}

impl Pressure {
    /// The condition's type.
    pub fn condition(self) -> &'static str {
        match self {
            Self::Memory => NodeConditionType::MemoryPressure.as_str(),
            Self::Disk => NodeConditionType::DiskPressure.as_str(),
            Self::Pid => NodeConditionType::PIDPressure.as_str(),
        }
    }
}

impl Signal {
    const CONFIGURABLE: [Self; 6] =
        [Self::Memory, Self::NodeFsBytes, Self::NodeFsInodes, Self::ImageFsBytes, Self::ImageFsInodes, Self::Pids];

    /// Its name in flags and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory.available",
            Self::AllocatableMemory => "allocatableMemory.available",
            Self::NodeFsBytes => "nodefs.available",
            Self::NodeFsInodes => "nodefs.inodesFree",
            Self::ImageFsBytes => "imagefs.available",
            Self::ImageFsInodes => "imagefs.inodesFree",
            Self::Pids => "pid.available",
        }
    }

    /// The resource that an eviction message names.
    pub fn resource(self) -> &'static str {
        match self {
            Self::Memory | Self::AllocatableMemory => "memory",
            Self::NodeFsBytes | Self::ImageFsBytes => "ephemeral-storage",
            Self::NodeFsInodes | Self::ImageFsInodes => "inodes",
            Self::Pids => "pids",
        }
    }

    /// The condition that it sets.
    pub fn pressure(self) -> Pressure {
        match self {
            Self::Memory | Self::AllocatableMemory => Pressure::Memory,
            Self::Pids => Pressure::Pid,
            _ => Pressure::Disk,
        }
    }
}

/// A value for some of the signals: `memory.available<100Mi,nodefs.available<10%`, or the same with `=`.
#[derive(Clone, Debug, PartialEq)]
pub struct Signals<T>(pub BTreeMap<Signal, T>);

impl<T> Default for Signals<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: FromStr<Err: ToString>> FromStr for Signals<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let entry = |part: &str| {
            let (name, value) = part.split_once(['<', '=']).ok_or_else(|| format!("{part:?} has no value"))?;
            let signal = Signal::CONFIGURABLE.into_iter().find(|signal| signal.name() == name).ok_or_else(|| {
                format!("unknown signal {name:?}; use one of {}", Signal::CONFIGURABLE.map(Signal::name).join(", "))
            })?;
            Ok((signal, value.parse().map_err(|error: T::Err| error.to_string())?))
        };
        text.split(',').filter(|part| !part.is_empty()).map(entry).collect::<Result<_, String>>().map(Self)
    }
}

impl Signals<Threshold> {
    /// The thresholds of memory and of the node's file system, with their defaults.
    pub fn main_thresholds(&self) -> Thresholds {
        let defaults = Thresholds::default();
        let of = |signal, default| self.0.get(&signal).copied().unwrap_or(default);
        Thresholds {
            memory_available: of(Signal::Memory, defaults.memory_available),
            nodefs_available: of(Signal::NodeFsBytes, defaults.nodefs_available),
        }
    }

    /// The hard thresholds of a node: `main`, these for the other signals, and defaults for the rest.
    ///
    /// The image file system defaults to the node's thresholds. It is usually the same one, and upstream's 15% would
    /// override a lower `nodefs.available`.
    pub fn with_defaults(mut self, main: Thresholds) -> Self {
        self.0.extend([(Signal::Memory, main.memory_available), (Signal::NodeFsBytes, main.nodefs_available)]);
        let inodes = *self.0.entry(Signal::NodeFsInodes).or_insert(Threshold::Percent(5.0));
        self.0.entry(Signal::ImageFsBytes).or_insert(main.nodefs_available);
        self.0.entry(Signal::ImageFsInodes).or_insert(inodes);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_file_system_defaults_to_the_nodes_thresholds() {
        let given: Signals<Threshold> = "nodefs.available<1Ki,pid.available<10%".parse().unwrap();
        let all = given.clone().with_defaults(given.main_thresholds());
        let listed: Vec<_> = all.0.iter().map(|(signal, value)| format!("{}<{value}", signal.name())).collect();
        assert_eq!(
            listed.join(","),
            "memory.available<100Mi,nodefs.available<1Ki,nodefs.inodesFree<5%,imagefs.available<1Ki,\
             imagefs.inodesFree<5%,pid.available<10%"
        );
        let error = "allocatableMemory.available<1".parse::<Signals<Threshold>>().unwrap_err();
        assert!(error.starts_with("unknown signal"), "{error}");
    }
}
