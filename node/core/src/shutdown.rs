//! The order in which pods stop when the machine shuts down, and the time that they get (KEP-2712).

use std::{collections::BTreeMap, time::Duration};

use k8s_openapi::api::core::v1::Pod;

use crate::pod::{self, SYSTEM_CRITICAL_PRIORITY};

/// The stages of a shutdown: for each lowest priority, a grace period. Lower priorities stop first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedule(BTreeMap<i32, Duration>);

impl Schedule {
    /// Two stages: ordinary pods, and in the last `critical` of the `total` time the critical ones.
    pub fn of_periods(total: Duration, critical: Duration) -> Self {
        Self([(0, total.saturating_sub(critical)), (SYSTEM_CRITICAL_PRIORITY, critical)].into())
    }

    /// Reads `priority=seconds` pairs.
    ///
    /// # Errors
    /// A pair is malformed, or a priority is there twice.
    pub fn parse(pairs: &[String]) -> Result<Self, String> {
        let mut stages = BTreeMap::new();
        for pair in pairs {
            let (priority, seconds) = pair.split_once('=').unwrap_or_default();
            let (Ok(priority), Ok(seconds)) = (priority.parse::<i32>(), seconds.parse::<u32>()) else {
                return Err(format!("{pair:?} is not priority=seconds"));
            };
            if stages.insert(priority, Duration::from_secs(seconds.into())).is_some() {
                return Err(format!("the priority {priority} is listed twice"));
            }
        }
        Ok(Self(stages))
    }

    /// Each stage's priority and grace period, in order.
    pub fn stages(&self) -> impl Iterator<Item = (i32, Duration)> {
        self.0.iter().map(|(priority, period)| (*priority, *period))
    }

    /// The time for all stages.
    pub fn total(&self) -> Duration {
        self.0.values().copied().fold(Duration::ZERO, Duration::saturating_add)
    }

    /// A schedule that takes at most `limit`. The lowest priorities lose their time first.
    #[must_use]
    pub fn within(&self, limit: Duration) -> Self {
        let mut shortened = self.clone();
        let mut left = limit;
        for period in shortened.0.values_mut().rev() {
            *period = left.min(*period);
            left -= *period;
        }
        shortened
    }

    /// The priority of a pod's stage: the highest that does not exceed the pod's, or else the first. A static pod counts as
    /// critical.
    pub fn stage_of(&self, pod: &Pod) -> Option<i32> {
        let mut priority = pod::spec(pod).priority.unwrap_or(0);
        if pod::is_critical(pod) {
            priority = priority.max(SYSTEM_CRITICAL_PRIORITY);
        }

        let stage = self.0.range(..=priority).next_back().or_else(|| self.0.first_key_value());
        stage.map(|(priority, _)| *priority)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(text: &str) -> Result<Schedule, String> {
        Schedule::parse(&text.split(',').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn a_pod_stops_in_the_stage_at_or_below_its_priority() {
        let schedule = parse("1000=20,0=60,100000=10").unwrap();
        let stage = |priority: i32| {
            let pod: Pod = serde_json::from_value(json!({"spec": {"priority": priority}})).unwrap();
            schedule.stage_of(&pod).unwrap()
        };

        assert_eq!([-5, 999, 1000, SYSTEM_CRITICAL_PRIORITY].map(stage), [0, 0, 1000, 100_000]);
        assert_eq!(schedule.total(), Duration::from_secs(90));
    }

    #[test]
    fn a_limit_shortens_the_lowest_priorities_first() {
        let schedule = parse("0=60,1=20,2=10").unwrap();
        assert_eq!(schedule.within(Duration::from_secs(25)), parse("0=0,1=15,2=10").unwrap());
    }

    #[test]
    fn malformed_and_repeated_stages_are_rejected() {
        for text in ["5", "a=1", "1=-1", "1=1s", "1=1,1=2"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
