//! What `xebec status` says of webhooks and aggregated APIs. Their servers are pods, so they fail while all masters are healthy.

use serde_json::Value;

/// The Service of an admission webhook.
#[derive(Debug, PartialEq, Eq)]
pub struct Webhook {
    /// `KIND/NAME` of its configuration, as kubectl takes it.
    pub configuration: String,
    pub name: String,
    pub namespace: String,
    pub service: String,
    pub fails_open: bool,
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list["items"].as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Those of a list of configurations of this `kind` that run in the cluster.
pub fn webhooks(kind: &str, configurations: &Value) -> Vec<Webhook> {
    let mut found = Vec::new();
    for configuration in items(configurations) {
        for webhook in configuration["webhooks"].as_array().into_iter().flatten() {
            let service = &webhook["clientConfig"]["service"];
            if service.is_object() {
                found.push(Webhook {
                    configuration: format!("{kind}/{}", text(&configuration["metadata"]["name"])),
                    name: text(&webhook["name"]),
                    namespace: text(&service["namespace"]),
                    service: text(&service["name"]),
                    fails_open: webhook["failurePolicy"] == "Ignore",
                });
            }
        }
    }
    found
}

/// `services` and `slices` are lists with only that Service, and only its EndpointSlices.
pub fn has_backend(services: &Value, slices: &Value) -> bool {
    let Some(service) = items(services).next() else { return false };
    let mut endpoints = items(slices).flat_map(|slice| slice["endpoints"].as_array().into_iter().flatten());
    service["spec"]["type"] == "ExternalName" || endpoints.any(|endpoint| endpoint["conditions"]["ready"] != false)
}

/// One warning for the webhooks that share a Service without a backend. There is at least one.
pub fn of_webhooks_without_backend(webhooks: &[&Webhook]) -> String {
    let Webhook { configuration, name, namespace, service, fails_open } =
        webhooks.iter().find(|webhook| !webhook.fails_open).unwrap_or(&webhooks[0]);

    let effect = if *fails_open { "lets its requests pass unchecked" } else { "rejects its requests" };
    format!(
        "The webhook {name} {effect}, since the Service {namespace}/{service} has no ready endpoint: repair its pods, or if it was \
         uninstalled, run `kubectl delete {configuration}`."
    )
}

pub fn of_api_services(list: &Value) -> Vec<String> {
    let warning = |api: &Value| {
        let mut conditions = api["status"]["conditions"].as_array()?.iter();
        let failed = conditions.find(|condition| condition["type"] == "Available" && condition["status"] == "False")?;
        let name = text(&api["metadata"]["name"]);
        Some(format!(
            "The aggregated API {name} is unavailable since {} ({}), which holds up the deletion of namespaces: repair its pods, \
             or if it was uninstalled, run `kubectl delete apiservice {name}`.",
            text(&failed["lastTransitionTime"]),
            text(&failed["reason"]).escape_debug(),
        ))
    };
    items(list).filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn list(items: Value) -> Value {
        json!({"items": items})
    }

    #[test]
    fn a_service_without_a_backend_is_named_with_the_webhook_that_blocks() {
        let hook = |name: &str, policy: &str| json!({"name": name, "failurePolicy": policy, "clientConfig": {"service": {"namespace": "n", "name": "s"}}});
        let outside = json!({"name": "outside", "clientConfig": {"url": "https://example.com"}});
        let configuration =
            json!({"metadata": {"name": "c"}, "webhooks": [hook("open", "Ignore"), hook("closed", "Fail"), outside]});

        let [open, closed] = &webhooks("kind", &list(json!([configuration])))[..] else { panic!("expected two") };

        let both = of_webhooks_without_backend(&[open, closed]);
        assert!(both.starts_with("The webhook closed rejects its requests, since the Service n/s"), "{both}");
        assert!(both.ends_with("`kubectl delete kind/c`."), "{both}");
        assert!(of_webhooks_without_backend(&[open]).contains("pass unchecked"));
    }

    #[test]
    fn a_backend_is_a_ready_endpoint_or_an_external_name() {
        let service = |kind: &str| list(json!([{"spec": {"type": kind}}]));
        let slice = |is_ready: bool| list(json!([{"endpoints": [{"conditions": {"ready": is_ready}}]}]));

        assert!(has_backend(&service("ClusterIP"), &slice(true)));
        assert!(has_backend(&service("ExternalName"), &list(json!([]))));

        assert!(!has_backend(&service("ClusterIP"), &slice(false)));
        assert!(!has_backend(&list(json!([])), &slice(true)));
    }

    #[test]
    fn only_an_unavailable_api_is_named() {
        let api = |name: &str, status: &str| {
            let condition = json!({"type": "Available", "status": status, "reason": "MissingEndpoints"});
            json!({"metadata": {"name": name}, "status": {"conditions": [condition]}})
        };

        let [warning] = &of_api_services(&list(json!([api("v1.a", "True"), api("v1.b", "False")])))[..] else {
            panic!("expected one")
        };
        assert!(warning.contains("(MissingEndpoints)") && warning.ends_with("apiservice v1.b`."), "{warning}");
    }
}
