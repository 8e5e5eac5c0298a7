//! What is on in a cluster: the feature gates' states in its release (`schema/kubernetes.gates`), less those that
//! `--feature-gates` turns off.
//!
//! Only a gate that a served release turns on can be switched, and only off. Every other one has a fixed state.

use std::sync::LazyLock;

use foldhash::HashMap;

use crate::feature_gates::Error;
use crate::release::Release;
use crate::version::GATES;

/// The state of a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Implemented, and in effect.
    On,
    /// Implemented, and in effect where a flag or a configuration file asks for it.
    Optional,
    /// Off in Kubernetes, and here.
    Off,
    /// On in Kubernetes, but not implemented.
    Missing,
    /// The gate chooses between two implementations of one behaviour in Kubernetes' code.
    Internal,
}

struct Gate {
    /// The state from each release on, beginning with the oldest.
    states: Vec<(Release, Feature)>,
    /// Its bit in [`GateSettings`]; 0 if it cannot be switched.
    bit: u64,
}

static TABLE: LazyLock<HashMap<&'static str, Gate>> =
    LazyLock::new(|| parse(GATES).expect("the embedded gates are well-formed, as a test shows"));

fn lines(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '))
}

fn parse(text: &'static str) -> Option<HashMap<&'static str, Gate>> {
    let mut table = HashMap::default();
    let mut switches = 0;
    for (name, words) in lines(text) {
        let states: Vec<_> = words.split(' ').map(parse_state).collect::<Option<_>>()?;

        let mut bit = 0;
        if states[1..].iter().any(|(_, state)| *state == Feature::On) {
            bit = 1_u64.checked_shl(switches)?;
            switches += 1;
        }
        table.insert(name, Gate { states, bit });
    }
    Some(table)
}

/// `off`, or `37:on`.
fn parse_state(word: &str) -> Option<(Release, Feature)> {
    let (release, state) = match word.split_once(':') {
        Some((minor, state)) => (Release::of_data(minor)?, state),
        None => (Release::OLDEST, word),
    };
    let state = match state {
        "on" => Feature::On,
        "optional" => Feature::Optional,
        "off" => Feature::Off,
        "missing" => Feature::Missing,
        "internal" => Feature::Internal,
        _ => return None,
    };
    Some((release, state))
}

/// The gates that `--feature-gates` switches, and `--min-compatibility-version`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GateSettings {
    turned_off: u64,
    turned_on: u64,
    min_compatibility_minor: Option<u32>,
}

impl GateSettings {
    /// Reads a flag's value: `Name=true,kube:Other=false`.
    ///
    /// # Errors
    /// A setting is malformed, or describes Xebec in no release.
    pub fn parse(settings: &str) -> Result<Self, Error> {
        let mut parsed = Self::default();
        for setting in settings.split(',').map(str::trim).filter(|setting| !setting.is_empty()) {
            let syntax = || Error::Syntax(setting.to_owned());
            let (name, value) = setting.split_once('=').ok_or_else(syntax)?;
            let is_enabled = match value.trim().to_ascii_lowercase().as_str() {
                "true" | "t" | "1" => true,
                "false" | "f" | "0" => false,
                _ => return Err(syntax()),
            };
            parsed = parsed.then(Self::of_gate(name.strip_prefix("kube:").unwrap_or(name).trim(), is_enabled)?);
        }
        Ok(parsed)
    }

    /// A value that one release accepts is accepted in all, so that no flag stops a master when the version changes.
    pub(crate) fn of_gate(name: &str, is_enabled: bool) -> Result<Self, Error> {
        let gate = TABLE.get(name).ok_or_else(|| Error::Unknown(name.to_owned()))?;
        let holds = |(_, state): &(Release, Feature)| match state {
            Feature::On => is_enabled,
            Feature::Off | Feature::Missing => !is_enabled,
            Feature::Optional | Feature::Internal => true,
        };

        match (gate.states.iter().any(holds), is_enabled) {
            (true, true) => Ok(Self { turned_on: gate.bit, ..Self::default() }),
            (true, false) => Ok(Self { turned_off: gate.bit, ..Self::default() }),
            (false, true) => Err(Error::NotImplemented(name.to_owned())),
            (false, false) => Err(Error::AlwaysOn(name.to_owned())),
        }
    }

    /// These settings, where `later` has none.
    #[must_use]
    pub fn then(self, later: Self) -> Self {
        Self {
            turned_off: (self.turned_off & !later.turned_on) | later.turned_off,
            turned_on: (self.turned_on & !later.turned_off) | later.turned_on,
            min_compatibility_minor: later.min_compatibility_minor.or(self.min_compatibility_minor),
        }
    }

    /// No gate is switched, and `1.minor` is the oldest release that must understand what is stored.
    pub fn compatible_with(minor: Option<u32>) -> Self {
        Self { min_compatibility_minor: minor, ..Self::default() }
    }
}

/// A release, and the gates that are switched in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Features {
    /// The release that is served.
    pub release: Release,
    /// The operator's settings.
    pub settings: GateSettings,
}

impl Features {
    /// A release with its defaults.
    pub const fn of(release: Release) -> Self {
        Self { release, settings: GateSettings { turned_off: 0, turned_on: 0, min_compatibility_minor: None } }
    }

    /// The names of all gates, sorted.
    pub fn gates() -> impl Iterator<Item = &'static str> {
        lines(GATES).map(|(name, _)| name)
    }

    /// The state of the gate of this name.
    pub fn state(self, name: &str) -> Feature {
        let gate = TABLE.get(name);
        debug_assert!(gate.is_some(), "there is no feature gate {name}");

        let gate = gate.filter(|gate| gate.bit & self.settings.turned_off == 0);
        let state = gate.and_then(|gate| gate.states.iter().rfind(|(since, _)| *since <= self.release));
        state.map_or(Feature::Off, |(_, state)| *state)
    }

    /// Whether the feature is in effect.
    pub fn is_on(self, name: &str) -> bool {
        self.state(name) == Feature::On
    }

    /// `Y` of the oldest `1.Y` that must understand what is stored: by default the previous release.
    pub fn min_compatibility_minor(self) -> u32 {
        let own = self.release.minor();
        self.settings.min_compatibility_minor.map_or(own - 1, |minor| minor.min(own))
    }

    /// The gates that are set to true, and wait for a later release.
    pub fn waiting(self) -> impl Iterator<Item = &'static str> {
        Self::gates().filter(move |name| TABLE[name].bit & self.settings.turned_on != 0 && !self.is_on(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STRICT: &str = "StrictIPCIDRValidation";

    fn with(release: Release, flag: &str) -> Features {
        Features { release, settings: GateSettings::parse(flag).unwrap() }
    }

    #[test]
    fn the_table_has_each_gate_once_with_its_states_in_order() {
        assert!(Features::gates().map(str::to_lowercase).is_sorted());
        assert_eq!(TABLE.len(), Features::gates().count());
        for (name, gate) in TABLE.iter() {
            assert!(gate.states.is_sorted_by(|a, b| a.0 < b.0) && gate.states[0].0 == Release::OLDEST, "{name}");
        }
    }

    #[test]
    fn a_gate_follows_the_release_unless_it_is_turned_off() {
        assert!(!Features::of(Release::OLDEST).is_on(STRICT));
        assert!(Features::of(Release::NEWEST).is_on(STRICT));
        assert_eq!(Features::of(Release::NEWEST).state("SELinuxMount"), Feature::Missing);

        assert!(!with(Release::NEWEST, &format!("{STRICT}=true,{STRICT}=false")).is_on(STRICT));
        assert!(with(Release::NEWEST, &format!("{STRICT}=false,{STRICT}=true,HPAGeneration=false")).is_on(STRICT));
    }

    #[test]
    fn a_gate_that_is_turned_on_waits_for_its_release() {
        let waiting = |release| with(release, &format!("{STRICT}=true,NodeSwap=true")).waiting().collect::<Vec<_>>();

        assert_eq!(waiting(Release::OLDEST), [STRICT]);
        assert!(waiting(Release::NEWEST).is_empty());
    }
}
