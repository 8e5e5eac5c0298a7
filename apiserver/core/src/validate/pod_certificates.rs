//! PodCertificateRequests, and the volume projections of pod certificates and trust bundles (KEP-4317, KEP-3257).
//!
//! A request carries an Ed25519, ECDSA or RSA key and a signature made with it: a stub PKCS#10 request, or in v1beta1 a
//! signature of the pod's UID. Its status changes once, to `Issued`, `Denied` or `Failed`. Only `Issued` has a chain,
//! whose leaf must match the key and the status times. Without the gate, a request needs only its key fields set.
//!
//! `ring` can verify neither P-521 nor RSA-PSS with the salt length of Go's proofs of possession. As for a
//! CertificateSigningRequest, those signatures are left to the signer. The rule that needs a clock is in admission.

use std::collections::HashSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use x509_parser::asn1_rs::BitString;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_SIG_ECDSA_WITH_SHA256, OID_SIG_ED25519,
};
use x509_parser::prelude::{
    AlgorithmIdentifier, FromDer as _, GeneralName, SubjectPublicKeyInfo, X509Certificate, X509CertificationRequest,
};
use x509_parser::public_key::PublicKey;
use x509_parser::verify::verify_signature;
use xebec_api::{name_rules, time};

use super::cursor::{Cursor, list, text};
use super::{formats, pem_blocks};

checks!(
    pod_certificate_request,
    pod_certificate_status,
    pod_certificate_projection,
    trust_bundle_projection,
    certificate_paths,
);

const GATE: &str = "PodCertificateRequest";
const OMITTED: &str = "<value omitted>";
const FINAL_CONDITIONS: [&str; 3] = ["Issued", "Denied", "Failed"];
/// The fields of the status besides its conditions.
const ISSUED_FIELDS: [&str; 4] =
    ["status.certificateChain", "status.notBefore", "status.beginRefreshAt", "status.notAfter"];
/// The files of a `podCertificate` projection.
const PATH_FIELDS: [&str; 3] = ["credentialBundlePath", "keyPath", "certificateChainPath"];

const UID_BYTES_MAX: usize = 128;
/// For a stub request, a public key and a proof of possession each.
const DER_BYTES_MAX: usize = 10 * 1024;
const CHAIN_BYTES_MAX: usize = 100 * 1024;
const LIFETIME_SECONDS_MIN: i64 = 3600;
const LIFETIME_SECONDS_MAX: i64 = 91 * 24 * 3600;
/// For the signers of `kubernetes.io` and its subdomains.
const KUBERNETES_LIFETIME_SECONDS_MAX: i64 = 24 * 3600;
/// The least distance of `beginRefreshAt` from either end of the certificate's validity.
const REFRESH_MARGIN_SECONDS: i64 = 600;

#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyType {
    Ed25519,
    P256OrP384,
    P521,
    Rsa,
}

impl KeyType {
    /// The error says why the key is not allowed.
    fn of(key: &SubjectPublicKeyInfo<'_>) -> Result<Self, &'static str> {
        let curve = key.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
        match key.parsed() {
            Ok(PublicKey::RSA(rsa)) if matches!(rsa.key_size(), 3072 | 4096) => Ok(Self::Rsa),
            Ok(PublicKey::RSA(_)) => Err("RSA keys must have modulus size 3072 or 4096"),
            Ok(PublicKey::EC(_)) if curve == Some(OID_EC_P256) || curve == Some(OID_NIST_EC_P384) => {
                Ok(Self::P256OrP384)
            }
            Ok(PublicKey::EC(_)) if curve == Some(OID_NIST_EC_P521) => Ok(Self::P521),
            Ok(PublicKey::EC(_)) => Err("elliptic public keys must use curve P256, P384, or P521"),
            _ if key.algorithm.algorithm == OID_SIG_ED25519 => Ok(Self::Ed25519),
            _ => Err("unknown public key type; supported types are Ed25519, ECDSA, and RSA"),
        }
    }
}

fn decoded(field: &Cursor<'_>) -> Vec<u8> {
    STANDARD.decode(field.str()).unwrap_or_default()
}

/// The bytes of a field, unless they are too many.
fn bounded_der(field: &Cursor<'_>) -> Option<Vec<u8>> {
    let der = decoded(field);
    if der.len() > DER_BYTES_MAX {
        field.too_long(DER_BYTES_MAX);
        return None;
    }
    Some(der)
}

/// Runs only on create, since the spec is immutable.
fn pod_certificate_request(request: &Cursor<'_>) {
    let spec = request.at("spec");
    let is_set = |field: &str| !spec.text(field).is_empty();
    if !request.has_feature(GATE) {
        for field in ["pkixPublicKey", "proofOfPossession"] {
            if !is_set(field) && !is_set("stubPKCS10Request") {
                spec.at(field).required("");
            }
        }
        return;
    }

    user_annotations(&spec.at("unverifiedUserAnnotations"));
    for field in ["podUID", "serviceAccountUID", "nodeUID"] {
        if spec.text(field).len() > UID_BYTES_MAX {
            spec.at(field).too_long(UID_BYTES_MAX);
        }
    }

    // The rules file has the range of all other signers.
    let seconds = spec.at("maxExpirationSeconds");
    let seconds_max = lifetime_seconds_max(spec.text("signerName"));
    if seconds.int() > seconds_max && seconds.int() <= LIFETIME_SECONDS_MAX {
        seconds.invalid(format!("must be in the range [{LIFETIME_SECONDS_MIN}, {seconds_max}]"));
    }

    match (is_set("stubPKCS10Request"), is_set("pkixPublicKey"), is_set("proofOfPossession")) {
        (true, false, false) => stub_request(&spec.at("stubPKCS10Request")),
        (false, true, true) => key_and_proof(&spec),
        _ => spec.invalid_as(
            OMITTED,
            "exactly one of (stubPKCS10Request) or (pkixPublicKey, proofOfPossession) must be set",
        ),
    }
}

fn lifetime_seconds_max(signer: &str) -> i64 {
    let domain = signer.split('/').next().unwrap_or(signer);
    let is_kubernetes = domain == "kubernetes.io" || domain.ends_with(".kubernetes.io");
    if is_kubernetes { KUBERNETES_LIFETIME_SECONDS_MAX } else { LIFETIME_SECONDS_MAX }
}

/// Annotations whose keys all have a domain.
fn user_annotations(annotations: &Cursor<'_>) {
    formats::annotations(annotations);
    for (key, _) in annotations.entries().filter(|(key, _)| !key.contains('/')) {
        annotations.invalid_as(key, "must be a domain-prefixed key (such as \"acme.io/foo\")");
    }
}

fn stub_request(field: &Cursor<'_>) {
    let Some(der) = bounded_der(field) else { return };
    let Ok(([], stub)) = X509CertificationRequest::from_der(&der) else {
        return field.invalid_as(OMITTED, "must be a valid PKCS#10 CSR");
    };

    let key_type = KeyType::of(&stub.certification_request_info.subject_pki);
    match key_type {
        Err(why) => field.invalid_as(OMITTED, why),
        Ok(KeyType::P521) => {}
        Ok(_) if stub.verify_signature().is_err() => field.invalid_as(OMITTED, "invalid signature"),
        Ok(_) => {}
    }
}

fn key_and_proof(spec: &Cursor<'_>) {
    let key_field = spec.at("pkixPublicKey");
    let proof_field = spec.at("proofOfPossession");
    let Some(der) = bounded_der(&key_field) else { return };
    let Some(proof) = bounded_der(&proof_field) else { return };
    let Ok(([], key)) = SubjectPublicKeyInfo::from_der(&der) else {
        return key_field.invalid("must be a valid PKIX-serialized public key");
    };

    let algorithm = match KeyType::of(&key) {
        Err(why) => return key_field.invalid_as(OMITTED, why),
        Ok(KeyType::P521 | KeyType::Rsa) => return,
        Ok(KeyType::P256OrP384) => AlgorithmIdentifier::new(OID_SIG_ECDSA_WITH_SHA256, None),
        Ok(KeyType::Ed25519) => AlgorithmIdentifier::new(OID_SIG_ED25519, None),
    };
    let signature = BitString::new(0, &proof);
    if verify_signature(&key, &algorithm, &signature, spec.text("podUID").as_bytes()).is_err() {
        proof_field.invalid_as(OMITTED, "could not verify proof-of-possession signature");
    }
}

/// The type of the condition that has ended a request.
fn final_condition(request: &Value) -> Option<&str> {
    let holding = list(request, "status.conditions").iter().filter(|condition| condition["status"] == "True");
    holding.map(|condition| text(condition, "type")).find(|kind| FINAL_CONDITIONS.contains(kind))
}

fn pod_certificate_status(request: &Cursor<'_>) {
    if !request.has_feature(GATE) {
        return;
    }

    for (index, condition) in request.each("status.conditions").enumerate() {
        condition.at("type").one_of(&FINAL_CONDITIONS);
        condition.at("status").one_of(&["True"]);
        if index > 0 {
            condition
                .at("type")
                .invalid(r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#);
        }
    }

    let has_changed = request.changed("status.conditions") || ISSUED_FIELDS.iter().any(|path| request.changed(path));
    if !has_changed {
        return;
    }

    let why = match (final_condition(request.old), final_condition(request.value)) {
        (Some(_), _) => "immutable after PodCertificateRequest is issued, denied, or failed",
        (None, None) => r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#,
        (None, Some("Issued")) => return issued_chain(request),
        (None, Some(_)) if ISSUED_FIELDS.iter().any(|path| request.has(path)) => {
            "non-condition status fields must be empty when denying or failing the PodCertificateRequest"
        }
        (None, Some(_)) => return,
    };
    request.at("status").invalid_as(OMITTED, why);
}

fn issued_chain(request: &Cursor<'_>) {
    let chain = request.at("status.certificateChain");
    if chain.str().len() > CHAIN_BYTES_MAX {
        return chain.too_long(CHAIN_BYTES_MAX);
    }

    let blocks = pem_blocks(chain.str().as_bytes());
    if blocks.iter().any(|block| block.label != "CERTIFICATE") {
        return chain.invalid_as(OMITTED, "issued certificate chain must consist entirely of CERTIFICATE PEM blocks");
    }
    if blocks.iter().skip(1).any(|block| block.parse_x509().is_err()) {
        chain.invalid_as(OMITTED, "intermediate certificate does not parse as valid X.509");
    }

    let Some(first) = blocks.first() else {
        return chain.invalid_as(OMITTED, "issued certificate chain must contain at least one certificate");
    };
    let Ok(leaf) = first.parse_x509() else {
        return chain.invalid_as(OMITTED, "leaf certificate does not parse as valid X.509");
    };
    if requested_key(&request.at("spec")) != leaf.public_key().raw {
        chain.invalid_as(OMITTED, "leaf certificate was not issued to the requested public key");
    }
    alternative_names(&chain, &leaf);
    issued_times(request, &leaf);
}

/// The request's SubjectPublicKeyInfo in DER; empty if it has none.
fn requested_key(spec: &Cursor<'_>) -> Vec<u8> {
    let der = decoded(&spec.at("stubPKCS10Request"));
    let Ok((_, stub)) = X509CertificationRequest::from_der(&der) else { return decoded(&spec.at("pkixPublicKey")) };
    stub.certification_request_info.subject_pki.raw.to_vec()
}

fn alternative_names(chain: &Cursor<'_>, leaf: &X509Certificate<'_>) {
    let Ok(Some(names)) = leaf.subject_alternative_name() else { return };
    for name in &names.value.general_names {
        match name {
            GeneralName::DNSName(name) if name.split('.').any(str::is_empty) => {
                chain.invalid_as(*name, "leaf certificate's DNSName should not have an empty label");
            }
            GeneralName::RFC822Name(address) if !address.trim_matches('@').contains('@') => {
                chain.invalid_as(*address, "leaf certificate should not contain invalid EmailAddress");
            }
            _ => {}
        }
    }
}

fn issued_times(request: &Cursor<'_>, leaf: &X509Certificate<'_>) {
    let seconds = |field: &Cursor<'_>| time::parse_time(field.str()).ok().map(|at| at.as_second());
    let start = leaf.validity().not_before.timestamp();
    let end = leaf.validity().not_after.timestamp();

    for (path, name, expected) in [("status.notBefore", "NotBefore", start), ("status.notAfter", "NotAfter", end)] {
        let field = request.at(path);
        match seconds(&field) {
            None => field.required("must be present and consistent with the issued certificate"),
            Some(at) if at != expected => {
                field.invalid(format!("must be set to the {name} time encoded in the leaf certificate"))
            }
            Some(_) => {}
        }
    }

    let chain = request.at("status.certificateChain");
    let lifetime = end - start;
    let lifetime_max = request.number("spec.maxExpirationSeconds").unwrap_or(LIFETIME_SECONDS_MAX);
    if lifetime < LIFETIME_SECONDS_MIN {
        chain.invalid_as(lifetime, "leaf certificate lifetime must be >= 1 hour");
    } else if lifetime > lifetime_max {
        chain.invalid_as(
            lifetime,
            format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({lifetime_max})"),
        );
    }

    let refresh = request.at("status.beginRefreshAt");
    match seconds(&refresh) {
        None => refresh.required("must be present and in the range [notbefore+10min, notafter-10min]"),
        Some(at) if at < start + REFRESH_MARGIN_SECONDS => {
            refresh.invalid("must be at least 10 minutes after status.notBefore")
        }
        Some(at) if at > end - REFRESH_MARGIN_SECONDS => {
            refresh.invalid("must be at least 10 minutes before status.notAfter")
        }
        Some(_) => {}
    }
}

fn pod_certificate_projection(projection: &Cursor<'_>) {
    user_annotations(&projection.at("userAnnotations"));

    if let Some(seconds) = projection.get("maxExpirationSeconds") {
        let seconds_max = lifetime_seconds_max(projection.text("signerName"));
        if seconds.int() < LIFETIME_SECONDS_MIN {
            seconds.invalid(format!("if provided, maxExpirationSeconds must be >= {LIFETIME_SECONDS_MIN}"));
        } else if seconds.int() > seconds_max {
            seconds.invalid(format!("if provided, maxExpirationSeconds must be <= {seconds_max}"));
        }
    }

    if PATH_FIELDS.iter().all(|field| projection.text(field).is_empty()) {
        projection.required("specify at least one of credentialBundlePath, keyPath, and certificateChainPath");
    }
}

fn trust_bundle_projection(projection: &Cursor<'_>) {
    match (projection.get("name"), projection.has("signerName")) {
        (Some(_), true) => projection.invalid("only one of name and signerName may be used"),
        (None, false) => projection.required("either name or signerName must be specified"),
        (None, true) => {}
        (Some(name), false) => {
            // A signer's bundles have its name as a prefix, up to the last colon.
            let own_part = name.str().rsplit(':').next().unwrap_or_default();
            name.problems(name_rules::dns_subdomain(own_part));
            if let Some(selector) = projection.get("labelSelector") {
                selector.invalid("labelSelector must be unset if name is specified");
            }
        }
    }
}

/// The files of certificates and trust bundles share their path with no other file of a projected volume.
fn certificate_paths(volume: &Cursor<'_>) {
    let sources = volume.list("sources");
    let mut seen = HashSet::new();
    for source in sources {
        let bundle = text(&source["clusterTrustBundle"], "path");
        let certificates = PATH_FIELDS.map(|field| text(&source["podCertificate"], field));
        for path in certificates.into_iter().chain([bundle]).filter(|path| !path.is_empty()) {
            if !seen.insert(path) {
                volume.invalid_as(path, "conflicting duplicate paths");
            }
        }
    }
    if seen.is_empty() {
        return;
    }

    for source in sources {
        for kind in ["secret", "configMap", "downwardAPI"] {
            let paths = list(&source[kind], "items").iter().map(|item| text(item, "path"));
            for path in paths.filter(|path| seen.contains(path)) {
                volume.invalid_as(path, "conflicting duplicate paths");
            }
        }
    }
}

#[cfg(test)]
mod tests;
