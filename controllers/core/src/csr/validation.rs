//! What each built-in signer accepts. The checks have upstream's order and messages, which a `Failed` condition shows.

use std::collections::BTreeSet;

use k8s_openapi::api::certificates::v1::CertificateSigningRequestSpec;

use super::{CLIENT, KUBELET_CLIENT, KUBELET_SERVING, MASTERS, NODE_PREFIX, NODES, Parsed};

const SIGNATURE: &str = "digital signature";
const ENCIPHERMENT: &str = "key encipherment";
const CLIENT_AUTH: &str = "client auth";
const SERVER_AUTH: &str = "server auth";

/// Why the request's signer rejects it; `None` if it does not.
pub(super) fn problem(spec: &CertificateSigningRequestSpec, parsed: &Parsed) -> Option<String> {
    if !parsed.proven {
        return Some("the request's signature is invalid".to_owned());
    }

    let usages: Vec<&str> = spec.usages.iter().flatten().map(String::as_str).collect();
    match spec.signer_name.as_str() {
        CLIENT => client_problem(&usages, parsed),
        KUBELET_CLIENT => kubelet_problem(&usages, CLIENT_AUTH, parsed).map(str::to_owned),
        KUBELET_SERVING => kubelet_problem(&usages, SERVER_AUTH, parsed).map(str::to_owned),
        other => Some(format!("{other} is not a built-in signer")),
    }
}

fn client_problem(usages: &[&str], parsed: &Parsed) -> Option<String> {
    if let Some(usage) = usages.iter().find(|usage| !matches!(**usage, SIGNATURE | ENCIPHERMENT | CLIENT_AUTH)) {
        Some(format!("invalid usage for client certificate: {usage}"))
    } else if !usages.contains(&CLIENT_AUTH) {
        Some(format!("missing required usage for client certificate: {CLIENT_AUTH}"))
    } else if parsed.organizations.iter().any(|group| group == MASTERS) {
        Some(format!("subject organization {MASTERS} is not allowed"))
    } else {
        None
    }
}

fn kubelet_problem(usages: &[&str], purpose: &str, parsed: &Parsed) -> Option<&'static str> {
    let serves = purpose == SERVER_AUTH;
    let has_names = !parsed.dns_names.is_empty();
    let has_addresses = !parsed.addresses.is_empty();
    let names_node = parsed.common_name.strip_prefix(NODE_PREFIX).is_some_and(|node| !node.is_empty());

    // Key encipherment is optional: only RSA keys have a use for it.
    let essential: BTreeSet<&str> = usages.iter().copied().filter(|usage| *usage != ENCIPHERMENT).collect();
    let usages_match = essential == BTreeSet::from([SIGNATURE, purpose]);

    let checks = [
        (parsed.organizations != [NODES], "subject organization is not system:nodes"),
        (serves && !has_names && !has_addresses, "DNS or IP subjectAltName is required"),
        (!serves && has_names, "DNS subjectAltNames are not allowed"),
        (!serves && has_addresses, "IP subjectAltNames are not allowed"),
        (parsed.other_names > 0, "Email and URI subjectAltNames are not allowed"),
        (serves && !usages_match, "usages did not match [digital signature key encipherment server auth]"),
        (!names_node, "subject common name does not begin with system:node:"),
        (!usages_match, "usages did not match [client auth digital signature key encipherment]"),
    ];
    checks.into_iter().find(|(fails, _)| *fails).map(|(_, message)| message)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::parse;

    #[test]
    fn a_rejection_names_the_first_rule_that_is_broken() {
        for (signer, usage, name, expected) in [
            (CLIENT, SERVER_AUTH, "eve", "invalid usage"),
            (CLIENT, SIGNATURE, "eve", "missing required usage"),
            (KUBELET_CLIENT, CLIENT_AUTH, "eve", "subject common name"),
            (KUBELET_CLIENT, CLIENT_AUTH, "system:node:n", "usages did not match"),
            (KUBELET_SERVING, SERVER_AUTH, "system:node:n", "DNS or IP"),
        ] {
            let spec = parse(json!({ "request": "", "signerName": signer, "usages": [usage] }));
            let parsed = Parsed {
                common_name: name.into(),
                organizations: vec![NODES.into()],
                proven: true,
                ..Parsed::default()
            };
            assert!(problem(&spec, &parsed).unwrap().starts_with(expected), "{expected}");
        }
    }
}
