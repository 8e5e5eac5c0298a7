//! The controls of the CIS Kubernetes Benchmark that follow from flags, or from a kubelet's configuration.
//! `docs/reference/cis-benchmark.md` has all controls.

use serde::Serialize;
use serde_json::Value;

use crate::args;

/// The outcome of one control.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    pub control: &'static str,
    pub asks_for: &'static str,
    pub state: State,
    /// What was found, unless it passes.
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    Pass,
    Fail,
    /// The check itself failed.
    Unknown,
}

impl Finding {
    /// A control that passes unless there is a `violation`.
    pub fn new(control: &'static str, asks_for: &'static str, violation: Option<String>) -> Self {
        let state = if violation.is_some() { State::Fail } else { State::Pass };
        Self { control, asks_for, state, detail: violation.unwrap_or_default() }
    }

    /// For sorting.
    pub fn numbers(&self) -> Vec<u32> {
        self.control.split('.').filter_map(|number| number.parse().ok()).collect()
    }
}

/// What a flag must be.
#[derive(Clone, Copy)]
enum Rule {
    Set,
    Unset,
    False,
    /// Of a switch that is off by default.
    NotOn,
    /// Of a switch that is on by default.
    NotOff,
    Has(&'static str),
    DefaultOrHas(&'static str),
    Lacks(&'static str),
    DefaultOrAtLeast(u64),
    DefaultOrLoopback,
}

/// Number, subject, component, flag and rule.
const FLAG_CONTROLS: [(&str, &str, &str, &str, Rule); 21] = [
    ("1.2.2", "no file of static tokens", "apiserver", "token-auth-file", Rule::Unset),
    ("1.2.3", "no externalIPs", "apiserver", "enable-admission-plugins", Rule::Has("DenyServiceExternalIPs")),
    ("1.2.5", "kubelets' certificates are verified", "apiserver", "kubelet-insecure-tls", Rule::NotOn),
    ("1.2.7", "the node authorizer", "apiserver", "authorization-mode", Rule::DefaultOrHas("Node")),
    ("1.2.8", "RBAC", "apiserver", "authorization-mode", Rule::DefaultOrHas("RBAC")),
    ("1.2.11", "each pod pulls its images", "apiserver", "enable-admission-plugins", Rule::Has("AlwaysPullImages")),
    ("1.2.12", "the plugin ServiceAccount", "apiserver", "disable-admission-plugins", Rule::Lacks("ServiceAccount")),
    ("1.2.16", "an audit log", "apiserver", "audit-log-path", Rule::Set),
    ("1.2.17", "audit logs are kept for 30 days", "apiserver", "audit-log-maxage", Rule::DefaultOrAtLeast(30)),
    ("1.2.18", "ten old audit logs are kept", "apiserver", "audit-log-maxbackup", Rule::DefaultOrAtLeast(10)),
    ("1.2.19", "audit logs are rotated at 100 MB", "apiserver", "audit-log-maxsize", Rule::DefaultOrAtLeast(100)),
    ("1.2.30", "pods' tokens are short-lived", "apiserver", "service-account-extend-token-expiration", Rule::False),
    ("1.3.1", "ended pods are deleted", "controllers", "terminated-pod-gc-threshold", Rule::DefaultOrAtLeast(1)),
    ("1.3.3", "a ServiceAccount for each controller", "controllers", "use-service-account-credentials", Rule::NotOff),
    ("1.3.7", "the controllers listen on loopback", "controllers", "bind-address", Rule::DefaultOrLoopback),
    ("1.4.2", "the scheduler listens on loopback", "scheduler", "bind-address", Rule::DefaultOrLoopback),
    ("2.2", "the store's clients show a certificate", "store", "client-cert-auth", Rule::NotOff),
    ("2.3", "no self-signed certificate for clients", "store", "auto-tls", Rule::NotOn),
    ("2.5", "members show a certificate", "store", "peer-client-cert-auth", Rule::NotOff),
    ("2.6", "no self-signed certificate for members", "store", "peer-auto-tls", Rule::NotOn),
    ("3.2.1", "an audit policy", "apiserver", "audit-policy-file", Rule::Set),
];

type Holds = fn(&Value) -> bool;

/// Number, subject, and a test of the KubeletConfiguration.
const KUBELET_CONTROLS: [(&str, &str, Holds); 6] = [
    ("4.2.2", "requests to kubelets are authorized", |config| config["authorization"]["mode"] == "Webhook"),
    ("4.2.4", "no read-only port", |config| config["readOnlyPort"].as_u64().unwrap_or(0) == 0),
    ("4.2.10", "kubelets renew client certificates", |config| config["rotateCertificates"] == true),
    ("4.2.11", "kubelets renew serving certificates", |config| config["serverTLSBootstrap"] == true),
    ("4.2.13", "a limit on a pod's processes", |config| config["podPidsLimit"].as_i64() > Some(0)),
    ("4.2.14", "a seccomp profile by default", |config| config["seccompDefault"] == true),
];

impl Rule {
    /// What to change, unless the flag's `values` keep the rule.
    fn remedy(self, flag: &str, values: &[&str]) -> Option<String> {
        let last = values.last().copied();
        let has = |name: &str| values.iter().flat_map(|list| list.split(',')).any(|entry| entry == name);
        let number = last.and_then(|text| text.parse::<u64>().ok());

        let (holds, remedy) = match self {
            Self::Set => (last.is_some_and(|value| !value.is_empty()), format!("set {flag}")),
            Self::Unset => (last.is_none(), format!("remove {flag}")),
            Self::False => (last == Some("false"), format!("set {flag}=false")),
            Self::NotOn => (last.is_none_or(|value| value == "false"), format!("remove {flag}")),
            Self::NotOff => (last != Some("false"), format!("remove {flag}")),
            Self::Has(name) => (has(name), format!("add {name} to {flag}")),
            Self::DefaultOrHas(name) => (last.is_none() || has(name), format!("add {name} to {flag}")),
            Self::Lacks(name) => (!has(name), format!("remove {name} from {flag}")),
            Self::DefaultOrAtLeast(least) => (last.is_none() || number >= Some(least), format!("remove {flag}")),
            Self::DefaultOrLoopback => {
                let is_loopback = |value: &str| ["127.", "::1", "[::1]"].iter().any(|start| value.starts_with(start));
                (last.is_none_or(is_loopback), format!("remove {flag} or health-address"))
            }
        };
        (!holds).then_some(remedy)
    }
}

/// `components` is the section `args` of config.yaml.
pub fn check_flags(components: &Value) -> Vec<Finding> {
    let findings = FLAG_CONTROLS.map(|(control, asks_for, component, flag, rule)| {
        let entries = components[component].as_array().into_iter().flatten().filter_map(Value::as_str).map(args::split);
        // Two flags say where the control loops listen.
        let is_meant = |name: &str| name == flag || (flag, name) == ("bind-address", "health-address");
        let values: Vec<_> = entries.filter(|(name, _)| is_meant(name)).map(|(_, value)| value).collect();
        Finding::new(control, asks_for, rule.remedy(flag, &values).map(|remedy| format!("args.{component}: {remedy}")))
    });
    findings.into()
}

/// `nodes` have their names and their KubeletConfigurations; `None` for one that did not respond.
pub fn check_kubelets(nodes: &[(String, Option<Value>)]) -> Vec<Finding> {
    if nodes.is_empty() {
        return Vec::new();
    }

    let silent = nodes.iter().find(|(_, config)| config.is_none());
    let findings = KUBELET_CONTROLS.map(|(control, asks_for, holds)| {
        let failing: Vec<_> =
            nodes.iter().filter(|(_, config)| config.as_ref().is_some_and(|config| !holds(config))).collect();
        let violation =
            failing.first().map(|(name, _)| format!("{} of {} nodes, such as {name}", failing.len(), nodes.len()));
        match (violation, silent) {
            (None, Some((name, _))) => {
                Finding { control, asks_for, state: State::Unknown, detail: format!("{name} does not respond") }
            }
            (violation, _) => Finding::new(control, asks_for, violation),
        }
    });
    findings.into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn in_state(findings: &[Finding], state: State) -> Vec<&str> {
        findings.iter().filter(|finding| finding.state == state).map(|finding| finding.control).collect()
    }

    #[test]
    fn the_manuals_settings_meet_what_the_defaults_do_not() {
        let by_default = ["1.2.3", "1.2.11", "1.2.16", "1.2.30", "3.2.1"];
        assert_eq!(in_state(&check_flags(&json!({})), State::Fail), by_default);

        let page = include_str!("../../../docs/hardening.md");
        let listed: Vec<_> = page.lines().filter_map(|line| line.strip_prefix("     - ")).collect();
        let weakened = json!({"apiserver": listed, "store": ["--auto-tls"]});
        assert_eq!(in_state(&check_flags(&weakened), State::Fail), ["2.3"]);
    }

    #[test]
    fn a_silent_node_passes_nothing() {
        let config = json!({"authorization": {"mode": "Webhook"}, "rotateCertificates": true,
            "serverTLSBootstrap": true, "podPidsLimit": -1, "seccompDefault": true});
        let findings = check_kubelets(&[("n1".into(), Some(config)), ("n2".into(), None)]);

        assert_eq!(in_state(&findings, State::Fail), ["4.2.13"]);
        assert!(in_state(&findings, State::Pass).is_empty());
    }
}
