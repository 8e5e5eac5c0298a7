//! Mistakes that are objects: webhooks, aggregated APIs, policies, quotas and role bindings. All hosts stay healthy.

use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Context as _, Result};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use xebec_chaos_core::diagnosis::verdict::Culprit;
use xebec_pki::Authority;

use super::injection::Injection;
use crate::installed::testbed::workloads::{self, CORE, CRD_NAME, CRDS, NAMESPACE};

const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
const CONFIGURATION: &str = "image-guard";
const WEBHOOK: &str = "check.example.test";
const SERVICE: &str = "uninstalled";
/// The run's own address, on the hosts' bridge.
const BRIDGE_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);

/// A server that cannot be used.
#[derive(Clone, Copy)]
pub(super) enum Endpoint {
    ServiceWithoutPods,
    ClosedPort,
    Silent,
    Untrusted,
}

pub(super) fn culprit(names: &[&str]) -> Culprit {
    Culprit::Object(names.iter().map(|name| (*name).to_owned()).collect())
}

fn rule(operation: &str, group: &str, resource: &str) -> Value {
    json!({"operations": [operation], "apiGroups": [group], "apiVersions": ["v1"], "resources": [resource]})
}

impl Injection<'_> {
    pub fn create(&mut self, collection: &str, object: &Value) -> Result<()> {
        let api = &self.testbed.api;
        let path = format!("{collection}/{}", object["metadata"]["name"].as_str().context("an object has no name")?);
        self.on_heal(move || api.delete(&path));
        api.create(collection, object).map(drop)
    }

    /// A webhook's `clientConfig`.
    fn client_config(&mut self, endpoint: Endpoint) -> Result<Value> {
        let url = match endpoint {
            Endpoint::ServiceWithoutPods => {
                self.create(&format!("{CORE}/services"), &workloads::service(SERVICE, SERVICE, 443))?;
                return Ok(json!({"service": {"namespace": NAMESPACE, "name": SERVICE}}));
            }
            Endpoint::ClosedPort => format!("https://{BRIDGE_IP}:8443"),
            Endpoint::Silent => {
                // The kernel completes connections that are never accepted. The port closes with the fault.
                let listener = TcpListener::bind((BRIDGE_IP, 0))?;
                let url = format!("https://{}", listener.local_addr()?);
                self.on_heal(move || Ok(listener.local_addr().map(drop)?));
                url
            }
            Endpoint::Untrusted => self.testbed.api.url(),
        };
        Ok(json!({"url": url, "caBundle": STANDARD.encode(Authority::create("webhook")?.certificate_pem())}))
    }

    fn add_webhook(&mut self, kind: &str, endpoint: Endpoint, rules: &[Value]) -> Result<Culprit> {
        let webhook = json!({
            "name": WEBHOOK,
            "clientConfig": self.client_config(endpoint)?,
            "rules": rules,
            "failurePolicy": "Fail",
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        });
        let configuration = json!({"metadata": {"name": CONFIGURATION}, "webhooks": [webhook]});
        self.create(&format!("{ADMISSION}/{kind}webhookconfigurations"), &configuration)?;
        Ok(culprit(&[CONFIGURATION, WEBHOOK]))
    }

    /// `kind` is `validating` or `mutating`.
    pub fn guard_pods(&mut self, kind: &str, endpoint: Endpoint) -> Result<Culprit> {
        self.add_webhook(kind, endpoint, &[rule("CREATE", "", "pods")])
    }

    /// The nodes then look dead, and are innocent.
    pub fn guard_nodes(&mut self) -> Result<Culprit> {
        let rules = [
            rule("UPDATE", "coordination.k8s.io", "leases"),
            rule("UPDATE", "", "nodes/status"),
            rule("UPDATE", "", "pods/status"),
        ];
        self.add_webhook("validating", Endpoint::ServiceWithoutPods, &rules)
    }

    pub fn break_conversion(&mut self) -> Result<Culprit> {
        let client_config = self.client_config(Endpoint::ServiceWithoutPods)?;
        let webhook = json!({"clientConfig": client_config, "conversionReviewVersions": ["v1"]});

        let api = &self.testbed.api;
        let convert = |conversion: Value| {
            api.patch(&format!("{CRDS}/{CRD_NAME}"), &json!({"spec": {"conversion": conversion}})).map(drop)
        };
        self.on_heal(move || convert(json!({"strategy": "None", "webhook": null})));
        convert(json!({"strategy": "Webhook", "webhook": webhook}))?;
        Ok(culprit(&[CRD_NAME]))
    }

    pub fn add_aggregated_api(&mut self) -> Result<Culprit> {
        let name = "v1.usage.example.test";
        let spec = json!({
            "group": "usage.example.test",
            "version": "v1",
            "service": self.client_config(Endpoint::ServiceWithoutPods)?["service"],
            "insecureSkipTLSVerify": true,
            "groupPriorityMinimum": 100,
            "versionPriority": 100,
        });
        self.create("/apis/apiregistration.k8s.io/v1/apiservices", &json!({"metadata": {"name": name}, "spec": spec}))?;
        Ok(culprit(&[name]))
    }

    pub fn deny_pods(&mut self) -> Result<Culprit> {
        let name = "require-owner";
        let object = |spec: Value| json!({"metadata": {"name": name}, "spec": spec});
        let policy = json!({
            "matchConstraints": {"resourceRules": [rule("CREATE", "", "pods")]},
            "validations": [{"expression": "object.metadata.labels.owner != ''"}],
        });
        let binding = json!({"policyName": name, "validationActions": ["Deny"]});

        self.create(&format!("{ADMISSION}/validatingadmissionpolicies"), &object(policy))?;
        self.create(&format!("{ADMISSION}/validatingadmissionpolicybindings"), &object(binding))?;
        Ok(culprit(&[name]))
    }

    pub fn exhaust_quota(&mut self) -> Result<Culprit> {
        let name = "team-budget";
        let quota = json!({"metadata": {"name": name}, "spec": {"hard": {"pods": "1"}}});
        self.create(&format!("{CORE}/resourcequotas"), &quota)?;
        Ok(culprit(&[name]))
    }

    /// `names` are those of the component that loses its permissions.
    pub fn unbind(&mut self, binding: &str, names: &[&str]) -> Result<Culprit> {
        let api = &self.testbed.api;
        let path = format!("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/{binding}");
        let subjects = api.get(&path)?["subjects"].take();

        api.patch(&path, &json!({"subjects": null}))?;
        self.on_heal(move || api.patch(&path, &json!({"subjects": subjects})).map(drop));
        Ok(culprit(names))
    }
}
