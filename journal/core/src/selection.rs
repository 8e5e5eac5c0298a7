//! Which changes a request is about, and how a query string says so.

use crate::{Bounds, Entry};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The name of an object, at any time and in any version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ObjectRef {
    /// The API group; empty for the core group.
    pub group: String,
    /// The plural, as RBAC names it.
    pub resource: String,
    /// Empty if the CRD no longer exists, and no value of the object has been read.
    pub kind: String,
    /// Empty if the object is cluster-scoped.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl ObjectRef {
    /// Whether it belongs to this resource.
    pub fn is(&self, group: &str, resource: &str) -> bool {
        self.group == group && self.resource == resource
    }

    /// `deployments.apps`, or `secrets`. It is valid as the `kind` of a selection, also after a CRD's deletion.
    pub fn qualified_resource(&self) -> String {
        if self.group.is_empty() { self.resource.clone() } else { format!("{}.{}", self.resource, self.group) }
    }

    /// The namespace that selects it: its own, or for a Namespace its name.
    pub fn scope(&self) -> &str {
        if self.is("", "namespaces") { &self.name } else { &self.namespace }
    }
}

/// `Deployment shop/web`.
impl fmt::Display for ObjectRef {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.kind.is_empty() { self.qualified_resource() } else { self.kind.clone() };
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        write!(formatter, "{kind} {}{slash}{}", self.namespace, self.name)
    }
}

/// The changes that meet all conditions which are set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Selection {
    /// Not earlier than this.
    pub since: Option<Timestamp>,
    /// Not later than this.
    pub until: Option<Timestamp>,
    /// Of the objects in this namespace, and of the Namespace itself.
    pub namespace: Option<String>,
    /// Of this resource, named as for kubectl. The server resolves it.
    pub kind: Option<String>,
    /// Of objects with this name.
    pub name: Option<String>,
    /// By this user, also where that one impersonated another.
    pub user: Option<String>,
    /// The change with this ID, which is its revision, and what it caused.
    pub change: Option<i64>,
}

impl Selection {
    /// Where its changes lie. What a single change caused may have any later revision.
    pub fn bounds(&self) -> Bounds {
        Bounds { first_revision: self.change, last_revision: None, since: self.since, until: self.until }
    }

    /// Whether a change of `object` meets the conditions on time, namespace, name and user. Those on `kind` and `change` are
    /// left to the caller, who knows the resources and the causes.
    pub fn matches(&self, entry: &Entry, object: &ObjectRef) -> bool {
        let is_by = |user: &String| {
            entry.author.as_ref().is_some_and(|author| author.user == *user || author.impersonator == *user)
        };
        self.bounds().contains(entry)
            && self.namespace.as_ref().is_none_or(|namespace| namespace == object.scope())
            && self.name.as_ref().is_none_or(|name| *name == object.name)
            && self.user.as_ref().is_none_or(is_by)
    }

    /// Rejects what cannot be meant. An empty text is an error, so that an unset shell variable does not select everything.
    pub fn validate(&self) -> Result<(), QueryError> {
        let texts = [("namespace", &self.namespace), ("kind", &self.kind), ("name", &self.name), ("user", &self.user)];
        if let Some((name, _)) = texts.into_iter().find(|(_, text)| text.as_deref() == Some("")) {
            return Err(QueryError::Invalid { name, value: String::new() });
        }
        if let Some(change) = self.change.filter(|change| *change < 1) {
            return Err(QueryError::Invalid { name: "change", value: change.to_string() });
        }
        match self.since.zip(self.until) {
            Some((since, until)) if since > until => Err(QueryError::SinceAfterUntil { since, until }),
            _ => Ok(()),
        }
    }

    pub(crate) fn put(&self, parameters: &mut Parameters) {
        parameters.put("since", self.since);
        parameters.put("until", self.until);
        parameters.put("namespace", self.namespace.as_ref());
        parameters.put("kind", self.kind.as_ref());
        parameters.put("name", self.name.as_ref());
        parameters.put("user", self.user.as_ref());
        parameters.put("change", self.change);
    }

    pub(crate) fn take(parameters: &mut Parameters) -> Result<Self, QueryError> {
        let selection = Self {
            since: parameters.take("since")?,
            until: parameters.take("until")?,
            namespace: parameters.take("namespace")?,
            kind: parameters.take("kind")?,
            name: parameters.take("name")?,
            user: parameters.take("user")?,
            change: parameters.take("change")?,
        };
        selection.validate()?;
        Ok(selection)
    }
}

/// Why a query is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// A parameter that the route does not have.
    #[error("unknown parameter {0:?}")]
    Unknown(String),
    /// A parameter that is given twice.
    #[error("the parameter {0:?} is given more than once")]
    Repeated(String),
    /// A parameter that the route needs.
    #[error("the parameter {0} is required")]
    Missing(&'static str),
    /// A value that cannot be used.
    #[error("invalid value {value:?} for {name}")]
    Invalid {
        /// The parameter.
        name: &'static str,
        /// Its value.
        value: String,
    },
    /// A range of time that ends before it begins.
    #[error("since ({since:.0}) is later than until ({until:.0})")]
    SinceAfterUntil {
        /// Its beginning.
        since: Timestamp,
        /// Its end.
        until: Timestamp,
    },
}

/// The parameters of a query string, while they are collected or consumed.
#[derive(Default)]
pub(crate) struct Parameters(BTreeMap<String, String>);

impl Parameters {
    pub fn parse(query: &str) -> Result<Self, QueryError> {
        let mut parameters = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            if parameters.insert(name.to_string(), value.into_owned()).is_some() {
                return Err(QueryError::Repeated(name.into_owned()));
            }
        }
        // client-go adds it to every request, and the server's deadline filter reads it.
        parameters.remove("timeout");
        Ok(Self(parameters))
    }

    pub fn put(&mut self, name: &str, value: Option<impl ToString>) {
        if let Some(value) = value {
            self.0.insert(name.to_owned(), value.to_string());
        }
    }

    pub fn put_flag(&mut self, name: &str, is_set: bool) {
        self.put(name, is_set.then_some(true));
    }

    pub fn take<T: FromStr>(&mut self, name: &'static str) -> Result<Option<T>, QueryError> {
        let Some(value) = self.0.remove(name) else { return Ok(None) };
        match value.parse() {
            Ok(parsed) if !value.is_empty() => Ok(Some(parsed)),
            _ => Err(QueryError::Invalid { name, value }),
        }
    }

    pub fn require<T: FromStr>(&mut self, name: &'static str) -> Result<T, QueryError> {
        self.take(name)?.ok_or(QueryError::Missing(name))
    }

    /// Returns `parsed` if every parameter was taken.
    pub fn finish<T>(self, parsed: T) -> Result<T, QueryError> {
        self.0.into_keys().next().map_or(Ok(parsed), |name| Err(QueryError::Unknown(name)))
    }

    pub fn url(&self, path: &str, escape: fn(&str) -> Cow<'_, str>) -> String {
        let pairs: Vec<String> = self.0.iter().map(|(name, value)| format!("{name}={}", escape(value))).collect();
        if pairs.is_empty() { path.to_owned() } else { format!("{path}?{}", pairs.join("&")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Action, Author};
    use std::sync::Arc;

    fn object(resource: &str, namespace: &str, name: &str) -> ObjectRef {
        ObjectRef { resource: resource.into(), namespace: namespace.into(), name: name.into(), ..ObjectRef::default() }
    }

    fn entry() -> Entry {
        let author = Author { user: "deployer".into(), impersonator: "alice".into(), ..Author::default() };
        Entry {
            revision: 5,
            time: Timestamp::UNIX_EPOCH,
            key: String::new(),
            action: Action::Delete,
            previous_revision: 4,
            author: Some(Arc::new(author)),
            is_purged: false,
        }
    }

    #[test]
    fn a_namespace_selects_its_objects_and_itself() {
        let shop = Selection { namespace: Some("shop".into()), ..Selection::default() };
        assert!(shop.matches(&entry(), &object("secrets", "shop", "a")));
        assert!(shop.matches(&entry(), &object("namespaces", "", "shop")));
        assert!(!shop.matches(&entry(), &object("secrets", "other", "shop")));
        assert!(!shop.matches(&entry(), &object("nodes", "", "shop")));
    }

    #[test]
    fn a_user_selects_also_what_she_did_as_another() {
        for (user, expected) in [("alice", true), ("deployer", true), ("bob", false)] {
            let selection = Selection { user: Some(user.into()), ..Selection::default() };
            assert_eq!(selection.matches(&entry(), &object("secrets", "shop", "a")), expected, "{user}");
        }
    }

    #[test]
    fn an_empty_text_is_no_condition() {
        assert!(Selection { namespace: Some(String::new()), ..Selection::default() }.validate().is_err());
        assert!(serde_json::from_str::<Selection>(r#"{"namepsace": "shop"}"#).is_err());
    }
}
