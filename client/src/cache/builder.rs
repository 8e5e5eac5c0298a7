//! The settings of a cache, and its connection to a reflector.

use kube::{Api, Client};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use xebec_api::codec;

use super::{Cache, Cached, IndexFn};
use crate::key::ObjectKey;
use crate::list_watch::{Error, Format, ListWatch};
use crate::reflect::{self, CatchUps, Sink, Update};

type DecodeProtobuf<K> = Box<dyn FnMut(&[u8]) -> Result<K, codec::Error> + Send + Sync>;
type Strip<K> = Box<dyn Fn(&mut K) + Send + Sync>;
/// The next version of a cached object; `None` if the cache lacks the version that the difference is to.
type ApplyDifference<K> = fn(&Cache<K>, &[u8]) -> Option<K>;

/// Prepares a [`Cache`]: which objects, which indexes.
pub struct CacheBuilder<K> {
    source: ListWatch,
    indexes: Vec<(&'static str, IndexFn<K>)>,
    decoder: Decoder<K>,
    keeps_json: bool,
}

/// Makes objects of what a reflector receives.
struct Decoder<K> {
    protobuf: Option<DecodeProtobuf<K>>,
    transform: Option<Strip<K>>,
    apply_difference: ApplyDifference<K>,
}

impl<K: Cached> CacheBuilder<K> {
    pub(super) fn new(api: Api<K>) -> Self {
        let path = api.resource_url().to_owned();
        Self::at(api.into_client(), path, Format::Json)
    }

    pub(super) fn at(client: Client, path: String, format: Format) -> Self {
        let source = ListWatch {
            client,
            url: kube::core::Request::new(path),
            label_selector: None,
            field_selector: None,
            format,
            differences: None,
        };
        let decoder = Decoder { protobuf: None, transform: None, apply_difference: |_, _| None };
        Self { source, indexes: Vec::new(), decoder, keeps_json: false }
    }

    /// Restricts the cache to objects matching a field selector.
    #[must_use]
    pub fn fields(mut self, selector: &str) -> Self {
        self.source.field_selector = Some(selector.to_owned());
        self
    }

    /// Restricts the cache to objects matching a label selector.
    #[must_use]
    pub fn labels(mut self, selector: &str) -> Self {
        self.source.label_selector = Some(selector.to_owned());
        self
    }

    /// Adds an index: [`Cache::indexed`] then finds objects by the values `values` derives from them.
    #[must_use]
    pub fn index(mut self, name: &'static str, values: impl Fn(&K) -> Vec<String> + Send + Sync + 'static) -> Self {
        self.indexes.push((name, Box::new(values)));
        self
    }

    /// Strips unused fields before an object enters the cache; `managedFields` is always stripped.
    #[must_use]
    pub fn transform(mut self, strip: impl Fn(&mut K) + Send + Sync + 'static) -> Self {
        self.decoder.transform = Some(Box::new(strip));
        self
    }

    /// Keeps each object's JSON for [`Cache::json`].
    #[must_use]
    pub fn keep_json(mut self) -> Self {
        self.keeps_json = true;
        self
    }

    /// Reads protobuf where the server has it. `decode` takes an envelope.
    pub(crate) fn protobuf(
        mut self,
        decode: impl FnMut(&[u8]) -> Result<K, codec::Error> + Send + Sync + 'static,
    ) -> Self {
        self.source.format = Format::Protobuf;
        self.decoder.protobuf = Some(Box::new(decode));
        self
    }

    /// Accepts modifications as differences in this format.
    pub(crate) fn differences(mut self, format: &'static str, apply: ApplyDifference<K>) -> Self {
        self.source.differences = Some(format);
        self.decoder.apply_difference = apply;
        self
    }

    /// Starts the watch. It ends with `stop`.
    pub fn start(self, stop: CancellationToken) -> Cache<K> {
        let catch_ups = CatchUps::default();
        let cache = Cache::empty(Some(catch_ups.clone()));
        cache.0.store.write().json = self.keeps_json.then(Default::default);
        for (name, values) in self.indexes {
            cache.add_index(name, values);
        }

        let kind = match self.source.format {
            Format::Metadata => self.source.url.url_path.clone(),
            Format::Json | Format::Protobuf => K::kind(&()).into_owned(),
        };
        reflect::start(kind, self.source, sink(cache.clone(), self.decoder), catch_ups, cache.last_failure(), stop);
        cache
    }
}

/// Several kinds accept a condition without a time, and serve it as `null`, which the types reject. A client that may write a
/// status must not be able to hide the object from every cache.
fn decode_json<K: Cached>(json: &[u8]) -> Result<K, Error> {
    let json = str::from_utf8(json).map_err(|_| Error::Protocol("an object is not UTF-8"))?;
    serde_json::from_str(json).or_else(|_| {
        // Inside a string the quotes are escaped, so only fields match.
        let dated = json.replace(r#""lastTransitionTime":null"#, r#""lastTransitionTime":"1970-01-01T00:00:00Z""#);
        Ok(serde_json::from_str(&dated)?)
    })
}

impl<K: Cached> Decoder<K> {
    fn read(&mut self, encoded: &[u8]) -> Option<(ObjectKey, Arc<K>)> {
        let decoded = match &mut self.protobuf {
            Some(decode) if encoded.starts_with(codec::MAGIC) => decode(encoded).map_err(Error::from),
            _ => decode_json(encoded),
        };
        let mut object = decoded
            .inspect_err(
                |error| tracing::error!(kind = %K::kind(&()), %error, "failed to decode an object; skipping it"),
            )
            .ok()?;

        if let Some(strip) = &self.transform {
            strip(&mut object);
        }
        Some((ObjectKey::of(&object), Arc::new(object)))
    }
}

/// Decodes a reflector's objects into `cache`.
fn sink<K: Cached>(cache: Cache<K>, mut decoder: Decoder<K>) -> Sink {
    let mut listed = BTreeMap::new();
    Box::new(move |update| {
        match update {
            Update::ListBegins => listed.clear(),
            Update::Listed(encoded) => {
                if let Some((key, object)) = decoder.read(encoded) {
                    cache.record_json(&key, encoded);
                    let object = cache.reuse(&key, object);
                    listed.insert(key, object);
                }
            }
            Update::ListEnds => cache.replace_listed(std::mem::take(&mut listed)),
            Update::Applied(encoded) => {
                if let Some((key, object)) = decoder.read(encoded) {
                    cache.record_json(&key, encoded);
                    cache.change(key, Some(object), &cache.0.feeds.lock());
                }
            }
            Update::Difference(encoded) => {
                let object = (decoder.apply_difference)(&cache, encoded);
                cache.apply(object.ok_or(Error::Protocol("a difference does not fit the cached object"))?);
            }
            Update::Deleted(encoded) => {
                if let Some((key, _)) = decoder.read(encoded) {
                    cache.remove(&key);
                }
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;

    use super::*;

    #[test]
    fn a_condition_without_a_time_does_not_hide_its_object() {
        let condition = r#"{"type":"T","status":"True","reason":"R","message":"","lastTransitionTime":null}"#;
        let service = format!(r#"{{"metadata":{{"name":"s"}},"status":{{"conditions":[{condition}]}}}}"#);

        assert_eq!(decode_json::<Service>(service.as_bytes()).unwrap().metadata.name.as_deref(), Some("s"));
        assert!(decode_json::<Service>(br#"{"spec":1}"#).is_err());
    }
}
