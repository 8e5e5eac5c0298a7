//! CertificateSigningRequests and ClusterTrustBundles (kubernetes `pkg/apis/certificates/validation`).

use std::collections::HashSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer, X509CertificationRequest, X509Error};
use x509_parser::public_key::PublicKey;
use xebec_api::{meta, name_rules};

use super::cursor::Cursor;

checks!(certificate_request, signer_name, csr_conditions, certificates, trust_bundle_name, trust_anchors);

/// The PEM blocks of a text, up to the first malformed one.
pub(crate) fn pem_blocks(text: &[u8]) -> Vec<Pem> {
    Pem::iter_from_buffer(text).map_while(Result::ok).collect()
}

fn decoded_blocks(field: &Cursor<'_>) -> Vec<Pem> {
    pem_blocks(&STANDARD.decode(field.str()).unwrap_or_default())
}

/// The first line of a block says what it holds; the parser's `label` has only that line's first word.
fn certificate_request(request: &Cursor<'_>) {
    let text = STANDARD.decode(request.str()).unwrap_or_default();
    let has_line = |word: &str| {
        let marker = format!("-----{word} CERTIFICATE REQUEST-----");
        String::from_utf8_lossy(&text).lines().any(|line| line.trim_end() == marker)
    };
    let is_request = has_line("BEGIN") && has_line("END");
    let blocks = if is_request { pem_blocks(&text) } else { Vec::new() };
    let Some(block) = blocks.first() else {
        return request.invalid("PEM block type must be CERTIFICATE REQUEST");
    };

    match X509CertificationRequest::from_der(&block.contents) {
        Err(error) => request.invalid(format!("failed to parse the certificate request: {error}")),
        Ok((_, parsed)) if is_forged(&parsed) => request.invalid("the signature does not match the public key"),
        Ok(_) => {}
    }
}

/// A signature that the library cannot check, for its algorithm or its short RSA key, is left to the signer.
fn is_forged(request: &X509CertificationRequest<'_>) -> bool {
    const RSA_BITS_MIN: usize = 2048;
    let key = request.certification_request_info.subject_pki.parsed();
    let is_short = matches!(key, Ok(PublicKey::RSA(key)) if key.key_size() < RSA_BITS_MIN);
    !is_short && request.verify_signature() == Err(X509Error::SignatureVerificationError)
}

fn signer_name(name: &Cursor<'_>) {
    /// A domain, a slash, a namespace, a dot and a name.
    const BYTES_MAX: usize = 2 * name_rules::DNS_SUBDOMAIN_BYTES_MAX + name_rules::DNS_LABEL_BYTES_MAX + 2;
    let Some((domain, path)) = name.str().split_once('/').filter(|(_, path)| !path.contains('/')) else {
        return name.invalid("must be a fully qualified domain and path of the form 'example.com/signer-name'");
    };

    for (part, rule) in [(domain, name_rules::dns_label as fn(&str) -> Vec<String>), (path, name_rules::dns_subdomain)]
    {
        let problems = part.split('.').flat_map(|label| rule(label).into_iter().map(move |why| (label, why)));
        for (label, why) in problems.take(2) {
            name.invalid_as(part, format!("validating label {label:?}: {why}"));
        }
    }

    if !domain.contains('.') {
        name.invalid_as(domain, "should be a domain with at least two segments separated by dots");
    }
    if name.str().len() > BYTES_MAX {
        name.too_long(BYTES_MAX);
    }
}

fn csr_conditions(status: &Cursor<'_>) {
    let mut seen = HashSet::new();
    for condition in status.each("conditions") {
        let kind = condition.text("type");
        let is_final = matches!(kind, "Approved" | "Denied" | "Failed");
        condition
            .at("status")
            .require(|status| status.one_of(if is_final { &["True"] } else { &["False", "True", "Unknown"] }));
        if !seen.insert(kind) {
            condition.at("type").duplicate(kind);
        }
    }
}

fn certificates(chain: &Cursor<'_>) {
    let blocks = decoded_blocks(chain);
    if blocks.is_empty() {
        chain.invalid_as("<certificate data>", "must contain at least one CERTIFICATE PEM block");
    } else if let Some(error) = blocks.iter().find_map(|block| block.parse_x509().err()) {
        chain.invalid_as("<certificate data>", format!("failed to parse a certificate: {error}"));
    }
}

/// The name begins with the signer's, so that a permission to attest for a signer covers its names.
fn trust_bundle_name(bundle: &Cursor<'_>) {
    let name = meta::name(bundle.value);
    let signer = bundle.text("spec.signerName");
    let prefix = if signer.is_empty() { String::new() } else { format!("{}:", signer.replace('/', ":")) };
    match name.strip_prefix(&prefix) {
        Some(rest) => bundle.at("metadata.name").problems(name_rules::dns_subdomain(rest)),
        None => bundle
            .at("metadata.name")
            .invalid(format!("ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}")),
    }
}

fn trust_anchors(bundle: &Cursor<'_>) {
    let blocks = pem_blocks(bundle.str().as_bytes());
    let invalid = |why: String| bundle.invalid_as("<value omitted>", why);
    if blocks.is_empty() {
        invalid("at least one trust anchor must be provided".into());
    }

    let mut seen = HashSet::new();
    for (index, block) in blocks.iter().enumerate() {
        match block.parse_x509() {
            Err(_) => invalid(format!("entry {index} does not parse as X.509")),
            Ok(certificate) if !certificate.is_ca() => invalid(format!("entry {index} does not have the CA bit set")),
            Ok(_) if !seen.insert(&block.contents) => invalid(format!("entry {index} is a duplicate trust anchor")),
            Ok(_) => {}
        }
    }
}
