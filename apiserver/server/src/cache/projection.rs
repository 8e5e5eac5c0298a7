//! Caches that hold a few fields of each object, and have an event only when one of those changes.

use super::{Cache, Caches, Decode, Entry, Source, feed};
use std::sync::Arc;
use xebec_api::meta;

impl Caches {
    /// The cache of the projection `name`, started if need be. `decode` reads only the projection's fields.
    pub fn projection(&self, name: &'static str, prefix: &str, decode: impl FnOnce() -> Decode) -> Arc<Cache> {
        let mut projections = self.projections.lock();
        if let Some(cache) = projections.get(name) {
            return Arc::clone(cache);
        }

        let source = Source { prefix: prefix.to_owned(), decode: decode() };
        let cache = Arc::new(Cache { is_projection: true, ..Cache::new(source) });
        projections.insert(name, Arc::clone(&cache));

        let feeding = feed::feed(Arc::clone(&cache), Arc::clone(&self.store));
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(feeding));
        cache
    }
}

/// Whether an update changed only the resourceVersion.
pub(super) fn is_unchanged(previous: Option<&Entry>, current: Option<&Entry>) -> bool {
    let content = |entry: &Entry| {
        let mut object = entry.value();
        meta::remove(&mut object, &["metadata", "resourceVersion"]);
        object
    };
    previous.map(content) == current.map(content)
}
