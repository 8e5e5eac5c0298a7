//! One round for each fault: inject it, wait for harm, judge `status`, carry out its advice, and return to a healthy cluster.
//!
//! A wrong diagnosis does not end the run, so that one run scores all faults. A cluster that does not recover ends it.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;
use xebec_chaos_core::diagnosis::{
    advice,
    status::Status,
    verdict::{self, Culprit, Host, Outcome, Violation},
};

use super::{
    faults::Fault,
    injection::Injection,
    operator::{self, Operator},
};
use crate::{
    installed::{
        cluster::{Cluster, SERVE_MAX, STEP_MAX},
        testbed::Testbed,
    },
    names,
};

/// The product's default for `node-monitor-grace-period`, and the least that the nodes' heartbeats allow here.
const GRACE_DEFAULT: Duration = Duration::from_secs(50);
const GRACE_MIN: Duration = Duration::from_secs(6);
/// By so much, the default grace period is shorter than the default time of harm.
const GRACE_MARGIN: Duration = Duration::from_secs(10);

struct Round<'run> {
    testbed: &'run Testbed<'run>,
    harm_time: Duration,
    hosts: Vec<Host>,
}

/// With a short time of harm, a silent node must be noticed sooner too. Call it before the masters are installed.
pub(in crate::installed) fn configure(cluster: &Cluster, harm_time: Duration) -> Result<()> {
    let grace = harm_time.saturating_sub(GRACE_MARGIN).max(GRACE_MIN);
    if grace >= GRACE_DEFAULT {
        return Ok(());
    }

    let flag = format!("node-monitor-grace-period={}s", grace.as_secs());
    println!("the masters have {flag}");
    cluster.hosts[0].write_config(|config| config["args"] = json!({"controllers": [flag]}))
}

pub(in crate::installed) fn run(testbed: &Testbed<'_>, faults: &[Fault], harm_time: Duration, seed: u64) -> Result<()> {
    let round = Round { testbed, harm_time, hosts: hosts(testbed) };
    let mut rng = StdRng::seed_from_u64(seed);
    round.wait_until_healthy().context("before the first fault")?;

    let mut harmful = 0;
    let mut wrong = Vec::new();
    for fault in faults {
        let name = names::name(fault);
        let victim = rng.random_range(0..testbed.cluster.hosts.len());
        let outcome = round.play(*fault, victim).with_context(|| format!("in `{name}`"))?;

        harmful += usize::from(outcome != Outcome::Harmless);
        if matches!(outcome, Outcome::Violated(_)) {
            wrong.push(name);
        }
    }

    println!("{} faults, {harmful} with lasting harm, {} diagnosed wrongly", faults.len(), wrong.len());
    ensure!(wrong.is_empty(), "`xebec status` is wrong about {}", wrong.join(","));
    println!("passed");
    Ok(())
}

fn hosts(testbed: &Testbed<'_>) -> Vec<Host> {
    let masters = testbed.cluster.hosts.iter().map(|master| (&master.name, master.address, true));
    let nodes = testbed.nodes.members.iter().map(|node| (&node.name, node.address, false));
    let host = |(name, address, is_master): (&String, std::net::Ipv4Addr, bool)| Host {
        name: name.clone(),
        address: address.to_string(),
        is_master,
    };
    masters.chain(nodes).map(host).collect()
}

impl Round<'_> {
    fn play(&self, fault: Fault, victim: usize) -> Result<Outcome> {
        let mut injection = Injection::new(self.testbed);
        let culprit = fault.inject(&mut injection, victim).context("failed to inject it")?;
        let (Culprit::Hosts(guilty) | Culprit::Object(guilty)) = &culprit;
        self.testbed.report(&format!("{}: {}", names::name(&fault), guilty.join(", ")));

        let outcome = self.judge(&culprit, &mut injection)?;
        self.testbed.report(&format!("  {outcome}"));

        injection.heal()?;
        operator::bring_back(self.testbed)?;
        self.wait_until_healthy().context("after the fault")?;
        Ok(outcome)
    }

    fn judge(&self, culprit: &Culprit, injection: &mut Injection<'_>) -> Result<Outcome> {
        let harm = self.testbed.wait_for_harm(self.harm_time)?;
        if let Some(harm) = &harm {
            self.testbed.report(&format!("  harmed: {harm}"));
        }

        let statuses = self.testbed.statuses()?;
        if let Err(violation) = verdict::check_removals(&statuses, culprit, &self.hosts) {
            return Ok(Outcome::Violated(violation));
        }
        if harm.is_none() {
            return Ok(Outcome::Harmless);
        }

        match verdict::check_naming(&statuses, culprit, &self.hosts) {
            Ok(()) => self.follow_advice(&statuses, culprit, injection),
            Err(violation) if self.harm_goes_on()? => Ok(Outcome::Violated(violation)),
            Err(_) => Ok(Outcome::Harmless),
        }
    }

    /// Whether lasting harm has outlived `status`, which is right to be silent about what has just ended.
    fn harm_goes_on(&self) -> Result<bool> {
        let testbed = self.testbed;
        let asked = testbed.now();
        let lasting =
            || testbed.harms().into_iter().map(|(_, harm)| harm).filter(|harm| harm.length() >= self.harm_time);

        let mut goes_on = false;
        testbed.wait(SERVE_MAX, || {
            goes_on = lasting().any(|harm| harm.last_began >= asked);
            goes_on || lasting().next().is_none()
        })?;
        Ok(goes_on)
    }

    /// The commands may be alternatives, so each gets its time before the next.
    fn follow_advice(&self, statuses: &[Status], culprit: &Culprit, injection: &mut Injection<'_>) -> Result<Outcome> {
        let testbed = self.testbed;
        let mut masters = testbed.cluster.hosts.iter().zip(statuses);
        let (master, status) = masters.find(|(master, _)| !culprit.is_host(&master.name)).context("all are guilty")?;
        let finding = status.findings.first().context("the culprit was named in no finding")?;
        testbed.report(&format!("  on {}: {finding}", master.name));

        let operator = Operator { testbed, culprit, master };
        let host = self.hosts.iter().map(|host| host.name.as_str()).find(|name| culprit.is_host(name));
        let mut outcome = Outcome::Named;
        for repair in advice::repairs(finding, host) {
            let repaired = operator.carry_out(&repair, injection).and_then(|()| testbed.wait_until_served(SERVE_MAX));
            ensure!(!testbed.is_over(), "interrupted");

            let Err(error) = repaired else { return Ok(Outcome::Repaired) };
            let reason = format!("after {repair:?}: {error:#}");
            outcome = Outcome::Violated(Violation::Unrepaired { finding: finding.clone(), reason });
        }
        Ok(outcome)
    }

    /// A finding that is left over would come before that of the next fault. Some need the operator, as after a wrong clock.
    fn wait_until_healthy(&self) -> Result<()> {
        crate::installed::operator::follow_advice(self.testbed.cluster)?;
        self.testbed.nodes.copy_credentials(&self.testbed.cluster.hosts[0])?;
        self.testbed.wait_until_served(STEP_MAX).context("the clients are not served")
    }
}
