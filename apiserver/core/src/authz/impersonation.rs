//! The permissions that impersonation needs (KEP-5284; apiserver `pkg/endpoints/filters/impersonation`).
//!
//! A request may act as another user if one mode allows it. The legacy mode needs the verb `impersonate` on each part of the
//! identity, and then allows any request. A constrained mode needs `impersonate:MODE` on each part, and also
//! `impersonate-on:MODE:VERB` on the request itself. The identity decides which constrained modes apply, and the permissions of
//! two modes never add up. No constrained mode yields `system:masters`, or lets the client choose a node's or a
//! ServiceAccount's groups.

use std::borrow::Cow;

use xebec_api::{Status, field, name_rules};

use super::access::{AccessRequest, forbidden};
use crate::rbac::Attributes;
use crate::{SYSTEM_MASTERS, User};

const AUTHENTICATION: &str = "authentication.k8s.io";
const AUTHENTICATED: &str = "system:authenticated";
const UNAUTHENTICATED: &str = "system:unauthenticated";
/// The extra in which a ServiceAccount's token names the node of its pod.
const NODE_NAME_KEY: &str = "authentication.kubernetes.io/node-name";
/// The only extra that authorizers see in the mode `associated-node`: the keys of the requester's own.
const ASSOCIATED_KEYS_KEY: &str = "authentication.kubernetes.io/associated-node-keys";
/// From this many groups or extra values on, a constrained mode first asks for all of them at once.
const WILDCARD_FROM: usize = 4;

/// One way in which impersonation can be allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A ServiceAccount acts as the node that its token is bound to.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    /// Any user but a node or a ServiceAccount, with a UID, groups and extras.
    UserInfo,
    Legacy,
}

impl Mode {
    /// In the order in which they are tried.
    pub const ALL: [Self; 5] =
        [Self::AssociatedNode, Self::ArbitraryNode, Self::ServiceAccount, Self::UserInfo, Self::Legacy];

    /// Its name in verbs and metrics.
    pub fn name(self) -> &'static str {
        self.identity_verb().strip_prefix("impersonate:").unwrap_or("legacy")
    }

    /// What an audit event records as `impersonationConstraint`.
    pub fn constraint(self) -> Option<&'static str> {
        (self != Self::Legacy).then(|| self.identity_verb())
    }

    fn identity_verb(self) -> &'static str {
        match self {
            Self::AssociatedNode => "impersonate:associated-node",
            Self::ArbitraryNode => "impersonate:arbitrary-node",
            Self::ServiceAccount => "impersonate:serviceaccount",
            Self::UserInfo => "impersonate:user-info",
            Self::Legacy => "impersonate",
        }
    }

    fn applies(self, requester: &User, wanted: &User) -> bool {
        let has_only_name = wanted.uid.is_empty() && wanted.groups.is_empty() && wanted.extra.is_empty();
        match self {
            Self::AssociatedNode => has_only_name && node_of(wanted).is_some_and(|node| runs_on(requester, node)),
            Self::ArbitraryNode => has_only_name && node_of(wanted).is_some(),
            Self::ServiceAccount => has_only_name && account_of(wanted).is_some(),
            Self::UserInfo => node_of(wanted).is_none() && account_of(wanted).is_none(),
            Self::Legacy => true,
        }
    }
}

/// What one part of an identity needs.
#[derive(Debug)]
pub enum Requirement<'a> {
    /// The permission `wildcard`, or else every one of `each`.
    Permissions { wildcard: Option<Attributes<'a>>, each: Vec<Attributes<'a>> },
    /// No permission allows it in this mode.
    Refused(Status),
}

/// One request's impersonation in one mode.
pub struct Attempt<'a> {
    mode: Mode,
    /// As authorizers see it.
    requester: Cow<'a, User>,
    wanted: &'a User,
    request: &'a AccessRequest<'a>,
    action_verb: String,
}

impl<'a> Attempt<'a> {
    /// `request` is the requester's own. `None` if the mode cannot yield the `wanted` user.
    pub fn new(mode: Mode, request: &'a AccessRequest<'a>, wanted: &'a User) -> Option<Self> {
        let user = request.attributes.user;
        if !mode.applies(user, wanted) {
            return None;
        }

        let mut requester = Cow::Borrowed(user);
        if mode == Mode::AssociatedNode {
            // The decision is then the same on every node, and a webhook's cached response serves them all.
            let keys: Vec<String> = user.extra.keys().cloned().collect();
            requester.to_mut().extra = [(ASSOCIATED_KEYS_KEY.to_owned(), keys)].into();
        }

        let action_verb = format!("impersonate-on:{}:{}", mode.name(), request.attributes.verb);
        Some(Self { mode, requester, wanted, request, action_verb })
    }

    /// The permission to make this request as another user. The legacy mode needs none.
    pub fn action(&self) -> Option<AccessRequest<'_>> {
        let attributes = Attributes { user: &self.requester, verb: &self.action_verb, ..self.request.attributes };
        self.is_constrained().then(|| AccessRequest { attributes, ..self.request.clone() })
    }

    /// What the identity needs, in the order in which it is checked.
    pub fn identity(&self) -> [Requirement<'_>; 4] {
        let name = Requirement::Permissions { wildcard: None, each: vec![self.name()] };
        if self.is_constrained() {
            [name, self.uid(), self.groups(), self.extras()]
        } else {
            [name, self.groups(), self.extras(), self.uid()]
        }
    }

    /// A permission of [`Self::identity`], as authorizers are asked for it.
    pub fn access<'b>(&self, attributes: Attributes<'b>) -> AccessRequest<'b> {
        let access = AccessRequest::from(attributes);
        if self.is_constrained() { AccessRequest { api_version: "v1", ..access } } else { access }
    }

    /// The user as whom the request runs if everything is allowed.
    pub fn user(&self) -> User {
        let mut user = self.wanted.clone();
        if self.node().is_some() {
            user.groups = vec!["system:nodes".to_owned()];
        } else if let Some((namespace, _)) = self.account()
            && user.groups.is_empty()
        {
            user.groups = vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")];
        }

        let implied = if user.name == "system:anonymous" { UNAUTHENTICATED } else { AUTHENTICATED };
        if !user.in_group(implied) && !user.in_group(UNAUTHENTICATED) {
            user.groups.push(implied.to_owned());
        }
        user
    }

    fn is_constrained(&self) -> bool {
        self.mode != Mode::Legacy
    }

    /// To the legacy mode a node is an ordinary user.
    fn node(&self) -> Option<&str> {
        if self.is_constrained() { node_of(self.wanted) } else { None }
    }

    fn account(&self) -> Option<(&str, &str)> {
        if self.is_constrained() { account_of(self.wanted) } else { self.wanted.service_account() }
    }

    fn on<'b>(&'b self, resource: &'b str, name: &'b str) -> Attributes<'b> {
        let is_core = !self.is_constrained() && matches!(resource, "users" | "groups" | "serviceaccounts");
        let group = if is_core { "" } else { AUTHENTICATION };
        Attributes::of_resource(&self.requester, self.mode.identity_verb(), group, resource, "", name)
    }

    fn name(&self) -> Attributes<'_> {
        match (self.node(), self.account()) {
            (Some(_), _) if self.mode == Mode::AssociatedNode => self.on("nodes", "*"),
            (Some(node), _) => self.on("nodes", node),
            (None, Some((namespace, name))) => Attributes { namespace, ..self.on("serviceaccounts", name) },
            (None, None) => self.on("users", &self.wanted.name),
        }
    }

    fn uid(&self) -> Requirement<'_> {
        let uid = &self.wanted.uid;
        let each = if uid.is_empty() { Vec::new() } else { vec![self.on("uids", uid)] };
        Requirement::Permissions { wildcard: None, each }
    }

    fn groups(&self) -> Requirement<'_> {
        for (group, described) in [("", "empty string"), (SYSTEM_MASTERS, SYSTEM_MASTERS)] {
            if self.is_constrained() && self.wanted.in_group(group) {
                let reason = format!("impersonating the {described} group is not allowed");
                return Requirement::Refused(forbidden(&self.on("groups", group), &reason));
            }
        }

        let each = self.wanted.groups.iter().map(|group| self.on("groups", group)).collect();
        self.wildcard_or_each(self.on("groups", "*"), each)
    }

    fn extras(&self) -> Requirement<'_> {
        let mut each = Vec::new();
        for (key, values) in &self.wanted.extra {
            if self.is_constrained()
                && let Some(reason) = extra_problem(key, values)
            {
                return Requirement::Refused(forbidden(&self.on("userextras", ""), &reason));
            }
            each.extend(values.iter().map(|value| Attributes { subresource: key, ..self.on("userextras", value) }));
        }
        self.wildcard_or_each(Attributes { subresource: "*", ..self.on("userextras", "*") }, each)
    }

    fn wildcard_or_each<'b>(&self, wildcard: Attributes<'b>, each: Vec<Attributes<'b>>) -> Requirement<'b> {
        let is_worth_asking = self.is_constrained() && each.len() >= WILDCARD_FROM;
        Requirement::Permissions { wildcard: is_worth_asking.then_some(wildcard), each }
    }
}

fn node_of(user: &User) -> Option<&str> {
    user.name.strip_prefix("system:node:").filter(|name| name_rules::dns_subdomain(name).is_empty())
}

fn account_of(user: &User) -> Option<(&str, &str)> {
    let (namespace, name) = user.service_account()?;
    let is_valid = name_rules::dns_label(namespace).is_empty() && name_rules::dns_subdomain(name).is_empty();
    is_valid.then_some((namespace, name))
}

fn runs_on(requester: &User, node: &str) -> bool {
    let named = requester.extra.get(NODE_NAME_KEY).map(Vec::as_slice);
    account_of(requester).is_some() && matches!(named, Some([only]) if only == node)
}

fn extra_problem(key: &str, values: &[String]) -> Option<String> {
    let key_errors = domain_prefixed_path_errors(key);
    let problem = if key.is_empty() {
        "the empty string key in extra is not allowed".to_owned()
    } else if !key_errors.is_empty() {
        format!("an invalid key in extra is not allowed: {}", field::aggregate(&key_errors))
    } else if key != key.to_lowercase() {
        format!("a non-lowercase key in extra is not allowed: {key:?}")
    } else if values.is_empty() {
        "empty values in extra is not allowed".to_owned()
    } else if values.iter().any(String::is_empty) {
        "the empty string value in extra is not allowed".to_owned()
    } else {
        return None;
    };
    Some(format!("impersonating {problem}"))
}

fn domain_prefixed_path_errors(key: &str) -> Vec<field::Error> {
    let invalid = |value: &str, why: &str| field::Error::invalid(&field::Path::new("extra.key"), value, why);
    let Some((domain, path)) = key.split_once('/').filter(|(domain, path)| !domain.is_empty() && !path.is_empty())
    else {
        return vec![invalid(key, "must be a domain-prefixed path (such as \"acme.io/foo\")")];
    };

    let mut errors: Vec<_> = name_rules::dns_subdomain(domain).iter().map(|why| invalid(domain, why)).collect();
    if !path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte)) {
        errors.push(invalid(path, r"Invalid path (regex used for validation is '[A-Za-z0-9/\-._~%!$&'()*+,;=:]+')"));
    }
    errors
}

#[cfg(test)]
mod tests;
