//! An eviction threshold, in the syntax of `--eviction-hard`.

use std::{fmt, str::FromStr};

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use xebec_api::quantity::Format;

use super::{Signal, Signals};
use crate::resources;

/// How much must be free.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Threshold {
    /// A part of what there is, in percent.
    Percent(f64),
    /// An amount, in bytes.
    Bytes(f64),
}

impl Threshold {
    /// The threshold as an amount of a resource with this capacity.
    #[must_use]
    pub fn amount(self, capacity: u64) -> u64 {
        match self {
            Self::Percent(percent) => (capacity as f64 * percent / 100.0) as u64,
            Self::Bytes(amount) => amount as u64,
        }
    }
}

impl fmt::Display for Threshold {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Percent(percent) => write!(formatter, "{percent}%"),
            Self::Bytes(amount) => xebec_api::Quantity::from_i64(amount as i64, Format::BinarySi).fmt(formatter),
        }
    }
}

impl FromStr for Threshold {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is neither a percentage nor a quantity");
        if let Some(percent) = text.strip_suffix('%') {
            let percent = percent.parse().ok().filter(|percent| (0.0..=100.0).contains(percent)).ok_or_else(invalid)?;
            // As upstream, 100% turns a threshold off.
            return Ok(Self::Percent(if percent < 100.0 { percent } else { 0.0 }));
        }
        resources::value(&Quantity(text.to_owned())).filter(|bytes| *bytes >= 0.0).map(Self::Bytes).ok_or_else(invalid)
    }
}

/// The hard thresholds of memory and of the node's file system. [`Signals`] holds those of any signal.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Thresholds {
    /// Of memory (`memory.available`).
    pub memory_available: Threshold,
    /// Of the file system under the data directory (`nodefs.available`).
    pub nodefs_available: Threshold,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self { memory_available: Threshold::Bytes(f64::from(100 << 20)), nodefs_available: Threshold::Percent(10.0) }
    }
}

impl FromStr for Thresholds {
    type Err = String;

    /// Reads `memory.available<100Mi,nodefs.available<10%`; what is not named keeps its default.
    fn from_str(text: &str) -> Result<Self, String> {
        let signals: Signals<Threshold> = text.parse()?;
        match signals.0.keys().find(|signal| !matches!(signal, Signal::Memory | Signal::NodeFsBytes)) {
            Some(other) => Err(format!("unknown signal {:?}; use memory.available or nodefs.available", other.name())),
            None => Ok(signals.main_thresholds()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Threshold, Thresholds};

    #[test]
    fn signals_are_read_and_the_rest_keeps_its_default() {
        let read: Thresholds = "nodefs.available<1Gi".parse().unwrap();
        assert_eq!(read.nodefs_available, Threshold::Bytes(1_073_741_824.0));
        assert_eq!(read.memory_available, Thresholds::default().memory_available);
        for wrong in
            ["nodefs.available", "nodefs.available<a", "nodefs.available<101%", "imagefs.available<1Gi", "a<-1"]
        {
            wrong.parse::<Thresholds>().expect_err(wrong);
        }
    }
}
