//! Reading the history: the changes of a selection, and an object as it was.

use super::{CHANGES_PATH, FieldDifference, OBJECT_PATH};
use crate::selection::Parameters;
use crate::{Action, Author, Gap, ObjectRef, QueryError, Selection};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::borrow::Cow;
use std::num::NonZeroUsize;

/// A request for one page of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangesQuery {
    /// Which changes.
    pub selection: Selection,
    /// The page has at most this many; [`Self::LIMIT_DEFAULT`] if unset, and never more than [`Self::LIMIT_MAX`].
    pub limit: Option<NonZeroUsize>,
    /// `continue`: the [`ChangeList::next`] of the page before.
    pub next: Option<String>,
    /// `unfold`: what controllers did is listed too, and not counted under its cause.
    pub unfold: bool,
    /// `status`: differences include the status, and changes of nothing else are listed.
    pub show_status: bool,
    /// `managedFields`: the same for `metadata.managedFields`.
    pub show_managed_fields: bool,
}

impl ChangesQuery {
    /// Changes of a page, unless the request says otherwise.
    pub const LIMIT_DEFAULT: usize = 50;
    /// Changes of a page.
    pub const LIMIT_MAX: usize = 1000;

    /// The path and the query string.
    pub fn url(&self, escape: fn(&str) -> Cow<'_, str>) -> String {
        let mut parameters = Parameters::default();
        self.selection.put(&mut parameters);
        parameters.put("limit", self.limit);
        parameters.put("continue", self.next.as_ref());
        parameters.put_flag("unfold", self.unfold);
        parameters.put_flag("status", self.show_status);
        parameters.put_flag("managedFields", self.show_managed_fields);
        parameters.url(CHANGES_PATH, escape)
    }

    /// Reads a query string, without its `?`.
    pub fn parse(query: &str) -> Result<Self, QueryError> {
        let mut parameters = Parameters::parse(query)?;
        let parsed = Self {
            selection: Selection::take(&mut parameters)?,
            limit: parameters.take("limit")?,
            next: parameters.take("continue")?,
            unfold: parameters.take("unfold")?.unwrap_or(false),
            show_status: parameters.take("status")?.unwrap_or(false),
            show_managed_fields: parameters.take("managedFields")?.unwrap_or(false),
        };
        parameters.finish(parsed)
    }

    /// The number of changes that the page may have.
    pub fn page_size(&self) -> usize {
        self.limit.map_or(Self::LIMIT_DEFAULT, NonZeroUsize::get).min(Self::LIMIT_MAX)
    }
}

/// One page of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ChangeList {
    /// Newest first.
    pub changes: Vec<Change>,
    /// Set if older changes may follow, even on a page that is short or empty. Any API server accepts it.
    #[serde(rename = "continue", skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The gaps that the selection touches.
    pub gaps: Vec<Gap>,
    /// When the journal begins.
    pub oldest: Option<Timestamp>,
}

/// One write of one object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    /// Its revision, which [`Selection::change`] takes. The writes of one transaction share it.
    pub id: i64,
    /// An estimate if there is no author.
    pub time: Timestamp,
    /// `None` if the write had no attribution.
    pub author: Option<Author>,
    /// What the author did: a deletion is `delete` from its start, also while it waits for finalizers.
    pub action: Action,
    /// The object.
    pub object: ObjectRef,
    /// Empty if the values are unreadable.
    #[serde(default)]
    pub uid: String,
    /// The fields that an update changed.
    #[serde(default)]
    pub differences: Vec<FieldDifference>,
    /// The number of further differences, for which the response has no space.
    #[serde(default)]
    pub differences_omitted: usize,
    /// Why the differences are unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreadable: Option<Unreadable>,
    /// The ID of the change that this one is a consequence of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<i64>,
    /// That change. Both are set only if the user may see it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caused_by: Option<Cause>,
    /// What is folded under it, as far as the user may list it.
    #[serde(default)]
    pub consequences: Vec<Consequence>,
    /// Whether the server stopped counting them at its limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_have_more_consequences: bool,
}

/// The change from which another followed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Cause {
    /// As [`Change::time`].
    pub time: Timestamp,
    /// As [`Change::author`].
    pub author: Option<Author>,
    /// As [`Change::action`].
    pub action: Action,
    /// As [`Change::object`].
    pub object: ObjectRef,
}

/// The objects of one resource to which the same happened because of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Consequence {
    /// What happened to them.
    pub action: Action,
    /// As [`ObjectRef::qualified_resource`].
    pub resource: String,
    /// How many they are.
    pub objects: usize,
}

/// Why a recorded version of an object cannot be shown or brought back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase")]
pub enum Unreadable {
    /// An administrator has erased it.
    #[error("its history was purged")]
    Purged,
    /// No configured key decrypts it.
    #[error("it is encrypted with a key that the cluster no longer has")]
    KeyGone,
    /// The store had compacted it, or its block is damaged.
    #[error("the journal lacks this version")]
    Lost,
    /// It is no object of its resource.
    #[error("the recorded value cannot be decoded")]
    Undecodable,
}

/// A request for an object as it was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectQuery {
    /// As [`Selection::kind`].
    pub kind: String,
    /// `None` for a cluster-scoped object.
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
    /// The moment.
    pub at: Timestamp,
    /// `managedFields`: whether the object keeps `metadata.managedFields`.
    pub show_managed_fields: bool,
}

impl ObjectQuery {
    /// The path and the query string.
    pub fn url(&self, escape: fn(&str) -> Cow<'_, str>) -> String {
        let mut parameters = Parameters::default();
        parameters.put("kind", Some(&self.kind));
        parameters.put("namespace", self.namespace.as_ref());
        parameters.put("name", Some(&self.name));
        parameters.put("at", Some(self.at));
        parameters.put_flag("managedFields", self.show_managed_fields);
        parameters.url(OBJECT_PATH, escape)
    }

    /// Reads a query string, without its `?`.
    pub fn parse(query: &str) -> Result<Self, QueryError> {
        let mut parameters = Parameters::parse(query)?;
        let parsed = Self {
            kind: parameters.require("kind")?,
            namespace: parameters.take("namespace")?,
            name: parameters.require("name")?,
            at: parameters.require("at")?,
            show_managed_fields: parameters.take("managedFields")?.unwrap_or(false),
        };
        parameters.finish(parsed)
    }
}

/// An object at a moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ObjectVersion {
    /// In the version in which it was stored, without a Secret's values. `None` if it did not exist, or is unreadable.
    pub object: Option<Value>,
    /// Set if it existed, and cannot be shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreadable: Option<Unreadable>,
    /// The gaps in which another version may lie.
    pub gaps: Vec<Gap>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn escape(text: &str) -> Cow<'_, str> {
        form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>().into()
    }

    fn query_of(url: &str) -> &str {
        url.split_once('?').unwrap().1
    }

    #[test]
    fn queries_round_trip() {
        let at = "2026-01-05T14:00:00.25Z".parse().unwrap();
        let selection = Selection {
            since: Some(at),
            until: Some(at),
            namespace: Some("shop".into()),
            kind: Some("roles".into()),
            name: Some("a b&c=d".into()),
            user: Some("a+b@example.com".into()),
            change: Some(7),
        };
        let changes = ChangesQuery {
            selection,
            limit: NonZeroUsize::new(3),
            next: Some("9".into()),
            unfold: true,
            show_status: true,
            show_managed_fields: true,
        };
        assert_eq!(ChangesQuery::parse(query_of(&changes.url(escape))), Ok(changes));
        assert_eq!(ChangesQuery::default().url(escape), CHANGES_PATH);

        let object =
            ObjectQuery { kind: "no".into(), namespace: None, name: "a".into(), at, show_managed_fields: true };
        assert_eq!(ObjectQuery::parse(query_of(&object.url(escape))), Ok(object));
    }

    #[test]
    fn nothing_in_a_query_is_ignored() {
        for query in [
            "namepsace=a",
            "namespace=a&namespace=b",
            "namespace=",
            "limit=0",
            "unfold=yes",
            "change=-1",
            "since=14:00",
            "since=2026-01-02T00:00:00Z&until=2026-01-01T00:00:00Z",
        ] {
            assert!(ChangesQuery::parse(query).is_err(), "{query}");
        }
        assert_eq!(ObjectQuery::parse("kind=pods&name=a"), Err(QueryError::Missing("at")));
    }
}
