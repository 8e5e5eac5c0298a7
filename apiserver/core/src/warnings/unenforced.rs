//! Security settings that Xebec stores but does not enforce. No write of one succeeds silently.

use serde_json::Value;
use xebec_api::field::Path;

use super::{Warnings, items};

const REJECTED: &str = "not supported by Xebec's node agent, which rejects the pod";

/// The fields that Xebec's node agent enforces on no host. Whether a host has AppArmor or SELinux only its agent knows,
/// and says in the pod's status.
pub(super) fn of_pod(template: &Value, path: &Path, warnings: &mut Warnings) {
    let (spec, path) = (&template["spec"], path.child("spec"));
    if spec["hostUsers"] == false {
        warnings.at(&path.child("hostUsers"), format_args!("user namespaces are {REJECTED}"));
    }
    if spec["securityContext"]["supplementalGroupsPolicy"] == "Strict" {
        warnings.at(&path.child("securityContext.supplementalGroupsPolicy"), format_args!("Strict is {REJECTED}"));
    }
    let containers = ["initContainers", "containers"].into_iter().flat_map(|list| items(spec, &path, list));
    let mounts = containers.flat_map(|(container, path)| items(container, &path, "volumeMounts"));
    for (_, path) in mounts.filter(|(mount, _)| mount["recursiveReadOnly"] == "Enabled") {
        warnings.at(&path.child("recursiveReadOnly"), format_args!("Enabled is {REJECTED}"));
    }
}
