//! Every fault that a run can choose: those of [`ALL_FAULTS`], those that a [`FaultAction`] cannot express, and the user's own.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use rand::rngs::StdRng;

use super::{
    ALL_FAULTS, ClusterState, Fault, FaultAction, Injection, Lasts, Requirement, command::CommandFault, degraded, find,
    full_store, goes_within, gray, old_image, partial, silent,
};
use crate::{cpu_quota, own_command::OwnCommand};

/// The fewest members of which one can be down while a majority without the leader remains.
const PARTIAL_MEMBERS_MIN: usize = 5;
/// The commonest failures, which a run has first, in this order. Each takes the leader away.
const COMMON: [&str; 5] = ["kill-leader", "silent-leader", "leader-alone", "pause-leader", "one-way"];

/// A kind of fault.
#[derive(Clone)]
pub(crate) struct FaultKind {
    /// As in `--faults`.
    pub(crate) name: String,
    pub(crate) about: &'static str,
    pub(crate) needs: Vec<Need>,
    pub(crate) hold: Hold,
    plan: Plan,
}

/// What a fault needs of the machine and of the system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    Basic(Requirement),
    CpuQuotas,
    FiveMembers,
    /// Members or masters of Xebec.
    Xebec,
}

/// How long a fault lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    Basic(Lasts),
    /// Longer than an outage may last, so that a system that only returns when it is healed fails.
    BeyondOutageMax,
}

#[derive(Clone)]
enum Plan {
    Action(fn(ClusterState, &mut StdRng) -> FaultAction),
    Injection(fn(ClusterState, &mut StdRng) -> Injection),
    Command(String),
}

/// The faults of a run.
pub(crate) struct Selection {
    pub(crate) chosen: Vec<FaultKind>,
    /// The others by name, with the reason.
    pub(crate) left_out: BTreeMap<String, String>,
}

/// Every built-in fault.
pub(crate) fn built_in() -> Vec<FaultKind> {
    let networks = Need::Basic(Requirement::Networks);
    let long = |name: &str, about, needs: &[Need], plan| FaultKind {
        name: name.to_owned(),
        about,
        needs: needs.to_vec(),
        hold: Hold::BeyondOutageMax,
        plan: Plan::Injection(plan),
    };
    let short = |name, about, needs: &[Need], plan| FaultKind {
        hold: Hold::Basic(Lasts::Seconds),
        ..long(name, about, needs, plan)
    };

    let further = [
        long(
            "degraded-disks",
            "every member's syncs take 100 to 300 ms",
            &[Need::Basic(Requirement::Disks)],
            degraded::disks,
        ),
        long(
            "degraded-election",
            "the leader is killed while every member's syncs take 100 to 300 ms",
            &[Need::Basic(Requirement::Disks)],
            degraded::election,
        ),
        long(
            "degraded-links",
            "all round trips between members take 100 to 300 ms",
            &[Need::Basic(Requirement::Queues)],
            degraded::links,
        ),
        long(
            "degraded-cpus",
            "every member gets 10 to 25 % of a core, every master twice that",
            &[Need::Basic(Requirement::Processes), Need::CpuQuotas],
            degraded::cpus,
        ),
        long(
            "partial-leader",
            "the leader reaches only one member of a connected majority; the rest is down",
            &[networks, Need::FiveMembers],
            partial::leader,
        ),
        short(
            "partial-ring",
            "each member reaches a different majority",
            &[networks, Need::FiveMembers],
            partial::ring,
        ),
        short(
            "store-full",
            "the store reaches its quota, and must recover once keys are deleted",
            &[Need::Xebec],
            full_store::plan,
        ),
        short(
            "old-image",
            "a follower returns from an older copy of its disk",
            &[Need::Basic(Requirement::Store)],
            old_image::plan,
        ),
        short(
            "silent-leader",
            "the leader's host loses power: it neither answers nor refuses connections",
            &[networks],
            silent::leader,
        ),
        long("gray-mtu", "packets above 1,400 bytes between the leader and its peers vanish", &[networks], gray::mtu),
        long("gray-port", "the leader's peer port drops packets; its own connections work", &[networks], gray::port),
        long(
            "gray-stalls",
            "the leader stalls for longer and longer, up to 4 s",
            &[Need::Basic(Requirement::Processes)],
            gray::stalls,
        ),
    ];
    ALL_FAULTS.iter().map(FaultKind::from).chain(further).collect()
}

/// The needs that are met, given the basic ones that are.
pub(crate) fn capabilities(basic: &[Requirement], members: usize) -> Vec<Need> {
    let mut met: Vec<Need> = basic.iter().copied().map(Need::Basic).collect();
    if cpu_quota::is_possible() {
        met.push(Need::CpuQuotas);
    }
    if members >= PARTIAL_MEMBERS_MIN {
        met.push(Need::FiveMembers);
    }
    if basic.contains(&Requirement::Ours) || basic.contains(&Requirement::ControlPlane) {
        met.push(Need::Xebec);
    }
    met
}

impl Selection {
    /// The faults that `--faults` names, or all whose needs are met, and the user's own.
    ///
    /// # Errors
    /// A name is unknown or taken, or the need of a named fault is not met.
    pub(crate) fn new(names: &[String], own: &[OwnCommand], met: &[Need]) -> Result<Self> {
        let all = built_in();
        let mut chosen = Vec::new();
        match names {
            [] => chosen.extend(all.iter().filter(|fault| fault.unmet(met).is_none()).cloned()),
            [none] if none == "none" => {}
            names => {
                for name in names {
                    chosen.extend(named(name, &all, met)?);
                }
            }
        }

        let others = all.iter().filter(|fault| !chosen.iter().any(|chosen| chosen.name == fault.name));
        let reason = |fault: &FaultKind| fault.unmet(met).map_or("not named in --faults", Need::sentence);
        let left_out = others.map(|fault| (fault.name.clone(), reason(fault).to_owned())).collect();

        for OwnCommand { name, command } in own {
            if all.iter().chain(&chosen).any(|fault| fault.name == *name) {
                bail!("a fault named {name} exists already: give the --fault-command another name");
            }
            let plan = Plan::Command(command.clone());
            chosen.push(FaultKind {
                name: name.clone(),
                about: "",
                needs: Vec::new(),
                hold: Hold::Basic(Lasts::Seconds),
                plan,
            });
        }
        Ok(Self { chosen, left_out })
    }

    /// Whether a chosen fault has this requirement.
    pub(crate) fn requires(&self, requirement: Requirement) -> bool {
        self.chosen.iter().any(|fault| fault.needs.contains(&Need::Basic(requirement)))
    }
}

/// The fault of a name, or the possible ones of a family, which is the first word of their names: `kill`, `pause`.
fn named(name: &str, all: &[FaultKind], met: &[Need]) -> Result<Vec<FaultKind>> {
    let mut faults: Vec<&FaultKind> = all.iter().filter(|fault| fault.name == name).collect();
    if faults.is_empty() {
        faults.extend(all.iter().filter(|fault| fault.name.split('-').next() == Some(name)));
    }

    let Some(first) = faults.first() else { bail!("unknown fault {name}; --faults list shows them") };
    if let Some(need) = first.unmet(met) {
        bail!("{name} {}", need.sentence());
    }
    Ok(faults.into_iter().filter(|fault| fault.unmet(met).is_none()).cloned().collect())
}

impl FaultKind {
    /// Plans one occurrence.
    pub(crate) fn plan(&self, state: ClusterState, rng: &mut StdRng) -> Injection {
        match &self.plan {
            Plan::Action(plan) => Injection::Action(plan(state, rng)),
            Plan::Injection(plan) => plan(state, rng),
            Plan::Command(command) => Injection::Command(CommandFault::plan(command, state, rng)),
        }
    }

    /// Whether it may begin and be healed while `outer` lasts.
    pub(crate) fn goes_within(&self, outer: &Self) -> bool {
        find(&self.name).zip(find(&outer.name)).is_some_and(|(inner, outer)| goes_within(inner, outer))
    }

    /// Its place among the common faults of the leader, if it is one.
    pub(crate) fn common_rank(&self) -> Option<usize> {
        COMMON.iter().position(|name| *name == self.name)
    }

    fn unmet(&self, met: &[Need]) -> Option<Need> {
        self.needs.iter().copied().find(|need| !met.contains(need))
    }
}

impl From<&Fault> for FaultKind {
    fn from(fault: &Fault) -> Self {
        Self {
            name: fault.name.to_owned(),
            about: fault.about,
            needs: vec![Need::Basic(fault.needs)],
            hold: Hold::Basic(fault.lasts),
            plan: Plan::Action(fault.plan),
        }
    }
}

impl Need {
    fn sentence(self) -> &'static str {
        match self {
            Self::Basic(requirement) => requirement.sentence(),
            Self::CpuQuotas => "needs root and cgroups that limit CPU time",
            Self::FiveMembers => "needs a store of at least five members: --members 5",
            Self::Xebec => "needs members or masters of xebec that the run started",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNPRIVILEGED: [Need; 1] = [Need::Basic(Requirement::Processes)];
    const WITH_NETWORKS: [Need; 2] = [Need::Basic(Requirement::Processes), Need::Basic(Requirement::Networks)];

    fn chosen(names: &[&str], met: &[Need]) -> Result<Vec<String>> {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        Ok(Selection::new(&names, &[], met)?.chosen.into_iter().map(|fault| fault.name).collect())
    }

    #[test]
    fn faults_are_chosen_by_name_or_family() {
        assert_eq!(chosen(&["kill-leader", "halves"], &WITH_NETWORKS).unwrap(), ["kill-leader", "halves"]);
        assert_eq!(chosen(&["pause"], &UNPRIVILEGED).unwrap(), ["pause-leader", "pause-one", "pause-all"]);
        assert!(chosen(&["none"], &WITH_NETWORKS).unwrap().is_empty());
    }

    #[test]
    fn a_named_fault_that_is_impossible_is_an_error() {
        chosen(&["kill-scheduler"], &WITH_NETWORKS).expect_err("a store has no scheduler");
        chosen(&["halves"], &UNPRIVILEGED).expect_err("no networks");
        chosen(&["meteor"], &WITH_NETWORKS).expect_err("no such fault");

        let error = chosen(&["partial"], &WITH_NETWORKS).unwrap_err().to_string();
        assert!(error.contains("--members 5"), "{error}");
    }

    #[test]
    fn every_fault_is_chosen_or_left_out_with_a_reason() {
        let by_default = Selection::new(&[], &[], &UNPRIVILEGED).unwrap();
        assert_eq!(by_default.chosen.len() + by_default.left_out.len(), built_in().len());
        assert_eq!(by_default.left_out["halves"], Requirement::Networks.sentence());

        let one = Selection::new(&["kill-one".into()], &[], &UNPRIVILEGED).unwrap();
        assert_eq!(one.left_out["kill-all"], "not named in --faults");
    }

    #[test]
    fn a_fault_of_ones_own_needs_nothing_but_a_free_name() {
        let own = |name: &str| [OwnCommand { name: name.into(), command: "true".into() }];
        assert_eq!(Selection::new(&[], &own("reboot"), &[]).unwrap().chosen.len(), 1);
        assert!(Selection::new(&[], &own("halves"), &[]).is_err());
    }
}
