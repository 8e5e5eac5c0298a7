//! Tokens and certificates.

use std::net::IpAddr;

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::json;
use xebec_controllers_core::{legacy_token::TRACKING_CONFIG_MAP, token, trust_bundle};

use super::{
    case::{Case, check},
    objects::{LONG_AGO, Stored, crowded, namespaced, object, patched, ready_node, tenants, wide, with_metadata},
};

const CERTIFICATES: &str = "certificatesigningrequest-controller";
const LEGACY_CLEANER: &str = "legacy-serviceaccount-token-cleaner-controller";

fn secrets_and_accounts(name: &str) -> Vec<Stored> {
    let secret = |namespace: &str| object("secrets", &format!("{namespace}/{name}"), json!({}));
    vec![secret("a"), secret("kube-system"), account(name)]
}

fn account(name: &str) -> Stored {
    object("serviceaccounts", &format!("a/{name}"), json!({ "secrets": [{ "name": name }] }))
}

fn legacy_token() -> Stored {
    let annotations = json!({ "kubernetes.io/service-account.name": "own" });
    let metadata = json!({ "creationTimestamp": LONG_AGO, "annotations": annotations });
    object("secrets", "a/own", json!({ "type": token::SERVICE_ACCOUNT, "metadata": metadata }))
}

fn token_tracking() -> Stored {
    object("configmaps", &format!("kube-system/{TRACKING_CONFIG_MAP}"), json!({ "data": { "since": "2020-01-01" } }))
}

fn bootstrap_token() -> Stored {
    let data = json!({
        "token-id": STANDARD.encode("abcdef"),
        "token-secret": STANDARD.encode("0123456789abcdef"),
        "usage-bootstrap-signing": STANDARD.encode("true"),
    });
    object("secrets", "kube-system/bootstrap-token-abcdef", json!({ "type": token::BOOTSTRAP, "data": data }))
}

fn kubelet_request(signer: &str, usage: &str, addresses: &[IpAddr]) -> Stored {
    let key = xebec_pki::KeyAndRequest::generate("system:node:own", Some("system:nodes"), &[], addresses).unwrap();
    let spec = json!({
        "request": STANDARD.encode(&key.request_pem), "signerName": signer, "usages": ["digital signature", usage],
        "username": "system:node:own", "groups": ["system:nodes"],
    });
    object("certificatesigningrequests", "own", json!({ "spec": spec }))
}

/// For the address of every [`ready_node`].
fn serving_request() -> Stored {
    kubelet_request("kubernetes.io/kubelet-serving", "server auth", &[IpAddr::from([192, 0, 2, 1])])
}

fn bundle(name: &str, signer: &str) -> Stored {
    object("clustertrustbundles", name, json!({ "spec": { "signerName": signer, "trustBundle": "other" } }))
}

fn foreign_bundles(name: &str) -> Vec<Stored> {
    vec![bundle(name, "example.com/other")]
}

pub(super) fn cases() -> Vec<Case> {
    vec![
        Case::new("serviceaccount-token-controller", secrets_and_accounts)
            .given(account("own"))
            .when(legacy_token())
            .when(with_metadata(account("own"), json!({ "uid": "recreated" })))
            .writes("DELETE", "secrets/own"),
        Case::new(LEGACY_CLEANER, crowded).given(account("own")).when(legacy_token()),
        // For a token that is due it reads the namespace's pods. An index would cost every pod a search of its whole spec.
        Case::new(LEGACY_CLEANER, tenants)
            .given(account("own"))
            .given(token_tracking())
            .when(legacy_token())
            .writes("PATCH", "secrets/own"),
        Case::new("token-cleaner-controller", secrets_and_accounts)
            .when(patched(bootstrap_token(), json!({ "data": { "expiration": STANDARD.encode(LONG_AGO) } })))
            .writes("DELETE", "bootstrap-token-abcdef"),
        // It reads all bootstrap tokens, whose signatures are in one object.
        Case::new("bootstrap-signer-controller", secrets_and_accounts)
            .given(object("configmaps", "kube-public/cluster-info", json!({ "data": { "kubeconfig": "config" } })))
            .when(bootstrap_token())
            .writes("PUT", "cluster-info"),
        Case::new(CERTIFICATES, wide)
            .given(ready_node("own"))
            .when(kubelet_request("kubernetes.io/kube-apiserver-client-kubelet", "client auth", &[]))
            .writes("PUT", "own/approval"),
        // A serving certificate is compared with the addresses and ranges of all nodes and Services.
        Case::new(CERTIFICATES, crowded).given(ready_node("own")).when(serving_request()).writes("PUT", "own/approval"),
        Case::new("kube-apiserver-serving-clustertrustbundle-publisher-controller", foreign_bundles)
            .when(bundle("stale", trust_bundle::SIGNER))
            .writes("DELETE", "clustertrustbundles/stale"),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_change_costs_no_reads_of_other_objects() {
    check(cases()).await;
}

#[tokio::test(start_paused = true)]
async fn pods_are_read_before_a_legacy_token_is_invalidated() {
    let user = namespaced("pods", "user", json!({ "volumes": [{ "name": "v", "secret": { "secretName": "own" } }] }));
    let case = Case::new(LEGACY_CLEANER, crowded).given(account("own")).given(token_tracking()).given(user);

    let cost = case.when(legacy_token()).run(1).await;

    assert!(cost.writes.is_empty(), "{cost:?}");
}

#[tokio::test(start_paused = true)]
async fn other_nodes_are_read_before_a_serving_certificate_is_approved() {
    let case = Case::new(CERTIFICATES, wide).given(ready_node("own"));

    let cost = case.when(serving_request()).run(1).await;

    assert!(!cost.writes.iter().any(|write| write.ends_with("/approval")), "{cost:?}");
}
