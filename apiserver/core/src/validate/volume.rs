//! Volume sources, and the paths that a node builds from them.

use std::collections::HashSet;

use super::cursor::{Cursor, text};
use super::{formats, resources};

checks!(
    no_backsteps,
    relative_path,
    projected_path,
    absolute_path,
    file_mode,
    size_limit,
    token_seconds,
    projected,
    iscsi,
    iscsi_name,
    flex_options,
    flocker,
    fibre_channel,
    azure_disk,
    host_ports,
    inline_csi,
    secret_reference,
);

/// Bounds of a ServiceAccount token's lifetime, in seconds.
const TOKEN_SECONDS_MIN: i64 = 600;
const TOKEN_SECONDS_MAX: i64 = 1 << 32;

pub(super) fn has_backsteps(path: &str) -> bool {
    path.split('/').any(|part| part == "..")
}

fn no_backsteps(path: &Cursor<'_>) {
    if has_backsteps(path.str()) {
        path.invalid("must not contain '..'");
    }
}

/// A path that stays below the directory that it is joined to.
pub(super) fn relative_path(path: &Cursor<'_>) {
    if path.str().starts_with('/') {
        path.invalid("must be a relative path");
    }
    no_backsteps(path);
}

/// Names that begin with `..` belong to the node's atomic writer.
fn projected_path(path: &Cursor<'_>) {
    relative_path(path);
    if path.str().starts_with("..") && !path.str().starts_with("../") {
        path.invalid("must not start with '..'");
    }
}

fn absolute_path(path: &Cursor<'_>) {
    if !path.str().starts_with('/') {
        path.invalid("must be an absolute path");
    }
}

fn file_mode(mode: &Cursor<'_>) {
    if !(0..=0o777).contains(&mode.int()) {
        mode.invalid("must be a number between 0 and 0777 (octal), both inclusive");
    }
}

fn size_limit(limit: &Cursor<'_>) {
    if resources::sign(limit.value) < 0 {
        limit.forbidden("SizeLimit field must be a valid resource quantity");
    }
}

fn token_seconds(seconds: &Cursor<'_>) {
    if seconds.int() < TOKEN_SECONDS_MIN {
        seconds.invalid("may not specify a duration less than 10 minutes");
    } else if seconds.int() > TOKEN_SECONDS_MAX {
        seconds.invalid("may not specify a duration larger than 2^32 seconds");
    }
}

fn projected(volume: &Cursor<'_>) {
    let mut paths = HashSet::new();
    for source in volume.each("sources") {
        if source.value.as_object().is_some_and(|kinds| kinds.len() > 1) {
            source.forbidden("may not specify more than 1 volume type per source");
        }
        if let Some(token) = source.get("serviceAccountToken") {
            token.with(&token.value["path"], volume.path.child("path")).require(projected_path);
        }

        for projection in ["secret", "configMap", "downwardAPI"].into_iter().filter_map(|kind| source.get(kind)) {
            let files = projection.list("items").iter().map(|item| text(item, "path"));
            for path in files.filter(|path| !path.is_empty() && !paths.insert(*path)) {
                let shown = projection.value["name"].as_str().unwrap_or(path);
                volume.invalid_as(shown, "conflicting duplicate paths");
            }
        }
    }
}

fn iscsi(source: &Cursor<'_>) {
    if (source.is_true("chapAuthDiscovery") || source.is_true("chapAuthSession")) && !source.has("secretRef") {
        source.at("secretRef").required("");
    }
}

fn iscsi_name(name: &Cursor<'_>) {
    let is_identifier = |id: &str, length: usize| id.len() == length && id.bytes().all(|b| b.is_ascii_alphanumeric());
    let rest = name.str().get(4..).unwrap_or("");
    let is_valid = match name.str().get(..3) {
        Some("iqn") => is_qualified_iscsi_name(rest),
        Some("eui") => is_identifier(rest, 16),
        Some("naa") => is_identifier(rest, 32),
        _ => return name.invalid("must be valid format starting with iqn, eui, or naa"),
    };
    if !is_valid {
        name.invalid("must be valid format");
    }
}

/// `YYYY-MM.authority:name` (RFC 3720).
fn is_qualified_iscsi_name(text: &str) -> bool {
    let Some((date, (authority, name))) = text.split_once('.').and_then(|(d, rest)| Some((d, rest.split_once(':')?)))
    else {
        return false;
    };
    date.bytes().map(|b| if b.is_ascii_digit() { b'0' } else { b }).eq(*b"0000-00")
        && !authority.is_empty()
        && authority.bytes().all(|b| b.is_ascii_alphanumeric() || b"-.".contains(&b))
        && !name.is_empty()
        && !name.contains(|c: char| c.is_whitespace() || ",;*&$|".contains(c))
}

fn flex_options(source: &Cursor<'_>) {
    for (key, option) in source.at("options").entries() {
        let domain = format!(".{}", key.split('/').next().unwrap_or(key).to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            option.invalid_as(key, "kubernetes.io and k8s.io namespaces are reserved");
        }
    }
}

fn flocker(source: &Cursor<'_>) {
    match (source.has("datasetName"), source.has("datasetUUID")) {
        (false, false) => source.required("one of datasetName and datasetUUID is required"),
        (true, true) => {
            source.invalid_as("resource", "datasetName and datasetUUID can not be specified simultaneously")
        }
        _ => {}
    }
    if source.text("datasetName").contains('/') {
        source.at("datasetName").invalid("must not contain '/'");
    }
}

fn fibre_channel(source: &Cursor<'_>) {
    let targets = source.at("targetWWNs");
    match (source.has("targetWWNs"), source.has("wwids")) {
        (false, false) => targets.required("must specify either targetWWNs or wwids, but not both"),
        (true, true) => targets.invalid("targetWWNs and wwids can not be specified simultaneously"),
        _ => {}
    }
    match source.number("lun") {
        _ if !source.has("targetWWNs") => {}
        None => source.at("lun").required("lun is required if targetWWNs is specified"),
        Some(0..=255) => {}
        Some(_) => source.at("lun").invalid("must be between 0 and 255, inclusive"),
    }
}

fn azure_disk(source: &Cursor<'_>) {
    let (prefix, form) = if source.text("kind") == "Managed" {
        (
            "/subscriptions/",
            "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}",
        )
    } else {
        ("https://", "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd")
    };
    if !source.text("diskURI").starts_with(prefix) {
        source.at("diskURI").unsupported(&[form]);
    }
}

fn host_ports(registry: &Cursor<'_>) {
    if !registry.str().split(',').all(|pair| pair.contains(':')) {
        registry.invalid("must be a host:port pair or multiple pairs separated by commas");
    }
}

fn inline_csi(source: &Cursor<'_>) {
    formats::optional_subdomain(&source.aliased("nodePublishSecretRef.name", "name"));
}

fn secret_reference(reference: &Cursor<'_>) {
    reference.at("name").require(formats::dns_subdomain);
    reference.at("namespace").require(formats::dns_label);
}
