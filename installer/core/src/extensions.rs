//! What `xebec status` says of webhooks and aggregated APIs. Their servers are pods, so they fail while all masters are healthy.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{
    health::{
        Check, Finding,
        finding::{bounded, printable},
        servers::Servers,
    },
    names::listed,
};

/// An admission webhook.
#[derive(Debug, PartialEq, Eq)]
pub struct Webhook {
    /// `KIND/NAME` of its configuration, as kubectl takes it.
    configuration: String,
    resource_version: String,
    pub name: String,
    /// `None` if it is called by a URL.
    pub service: Option<ServiceName>,
    fails_open: bool,
    intercepts_leases: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceName {
    pub namespace: String,
    pub name: String,
}

/// What stands behind a Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backend {
    pub is_ready: bool,
    /// Those of its endpoints, ready or not.
    pub nodes: Vec<String>,
}

pub type Backends = BTreeMap<ServiceName, Backend>;

pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    elements(&list["items"])
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn service_name(reference: &Value) -> Option<ServiceName> {
    reference
        .is_object()
        .then(|| ServiceName { namespace: text(&reference["namespace"]), name: text(&reference["name"]) })
}

/// Those of a list of configurations of this `kind`.
pub fn webhooks(kind: &str, configurations: &Value) -> Vec<Webhook> {
    let covers_leases = |rule: &Value| {
        let has =
            |field: &str, names: &[&str]| elements(&rule[field]).any(|value| names.iter().any(|name| value == name));
        has("apiGroups", &["*", "coordination.k8s.io"])
            && has("resources", &["*", "*/*", "leases"])
            && has("operations", &["*", "UPDATE"])
    };

    let mut found = Vec::new();
    for configuration in items(configurations) {
        let metadata = &configuration["metadata"];
        found.extend(elements(&configuration["webhooks"]).map(|webhook| Webhook {
            configuration: format!("{kind}/{}", text(&metadata["name"])),
            resource_version: text(&metadata["resourceVersion"]),
            name: text(&webhook["name"]),
            service: service_name(&webhook["clientConfig"]["service"]),
            fails_open: webhook["failurePolicy"] == "Ignore",
            intercepts_leases: elements(&webhook["rules"]).any(covers_leases),
        }));
    }
    found
}

/// `services` and `slices` are lists with only that Service, and only its EndpointSlices.
pub fn backend(services: &Value, slices: &Value) -> Backend {
    let Some(service) = items(services).next() else { return Backend::default() };
    let endpoints = || items(slices).flat_map(|slice| elements(&slice["endpoints"]));

    Backend {
        is_ready: service["spec"]["type"] == "ExternalName"
            || endpoints().any(|one| one["conditions"]["ready"] != false),
        nodes: endpoints().filter_map(|endpoint| endpoint["nodeName"].as_str()).map(str::to_owned).collect(),
    }
}

/// One finding for the webhooks that share a Service without a backend, and one for each other webhook whose calls fail.
pub fn of_webhooks(webhooks: &[Webhook], backends: &Backends, servers: &Servers) -> Vec<Finding> {
    let mut without_backend = BTreeMap::<&ServiceName, Vec<&Webhook>>::new();
    let mut findings = Vec::new();
    for webhook in webhooks {
        match &webhook.service {
            Some(service) if backends.get(service).is_some_and(|backend| !backend.is_ready) => {
                without_backend.entry(service).or_default().push(webhook);
            }
            _ => findings.extend(webhook.of_failed_calls(backends, servers)),
        }
    }

    for (ServiceName { namespace, name }, users) in without_backend {
        let worst = users.iter().min_by_key(|webhook| (webhook.fails_open, !webhook.intercepts_leases));
        let cause = format!("the Service {namespace}/{name} has no ready endpoint: repair its pods");
        findings.extend(worst.map(|webhook| webhook.finding(&cause, backends)));
    }
    bounded(findings, |rest| format!("{rest} more webhooks fail: run `xebec status -o json` for their names."))
}

impl Webhook {
    fn of_failed_calls(&self, backends: &Backends, servers: &Servers) -> Option<Finding> {
        let mut failures = BTreeMap::new();
        for (master, server) in servers {
            let mut failing = server.self_check.failing_webhooks.iter();
            let own = failing.find(|one| one.name == self.name && one.resource_version == self.resource_version);
            failures.extend(own.map(|own| (master, &own.failures)));
        }

        let first = failures.values().min_by_key(|failures| failures.since)?;
        let masters = listed(failures.keys().copied());
        let cause = format!("its calls from {masters} fail ({}): repair it", printable(&first.error));
        Some(self.finding(&cause, backends).since(Some(first.since)))
    }

    fn finding(&self, cause: &str, backends: &Backends) -> Finding {
        let Self { configuration, name, fails_open, .. } = self;
        let effect = if *fails_open { "lets its requests pass unchecked" } else { "rejects its requests" };
        let message = format!(
            "The webhook {name} {effect}, since {cause}, or if it was uninstalled, run `kubectl delete {configuration}`."
        );

        Finding {
            needs: hosts(self.service.as_ref(), backends),
            blocks_leases: self.intercepts_leases && !fails_open,
            ..Finding::warning(Check::Webhooks, message).of(name)
        }
    }
}

fn hosts(service: Option<&ServiceName>, backends: &Backends) -> Vec<String> {
    service.and_then(|service| backends.get(service)).map(|backend| backend.nodes.clone()).unwrap_or_default()
}

/// Each of a list of APIServices that is not available, with the condition that says so.
fn unavailable(list: &Value) -> impl Iterator<Item = (&Value, &Value)> {
    let is_failed = |condition: &&Value| condition["type"] == "Available" && condition["status"] == "False";
    items(list).filter_map(move |api| Some((api, elements(&api["status"]["conditions"]).find(is_failed)?)))
}

/// The Services of the unavailable ones.
pub fn services_of_failed_apis(list: &Value) -> Vec<ServiceName> {
    unavailable(list).filter_map(|(api, _)| service_name(&api["spec"]["service"])).collect()
}

pub fn of_api_services(list: &Value, backends: &Backends) -> Vec<Finding> {
    let finding = |(api, failed): (&Value, &Value)| {
        let name = text(&api["metadata"]["name"]);
        let since = text(&failed["lastTransitionTime"]);
        let message = format!(
            "The aggregated API {name} is unavailable since {since} ({}), which holds up the deletion of namespaces: repair its pods, \
             or if it was uninstalled, run `kubectl delete apiservice {name}`.",
            printable(&text(&failed["reason"])),
        );

        let hosts = hosts(service_name(&api["spec"]["service"]).as_ref(), backends);
        Finding { needs: hosts, ..Finding::warning(Check::AggregatedApis, message).of(name).since(since.parse().ok()) }
    };
    bounded(unavailable(list).map(finding).collect(), |rest| {
        format!("{rest} more aggregated APIs are unavailable: run `kubectl get apiservices`.")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::health::servers::Server;

    fn list(items: Value) -> Value {
        json!({"items": items})
    }

    fn configured(hooks: Value) -> Vec<Webhook> {
        webhooks("kind", &list(json!([{"metadata": {"name": "c", "resourceVersion": "7"}, "webhooks": hooks}])))
    }

    #[test]
    fn a_service_without_a_backend_is_named_with_the_webhook_that_blocks() {
        let hook = |name: &str, policy: &str| {
            let rules = json!([{"apiGroups": ["*"], "resources": ["*"], "operations": ["*"]}]);
            json!({"name": name, "failurePolicy": policy, "rules": rules, "clientConfig": {"service": {"namespace": "n", "name": "s"}}})
        };
        let service = ServiceName { namespace: "n".into(), name: "s".into() };
        let backends = [(service, Backend { is_ready: false, nodes: vec!["n1".into()] })].into();
        let found = |hooks| of_webhooks(&configured(hooks), &backends, &Servers::new());

        let [both] = &found(json!([hook("open", "Ignore"), hook("closed", "Fail")]))[..] else {
            panic!("expected one")
        };
        assert!(both.message.starts_with("The webhook closed rejects its requests, since the Service n/s"), "{both}");
        assert!(both.message.ends_with("`kubectl delete kind/c`."), "{both}");
        assert!(both.blocks_leases && both.needs == ["n1"]);

        let [open] = &found(json!([hook("open", "Ignore")]))[..] else { panic!("expected one") };
        assert!(open.message.contains("pass unchecked") && !open.blocks_leases);
    }

    #[test]
    fn failed_calls_count_only_for_the_configuration_that_they_were_made_with() {
        let outside = configured(json!([{"name": "w", "clientConfig": {"url": "https://example.com"}}]));
        let found = |version: &str| {
            let failures = json!({"since": "1970-01-01T00:00:00Z", "error": "unknown CA"});
            let response =
                json!({"failingWebhooks": [{"name": "w", "resourceVersion": version, "failures": failures}]});
            let server = Server { self_check: serde_json::from_value(response).unwrap(), ..Server::default() };
            of_webhooks(&outside, &Backends::new(), &[("m2".into(), server)].into())
        };

        assert!(
            found("7")[0]
                .message
                .starts_with("The webhook w rejects its requests, since its calls from m2 fail (unknown CA)")
        );
        assert_eq!(found("6"), []);
    }

    #[test]
    fn a_backend_is_a_ready_endpoint_or_an_external_name() {
        let service = |kind: &str| list(json!([{"spec": {"type": kind}}]));
        let slice = |is_ready: bool| list(json!([{"endpoints": [{"conditions": {"ready": is_ready}}]}]));
        let has_backend = |services: &Value, slices: &Value| backend(services, slices).is_ready;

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

        let apis = list(json!([api("v1.a", "True"), api("v1.b", "False")]));
        let [Finding { message: warning, .. }] = &of_api_services(&apis, &Backends::new())[..] else {
            panic!("expected one")
        };
        assert!(warning.contains("(MissingEndpoints)") && warning.ends_with("apiservice v1.b`."), "{warning}");
    }
}
