//! Which scheduled archives of a directory or a bucket are deleted.
//!
//! A master keeps its newest `retain`. A master that has left the cluster no longer prunes its archives, and they hold the cluster's keys.
//! So they go once this master has `retain` later ones in the same place. Up to release 0.4 they were kept for good, and those from
//! that time are only named.

use std::{collections::BTreeSet, path::PathBuf};

use jiff::Timestamp;

use super::directory::{Archive, Owner};

pub struct Retention {
    pub owner: Owner,
    pub retain: usize,
    /// The names of the store's members. Empty while they are unknown.
    pub members: BTreeSet<String>,
    /// Since when the cluster deletes the archives of former masters, if that is known.
    pub start: Option<Timestamp>,
    pub now: Timestamp,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub expired: Vec<PathBuf>,
    /// The former masters that have expired archives from before [`Retention::start`].
    pub inherited_from: BTreeSet<String>,
}

impl Retention {
    pub fn plan(&self, paths: &[PathBuf]) -> Plan {
        let mut own = scheduled(&self.owner, paths);
        let kept = own.split_off(own.len().saturating_sub(self.retain));
        let mut plan = Plan { expired: own.into_iter().map(|archive| archive.path).collect(), ..Plan::default() };

        // An archive from the future, taken under a wrong clock, replaces nothing.
        let has_all = kept.len() == self.retain && kept.iter().all(|archive| archive.taken <= self.now);
        let knows_members = self.members.contains(&self.owner.master);
        let (Some(oldest_kept), Some(start), true) = (kept.first(), self.start, has_all && knows_members) else {
            return plan;
        };

        for master in self.former_masters(paths) {
            let owner = Owner { master, cluster: self.owner.cluster.clone() };
            let archives = scheduled(&owner, paths).into_iter();
            for archive in archives.filter(|archive| archive.taken < oldest_kept.taken && self.names_cluster(archive)) {
                if archive.taken < start {
                    plan.inherited_from.insert(owner.master.clone());
                } else {
                    plan.expired.push(archive.path);
                }
            }
        }
        plan
    }

    fn former_masters(&self, paths: &[PathBuf]) -> BTreeSet<String> {
        let master_of = |path: &PathBuf| Some(path.file_name()?.to_str()?.rsplit_once("-scheduled-")?.0.to_owned());
        paths.iter().filter_map(master_of).filter(|master| !self.members.contains(master)).collect()
    }

    /// The names from release 0.3 and older do not, and may be another cluster's.
    fn names_cluster(&self, archive: &Archive) -> bool {
        archive.path.to_string_lossy().contains(&format!("Z-{}.tar.gz", self.owner.cluster))
    }
}

/// Oldest first.
fn scheduled(owner: &Owner, paths: &[PathBuf]) -> Vec<Archive> {
    let archives = paths.iter().filter_map(|path| Archive::parse(owner, path.clone()));
    let mut scheduled: Vec<_> = archives.filter(|archive| archive.is_scheduled).collect();
    scheduled.sort();
    scheduled
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_m1() -> Retention {
        Retention {
            owner: Owner { master: "m1".into(), cluster: "0a1b2c3d".into() },
            retain: 2,
            members: ["m1".into(), "m2".into()].into(),
            start: "2026-01-02T00:00:00Z".parse().ok(),
            now: "2026-02-01T00:00:00Z".parse().unwrap(),
        }
    }

    fn archive(master: &str, day: u8) -> PathBuf {
        format!("{master}-scheduled-202601{day:02}T000000Z-0a1b2c3d.tar.gz").into()
    }

    #[test]
    fn a_master_deletes_only_its_oldest_scheduled_archives() {
        let names = [
            "m1-manual-20260101T000000Z.tar.gz",
            "m10-scheduled-20260101T000000Z.tar.gz",
            "m1-b-scheduled-20260101T000000Z.tar.gz",
            "m1-scheduled-20260101T000000Z.tar.gz.keep",
            "m1-scheduled-20260101T000000Z-ffffffff.tar.gz",
            "m1-scheduled-20260102T000000Z.tar.gz",
            "m1-scheduled-20260103T000000Z-0a1b2c3d.tar.gz.age",
            "m1-scheduled-20260104T000000Z.tar.gz",
        ];
        let expected = Plan { expired: vec![names[5].into()], ..Plan::default() };
        assert_eq!(of_m1().plan(&names.map(PathBuf::from)), expected);
    }

    #[test]
    fn a_former_masters_archives_go_once_they_are_replaced_and_those_of_an_earlier_release_are_named() {
        let paths =
            [("m1", 5), ("m1", 6), ("m2", 3), ("m3", 1), ("m3", 3), ("m3", 7)].map(|(of, day)| archive(of, day));
        let expected = Plan { expired: vec![archive("m3", 3)], inherited_from: ["m3".into()].into() };
        assert_eq!(of_m1().plan(&paths), expected);

        for in_doubt in [
            Retention { retain: 3, ..of_m1() },
            Retention { members: BTreeSet::new(), ..of_m1() },
            Retention { start: None, ..of_m1() },
            Retention { now: "2026-01-05T12:00:00Z".parse().unwrap(), ..of_m1() },
        ] {
            assert_eq!(in_doubt.plan(&paths), Plan::default());
        }
    }
}
