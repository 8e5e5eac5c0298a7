//! Kubernetes' authorizer library: `authorizer.group('apps').resource('deployments').check('create').allowed()`.
//!
//! Authorization may need a webhook, and evaluation is synchronous. So `check` only looks the decision up; if there is
//! none yet, it ends the evaluation with [`Error::AuthorizationPending`], and the caller adds the decision and
//! evaluates again. The cost of a check bounds the number of rounds.

use std::collections::HashMap;
use std::rc::Rc;

use crate::budget::UNIT;
use crate::compare::length;
use crate::value::Outcome;
use crate::{Budget, Error, Value};

pub(super) const DECLARATIONS: &str = "
    serviceAccount(kubernetes.authorization.Authorizer, string, string) kubernetes.authorization.Authorizer
    path(kubernetes.authorization.Authorizer, string) kubernetes.authorization.PathCheck
    group(kubernetes.authorization.Authorizer, string) kubernetes.authorization.GroupCheck
    resource(kubernetes.authorization.GroupCheck, string) kubernetes.authorization.ResourceCheck
    subresource namespace name(kubernetes.authorization.ResourceCheck, string) kubernetes.authorization.ResourceCheck
    fieldSelector labelSelector(kubernetes.authorization.ResourceCheck, string) kubernetes.authorization.ResourceCheck
    check(kubernetes.authorization.PathCheck, string) kubernetes.authorization.Decision
    check(kubernetes.authorization.ResourceCheck, string) kubernetes.authorization.Decision
    allowed errored(kubernetes.authorization.Decision) bool
    reason error(kubernetes.authorization.Decision) string
";

const AUTHORIZER: &str = "kubernetes.authorization.Authorizer";
const PATH_CHECK: &str = "kubernetes.authorization.PathCheck";
const GROUP_CHECK: &str = "kubernetes.authorization.GroupCheck";
const RESOURCE_CHECK: &str = "kubernetes.authorization.ResourceCheck";
/// Upstream's cost of a check: an expression can afford two.
const CHECK_TICKS: usize = 350_000 * UNIT;

/// What an expression asks the authorizer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct AccessCheck {
    /// The namespace and name of the ServiceAccount that is checked; `None` for the user of the request.
    pub service_account: Option<(String, String)>,
    /// The argument of `check`: an API verb, or an HTTP method for a path.
    pub verb: String,
    /// The URL path of a non-resource check; empty for a resource check.
    pub path: String,
    /// The API group; empty for the core group.
    pub group: String,
    /// The resource's plural name.
    pub resource: String,
    /// Empty for the resource itself.
    pub subresource: String,
    /// The namespace; empty for all, or for a cluster-scoped resource.
    pub namespace: String,
    /// The name of the object.
    pub name: String,
    /// A field selector, unparsed.
    pub field_selector: String,
    /// A label selector, unparsed.
    pub label_selector: String,
}

/// The authorizer's response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct AccessDecision {
    /// Whether access is allowed.
    pub allowed: bool,
    /// The authorizer's explanation; may be empty.
    pub reason: String,
    /// Why the authorizer failed; empty if it did not.
    pub error: String,
}

/// The decisions obtained so far for one request.
pub type AccessDecisions = HashMap<AccessCheck, AccessDecision>;

/// A check that is being built.
#[derive(Debug)]
pub struct Builder<'a> {
    pub(crate) type_name: &'static str,
    check: AccessCheck,
    /// The length of all strings in `check`, or more.
    bytes: usize,
    request_resource: &'a AccessCheck,
    decisions: &'a AccessDecisions,
}

impl<'a> Value<'a> {
    /// The variable `authorizer`. `request_resource` is the check for the resource of the request, without a verb.
    pub fn authorizer(request_resource: &'a AccessCheck, decisions: &'a AccessDecisions) -> Self {
        let builder =
            Builder { type_name: AUTHORIZER, check: AccessCheck::default(), bytes: 0, request_resource, decisions };
        Self::Authorizer(Rc::new(builder))
    }
}

impl<'a> Builder<'a> {
    /// `authorizer.requestResource`.
    pub(crate) fn request_resource(&self, budget: &Budget) -> Result<Option<Value<'a>>, Error> {
        let check =
            AccessCheck { service_account: self.check.service_account.clone(), ..self.request_resource.clone() };
        let bytes = self.bytes + check.name.len();
        budget.charge(size_of::<Self>() + bytes)?;
        let builder = Builder { type_name: RESOURCE_CHECK, check, bytes, ..*self };
        Ok((self.type_name == AUTHORIZER).then(|| Value::Authorizer(Rc::new(builder))))
    }
}

pub(super) fn call<'a>(name: &str, args: &[Value<'a>], budget: &Budget) -> Outcome<'a> {
    let (builder, text, rest) = match (name, args) {
        ("allowed", [Value::Decision(decision)]) => return Ok(Value::Bool(decision.allowed)),
        ("errored", [Value::Decision(decision)]) => return Ok(Value::Bool(!decision.error.is_empty())),
        ("reason", [Value::Decision(decision)]) => return Ok(decision.reason.as_str().into()),
        ("error", [Value::Decision(decision)]) => return Ok(decision.error.as_str().into()),
        (_, [Value::Authorizer(builder), Value::String(text), rest @ ..]) => (builder, text, rest),
        _ => return Err(Error::NoSuchOverload),
    };
    if matches!(name, "path" | "resource") && text.trim().is_empty() {
        return Err(Error::new(format!("{name} must not be empty")));
    }

    let bytes = builder.bytes + args.iter().map(length).sum::<usize>();
    budget.charge(size_of::<Builder<'_>>() + bytes)?;

    let mut check = builder.check.clone();
    let text = text.to_string();
    let (field, type_name) = match (name, rest) {
        ("serviceAccount", [Value::String(account)]) => {
            (&mut check.service_account.insert((String::new(), account.to_string())).0, AUTHORIZER)
        }
        ("path", _) => (&mut check.path, PATH_CHECK),
        ("group", _) => (&mut check.group, GROUP_CHECK),
        ("resource", _) => (&mut check.resource, RESOURCE_CHECK),
        ("subresource", _) => (&mut check.subresource, RESOURCE_CHECK),
        ("namespace", _) => (&mut check.namespace, RESOURCE_CHECK),
        ("name", _) => (&mut check.name, RESOURCE_CHECK),
        ("fieldSelector", _) => (&mut check.field_selector, RESOURCE_CHECK),
        ("labelSelector", _) => (&mut check.label_selector, RESOURCE_CHECK),
        _ => {
            budget.charge(CHECK_TICKS)?;
            check.verb = text;
            let decision = builder.decisions.get(&check);
            return decision.map(Value::Decision).ok_or_else(|| Error::AuthorizationPending(Box::new(check)));
        }
    };
    *field = text;
    Ok(Value::Authorizer(Rc::new(Builder { type_name, check, bytes, ..**builder })))
}
