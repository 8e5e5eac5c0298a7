//! `profiles[].plugins`: which plugins are enabled at each extension point, and their weights.

use serde::Deserialize;
use std::collections::BTreeMap;

use super::{ConfigError, invalid, require};
use crate::profile::{DECLARED_FEATURES, DYNAMIC_RESOURCES, FILTERS, PREEMPTION, Profile, SCORES, VOLUME_BINDING};

/// Filter plugins that always run.
const FIXED_FILTERS: [&str; 3] = ["VolumeRestrictions", "NodeVolumeLimits", VOLUME_BINDING];
/// Plugins of other extension points that always run.
const FIXED_OTHERS: [&str; 3] = ["SchedulingGates", "PrioritySort", "DefaultBinder"];
/// Default plugins of upstream that may be disabled at any extension point, also where they do not run here.
const ALWAYS_KNOWN: [&str; 2] = ["VolumeZone", DYNAMIC_RESOURCES];

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Plugins {
    multi_point: PluginSet,
    pre_filter: PluginSet,
    filter: PluginSet,
    post_filter: PluginSet,
    pre_score: PluginSet,
    score: PluginSet,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PluginSet {
    enabled: Vec<Plugin>,
    disabled: Vec<Plugin>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Plugin {
    name: String,
    #[serde(default)]
    weight: u32,
}

/// Plugins and their weights.
type Enabled = BTreeMap<&'static str, i64>;

fn unweighted(names: impl IntoIterator<Item = &'static str>) -> Enabled {
    names.into_iter().map(|name| (name, 1)).collect()
}

impl PluginSet {
    /// The plugins that run at an extension point for which `known` exist: the `inherited` ones less the disabled, plus
    /// the enabled.
    fn resolve(&self, known: &Enabled, inherited: &Enabled, field: &str) -> Result<Enabled, ConfigError> {
        let unknown = |name: &str| {
            let names: Vec<_> = known.keys().copied().collect();
            invalid(field, format!("plugin {name:?} is not supported here; supported: {}", names.join(", ")))
        };

        let mut enabled = inherited.clone();
        enabled.retain(|name, _| known.contains_key(name));
        for Plugin { name, .. } in &self.disabled {
            if name != "*" && !known.contains_key(name.as_str()) && !ALWAYS_KNOWN.contains(&name.as_str()) {
                return Err(unknown(name));
            }
            enabled.retain(|other, _| name != "*" && name != other);
        }

        for Plugin { name, weight } in &self.enabled {
            let (name, _) = known.get_key_value(name.as_str()).ok_or_else(|| unknown(name))?;
            enabled.insert(name, i64::from(*weight).max(1));
        }
        Ok(enabled)
    }
}

impl Plugins {
    pub(super) fn apply(&self, profile: &mut Profile, field: &str) -> Result<(), ConfigError> {
        let at = |point: &str| format!("{field}.{point}");
        let filters = unweighted(FILTERS.into_iter().chain(FIXED_FILTERS));
        let scores = Enabled::from(SCORES);
        let mut all = unweighted(filters.keys().copied().chain(FIXED_OTHERS).chain([PREEMPTION]));
        all.extend(scores.clone());

        let everywhere = self.multi_point.resolve(&all, &all, &at("multiPoint"))?;
        let mut filter = self.filter.resolve(&filters, &everywhere, &at("filter"))?;
        let mut score = self.score.resolve(&scores, &everywhere, &at("score"))?;

        // A plugin's two stages are one piece of code here, so the first cannot be disabled alone.
        for (set, known, second, point) in
            [(&self.pre_filter, &filters, &mut filter, "preFilter"), (&self.pre_score, &scores, &mut score, "preScore")]
        {
            let first = set.resolve(known, second, &at(point))?;
            // Files that were written before these plugins existed here must stay valid.
            for name in [DYNAMIC_RESOURCES, DECLARED_FEATURES, VOLUME_BINDING] {
                if !first.contains_key(name) {
                    second.remove(name);
                }
            }
            if let Some(name) = second.keys().find(|name| !first.contains_key(*name)) {
                return Err(invalid(
                    &at(point),
                    format!("plugin {name} cannot be disabled at this extension point alone"),
                ));
            }
        }

        for (names, enabled) in [(FIXED_FILTERS, &filter), (FIXED_OTHERS, &everywhere)] {
            for name in names {
                require(enabled.contains_key(name), field, &format!("plugin {name} cannot be disabled"))?;
            }
        }

        profile.preempts =
            !self.post_filter.resolve(&unweighted([PREEMPTION]), &everywhere, &at("postFilter"))?.is_empty();
        profile.filters.retain(|name| filter.contains_key(name));
        profile.weights = score;
        Ok(())
    }
}
