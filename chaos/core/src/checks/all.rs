//! Every checker there is.

use super::{availability, bank, counter, each_member, evidence, fenced, lease, panics, plane, revisions, set, watch};
use crate::{
    cycles,
    history::{History, settings::RunSettings},
    linear::{self, Limits},
    verdict::{Judgement, Verdict},
};

/// Every checker that found something to look at in the history.
pub fn check_all(history: &History, settings: &RunSettings) -> Vec<Verdict> {
    check_each(history, settings).into_iter().filter(|verdict| verdict.outcome != Judgement::Empty).collect()
}

/// Every checker, also those that had nothing to look at.
pub fn check_each(history: &History, settings: &RunSettings) -> Vec<Verdict> {
    let verdicts = [
        linear::check(history, Limits::default()),
        cycles::check(history),
        set::check(history),
        counter::check(history),
        bank::check(history),
        fenced::locks(history),
        fenced::elections(history),
        lease::check(history),
        revisions::check(history),
        watch::check(history),
        availability::writes(history, settings),
        each_member::check(history, settings),
        availability::scheduling(history, settings),
        availability::reconciling(history, settings),
        panics::check(history),
        plane::objects(history),
        plane::lives(history),
        plane::pods(history),
        plane::claims(history),
        plane::limits(history),
        plane::loops(history),
        plane::path(history),
        plane::healthy_nodes(history),
        plane::eviction_rate(history),
    ];

    verdicts.into_iter().map(|verdict| evidence::weigh(verdict, history)).collect()
}
