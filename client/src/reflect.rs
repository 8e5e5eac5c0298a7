//! Feeds a cache from list and watch.
//!
//! The watch itself sees objects as text ([`Raw`]), so that it is compiled once and not for each of some thirty kinds; what is
//! left for a kind is to read its objects.

use futures::StreamExt;
use kube::Api;
use kube::Resource;
use kube::core::{ApiResource, DynamicResourceScope, ObjectMeta};
use kube::runtime::utils::Backoff;
use kube::runtime::{WatchStreamExt, watcher};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

use crate::cache::{Cache, Cached};
use crate::key::ObjectKey;

/// First pause after a failed list or watch.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Longest pause. Short, because a cache that is behind holds up everything built on it.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Doubling pauses between the bounds.
struct RetryDelays(Duration);

impl Iterator for RetryDelays {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let pause = self.0;
        self.0 = (pause * 2).min(BACKOFF_MAX);
        Some(crate::jitter(pause, 0.5))
    }
}

impl Backoff for RetryDelays {
    fn reset(&mut self) {
        self.0 = BACKOFF_MIN;
    }
}

/// An undecoded object of any kind. The event's `type` must precede its `object`, as it does with every server built on
/// upstream's `metav1.WatchEvent`, and with ours.
#[derive(Clone, Debug)]
struct Raw {
    /// Holds the version alone, which the watch resumes from.
    metadata: ObjectMeta,
    /// With `null` in place of `managedFields`, which no reader wants and which are half of many objects.
    text: String,
}

impl<'de> Deserialize<'de> for Raw {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Object<'a> {
            #[serde(borrow)]
            metadata: Metadata<'a>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Metadata<'a> {
            resource_version: Option<String>,
            #[serde(borrow)]
            managed_fields: Option<&'a RawValue>,
        }
        let mut text = String::from(Box::<str>::from(Box::<RawValue>::deserialize(deserializer)?));
        let Object { metadata } = serde_json::from_str(&text).map_err(D::Error::custom)?;
        let Metadata { resource_version, managed_fields } = metadata;
        if let Some(fields) = managed_fields.map(RawValue::get) {
            let start = fields.as_ptr().addr() - text.as_ptr().addr();
            text.replace_range(start..start + fields.len(), "null");
        }
        Ok(Self { metadata: ObjectMeta { resource_version, ..ObjectMeta::default() }, text })
    }
}

impl Resource for Raw {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        resource.kind.as_str().into()
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        resource.group.as_str().into()
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        resource.version.as_str().into()
    }

    fn api_version(resource: &ApiResource) -> Cow<'_, str> {
        resource.api_version.as_str().into()
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        resource.plural.as_str().into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// The reflector: keeps `cache` in sync with the API server until `stop`. `strip` removes unused fields.
pub(crate) fn start<K: Cached>(
    api: Api<K>,
    config: watcher::Config,
    strip: Box<dyn Fn(&mut K) + Send + Sync>,
    cache: Cache<K>,
    stop: CancellationToken,
) {
    let resource = ApiResource::erase::<K>(&());
    let namespace = api.namespace().map(str::to_owned);
    let client = api.into_client();
    let api = match namespace {
        Some(namespace) => Api::namespaced_with(client, &namespace, &resource),
        None => Api::all_with(client, &resource),
    };
    let recording = cache.clone();
    let read = move |raw: Raw| match serde_json::from_str::<K>(&raw.text) {
        Ok(mut object) => {
            strip(&mut object);
            recording.record_json(&object, &raw.text);
            Some(object)
        }
        Err(error) => {
            tracing::error!(kind = %K::kind(&()), %error, "failed to decode an object; skipping it");
            None
        }
    };
    let mut listing = Vec::new();
    let take = move |event| match event {
        watcher::Event::Init => listing.clear(),
        watcher::Event::InitApply(raw) => listing.extend(read(raw)),
        watcher::Event::InitDone => cache.replace(std::mem::take(&mut listing)),
        watcher::Event::Apply(raw) => read(raw).into_iter().for_each(|object| cache.apply(object)),
        watcher::Event::Delete(raw) => read(raw).iter().for_each(|object| cache.remove(&ObjectKey::of(object))),
    };
    tokio::spawn(follow(api, config, resource.kind, Box::new(take), stop));
}

async fn follow(
    api: Api<Raw>,
    config: watcher::Config,
    kind: String,
    mut take: Box<dyn FnMut(watcher::Event<Raw>) + Send>,
    stop: CancellationToken,
) {
    let mut events = std::pin::pin!(watcher(api, config).backoff(RetryDelays(BACKOFF_MIN)));
    loop {
        let event = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            event = events.next() => event,
        };
        match event {
            Some(Ok(event)) => take(event),
            Some(Err(error)) => tracing::warn!(%kind, %error, "failed to list or watch; retrying"),
            None => return,
        }
        // A backlog of events must not keep other tasks from running.
        tokio::task::coop::consume_budget().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::core::{ObjectList, WatchEvent};

    #[test]
    fn objects_are_found_in_lists_and_events_without_their_managed_fields() {
        let pod =
            r#"{"kind":"Pod","metadata":{"name":"a","managedFields":[{}],"resourceVersion":"7"},"spec":{"x": 1.50}}"#;
        let list = format!(r#"{{"kind":"PodList","apiVersion":"v1","metadata":{{}},"items":[{pod}]}}"#);
        let list: ObjectList<Raw> = serde_json::from_str(&list).unwrap();
        let event: WatchEvent<Raw> = serde_json::from_str(&format!(r#"{{"type":"ADDED","object":{pod}}}"#)).unwrap();
        let WatchEvent::Added(added) = event else { panic!("{event:?}") };
        for raw in [&list.items[0], &added] {
            assert_eq!(
                (&raw.text, raw.metadata.resource_version.as_deref()),
                (&pod.replace("[{}]", "null"), Some("7"))
            );
        }
    }
}
