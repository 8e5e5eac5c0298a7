//! The recovery point: the moment up to which the backups restore the cluster.
//!
//! A master publishes its [`Record`] only when that changes. While the journal's copy keeps up, the record has no time, so an
//! idle cluster writes nothing for it. It therefore counts only while the run that wrote it lasts.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Check, Finding, finding::printable};
use crate::{report::Report, survey::Survey};

/// A copy that is no further behind the store than this is current.
const CURRENT_LAG_MAX: SignedDuration = SignedDuration::from_secs(10);
/// Time in which a restart, a failed request or an archive behind a gap has passed.
const FINDING_DELAY: SignedDuration = SignedDuration::from_secs(60);

/// What one run of a master publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Record {
    pub run_id: String,
    /// By directory or bucket; `None` if the copy there is current. A place without an archive to continue is left out.
    pub places: BTreeMap<String, Option<Lag>>,
}

/// By master.
pub type Records = BTreeMap<String, Record>;

/// A copy of the journal that is not current.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Lag {
    /// It has all changes up to this time.
    pub until: Timestamp,
    /// The same, or the start of the master if that is later.
    pub since: Timestamp,
    pub error: Option<String>,
}

impl Lag {
    /// `None` if the copy is current.
    pub fn of(until: Timestamp, error: Option<&str>, started: Timestamp, now: Timestamp) -> Option<Self> {
        let is_behind = now.duration_since(until) > CURRENT_LAG_MAX;
        is_behind.then(|| Self { until, since: until.max(started), error: error.map(printable) })
    }
}

/// How far one master's copy in one place reaches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryPoint {
    pub master: String,
    pub place: String,
    /// For a current one, the earliest that it can be.
    pub time: Timestamp,
    pub is_current: bool,
}

/// Keeps the records of the current runs of healthy masters. No other master would correct its record.
pub fn of_running_masters(mut records: Records, survey: &Survey, reports: &BTreeMap<String, Report>) -> Records {
    records.retain(|name, record| {
        let program = reports.get(name).and_then(|report| report.program.as_ref());
        program.is_some_and(|program| program.run_id == record.run_id)
            && survey.members().iter().any(|member| member.name == *name && survey.is_healthy(member))
    });
    records
}

pub fn points(records: &Records, now: Timestamp) -> Vec<RecoveryPoint> {
    let current = now.checked_sub(CURRENT_LAG_MAX).unwrap_or(now);
    let point = |(master, place, lag): (&String, &String, Option<&Lag>)| RecoveryPoint {
        master: master.clone(),
        place: place.clone(),
        time: lag.map_or(current, |lag| lag.until),
        is_current: lag.is_none(),
    };
    copies(records).map(point).collect()
}

pub fn findings(records: &Records, now: Timestamp) -> Vec<Finding> {
    let finding = |(master, place, lag): (&String, &String, Option<&Lag>)| {
        let lag = lag.filter(|lag| now.duration_since(lag.since) > FINDING_DELAY)?;
        let message = format!(
            "{master} has not backed up the changes since {:.0} to {} ({}): check that destination, and the master's log.",
            lag.until,
            printable(place),
            lag.error.as_deref().unwrap_or("its journal or the copy is behind"),
        );
        Some(Finding::warning(Check::Backups, message).of(master).since(Some(lag.until)))
    };
    copies(records).filter_map(finding).collect()
}

fn copies(records: &Records) -> impl Iterator<Item = (&String, &String, Option<&Lag>)> {
    records
        .iter()
        .flat_map(|(master, record)| record.places.iter().map(move |(place, lag)| (master, place, lag.as_ref())))
}

/// One line for each place, with its best copy. Without any, the newest archive is the recovery point.
pub fn describe(points: &[RecoveryPoint], last_backup: Option<Timestamp>) -> String {
    if points.is_empty() {
        let described =
            last_backup.map_or_else(|| "unknown".to_owned(), |taken| format!("{taken:.0} (the last backup)"));
        return format!("Recovery point: {described}\n");
    }

    let mut by_time: Vec<_> = points.iter().collect();
    by_time.sort_by_key(|point| point.time);
    let best: BTreeMap<&str, &RecoveryPoint> = by_time.into_iter().map(|point| (&*point.place, point)).collect();

    let line = |(place, point): (&str, &RecoveryPoint)| {
        let state = if point.is_current { "current" } else { "behind" };
        format!("Recovery point: {:.0} ({state}) in {}\n", point.time, printable(place))
    };
    best.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{report::Program, testing::survey};

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// At second 100: m1's bucket has failed since second 20, and m2's is slow.
    fn records(started: i64) -> Records {
        let record = |bucket: i64, error: Option<&str>| {
            let places = [("/backups", 95), ("s3://b", bucket)]
                .map(|(place, until)| (place.to_owned(), Lag::of(at(until), error, at(started), at(100))));
            Record { run_id: String::new(), places: places.into() }
        };
        [("m1".to_owned(), record(20, Some("403"))), ("m2".to_owned(), record(70, None))].into()
    }

    #[test]
    fn the_record_of_a_copy_that_keeps_up_does_not_change() {
        assert_eq!(Lag::of(at(90), None, at(0), at(100)), None);
        assert_eq!(Lag::of(at(89), None, at(0), at(100)), Some(Lag { until: at(89), since: at(89), error: None }));
    }

    #[test]
    fn the_record_of_a_master_that_is_down_or_has_restarted_does_not_count() {
        let counted = |states: &str, run_id: &str| {
            let program = Program { run_id: run_id.into(), installed_version: String::new(), is_replaced: false };
            let report = Report { program: Some(program), ..Report::default() };
            let reports = BTreeMap::from([("m1".to_owned(), report.clone()), ("m2".to_owned(), report)]);
            Vec::from_iter(of_running_masters(records(0), &survey(states), &reports).into_keys())
        };
        assert_eq!(counted("serving serving serving", ""), ["m1", "m2"]);
        assert_eq!(counted("serving down serving", ""), ["m1"]);
        assert!(counted("serving serving serving", "later").is_empty());
    }

    #[test]
    fn each_place_shows_its_best_copy() {
        let expected = "Recovery point: 1970-01-01T00:01:30Z (current) in /backups\n\
                        Recovery point: 1970-01-01T00:01:10Z (behind) in s3://b\n";
        assert_eq!(describe(&points(&records(0), at(100)), None), expected);
        assert_eq!(describe(&[], Some(at(5))), "Recovery point: 1970-01-01T00:00:05Z (the last backup)\n");
    }

    #[test]
    fn a_copy_is_a_finding_once_a_running_master_has_been_behind_for_a_minute() {
        let found = findings(&records(0), at(100));
        assert_eq!(found.len(), 1);
        assert!(found[0].message.contains("since 1970-01-01T00:00:20Z to s3://b (403)"), "{}", found[0].message);
        assert_eq!(found[0].subjects, ["m1"]);

        assert_eq!(findings(&records(50), at(100)), []);
    }
}
