//! How far and how fast an autoscaler goes (upstream `normalizeDesiredReplicasWithBehaviors`).

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerSpec};
use xebec_api::selector::LabelSelector;

use crate::meta;

/// Time for which the highest recommendation counts before pods are taken away.
const DOWN_WINDOW_SECONDS: i64 = 300;
/// Longest time anything is remembered, the API's bound on windows and periods.
const REMEMBERED_SECONDS: i64 = 3600;
/// Without `behavior`, one step may double the replicas, or raise them to this many.
const FIRST_STEP_REPLICAS: i32 = 4;
/// Upstream's policies where none are given: `(type, value, seconds)`.
const UP: &[(&str, i32, i64)] = &[("Pods", 4, 15), ("Percent", 100, 15)];
const DOWN: &[(&str, i32, i64)] = &[("Percent", 100, 15)];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Up,
    Down,
}

/// Recent recommendations and scale events. It is kept in memory, for one leadership term.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScaleHistory {
    recommendations: Vec<(Timestamp, i32)>,
    changes: Vec<(Timestamp, i32)>,
    /// The replicas before the last change, until the target has been read again.
    changed_from: Option<i32>,
    pub(super) selector: Option<LabelSelector>,
    /// Whether the autoscaler has scaled its target to zero. The status write that says so may have failed.
    pub(super) is_scaled_to_zero: bool,
}

impl ScaleHistory {
    /// The history of an autoscaler that is seen for the first time. The current size counts as a recommendation, as
    /// upstream, so that a new leader does not scale down before the stabilization window has passed.
    #[must_use]
    pub fn starting_at(now: Timestamp, replicas: i32) -> Self {
        Self { recommendations: vec![(now, replicas)], ..Self::default() }
    }

    /// The last known selector of the target's pods.
    #[must_use]
    pub fn selector(&self) -> Option<&LabelSelector> {
        self.selector.as_ref()
    }

    pub(super) fn note_change(&mut self, now: Timestamp, from: i32, to: i32) {
        self.changes.push((now, to.saturating_sub(from)));
        self.changed_from = Some(from);
    }

    /// Whether the last change did not reach the target. It then does not count against the policies.
    pub(super) fn drop_failed_change(&mut self, current: i32) -> bool {
        let has_failed = self.changed_from.take() == Some(current);
        if has_failed {
            self.changes.pop();
        }
        has_failed
    }

    fn forget(&mut self, now: Timestamp) {
        let is_recent = |(at, _): &(Timestamp, i32)| meta::after_seconds(*at, REMEMBERED_SECONDS) > now;
        self.recommendations.retain(is_recent);
        self.changes.retain(is_recent);
    }
}

/// Part of the status: whether something holds, why, and the same for people.
pub(super) type Told = (bool, &'static str, &'static str);

/// A replica count, with its status condition.
pub(super) struct Limited {
    pub(super) replicas: i32,
    pub(super) able_to_scale: Told,
    pub(super) scaling_limited: Told,
}

pub(super) fn limit(
    spec: &HorizontalPodAutoscalerSpec,
    past: &mut ScaleHistory,
    current: i32,
    wanted: i32,
    now: Timestamp,
) -> Limited {
    past.forget(now);
    past.recommendations.push((now, wanted));

    let behavior = spec.behavior.as_ref();
    let up = behavior.and_then(|b| b.scale_up.as_ref());
    let down = behavior.and_then(|b| b.scale_down.as_ref());
    // Stabilization: scale up to the window's lowest recommendation, and down to its highest.
    let lowest = past.recent(up, 0, now).min().unwrap_or(wanted).min(wanted);
    let highest = past.recent(down, DOWN_WINDOW_SECONDS, now).max().unwrap_or(wanted).max(wanted);
    let stable = if behavior.is_some() { current.max(lowest).min(highest) } else { highest };
    let able_to_scale = if stable == wanted {
        (true, "ReadyForNewScale", "recommended size matches current size")
    } else if wanted > stable {
        let why = "recent recommendations were lower than current one, applying the lowest recent recommendation";
        (true, "ScaleUpStabilized", why)
    } else {
        let why = "recent recommendations were higher than current one, applying the highest recent recommendation";
        (true, "ScaleDownStabilized", why)
    };

    let least = spec.min_replicas.unwrap_or(1);
    let most = spec.max_replicas;
    let (replicas, scaling_limited) = if stable > current {
        let fastest = match behavior {
            Some(_) => past.limit(up, Way::Up, current, now).max(current),
            None => current.saturating_mul(2).max(FIRST_STEP_REPLICAS),
        };
        let limit = fastest.min(most);
        let condition = if fastest < most {
            (true, "ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
        } else {
            (true, "TooManyReplicas", "the desired replica count is more than the maximum replica count")
        };
        (stable.min(limit), (stable > limit).then_some(condition))
    } else {
        let fastest = past.limit(down, Way::Down, current, now).min(current);
        let limit = fastest.max(least);
        let condition = if fastest > least {
            (true, "ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
        } else {
            (true, "TooFewReplicas", "the desired replica count is less than the minimum replica count")
        };
        (stable.max(limit), (stable < limit).then_some(condition))
    };

    let within = (false, "DesiredWithinRange", "the desired count is within the acceptable range");
    Limited { replicas, able_to_scale, scaling_limited: scaling_limited.unwrap_or(within) }
}

impl ScaleHistory {
    fn recent(&self, rules: Option<&HPAScalingRules>, default: i64, now: Timestamp) -> impl Iterator<Item = i32> {
        let seconds = rules.and_then(|rules| rules.stabilization_window_seconds).map_or(default, i64::from);
        let recent = self.recommendations.iter().filter(move |(at, _)| meta::after_seconds(*at, seconds) > now);
        recent.map(|(_, replicas)| *replicas)
    }

    /// The most pods that may be added, or the fewest that may be left, by the policies.
    fn limit(&self, rules: Option<&HPAScalingRules>, way: Way, current: i32, now: Timestamp) -> i32 {
        let given = rules.and_then(|rules| rules.policies.as_ref()).filter(|policies| !policies.is_empty());
        let policies: Vec<(&str, i32, i64)> = match given {
            Some(given) => given.iter().map(|p| (&*p.type_, p.value, i64::from(p.period_seconds))).collect(),
            None => if way == Way::Up { UP } else { DOWN }.to_vec(),
        };

        let limits = policies.into_iter().map(|(kind, value, seconds)| {
            let recent = self.changes.iter().filter(|(at, _)| meta::after_seconds(*at, seconds) > now);
            let start = recent.map(|(_, by)| *by).fold(current, i32::saturating_sub);
            let part = f64::from(start) * f64::from(value) / 100.0;
            match (kind, way) {
                ("Percent", Way::Up) => (f64::from(start) + part).ceil() as i32,
                ("Percent", Way::Down) => (f64::from(start) - part) as i32,
                (_, Way::Up) => start.saturating_add(value),
                (_, Way::Down) => start.saturating_sub(value),
            }
        });

        let limit = match (rules.and_then(|rules| rules.select_policy.as_deref()), way) {
            (Some("Disabled"), _) => None,
            (Some("Min"), Way::Up) | (Some("Max") | None, Way::Down) => limits.min(),
            _ => limits.max(),
        };
        limit.unwrap_or(current)
    }
}
