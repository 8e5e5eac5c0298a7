//! Bindings, and which requests and params a policy applies to.

use serde_json::Value;
use xebec_api::selector::LabelSelector;
use xebec_api::{Status, meta};

use crate::admission::matching::{Selectors, match_rules};
use crate::admission::{Attributes, Snapshot, Target};

/// Whether no policy sees the request. Policies and bindings are exempt, so that a broken one can always be changed;
/// so are reviews, on which authentication and authorization rest.
pub fn is_exempt(attributes: &Attributes<'_>) -> bool {
    let resource = attributes.request.resource;
    match resource.group.as_str() {
        "admissionregistration.k8s.io" => resource.resource.contains("admissionpolic"),
        group => matches!(group, "authentication.k8s.io" | "authorization.k8s.io"),
    }
}

/// A policy's `matchConstraints` or a binding's `matchResources`.
#[derive(Debug)]
pub struct MatchResources {
    spec: Value,
    selectors: Result<Selectors, String>,
}

impl MatchResources {
    pub(super) fn parse(spec: &Value) -> Self {
        Self { spec: spec.clone(), selectors: Selectors::parse(spec) }
    }

    /// The version in which the request matches. Without rules, every resource does.
    ///
    /// # Errors
    /// A selector is invalid, or the request's namespace does not exist.
    pub fn matches<'t>(
        &self,
        snapshot: &dyn Snapshot,
        attributes: &Attributes<'t>,
        equivalents: &'t [Target],
        object: &Value,
    ) -> Result<Option<&'t Target>, String> {
        let rules = |key: &str| meta::list_at(&self.spec, &[key]);
        let matching =
            |key: &str| match_rules(rules(key), meta::str_at(&self.spec, &["matchPolicy"]), attributes, equivalents);
        let target =
            if rules("resourceRules").is_empty() { Some(attributes.target) } else { matching("resourceRules") };
        if target.is_none() || matching("excludeResourceRules").is_some() {
            return Ok(None);
        }

        let selectors = self.selectors.as_ref()?;
        let is_selected = selectors.matches(snapshot, attributes, object).map_err(|status: Status| status.message)?;
        Ok(if is_selected { target } else { None })
    }
}

/// A ValidatingAdmissionPolicyBinding or a MutatingAdmissionPolicyBinding.
#[derive(Debug)]
pub struct Binding {
    /// Name shown in denials and warnings.
    pub name: String,
    /// The name of its policy.
    pub policy_name: String,
    /// `validationActions`.
    pub(super) actions: Vec<String>,
    /// `matchResources`, which narrow what the policy matches.
    pub resources: MatchResources,
    param_ref: Option<Value>,
}

/// Where a binding's params are. The namespace is empty for a cluster-scoped kind.
#[derive(Debug)]
pub enum ParamQuery<'a> {
    /// A namespace and a name.
    Named(&'a str, &'a str),
    /// A namespace and a selector.
    Selected(&'a str, LabelSelector),
}

/// Why a binding yields no params. The policy's failure policy then decides.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ParamError {
    #[error("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources")]
    NamespaceMissing,
    #[error("paramRef.namespace must not be provided for a cluster-scoped `paramKind`")]
    NamespaceForbidden,
    #[error("one of name or selector must be provided")]
    NoNameOrSelector,
    #[error("paramRef.name and paramRef.selector are mutually exclusive")]
    NameAndSelector,
    #[error(transparent)]
    Selector(#[from] xebec_api::selector::Error),
    #[error("no params found for policy binding with `Deny` parameterNotFoundAction")]
    NotFound,
}

impl Binding {
    /// Reads a defaulted binding.
    pub fn parse(binding: &Value) -> Self {
        let spec = &binding["spec"];
        let actions = meta::list_at(spec, &["validationActions"]).iter().filter_map(Value::as_str);
        Self {
            name: meta::name(binding).to_owned(),
            policy_name: meta::str_at(spec, &["policyName"]).to_owned(),
            actions: actions.map(str::to_owned).collect(),
            resources: MatchResources::parse(&spec["matchResources"]),
            param_ref: spec.get("paramRef").filter(|reference| reference.is_object()).cloned(),
        }
    }

    /// Where the params are for a request in `namespace`; `None` without a `paramRef`, when `params` is null.
    ///
    /// # Errors
    /// The reference does not fit the scope of the param kind or of the request.
    pub fn locate_params<'a>(
        &'a self,
        is_namespaced: bool,
        namespace: &'a str,
    ) -> Result<Option<ParamQuery<'a>>, ParamError> {
        let Some(reference) = &self.param_ref else { return Ok(None) };
        let namespace = match (is_namespaced, meta::str_at(reference, &["namespace"])) {
            (true, "") if namespace.is_empty() => {
                return Err(ParamError::NamespaceMissing);
            }
            (true, "") => namespace,
            (true, stated) | (false, stated @ "") => stated,
            (false, _) => return Err(ParamError::NamespaceForbidden),
        };

        match (meta::str_at(reference, &["name"]), reference.get("selector").filter(|selector| !selector.is_null())) {
            ("", None) => Err(ParamError::NoNameOrSelector),
            ("", Some(selector)) => Ok(Some(ParamQuery::Selected(namespace, LabelSelector::from_object(selector)?))),
            (name, None) => Ok(Some(ParamQuery::Named(namespace, name))),
            (_, Some(_)) => Err(ParamError::NameAndSelector),
        }
    }

    /// Applies `parameterNotFoundAction` to the number of params that were found.
    ///
    /// # Errors
    /// There are none, and the action is `Deny`.
    pub fn check_param_count(&self, count: usize) -> Result<(), ParamError> {
        let denies = self.param_ref.as_ref().is_some_and(|reference| reference["parameterNotFoundAction"] == "Deny");
        if count == 0 && denies {
            return Err(ParamError::NotFound);
        }
        Ok(())
    }
}
