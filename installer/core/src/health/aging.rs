//! What a cluster needs a person for as it grows old: the rotation of its CAs, and archives that no retention reaches.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};

use super::{Check, Finding, finding::printable};
use crate::names::listed;

/// A rotation needs every node up and new kubeconfigs for all users, which takes planning.
const ROTATION_NOTICE: SignedDuration = SignedDuration::from_hours(365 * 24);

pub struct Authority {
    pub file: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// An operator's own CA may be too short-lived for a year's notice. It gets the last third of its life.
pub fn of_authorities(authorities: &[Authority], now: Timestamp) -> Option<Finding> {
    let is_due = |authority: &&Authority| {
        let notice = ROTATION_NOTICE.min(authority.not_after.duration_since(authority.not_before) / 3);
        authority.not_after.duration_since(now) <= notice
    };
    let first = authorities.iter().filter(is_due).min_by_key(|authority| authority.not_after)?;

    let (tense, of_nodes) = if first.not_after <= now {
        ("ended", "and join each node again when it waits for them")
    } else {
        ("ends", "while all nodes are up")
    };
    let message = format!(
        "The CA {} {tense} on {}, and with it all its certificates: run `xebec certs rotate --ca` {of_nodes}.",
        first.file,
        first.not_after.strftime("%F"),
    );
    Some(Finding::warning(Check::Certificates, message))
}

/// `place` is a bucket, or a directory as `master` sees it.
pub fn of_old_archives(master: &str, place: &str, former_masters: &BTreeSet<String>) -> Finding {
    let message = format!(
        "{master} finds backups of the former master {} in {}, which an earlier release wrote, and which hold the cluster's keys: \
         move or delete them.",
        printable(&listed(former_masters)),
        printable(place),
    );
    Finding::warning(Check::Configuration, message).of(master)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_is_asked_for_a_year_ahead_or_in_the_last_third_of_a_short_life() {
        let day = |number: i64| Timestamp::from_second(number * 24 * 3600).unwrap();
        let asks = |life, today| {
            let authority = Authority { file: "ca.crt".into(), not_before: day(0), not_after: day(life) };
            of_authorities(&[authority], day(today)).is_some()
        };
        assert!(!asks(3650, 3284) && asks(3650, 3285) && asks(3650, 4000));
        assert!(!asks(90, 59) && asks(90, 60));
    }
}
