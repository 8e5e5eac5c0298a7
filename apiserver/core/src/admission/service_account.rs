//! ServiceAccount: every pod runs as one, and gets its token.

use std::sync::Arc;

use serde_json::{Value, json};
use xebec_api::{Status, meta};

use super::{Operation, Request, Snapshot};

/// Where the credentials are mounted.
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// One hour and seven seconds: the odd number marks tokens made by this plugin (KEP-1205).
const TOKEN_SECONDS: i64 = 3607;

pub(super) fn admit(snapshot: &dyn Snapshot, request: &Request<'_>, pod: &mut Value) -> Result<(), Status> {
    if !request.creates("", "pods") || meta::annotation(pod, "kubernetes.io/config.mirror").is_some() {
        return Ok(());
    }

    if meta::str_at(pod, &["spec", "serviceAccountName"]).is_empty() {
        meta::set(pod, &["spec", "serviceAccountName"], "default".into());
    }
    let name = meta::str_at(pod, &["spec", "serviceAccountName"]).to_owned();
    meta::set(pod, &["spec", "serviceAccount"], name.as_str().into());

    let account = account(snapshot, request, &name)?;
    let own = meta::get(pod, &["spec", "automountServiceAccountToken"]).and_then(Value::as_bool);
    let of_account = account.get("automountServiceAccountToken").and_then(Value::as_bool);
    if own.or(of_account).unwrap_or(true) {
        mount_token(request, pod);
    }

    if meta::list_at(pod, &["spec", "imagePullSecrets"]).is_empty() {
        let secrets = meta::list_at(&account, &["imagePullSecrets"]);
        if !secrets.is_empty() {
            meta::set(pod, &["spec", "imagePullSecrets"], secrets.to_vec().into());
        }
    }
    Ok(())
}

fn account(snapshot: &dyn Snapshot, request: &Request<'_>, name: &str) -> Result<Arc<Value>, Status> {
    let namespace = request.namespace;
    snapshot.get("", "serviceaccounts", namespace, name).ok_or_else(|| {
        request.forbidden(format!(
            "error looking up service account {namespace}/{name}: serviceaccount {name:?} not found"
        ))
    })
}

/// The validating phase: a webhook may have changed the account, or added a Secret that the account may not mount.
pub(super) fn validate(snapshot: &dyn Snapshot, request: &Request<'_>, pod: &Value) -> Result<(), Status> {
    let adds_container = request.operation == Operation::Update && request.subresource == "ephemeralcontainers";
    if !(request.creates("", "pods") || (adds_container && request.is("", "pods"))) {
        return Ok(());
    }

    let spec = &pod["spec"];
    let name = meta::str_at(pod, &["spec", "serviceAccountName"]);
    let pull_secrets =
        || meta::list_at(spec, &["imagePullSecrets"]).iter().map(|secret| meta::str_at(secret, &["name"]));

    if meta::annotation(pod, "kubernetes.io/config.mirror").is_some() {
        let projections =
            meta::list_at(spec, &["volumes"]).iter().flat_map(|one| meta::list_at(one, &["projected", "sources"]));
        let projects = |kind: &str| projections.clone().any(|source| !source[kind].is_null());
        let why = match name {
            "" if !secret_references(spec).is_empty() || pull_secrets().next().is_some() => "reference secrets",
            "" if projects("serviceAccountToken") => "use ServiceAccountToken volume projections",
            "" => return Ok(()),
            _ => "reference service accounts",
        };
        return Err(request.forbidden(format!("a mirror pod may not {why}")));
    }

    if name.is_empty() {
        return Err(
            request.forbidden(format!("no service account specified for pod {}/{}", request.namespace, request.name))
        );
    }

    let account = account(snapshot, request, name)?;
    let enforces = meta::annotation(&account, "kubernetes.io/enforce-mountable-secrets");
    if !matches!(enforces, Some("1" | "t" | "T" | "true" | "TRUE" | "True")) {
        return Ok(());
    }

    let mounted = secret_references(spec).into_iter().map(|(place, secret)| (place, secret, "secrets", "secret"));
    let pulled = pull_secrets().enumerate();
    let pulled = pulled.map(|(index, secret)| {
        (format!("imagePullSecrets[{index}].name"), secret, "imagePullSecrets", "imagePullSecret")
    });
    for (place, secret, list, noun) in mounted.chain(pulled) {
        if !meta::list_at(&account, &[list]).iter().any(|allowed| allowed["name"] == secret) {
            return Err(request.forbidden(format!(
                "{place}={secret:?} is not allowed because service account {name} does not reference that {noun}"
            )));
        }
    }
    Ok(())
}

/// The Secrets that a pod mounts or reads variables from, each with the words for its place.
fn secret_references(spec: &Value) -> Vec<(String, &str)> {
    let mut found = Vec::new();
    for volume in meta::list_at(spec, &["volumes"]) {
        found.push(("volume with secret.secretName".to_owned(), &volume["secret"]["secretName"]));
        let sources = meta::list_at(volume, &["projected", "sources"]).iter();
        found.extend(sources.map(|source| ("volume with projected secret.name".to_owned(), &source["secret"]["name"])));
    }

    for (list, noun) in [
        ("initContainers", "init container"),
        ("containers", "container"),
        ("ephemeralContainers", "ephemeral container"),
    ] {
        for container in meta::list_at(spec, &[list]) {
            let who = format!("{noun} {}", meta::str_at(container, &["name"]));
            for variable in meta::list_at(container, &["env"]) {
                let place =
                    format!("{who} with envVar {} referencing secret.secretName", meta::str_at(variable, &["name"]));
                found.push((place, &variable["valueFrom"]["secretKeyRef"]["name"]));
            }
            for source in meta::list_at(container, &["envFrom"]) {
                found.push((format!("{who} with envFrom referencing secret.secretName"), &source["secretRef"]["name"]));
            }
        }
    }

    found.into_iter().filter_map(|(place, name)| Some((place, name.as_str()?))).collect()
}

fn mount_token(request: &Request<'_>, pod: &mut Value) {
    let existing = meta::list_at(pod, &["spec", "volumes"])
        .iter()
        .map(|volume| meta::str_at(volume, &["name"]))
        .find(|name| name.starts_with("kube-api-access-"))
        .map(str::to_owned);
    // Distinct from the suffix of a generated pod name.
    let volume = existing.clone().unwrap_or_else(|| format!("kube-api-access-{}", request.ctx.suffix(1 << 32)));

    let mut mounted = false;
    for list in ["initContainers", "containers"] {
        let containers = meta::get_mut(pod, &["spec", list]).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            let mounts = meta::list_at(container, &["volumeMounts"]);
            if mounts.iter().any(|mount| meta::str_at(mount, &["mountPath"]) == MOUNT_PATH) {
                continue;
            }
            meta::push(
                container,
                &["volumeMounts"],
                json!({"name": volume, "readOnly": true, "mountPath": MOUNT_PATH}),
            );
            mounted = true;
        }
    }
    if !mounted || existing.is_some() {
        return;
    }

    let volume = json!({"name": volume, "projected": {"defaultMode": 0o644, "sources": [
        {"serviceAccountToken": {"expirationSeconds": TOKEN_SECONDS, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}]}},
    ]}});
    meta::push(pod, &["spec", "volumes"], volume);
}

#[cfg(test)]
mod tests {
    use super::super::test_world::World;
    use super::super::{Operation, Request};
    use super::*;
    use crate::context::{User, test_context};
    use xebec_api::GroupResource;

    fn run(world: &World, mut pod: Value) -> Result<Value, String> {
        let (ctx, resource) = (test_context(User::default()), GroupResource::new("", "pods"));
        let request = Request {
            operation: Operation::Create,
            resource: &resource,
            subresource: "",
            namespace: "ns",
            name: "p",
            old: None,
            ctx: &ctx,
        };
        admit(world, &request, &mut pod).map(|()| pod).map_err(|status| status.message)
    }

    #[test]
    fn pods_get_their_account_and_token() {
        let world = World::default().with("/serviceaccounts/ns/default", json!({"imagePullSecrets": [{"name": "s"}]}));
        let pod = run(&world, json!({"spec": {"containers": [{"name": "c"}]}})).expect("admitted");
        assert_eq!(pod["spec"]["serviceAccountName"], json!("default"));
        let volume = &pod["spec"]["volumes"][0];
        assert_eq!(volume["name"], pod["spec"]["containers"][0]["volumeMounts"][0]["name"]);
        assert_eq!(volume["projected"]["sources"][0]["serviceAccountToken"]["expirationSeconds"], json!(3607));
        assert_eq!(pod["spec"]["imagePullSecrets"], json!([{"name": "s"}]));
        let bare = run(&world, json!({"spec": {"automountServiceAccountToken": false, "containers": [{"name": "c"}]}}))
            .expect("admitted");
        assert!(bare["spec"].get("volumes").is_none());
        assert_eq!(
            run(&World::default(), json!({"spec": {}})),
            Err("pods \"p\" is forbidden: error looking up service account ns/default: serviceaccount \"default\" not found".into())
        );
    }
}
