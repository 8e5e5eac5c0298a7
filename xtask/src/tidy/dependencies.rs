//! Dependency directions: `core/` crates are pure, `api` and `proto` depend on no component, API clients depend on neither the
//! store nor the API server, `lib/` depends on nothing above it, and the product on nothing in `deprecated/`.

use std::path::Path;

use anyhow::Result;

use crate::{build, dependency_tree};

/// Dependencies that pure crates must not have.
const EFFECTS: [&str; 16] = [
    "tokio",
    "tonic",
    "hyper",
    "hyper-util",
    "axum",
    "tower",
    "rocksdb",
    "rand",
    "nix",
    "kube",
    "rustls",
    "openraft",
    "tracing-subscriber",
    "tempfile",
    "uuid",
    "ring",
];

/// Pure crates that depend on no other of ours, and that every crate may use.
const BASIC_LIBRARIES: [&str; 3] = ["xebec-duration", "xebec-neighbor", "xebec-yaml"];

fn is_pure(package: &str) -> bool {
    package.ends_with("-core")
        || ["xebec-api", "xebec-cached-pod", "xebec-cel"].contains(&package)
        || BASIC_LIBRARIES.contains(&package)
}

pub fn check() -> Result<Vec<String>> {
    let root = build::root();
    let in_checkout = |path: &serde_json::Value| Some(Path::new(path.as_str()?).strip_prefix(&root).ok()?.to_owned());

    let mut violations = Vec::new();
    for package in dependency_tree::packages(&["--no-deps"])? {
        let name = subject(&package["name"]);
        let manifest = in_checkout(&package["manifest_path"]).unwrap_or_default();
        for dependency in package["dependencies"].as_array().into_iter().flatten() {
            if let Some(dir) = in_checkout(&dependency["path"]) {
                violations.extend(folder_violation(&manifest, &dir));
            }
            // A null kind is a normal dependency; the other rules leave dev-dependencies free.
            if dependency["kind"].is_null() && !manifest.starts_with("deprecated") {
                violations.extend(violation(name, subject(&dependency["name"])));
                violations.extend(changes_exported_types(name, dependency));
            }
        }
    }
    Ok(violations)
}

/// A package's name without the suffix that tells it from its thin crate in `deprecated/`.
fn subject(name: &serde_json::Value) -> &str {
    name.as_str().unwrap_or_default().trim_end_matches("-internal")
}

fn folder_violation(manifest: &Path, dependency: &Path) -> Option<String> {
    let leaves_lib = manifest.starts_with("lib") && !dependency.starts_with("lib");
    let enters_deprecated = !manifest.starts_with("deprecated") && dependency.starts_with("deprecated");
    (leaves_lib || enters_deprecated)
        .then(|| format!("{} must not depend on {}", manifest.display(), dependency.display()))
}

/// Exported items name the types of these two crates, which differ in their other releases and with other features (ADR 122).
fn changes_exported_types(package: &str, dependency: &serde_json::Value) -> Option<String> {
    let features = dependency["features"].as_array().into_iter().flatten().filter_map(serde_json::Value::as_str);
    let versions: Vec<&str> = features.filter(|feature| feature.starts_with("v1_") || *feature == "latest").collect();

    let requirement = dependency["req"].as_str().unwrap_or_default();
    let (is_released, released) = match dependency["name"].as_str()? {
        "k8s-openapi" => {
            (stays_within(requirement, "0.29") && versions == ["v1_35"], "k8s-openapi 0.29 with the feature v1_35")
        }
        "kube" => (stays_within(requirement, "5"), "kube 5"),
        _ => return None,
    };
    (!is_released).then(|| format!("{package} must depend on {released}, as the released items do"))
}

/// Whether a requirement such as `^5.1` admits only releases that are compatible with `series`.
fn stays_within(requirement: &str, series: &str) -> bool {
    let rest = requirement.strip_prefix('^').and_then(|version| version.strip_prefix(series));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

fn violation(package: &str, dependency: &str) -> Option<String> {
    let ours = dependency.starts_with("xebec-") && !BASIC_LIBRARIES.contains(&dependency);
    let pure = is_pure(package);

    if pure && EFFECTS.contains(&dependency) {
        return Some(format!("{package} is pure and must not depend on {dependency}"));
    }
    if pure && ours && !is_pure(dependency) {
        return Some(format!("{package} is pure and must not depend on the shell crate {dependency}"));
    }

    // For the atomic file write, which exists once.
    if package == "xebec-pki" && dependency == "xebec-machine" {
        return None;
    }
    if ["xebec-api", "xebec-proto", "xebec-pki", "xebec-failpoints", "xebec-metrics"].contains(&package) && ours {
        return Some(format!("{package} is a leaf crate and must not depend on {dependency}"));
    }
    if package == "xebec-installer" && (dependency.starts_with("xebec-chaos") || dependency == "xebec-cluster") {
        return Some(format!("{package} serves real machines and must not depend on the test rig {dependency}"));
    }

    let client = ["xebec-client", "xebec-scheduler", "xebec-controllers", "xebec-node", "xebec-dashboard"]
        .iter()
        .any(|prefix| package.starts_with(prefix));
    let server = dependency.starts_with("xebec-store") || dependency.starts_with("xebec-apiserver");
    (client && server).then(|| format!("{package} is an ordinary API client and must not depend on {dependency}"))
}

#[cfg(test)]
mod tests {
    use super::{changes_exported_types, folder_violation, violation};

    #[test]
    fn a_library_above_lib_and_a_thin_crate_in_the_product_are_found() {
        for (manifest, dependency, is_found) in [
            ("lib/jwt/Cargo.toml", "api", true),
            ("lib/jwt/Cargo.toml", "lib/duration", false),
            ("cli/Cargo.toml", "deprecated/node", true),
            ("deprecated/node/Cargo.toml", "deprecated/proto", false),
        ] {
            assert_eq!(folder_violation(manifest.as_ref(), dependency.as_ref()).is_some(), is_found, "{manifest}");
        }
    }

    #[test]
    fn another_release_or_version_feature_of_the_exported_types_is_found() {
        for (req, feature, is_found) in [("^0.29", "v1_35", false), ("^0.29", "v1_37", true), ("^0.30", "v1_35", true)]
        {
            let dependency = serde_json::json!({"name": "k8s-openapi", "req": req, "features": ["std", feature]});
            assert_eq!(changes_exported_types("xebec-api", &dependency).is_some(), is_found, "{req} {feature}");
        }
    }

    #[test]
    fn another_major_release_of_kube_is_found() {
        for (req, is_found) in [("^5", false), ("^5.3", false), ("^6", true), ("^50", true), (">=5", true)] {
            let dependency = serde_json::json!({"name": "kube", "req": req, "features": ["client"]});
            assert_eq!(changes_exported_types("xebec-client", &dependency).is_some(), is_found, "{req}");
        }
    }

    #[test]
    fn directions_that_are_forbidden_are_found() {
        for (package, dependency) in [
            ("xebec-store-core", "tokio"),
            ("xebec-api", "rand"),
            ("xebec-installer", "xebec-chaos-clock"),
            ("xebec-api", "xebec-proto"),
            ("xebec-node-core", "xebec-client"),
            ("xebec-scheduler", "xebec-store"),
            ("xebec-proto", "xebec-api"),
            ("xebec-failpoints", "xebec-store-core"),
            ("xebec-store-core", "xebec-failpoints"),
        ] {
            assert!(violation(package, dependency).is_some(), "{package} -> {dependency}");
        }
    }

    #[test]
    fn directions_that_are_meant_pass() {
        for (package, dependency) in [
            ("xebec-store", "tokio"),
            ("xebec-apiserver-core", "xebec-api"),
            ("xebec-node", "xebec-client"),
            ("xebec-apiserver", "xebec-proto"),
            ("xebec-cli", "xebec-store"),
        ] {
            assert_eq!(violation(package, dependency), None, "{package} -> {dependency}");
        }
    }
}
