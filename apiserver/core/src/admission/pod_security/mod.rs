//! PodSecurity (KEP-2579): a namespace's labels say which Pod Security Standard its pods must meet, which one is
//! audited, and which one their writers are warned of.

mod checks;
mod policy;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;
use xebec_api::{GroupKind, Release, Status, meta};

use super::{Attributes, Operation, Snapshot};
use crate::config_file::ConfigError;
use crate::warnings::pod_template;
use checks::violations;
use policy::{Level, Policy, Standard};

/// Existing pods that are checked when a namespace's enforced standard changes.
const CHECKED_PODS_MAX: usize = 3000;
const WORKLOADS: [(&str, &str); 8] = [
    ("", "replicationcontrollers"),
    ("", "podtemplates"),
    ("apps", "replicasets"),
    ("apps", "deployments"),
    ("apps", "statefulsets"),
    ("apps", "daemonsets"),
    ("batch", "jobs"),
    ("batch", "cronjobs"),
];

/// The plugin with its configuration. By default every namespace is privileged and nothing is exempt.
#[derive(Clone, Debug, Default)]
pub struct PodSecurity {
    defaults: Policy,
    exemptions: Exemptions,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Exemptions {
    usernames: Vec<String>,
    namespaces: Vec<String>,
    runtime_classes: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Configuration {
    api_version: String,
    kind: String,
    defaults: Option<BTreeMap<String, String>>,
    exemptions: Option<Exemptions>,
}

fn lists(names: &[String], name: &str) -> bool {
    !name.is_empty() && names.iter().any(|listed| listed == name)
}

impl PodSecurity {
    /// Reads upstream's `PodSecurityConfiguration`.
    ///
    /// # Errors
    /// Names the field that is unknown or invalid.
    pub fn from_document(configuration: &Value) -> Result<Self, ConfigError> {
        let configuration: Configuration = xebec_yaml::decode(configuration, "")?;
        let version = configuration.api_version.strip_prefix("pod-security.admission.config.k8s.io/");
        if configuration.kind != "PodSecurityConfiguration" || !matches!(version, Some("v1" | "v1beta1" | "v1alpha1")) {
            return Err(ConfigError::new(
                "expected a PodSecurityConfiguration of pod-security.admission.config.k8s.io/v1",
            ));
        }

        let settings = configuration.defaults.unwrap_or_default();
        let is_known = |key: &str| matches!(key.strip_suffix("-version").unwrap_or(key), "enforce" | "audit" | "warn");
        if let Some(unknown) = settings.keys().find(|key| !is_known(key)) {
            return Err(ConfigError::at(format!("defaults.{unknown}"), "unknown field"));
        }

        let setting = |name: &str| settings.get(name).map(String::as_str).filter(|text| !text.is_empty());
        let (defaults, errors) = Policy::default().overridden(setting);
        match errors.first() {
            Some((name, why)) => Err(ConfigError::at(format!("defaults.{name}"), why)),
            None => Ok(Self { defaults, exemptions: configuration.exemptions.unwrap_or_default() }),
        }
    }

    /// The validating phase.
    ///
    /// # Errors
    /// 403 for a pod that violates the enforced standard, 422 for a namespace with an invalid label.
    pub fn validate(&self, snapshot: &dyn Snapshot, attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
        let request = &attributes.request;
        let is_workload = WORKLOADS.iter().any(|(group, resource)| request.is(group, resource));
        match (request.operation, request.subresource) {
            (Operation::Delete | Operation::Connect, _) => Ok(()),
            (_, "") if request.is("", "namespaces") => self.namespace(snapshot, attributes, object),
            (_, "" | "ephemeralcontainers") if request.is("", "pods") => self.pod(snapshot, attributes, object, true),
            (_, "") if is_workload => self.pod(snapshot, attributes, object, false),
            _ => Ok(()),
        }
    }

    fn pod(
        &self,
        snapshot: &dyn Snapshot,
        attributes: &Attributes<'_>,
        object: &Value,
        enforces: bool,
    ) -> Result<(), Status> {
        let request = &attributes.request;
        let exemptions = &self.exemptions;
        let annotate =
            |key: &str, value: &str| attributes.recorder.annotate(format!("pod-security.kubernetes.io/{key}"), value);
        let Some(template) = (if enforces { Some(object) } else { pod_template(object).map(|(template, _)| template) })
        else {
            return Ok(());
        };

        let exempt = [
            ("namespace", lists(&exemptions.namespaces, request.namespace)),
            ("user", lists(&exemptions.usernames, &request.ctx.user.name)),
            ("runtimeClass", self.has_exempt_runtime(template)),
        ];
        if let Some((reason, _)) = exempt.into_iter().find(|(_, is_exempt)| *is_exempt) {
            annotate("exempt", reason);
            return Ok(());
        }

        // A pod that was admitted is checked again only if its images change.
        if enforces && request.old.is_some_and(|old| images(old) == images(object)) {
            return Ok(());
        }

        let Some(namespace) = snapshot.get("", "namespaces", "", request.namespace) else {
            let why = format!("failed to lookup namespace {:?}", request.namespace);
            return if enforces { Err(Status::internal_error(&why)) } else { Ok(()) };
        };
        let (policy, errors) = self.defaults.of_namespace(&namespace);
        if !errors.is_empty() {
            annotate("error", &format!("Failed to parse policy: {}", xebec_api::field::aggregate(&errors)));
        }

        let release = attributes.features.release;
        if let Some(violated) = violated(template, policy.audit, release) {
            annotate("audit-violations", &format!("would violate {violated}"));
        }
        if enforces {
            annotate("enforce-policy", &policy.enforce.to_string());
            if let Some(violated) = violated(template, policy.enforce, release) {
                return Err(request.forbidden(format!("violates {violated}")));
            }
        }
        attributes
            .recorder
            .warn_all(violated(template, policy.warn, release).map(|violated| format!("would violate {violated}")));
        Ok(())
    }

    fn has_exempt_runtime(&self, template: &Value) -> bool {
        lists(&self.exemptions.runtime_classes, meta::str_at(template, &["spec", "runtimeClassName"]))
    }

    fn namespace(&self, snapshot: &dyn Snapshot, attributes: &Attributes<'_>, namespace: &Value) -> Result<(), Status> {
        let name = meta::name(namespace);
        let (policy, errors) = self.defaults.of_namespace(namespace);
        let before = attributes.request.old.map(|old| self.defaults.of_namespace(old));
        // Labels that were invalid before may stay as they are.
        if !errors.is_empty() && before.as_ref().is_none_or(|(_, old_errors)| *old_errors != errors) {
            return Err(Status::invalid(&GroupKind::new("", "Namespace"), name, &errors));
        }

        let tightens = before.as_ref().map(|(old, _)| {
            let new = policy.enforce;
            let old = old.enforce;
            !new.is_privileged() && (new.minor != old.minor || new.level > old.level)
        });
        if tightens != Some(false) && lists(&self.exemptions.namespaces, name) {
            attributes.recorder.warn_all(self.ignored_policy(namespace, policy));
        } else if tightens == Some(true) {
            let release = attributes.features.release;
            attributes.recorder.warn_all(self.existing_violations(snapshot, name, policy.enforce, release));
        }
        Ok(())
    }

    fn ignored_policy(&self, namespace: &Value, policy: Policy) -> Option<String> {
        let is_labelled =
            |mode: &str| [mode, &format!("{mode}-version")].iter().any(|key| policy::label(namespace, key).is_some());
        let modes =
            policy.modes().into_iter().filter(|(mode, standard)| !standard.is_privileged() && is_labelled(mode));
        let modes = modes.map(|(mode, standard)| format!("{mode}={standard}")).reduce(|a, b| format!("{a}, {b}"))?;
        let name = meta::name(namespace);
        (policy != self.defaults).then(|| {
            format!("namespace {name:?} is exempt from Pod Security, and the policy ({modes}) will be ignored")
        })
    }

    fn existing_violations(
        &self,
        snapshot: &dyn Snapshot,
        namespace: &str,
        standard: Standard,
        release: Release,
    ) -> Vec<String> {
        let mut pods = snapshot.list("", "pods", namespace);
        pods.retain(|pod| !self.has_exempt_runtime(pod));

        // Replicas are alike, so the first pod of each controller is checked before all others.
        let mut controllers = std::collections::HashSet::new();
        let (mut pods, replicas): (Vec<&Arc<Value>>, Vec<&Arc<Value>>) = pods
            .iter()
            .partition(|pod| meta::controller_of(pod).is_none_or(|owner| controllers.insert(owner.uid.to_owned())));
        pods.extend(replicas);

        let mut by_reasons: HashMap<String, Vec<&str>> = HashMap::new();
        for pod in pods.iter().take(CHECKED_PODS_MAX) {
            let reasons = violations(pod, standard.in_release(release)).into_iter().map(|violation| violation.reason);
            if let Some(reasons) = reasons.reduce(|first, second| format!("{first}, {second}")) {
                by_reasons.entry(reasons).or_default().push(meta::name(pod));
            }
        }

        let describe =
            |(reasons, names): (String, Vec<&str>)| match (names.iter().min().unwrap_or(&""), names.len() - 1) {
                (first, 0) => format!("{first}: {reasons}"),
                (first, 1) => format!("{first} (and 1 other pod): {reasons}"),
                (first, others) => format!("{first} (and {others} other pods): {reasons}"),
            };
        let mut warnings: Vec<String> = by_reasons.into_iter().map(describe).collect();
        warnings.sort_unstable();

        let heading = (!warnings.is_empty()).then(|| {
            format!("existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{standard}\"")
        });
        let partial = (pods.len() > CHECKED_PODS_MAX).then(|| {
            format!(
                "new PodSecurity enforce level only checked against the first {CHECKED_PODS_MAX} of {} existing pods",
                pods.len()
            )
        });
        partial.into_iter().chain(heading).chain(warnings).collect()
    }
}

/// Of what an update can change in a pod, only a new container or image runs new code.
fn images(pod: &Value) -> Vec<[&Value; 2]> {
    let lists = ["initContainers", "containers", "ephemeralContainers"];
    let containers = lists.into_iter().flat_map(|list| meta::list_at(pod, &["spec", list]));
    containers.map(|container| [&container["name"], &container["image"]]).collect()
}

/// What `baseline:latest` rejects in a template after a change of the release, if it accepts it before.
pub(crate) fn newly_violated(template: &Value, from: Release, to: Release) -> Option<String> {
    let baseline = Standard { level: Level::Baseline, minor: None };
    violated(template, baseline, to).filter(|_| violated(template, baseline, from).is_none())
}

/// The standard and its failed controls, as the end of a sentence.
fn violated(template: &Value, standard: Standard, release: Release) -> Option<String> {
    let failed = violations(template, standard.in_release(release))
        .into_iter()
        .map(|one| format!("{} ({})", one.reason, one.detail));
    Some(format!("PodSecurity \"{standard}\": {}", failed.reduce(|first, second| format!("{first}, {second}"))?))
}
