//! `xebec certs rotate` (ADR 50).

use std::{collections::BTreeMap, fmt};

use crate::{
    plan::{Plan, Refusal},
    report::{Report, require_restartable},
    survey::Survey,
};

/// The journal keeps what the store had, and nothing encrypts that again: a key is rotated because it may be known.
const JOURNAL_WARNING: &str =
    "once the old key is retired, the journal's earlier versions of Secrets can no longer be compared or undone";

/// The keys that are replaced beside the masters' certificates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kinds {
    pub ca: bool,
    pub service_account: bool,
    pub encryption: bool,
}

/// A rotation that was begun.
#[derive(Clone, Copy, Debug)]
pub struct Unfinished {
    pub kinds: Kinds,
    pub has_switched: bool,
}

#[derive(Debug)]
pub struct Observation {
    pub survey: Survey,
    pub reports: BTreeMap<String, Report>,
    pub unfinished: Option<Unfinished>,
    /// The subjects of CAs that the operator supplied.
    pub external_cas: Vec<String>,
    /// Whether the operator's own configuration decides how Secrets are encrypted.
    pub has_own_encryption: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    AwaitMasters,
    RenewCertificates,
    Trust,
    Switch,
    RewriteSecrets,
    AwaitNodes,
    Retire,
}

/// # Errors
/// A master could not restart, or the rotation would not do what its flags say.
pub fn plan(seen: &Observation, wanted: Kinds, force: bool) -> Result<Plan<Step>, Refusal> {
    require_restartable(&seen.survey, &seen.reports)?;

    // An earlier command may have been interrupted while the masters restarted.
    let mut plan = Plan::of([Step::AwaitMasters]);
    let kinds = match seen.unfinished {
        Some(unfinished) if wanted != Kinds::default() && wanted != unfinished.kinds => {
            return Err(Refusal::new(
                "another rotation is not finished",
                "run `xebec certs rotate` without flags first",
            ));
        }
        Some(unfinished) => {
            if !unfinished.has_switched {
                plan.steps.push(Step::Switch);
            }
            unfinished.kinds
        }
        None if wanted == Kinds::default() => {
            plan.steps.push(Step::RenewCertificates);
            return Ok(plan);
        }
        None => {
            if wanted.encryption && seen.has_own_encryption {
                let reason =
                    "Secrets are written as your encryption-provider-config says, not with the installer's key";
                return Err(Refusal::new(reason, "rotate the key in that file, as the security page describes"));
            }
            if wanted.ca && !seen.external_cas.is_empty() {
                let reason = format!("a self-signed CA would replace your own ({})", seen.external_cas.join("; "));
                plan.require(Err(Refusal::new(reason, "rotate without --ca to keep it")), force)?;
            }

            plan.steps.extend([Step::Trust, Step::Switch]);
            wanted
        }
    };

    if kinds.encryption {
        plan.steps.push(Step::RewriteSecrets);
        plan.warnings.push(JOURNAL_WARNING.to_owned());
    }
    if kinds.ca {
        plan.steps.push(Step::AwaitNodes);
    }
    plan.steps.push(Step::Retire);
    Ok(plan)
}

/// Whether a CA was made by neither Xebec nor kubeadm, whose CAs are self-signed under fixed names.
pub fn is_external_ca(subject: &str, issuer: &str) -> bool {
    let without_serial = subject.trim_end_matches(|letter: char| letter.is_ascii_digit()).trim_end_matches('-');
    subject != issuer || !["CN=kubernetes", "CN=etcd-ca", "CN=front-proxy-ca"].contains(&without_serial)
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::AwaitMasters => "wait until all masters have the current keys",
            Self::RenewCertificates => "new certificates: restarting the masters one at a time",
            Self::Trust => "trusting the new keys: restarting the masters one at a time",
            Self::Switch => "switching to the new keys: restarting the masters one at a time",
            Self::RewriteSecrets => "rewriting all Secrets, and checking in the store that none needs the old key",
            Self::AwaitNodes => "waiting for the nodes to renew their certificates",
            Self::Retire => "retiring the old keys: restarting the masters one at a time",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Step::*, *};
    use crate::testing::{assert_refused, survey};

    const ENCRYPTION: Kinds = Kinds { ca: false, service_account: false, encryption: true };
    const CA: Kinds = Kinds { ca: true, service_account: false, encryption: false };

    fn seen(states: &str) -> Observation {
        let survey = survey(states);
        Observation {
            survey,
            reports: BTreeMap::new(),
            unfinished: None,
            external_cas: Vec::new(),
            has_own_encryption: false,
        }
    }

    #[test]
    fn secrets_are_checked_before_a_key_is_retired_also_when_resuming() {
        assert_eq!(
            plan(&seen("serving"), ENCRYPTION, false).unwrap().steps,
            [AwaitMasters, Trust, Switch, RewriteSecrets, Retire]
        );

        let resumed =
            Observation { unfinished: Some(Unfinished { kinds: ENCRYPTION, has_switched: true }), ..seen("serving") };
        assert_eq!(plan(&resumed, Kinds::default(), true).unwrap().steps, [AwaitMasters, RewriteSecrets, Retire]);
        assert_refused(plan(&resumed, CA, true), "another rotation is not finished");
    }

    #[test]
    fn the_plan_says_what_the_journal_loses_with_its_key() {
        let warns =
            |kinds| plan(&seen("serving"), kinds, false).unwrap().warnings.iter().any(|it| it == JOURNAL_WARNING);
        assert!(warns(ENCRYPTION) && !warns(CA));
    }

    #[test]
    fn nothing_begins_while_a_master_could_not_restart() {
        assert_refused(plan(&seen("serving serving down"), CA, true), "m3 is not healthy");

        let reports = [("m2".into(), Report { config_error: Some("unknown flag".into()), ..Report::default() })].into();
        assert_refused(plan(&Observation { reports, ..seen("serving serving") }, CA, true), "unknown flag");
    }

    #[test]
    fn the_operators_own_keys_are_not_replaced_silently() {
        let own = Observation { external_cas: vec!["CN=corp".into()], has_own_encryption: true, ..seen("serving") };
        assert_refused(plan(&own, CA, false), "CN=corp");
        assert!(plan(&own, CA, true).is_ok());
        assert_refused(plan(&own, ENCRYPTION, false), "encryption-provider-config");

        assert!(!is_external_ca("CN=kubernetes-12", "CN=kubernetes-12"));
        assert!(is_external_ca("CN=kubernetes", "CN=corp") && is_external_ca("CN=corp", "CN=corp"));
    }
}
