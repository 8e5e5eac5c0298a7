//! The health of a container's devices, as its node reports it in `allocatedResourcesStatus` (KEP-4680).

use std::collections::HashSet;

use serde_json::Value;

use super::cursor::{Cursor, list, text};

checks!(resource_health);

const MESSAGE_BYTES_MAX: usize = 1024;
/// Begins the name of a resource that a ResourceClaim provides.
const CLAIM_PREFIX: &str = "claim:";

fn resource_health(pod: &Cursor<'_>) {
    for (statuses, containers) in
        [("status.containerStatuses", "spec.containers"), ("status.initContainerStatuses", "spec.initContainers")]
    {
        for status in pod.each(statuses).filter(|status| status.has("allocatedResourcesStatus")) {
            let owner = status.text("name");
            let container = pod.list(containers).iter().find(|container| container["name"] == owner);
            for resource in status.each("allocatedResourcesStatus") {
                let name = resource.at("name").or_empty();
                if let Some(container) = container {
                    resource_name(&name, container, pod);
                } else if pod.list("spec.containers").is_empty() {
                    // A partial update has no containers. The error has the update repeated with the whole pod, unless the
                    // stored status has this name for the same container.
                    name.invalid(format!("must be a resource of the container {owner}"));
                }
                devices(&resource);
            }
        }
    }

    for status in pod.each("status.ephemeralContainerStatuses") {
        if let Some(resources) = status.get("allocatedResourcesStatus") {
            resources.forbidden("must not be specified in container status");
        }
    }
}

fn resource_name(name: &Cursor<'_>, container: &Value, pod: &Cursor<'_>) {
    let Some(reference) = name.str().strip_prefix(CLAIM_PREFIX) else {
        if container["resources"]["requests"][name.str()].is_null() {
            name.invalid("must match one of the container's resource requests");
        }
        return;
    };

    let is_named = |claim: &Value| match text(claim, "request") {
        "" => reference == text(claim, "name"),
        request => reference.split_once('/') == Some((text(claim, "name"), request)),
    };
    if list(container, "resources.claims").iter().any(is_named) || is_extended_resource(reference, container, pod) {
        return;
    }

    name.invalid(if name.is_since(37) {
        "must match one of the container's resource claims as 'claim:<claimName>/<requestName>' when \
         container.resources.claims[*].request is set or 'claim:<claimName>' when it is empty"
    } else {
        "must match one of the container's resource claims in a format 'claim:<claimName>/<request>' or \
         'claim:<claimName>' if request is empty"
    });
}

/// Whether `CLAIM/REQUEST` provides one of the container's extended resources. Upstream accepts that only from 1.37,
/// but a node cannot know the release, and a rejection would freeze the whole status.
fn is_extended_resource(reference: &str, container: &Value, pod: &Cursor<'_>) -> bool {
    let claim = pod.at("status.extendedResourceClaimStatus");
    claim.list("requestMappings").iter().any(|mapping| {
        reference.split_once('/') == Some((claim.text("resourceClaimName"), text(mapping, "requestName")))
            && mapping["containerName"] == container["name"]
            && super::resources::sign(&container["resources"]["requests"][text(mapping, "resourceName")]) != 0
    })
}

fn devices(resource: &Cursor<'_>) {
    let mut seen = HashSet::new();
    for device in resource.each("resources") {
        device.at("health").one_of(&["Healthy", "Unhealthy", "Unknown"]);

        if let Some(message) = device.get("message") {
            if message.str().is_empty() {
                message.required("must be non-empty if specified");
            } else if message.str().len() > MESSAGE_BYTES_MAX {
                message.too_long(MESSAGE_BYTES_MAX);
            }
        }

        let id = device.text("resourceID");
        if !seen.insert(id) {
            device.at("resourceID").duplicate(id);
        }
    }
}
