//! The fixtures are made with openssl. All but `OTHER_STUB` and `P224_STUB` belong to one P-256 key.

use jiff::Timestamp;
use serde_json::json;
use xebec_api::field::Error;
use xebec_api::{Features, Release};

use super::*;
use crate::validate::{object_with, operation, status_update_with};

const STUB: &str = "\
    MIG5MGICAQAwADBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABIFx17wRhwhDdukdb24RvxhdT1U0Qlw3Ag1rCaH4vtGj7f9TibOKUXPTadSzT7fm\
    Wp++czy1n2o4QTX3QBoAFVWgADAKBggqhkjOPQQDAgNHADBEAiA6DDLu4a3Xjm0YzS2w7hlpRKOE2U7AY1gmo4Hg3Mn3TgIgSZCFa1dM6tydsj6I\
    gaS5RnXZ+B4uM3u71ZNgg4TQ+bw=";
const OTHER_STUB: &str = "\
    MIG6MGICAQAwADBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABLoHfDLcLnHd9O0xmn98UiBZHUGTNwZioP8+CLLNZgLoopHtG4FgSzEdK9tGFPnM\
    psPAfCE+zKuZa5o6FJWEv0igADAKBggqhkjOPQQDAgNIADBFAiEAu6aNtGVnFGHlqH6CoAwNn6nkCAYRrBtQZqfE6DObWngCIDx+s1ln30Pks+zJ\
    8PDfeyRtouLfv2ALCCuekKcIRuKk";
const P224_STUB: &str = "\
    MIGmMFcCAQAwADBOMBAGByqGSM49AgEGBSuBBAAhAzoABGXjGd5PUZvoTjCJkTAEtqcjpxsUGbF6E6FUhTfO/WJt8AZP3z12jPb90wS0Byw91w23\
    mGl3RJ0RoAAwCgYIKoZIzj0EAwIDPwAwPAIcUM6olH43i3g0Y+cY5VgvfOl48LDcfDUK9P2mAgIcVXhJPiXInepACcnuLcQF5m6O3eLKZxaBMjWF\
    mQ==";
const PUBLIC_KEY: &str = "\
    MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEgXHXvBGHCEN26R1vbhG/GF1PVTRCXDcCDWsJofi+0aPt/1OJs4pRc9Np1LNPt+Zan75zPLWfajhB\
    NfdAGgAVVQ==";
/// The signature of `pod-uid`.
const PROOF: &str = "\
    MEUCIQCdDy28i4u4QjRf8nXxC2jCydEk2PfjI3APZccxBe6/AAIgB3hh1AG+osqv3H2wNtUDIaS4sU8QFerzRYsEWPkxZ9s=";
/// Valid for 24 hours.
const CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----
MIIBEjCBuQIUFWnFDyqTQo1Fhv1fsxoJAEDYaHgwCgYIKoZIzj0EAwIwDDEKMAgG
A1UEAwwBcDAeFw0yNjEyMzEwNjI4NThaFw0yNzAxMDEwNjI4NThaMAwxCjAIBgNV
BAMMAXAwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAASBcde8EYcIQ3bpHW9uEb8Y
XU9VNEJcNwINawmh+L7Ro+3/U4mzilFz02nUs0+35lqfvnM8tZ9qOEE190AaABVV
MAoGCCqGSM49BAMCA0gAMEUCIBf2tjVhNgwUxObyOe3D2D9R1zdjjKCHFw8TGQQ5
sLF1AiEAl90MJjdovNzV7v4BMRXvLqI6OPp3FPHed5ln28r+S3w=
-----END CERTIFICATE-----
";

fn paths(errors: Vec<Error>) -> Vec<String> {
    errors.iter().map(|error| error.field.as_str().to_owned()).collect()
}

fn request(fields: Value) -> Value {
    let mut spec = json!({"signerName": "example.com/s", "podName": "p", "podUID": "pod-uid", "nodeName": "n",
        "nodeUID": "u", "serviceAccountName": "a", "serviceAccountUID": "u", "maxExpirationSeconds": 86400});
    spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    json!({"apiVersion": "certificates.k8s.io/v1beta1", "kind": "PodCertificateRequest", "spec": spec, "status": {}})
}

fn create(fields: Value) -> Vec<String> {
    let new = request(fields);
    let mut errors = object_with(Features::of(Release::NEWEST), &new);
    errors.extend(operation(Features::of(Release::NEWEST), "create", &new, &Value::Null));
    paths(errors)
}

fn conditions(kind: &str) -> Value {
    json!([{"type": kind, "status": "True", "reason": "Test", "lastTransitionTime": "2026-01-01T00:00:00Z"}])
}

fn issued() -> Value {
    let blocks = pem_blocks(CERTIFICATE.as_bytes());
    let start = blocks[0].parse_x509().unwrap().validity().not_before.timestamp();
    let after = |seconds: i64| time::format_time(Timestamp::from_second(start + seconds).unwrap());
    json!({"conditions": conditions("Issued"), "certificateChain": CERTIFICATE,
        "notBefore": after(0), "beginRefreshAt": after(600), "notAfter": after(86400)})
}

fn write_status(old: &Value, status: Value) -> Vec<String> {
    let mut new = old.clone();
    new["status"] = status;
    paths(status_update_with(Features::of(Release::NEWEST), &new, old))
}

#[test]
fn a_request_proves_possession_of_an_allowed_key_in_one_way() {
    assert!(create(json!({"stubPKCS10Request": STUB})).is_empty());
    assert!(create(json!({"pkixPublicKey": PUBLIC_KEY, "proofOfPossession": PROOF})).is_empty());

    let mut forged = STANDARD.decode(STUB).unwrap();
    *forged.last_mut().unwrap() ^= 1;
    for stub in [STANDARD.encode(forged).as_str(), P224_STUB, PUBLIC_KEY] {
        assert_eq!(create(json!({"stubPKCS10Request": stub})), ["spec.stubPKCS10Request"]);
    }

    let other_pod = json!({"pkixPublicKey": PUBLIC_KEY, "proofOfPossession": PROOF, "podUID": "other"});
    assert_eq!(create(other_pod), ["spec.proofOfPossession"]);
    assert_eq!(create(json!({"stubPKCS10Request": STUB, "pkixPublicKey": PUBLIC_KEY})), ["spec"]);
    assert_eq!(create(json!({})), ["spec"]);
}

#[test]
fn a_kubernetes_signer_issues_for_a_day_at_most() {
    let fields = |signer: &str| json!({"stubPKCS10Request": STUB, "signerName": signer, "maxExpirationSeconds": 86401});
    assert!(create(fields("example.com/s")).is_empty());
    assert_eq!(create(fields("kubernetes.io/s")), ["spec.maxExpirationSeconds"]);
}

#[test]
fn an_issued_certificate_matches_the_key_and_the_times() {
    let pending = request(json!({"stubPKCS10Request": STUB}));
    assert!(write_status(&pending, issued()).is_empty());
    assert!(write_status(&request(json!({"pkixPublicKey": PUBLIC_KEY})), issued()).is_empty());

    for fields in
        [json!({"stubPKCS10Request": OTHER_STUB}), json!({"stubPKCS10Request": STUB, "maxExpirationSeconds": 3600})]
    {
        assert_eq!(write_status(&request(fields), issued()), ["status.certificateChain"]);
    }
    for field in ["certificateChain", "notBefore", "beginRefreshAt", "notAfter"] {
        let mut status = issued();
        status[field] = json!("2020-01-01T00:00:00Z");
        assert_eq!(write_status(&pending, status), [format!("status.{field}")]);
    }
}

#[test]
fn the_status_changes_once() {
    let mut stored = request(json!({"stubPKCS10Request": STUB}));
    assert!(write_status(&stored, json!({"conditions": conditions("Denied")})).is_empty());
    assert_eq!(write_status(&stored, json!({"certificateChain": CERTIFICATE})), ["status"]);
    assert_eq!(write_status(&stored, json!({"conditions": conditions("Failed"), "certificateChain": "x"})), ["status"]);

    stored["status"] = issued();
    assert!(write_status(&stored, issued()).is_empty());
    assert_eq!(write_status(&stored, json!({"conditions": conditions("Denied")})), ["status"]);
}

#[test]
fn projections_have_a_bounded_lifetime_and_paths_of_their_own() {
    let details = |sources: Value| {
        let volumes = json!([{"name": "v", "projected": {"sources": sources}}]);
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": {"volumes": volumes}});
        let errors = object_with(Features::of(Release::NEWEST), &pod).into_iter();
        errors.filter(|error| error.field.as_str().contains("projected")).map(|error| error.detail).collect::<Vec<_>>()
    };
    let certificate = |seconds: i64| {
        json!({"podCertificate": {"signerName": "example.com/s", "keyType": "ED25519", "keyPath": "key",
            "maxExpirationSeconds": seconds}})
    };
    let bundle = |path: &str| json!({"clusterTrustBundle": {"name": "example.com:s:b", "path": path}});

    assert!(details(json!([certificate(3600), bundle("ca")])).is_empty());
    assert_eq!(details(json!([certificate(3599)])), ["if provided, maxExpirationSeconds must be >= 3600"]);
    assert_eq!(details(json!([certificate(7_862_401)])), ["if provided, maxExpirationSeconds must be <= 7862400"]);
    assert_eq!(details(json!([certificate(3600), bundle("key")])), ["conflicting duplicate paths"]);
}
