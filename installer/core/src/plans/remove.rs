//! `xebec member remove`.

use std::fmt;

use crate::{
    plan::{Plan, Refusal},
    survey::{Member, Survey, quorum},
};

/// The removal of a member from the store.
#[derive(Debug, PartialEq, Eq)]
pub struct Removal {
    pub member: Member,
    /// The member that gets the request: another one, which outlives the change.
    pub through: Member,
}

/// `wanted` is a name, or an ID in hex.
///
/// # Errors
/// There is no such master, or the others would have no quorum. The store enforces that too, so no flag overrides it.
pub fn plan(survey: &Survey, wanted: &str) -> Result<Plan<Removal>, Refusal> {
    Ok(Plan::of([removal(survey, survey.find(wanted)?)?]))
}

pub(super) fn removal(survey: &Survey, member: &Member) -> Result<Removal, Refusal> {
    if survey.serving().is_none() {
        return Err(no_quorum(survey));
    }

    let remaining: Vec<_> = survey.voters().filter(|other| other.id != member.id).collect();
    if remaining.is_empty() {
        return Err(survey.refusal(format!("{} is the only master", member.label()), "add another one first"));
    }

    let healthy: Vec<_> = remaining.iter().copied().filter(|other| survey.is_healthy(other)).collect();
    if healthy.len() < quorum(remaining.len()) {
        let reason = format!(
            "without {}, only {} of {} masters would be healthy, and the store would lose its quorum",
            member.label(),
            healthy.len(),
            remaining.len()
        );
        return Err(
            survey.refusal(reason, "first start the masters that are down, or remove them with `xebec member remove`")
        );
    }
    Ok(Removal { member: member.clone(), through: healthy[0].clone() })
}

pub(super) fn no_quorum(survey: &Survey) -> Refusal {
    survey.refusal(
        "no master that responds has a quorum, so no member can leave, and its data may be needed",
        "start the other masters, or if they are lost for good, see `xebec restore --help`",
    )
}

impl fmt::Display for Removal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "remove {} from the store, through {}", self.member.label(), self.through.label())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assert_refused, member, survey};

    #[test]
    fn with_one_master_down_only_that_one_can_be_removed() {
        let survey = survey("serving serving down");
        assert_eq!(plan(&survey, "m3").unwrap().steps, [Removal { member: member(3), through: member(1) }]);
        assert_refused(plan(&survey, "m2"), "only 1 of 2 masters would be healthy");
        assert_refused(plan(&survey, "m4"), "there is no master m4");
    }

    #[test]
    fn a_master_that_was_restored_alone_does_not_count_as_healthy() {
        assert_refused(plan(&survey("serving serving restored"), "m2"), "in another cluster");
    }
}
