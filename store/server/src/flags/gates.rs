//! `--feature-gates`: etcd's gates (`server/features/etcd_features.go`) and their handling here.

use std::str::FromStr;

use super::command_line::truth;

/// How a gate is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Meaning {
    /// The same as `--initial-corrupt-check`.
    InitialCorruptCheck,
    /// No effect, with the reason.
    Settled(&'static str),
    /// No effect, but exposed in `/metrics` as in etcd: its stage, whether this store has the feature, and the reason.
    Shown(&'static str, bool, &'static str),
    /// Cannot be enabled, with the reason.
    Never(&'static str),
}

const TABLE: &[(&str, Meaning)] = &[
    ("InitialCorruptCheck", Meaning::InitialCorruptCheck),
    // The only gate in alpha that does anything here.
    ("AllAlpha", Meaning::InitialCorruptCheck),
    ("AllBeta", Meaning::Settled("etcd's beta features are not configurable here")),
    ("CompactHashCheck", Meaning::Shown("ALPHA", true, "members always compare digests of their data")),
    ("StopGRPCServiceOnDefrag", Meaning::Shown("ALPHA", false, "requests are served during defragmentation")),
    ("TxnModeWriteWithSharedBuffer", Meaning::Settled("the keyspace is RocksDB, not bbolt")),
    ("LeaseCheckpoint", Meaning::Shown("ALPHA", true, "lease deadlines are always replicated")),
    ("LeaseCheckpointPersist", Meaning::Shown("ALPHA", true, "lease deadlines are always replicated")),
    ("FastLeaseKeepAlive", Meaning::Shown("BETA", true, "keep-alives are answered from the leader's memory")),
    ("PriorityRequest", Meaning::Shown("ALPHA", true, "the leader's lease revocations are never rate-limited")),
    (
        "SetMemberLocalAddr",
        Meaning::Never(
            "the kernel chooses the source address of peer connections; list every address in the peer certificate",
        ),
    ),
];

/// etcd's feature names, their stages, and whether this store has them. Excludes features that depend on a flag or
/// concern bbolt.
pub(crate) fn features() -> impl Iterator<Item = (&'static str, &'static str, bool)> {
    TABLE.iter().filter_map(|(name, meaning)| match meaning {
        Meaning::Shown(stage, is_on, _) => Some((*name, *stage, *is_on)),
        Meaning::Never(_) => Some((*name, "ALPHA", false)),
        Meaning::InitialCorruptCheck | Meaning::Settled(_) => None,
    })
}

/// The gates that were given.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FeatureGates(Vec<(&'static str, bool)>);

impl FromStr for FeatureGates {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut gates = Vec::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').ok_or_else(|| format!("missing bool value for {part}"))?;
            let (name, meaning) =
                TABLE.iter().find(|row| row.0 == name).ok_or_else(|| format!("unrecognized feature gate: {name}"))?;
            let on = truth(value).ok_or_else(|| format!("invalid value of {name}: {value}"))?;
            if let (Meaning::Never(reason), true) = (meaning, on) {
                return Err(format!("{name} is not supported: {reason}"));
            }
            gates.push((*name, on));
        }
        Ok(Self(gates))
    }
}

impl FeatureGates {
    /// Whether the initial corruption check is enabled.
    pub(crate) fn initial_corrupt_check(&self) -> bool {
        let last = |name: &str| self.0.iter().rev().find(|gate| gate.0 == name).map(|gate| gate.1);
        last("InitialCorruptCheck").or_else(|| last("AllAlpha")).unwrap_or_default()
    }

    /// Logs the gates that have no effect.
    pub(crate) fn explain(&self) {
        for (name, on) in &self.0 {
            if let Some((_, Meaning::Settled(reason) | Meaning::Shown(_, _, reason))) =
                TABLE.iter().find(|row| row.0 == *name)
            {
                tracing::info!(gate = name, on, reason, "feature gate has no effect");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gates_are_known_by_etcds_names() {
        let gates: FeatureGates = "CompactHashCheck=true, InitialCorruptCheck=true".parse().unwrap();
        assert!(gates.initial_corrupt_check());
        assert!(
            !"InitialCorruptCheck=true,InitialCorruptCheck=false"
                .parse::<FeatureGates>()
                .unwrap()
                .initial_corrupt_check()
        );
        let all: FeatureGates = "AllAlpha=True,InitialCorruptCheck=F".parse().unwrap();
        assert!(!all.initial_corrupt_check(), "a gate's own name counts more");
        assert!("AllAlpha=1".parse::<FeatureGates>().unwrap().initial_corrupt_check());
        assert_eq!("".parse(), Ok(FeatureGates::default()));
        for wrong in ["Nonsense=true", "CompactHashCheck", "CompactHashCheck=maybe", "SetMemberLocalAddr=true"] {
            assert!(wrong.parse::<FeatureGates>().is_err(), "{wrong}");
        }
    }
}
