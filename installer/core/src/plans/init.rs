//! `xebec init`.

use std::{fmt, net::SocketAddr};

use crate::{
    neighbor::Holder,
    plan::{Plan, Refusal},
};

/// What the machine is already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Installed {
    Nothing,
    /// By an earlier `init`.
    FirstMaster,
    /// A node, or a master that joined.
    Joined,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    CreateKeys,
    WriteInstallation,
    WriteIngress,
    StartMaster,
    StartNode,
    CreateTokens,
}

/// What the flags ask for.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    pub with_node: bool,
    pub ingress: bool,
    pub force: bool,
}

/// `holder` is the other host that answers for the virtual IP.
///
/// # Errors
/// The machine is in another cluster, or the virtual IP is in use.
pub fn plan(installed: Installed, holder: Option<Holder>, options: Options) -> Result<Plan<Step>, Refusal> {
    let mut plan = Plan::of([]);
    match installed {
        Installed::Joined => return Err(Refusal::new("this machine has joined a cluster", "run `xebec reset` first")),
        // Another master of this cluster may hold the virtual IP by now.
        Installed::FirstMaster => {}
        Installed::Nothing => {
            plan.require(Holder::require_none(holder, "choose an unused address"), options.force)?;
            plan.steps.extend([Step::CreateKeys, Step::WriteInstallation]);
        }
    }

    plan.steps.extend(start(options));
    Ok(plan)
}

/// The precondition of `--prepared`, whose file cloud-init or a playbook also runs on a first master that is built anew.
/// `responding` are the addresses of the prepared `server` at which an API server has answered.
///
/// # Errors
/// There is one.
pub fn require_no_cluster(server: &str, responding: &[SocketAddr]) -> Result<(), Refusal> {
    if responding.is_empty() {
        return Ok(());
    }

    let refusal = Refusal::new(
        format!("a cluster exists at {server}, and this would make a second one"),
        "to add this machine to it, run the command that `xebec token create --role master` prints on one of its masters",
    );
    let evidence = responding.iter().map(|address| format!("asked {address}: it has an API server's certificate"));
    Err(refusal.with_evidence(evidence.collect()))
}

/// The steps of a machine that is recorded as the first master.
pub(super) fn start(options: Options) -> impl Iterator<Item = Step> {
    let ingress = options.ingress.then_some(Step::WriteIngress);
    let node = options.with_node.then_some(Step::StartNode);
    [ingress, Some(Step::StartMaster), node, Some(Step::CreateTokens)].into_iter().flatten()
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::CreateKeys => "create the CAs and keys that the pki directory lacks",
            Self::WriteInstallation => "record this machine as the first master",
            Self::WriteIngress => "add Traefik and the Gateway API to the manifests directory",
            Self::StartMaster => "start the master",
            Self::StartNode => "start the node",
            Self::CreateTokens => "create join tokens",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{address, assert_refused};

    #[test]
    fn a_virtual_ip_that_answers_stops_only_the_first_run() {
        let holder = Some(Holder { address: address(100), mac: Some([2, 0, 0, 0, 0, 11]) });
        assert_refused(plan(Installed::Nothing, holder, Options::default()), "02:00:00:00:00:0b");

        let repeated = plan(Installed::FirstMaster, holder, Options::default()).unwrap();
        assert_eq!(repeated.steps, [Step::StartMaster, Step::CreateTokens]);
    }

    #[test]
    fn force_does_not_make_a_joined_machine_a_first_master() {
        assert_refused(
            plan(Installed::Joined, None, Options { force: true, ..Options::default() }),
            "has joined a cluster",
        );
    }

    #[test]
    fn a_prepared_file_makes_no_second_cluster() {
        require_no_cluster("api.example.com", &[]).unwrap();

        let refusal = require_no_cluster("api.example.com", &[SocketAddr::new(address(2), 6443)]).unwrap_err();
        assert!(refusal.to_string().contains("a cluster exists at api.example.com"));
    }
}
