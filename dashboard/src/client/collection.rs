//! List and watch: the objects of one resource, each reduced to what the pages need of it.

use std::sync::Arc;

use futures::StreamExt as _;
use imbl::OrdMap;
use serde_json::Value;
use tokio::time::{Duration, Instant, sleep_until};
use xebec_api::meta;

use super::{Api, ApiError, api::JSON, feed::Publisher};
use crate::model::{
    pod::PodSummary,
    scheduling::PlacedPod,
    table::{Column, Row},
    url::with_query,
};

const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io,application/json";
/// Objects in one page of a list.
const PAGE_OBJECTS: usize = 500;
/// Objects of one collection.
const OBJECTS_MAX: usize = 200_000;
/// Text that one collection keeps of them, in bytes.
const TEXT_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Lifetime of a watch of up to one page of objects, in seconds. The list after it renews the ages in a Table's cells.
const SMALL_WATCH_SECONDS: u32 = 60;
const LARGE_WATCH_SECONDS: u32 = 600;
/// Time between two checks that the user may still read what is watched. A watch is authorized only when it begins.
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Shortest time between two lists.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Time between two lists of a resource that cannot be watched, or was forbidden.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// What a collection keeps of each object.
pub trait Item: Send + Sync + 'static {
    const ACCEPT: &'static str = JSON;

    /// From an object, or from a Table's row.
    fn of(value: Value) -> Self;

    /// Of the text that it keeps. Names need not count, since the number of objects bounds them.
    fn text_bytes(&self) -> usize;
}

impl Item for Value {
    fn of(mut object: Value) -> Self {
        meta::remove(&mut object, &["metadata", "managedFields"]);
        object
    }

    fn text_bytes(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Array(items) => items.iter().map(Item::text_bytes).sum(),
            Self::Object(fields) => fields.iter().map(|(name, value)| name.len() + value.text_bytes()).sum(),
            Self::Null | Self::Bool(_) | Self::Number(_) => size_of::<u64>(),
        }
    }
}

impl Item for Row {
    const ACCEPT: &'static str = TABLE;

    fn of(row: Value) -> Self {
        Self::new(&row)
    }

    /// Its filter text repeats the cells.
    fn text_bytes(&self) -> usize {
        2 * self.cells.iter().map(String::len).sum::<usize>()
    }
}

impl Item for PodSummary {
    fn of(pod: Value) -> Self {
        Self::new(&pod)
    }

    fn text_bytes(&self) -> usize {
        self.free_text_bytes()
    }
}

impl Item for PlacedPod {
    fn of(pod: Value) -> Self {
        Self::new(pod)
    }

    fn text_bytes(&self) -> usize {
        self.free_text_bytes
    }
}

/// Which objects a collection has.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The path of the list.
    pub path: String,
    pub labels: String,
    pub fields: String,
}

impl Selection {
    pub fn of(path: String) -> Self {
        Self { path, ..Self::default() }
    }

    pub fn with_fields(self, fields: impl Into<String>) -> Self {
        Self { fields: fields.into(), ..self }
    }

    pub fn url(&self, more: &[(&str, &str)]) -> String {
        let selectors = [("labelSelector", self.labels.as_str()), ("fieldSelector", self.fields.as_str())];
        with_query(&self.path, selectors.iter().chain(more).copied())
    }
}

/// Objects by namespace and name. A clone takes constant time.
pub struct Collection<T> {
    /// A Table's columns.
    pub columns: Arc<[Column]>,
    items: OrdMap<(String, String), Arc<T>>,
    text_bytes: usize,
}

impl<T> Clone for Collection<T> {
    fn clone(&self) -> Self {
        Self { columns: self.columns.clone(), items: self.items.clone(), text_bytes: self.text_bytes }
    }
}

impl<T> Default for Collection<T> {
    fn default() -> Self {
        Self { columns: Arc::default(), items: OrdMap::new(), text_bytes: 0 }
    }
}

impl<T: Item> Collection<T> {
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.items.values().map(Arc::as_ref)
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Applies a list, a Table or one object.
    fn apply(&mut self, mut body: Value, is_list: bool, is_deleted: bool) -> Result<(), ApiError> {
        let is_table = body["kind"] == "Table" && body["apiVersion"] == "meta.k8s.io/v1";
        if is_table && self.columns.is_empty() {
            self.columns = meta::list_at(&body, &["columnDefinitions"]).iter().map(Column::new).collect();
        }

        let entries = match (is_table, is_list) {
            (false, false) => vec![body],
            _ => match meta::remove(&mut body, &[if is_table { "rows" } else { "items" }]) {
                Some(Value::Array(entries)) => entries,
                _ => Vec::new(),
            },
        };

        for entry in entries {
            let object = if is_table { &entry["object"] } else { &entry };
            let key = (meta::namespace(object).to_owned(), meta::name(object).to_owned());
            let replaced = if is_deleted {
                self.items.remove(&key)
            } else {
                let item = T::of(entry);
                self.text_bytes += item.text_bytes();
                self.items.insert(key, Arc::new(item))
            };
            self.text_bytes -= replaced.map_or(0, |item| item.text_bytes());
        }

        if self.items.len() > OBJECTS_MAX {
            return Err(ApiError::rejected(413, format!("more than {OBJECTS_MAX} objects; choose a namespace")));
        }
        if self.text_bytes > TEXT_BYTES_MAX {
            let mib = TEXT_BYTES_MAX >> 20;
            return Err(ApiError::rejected(413, format!("the objects have more than {mib} MiB; choose a namespace")));
        }
        Ok(())
    }

    /// Lists in pages; also returns the list's resourceVersion.
    pub async fn list(api: &Api, selection: &Selection) -> Result<(Self, String), ApiError> {
        let mut collection = Self::default();
        let mut next = String::new();
        loop {
            let url = selection.url(&[("limit", &PAGE_OBJECTS.to_string()), ("continue", &next)]);
            let page = api.get_as(&url, T::ACCEPT).await?;
            next = meta::str_at(&page, &["metadata", "continue"]).to_owned();
            let version = meta::resource_version(&page).to_owned();
            collection.apply(page, true, false)?;
            if next.is_empty() {
                return Ok((collection, version));
            }
        }
    }
}

/// Keeps a collection current until the feed is stopped. Every watch begins with a list, so that one path serves the start,
/// an expired resourceVersion and a lost connection.
pub(super) async fn follow<T: Item>(api: Api, selection: Selection, publisher: Publisher<Collection<T>>) {
    loop {
        let started = Instant::now();
        let interval = match Collection::list(&api, &selection).await {
            Ok((collection, version)) => {
                publisher.publish(collection.clone());
                let watched = tokio::select! {
                    watched = watch(&api, &selection, collection, &version, &publisher) => watched,
                    // The next list fails in the same way, which drops the objects.
                    () = until_access_is_lost(&api, &selection) => Ok(()),
                };
                match watched {
                    Err(error) if !error.is_transient() => POLL_INTERVAL,
                    _ => RETRY_INTERVAL,
                }
            }
            Err(error) => {
                let interval = if error.is_transient() { RETRY_INTERVAL } else { POLL_INTERVAL };
                publisher.fail(error);
                interval
            }
        };
        sleep_until(started + interval).await;
    }
}

async fn until_access_is_lost(api: &Api, selection: &Selection) {
    let url = selection.url(&[("limit", "1")]);
    loop {
        tokio::time::sleep(ACCESS_CHECK_INTERVAL).await;
        if api.get_as(&url, METADATA_LIST).await.is_err_and(|error| matches!(error.code(), 401 | 403)) {
            return;
        }
    }
}

async fn watch<T: Item>(
    api: &Api,
    selection: &Selection,
    mut collection: Collection<T>,
    version: &str,
    publisher: &Publisher<Collection<T>>,
) -> Result<(), ApiError> {
    let seconds = if collection.len() <= PAGE_OBJECTS { SMALL_WATCH_SECONDS } else { LARGE_WATCH_SECONDS };
    let url =
        selection.url(&[("watch", "true"), ("resourceVersion", version), ("timeoutSeconds", &seconds.to_string())]);
    let mut lines = api.lines(&url, T::ACCEPT).await?;

    while let Some(line) = lines.next().await {
        let mut event: Value =
            serde_json::from_str(&line?).map_err(|error| ApiError::rejected(502, error.to_string()))?;
        let object = meta::remove(&mut event, &["object"]).unwrap_or_default();
        match meta::str_at(&event, &["type"]) {
            kind @ ("ADDED" | "MODIFIED" | "DELETED") => collection.apply(object, false, kind == "DELETED")?,
            "ERROR" => return Err(ApiError::of_status(410, &object)),
            _ => return Err(ApiError::rejected(405, "the resource cannot be watched")),
        }
        publisher.publish(collection.clone());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    struct Large;

    impl Item for Large {
        fn of(_: Value) -> Self {
            Self
        }

        fn text_bytes(&self) -> usize {
            TEXT_BYTES_MAX / 2
        }
    }

    #[test]
    fn a_collection_is_bounded_by_the_bytes_that_it_holds_now() {
        let object = |name: &str| json!({"metadata": {"name": name}});
        let mut collection = Collection::<Large>::default();
        for (name, is_deleted) in [("a", false), ("b", false), ("b", false), ("a", true), ("c", false)] {
            collection.apply(object(name), false, is_deleted).unwrap();
        }

        assert_eq!(collection.apply(object("d"), false, false).unwrap_err().code(), 413);
        assert_eq!(object("abc").text_bytes(), "metadatanameabc".len());
    }
}
