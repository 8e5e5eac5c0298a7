//! The objects that pure admission code looks up.
//!
//! The code runs against the watch caches. If it asks for something that they cannot answer, that is fetched and the
//! code runs again, so that the server needs no list of what each plugin reads.

use crate::freshness::guaranteed_revision;
use crate::objects::Objects;
use crate::registry::ServedResource;
use crate::request::ResourceRequest;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use xebec_api::Status;
use xebec_apiserver_core::admission::Snapshot;

/// Runs of the code for one result. Each follows one more reference: pod, claim, volume, CSI driver.
const ROUNDS_MAX: usize = 8;

/// Storage path, namespace and name.
type Key = (String, String, String);

enum Miss {
    /// An object that the cache lacks, perhaps only because it lags.
    Object(Arc<ServedResource>, String, String),
    /// A cache that has not caught up.
    Cache(Arc<ServedResource>),
}

struct Lookups<'a> {
    objects: &'a Objects,
    announced: i64,
    fetched: HashMap<Key, Option<Arc<Value>>>,
    misses: Mutex<Vec<Miss>>,
}

/// The result of `decide`, from the first run in which every lookup was answered.
pub async fn with_snapshot<T>(
    request: &ResourceRequest,
    mut decide: impl FnMut(&dyn Snapshot) -> T,
) -> Result<T, Status> {
    let objects = &*request.objects;
    let announced = request.freshness.revision(objects).await?;
    let mut lookups = Lookups { objects, announced, fetched: HashMap::new(), misses: Mutex::default() };

    for _ in 0..ROUNDS_MAX {
        let misses = {
            let result = decide(&lookups);
            match std::mem::take(lookups.misses.get_mut()) {
                misses if misses.is_empty() => return Ok(result),
                misses => misses,
            }
        };

        for miss in misses {
            match miss {
                Miss::Cache(served) => drop(request.freshness.cache(objects, &served).await?),
                Miss::Object(served, namespace, name) => {
                    let found = objects.get_for_admission(&served, &namespace, &name).await?;
                    let key = (served.storage_path.clone(), namespace, name);
                    lookups.fetched.insert(key, found.map(|stored| Arc::new(stored.object)));
                }
            }
        }
    }
    Err(Status::internal_error(&format!("admission needs more than {ROUNDS_MAX} rounds of lookups")))
}

impl Snapshot for Lookups<'_> {
    fn get(&self, group: &str, resource: &str, namespace: &str, name: &str) -> Option<Arc<Value>> {
        let served = self.objects.registry.preferred(group, resource)?;
        if !self.fetched.is_empty()
            && let Some(found) = self.fetched.get(&(served.storage_path.clone(), namespace.to_owned(), name.to_owned()))
        {
            return found.clone();
        }

        let cache = self.objects.cache(served);
        let guaranteed = guaranteed_revision(served, &cache, self.announced);
        if cache.has_reached(guaranteed.unwrap_or(1))
            && let Some(entry) = cache.get(&served.local_key(namespace, name))
        {
            return Some(self.objects.admission_objects.get(served, &entry));
        }

        // Even if the cache is fresh: a stock API server on the same store announces nothing.
        self.misses.lock().push(Miss::Object(Arc::clone(served), namespace.to_owned(), name.to_owned()));
        None
    }

    fn list(&self, group: &str, resource: &str, namespace: &str) -> Vec<Arc<Value>> {
        let Some(served) = self.objects.registry.preferred(group, resource) else { return Vec::new() };
        let cache = self.objects.cache(served);
        if !cache.has_reached(guaranteed_revision(served, &cache, self.announced).unwrap_or(1)) {
            self.misses.lock().push(Miss::Cache(Arc::clone(served)));
            return Vec::new();
        }

        let prefix = served.local_prefix(namespace);
        let (snapshot, _) = cache.snapshot();
        let range = snapshot.range(Arc::<str>::from(prefix.as_str())..).take_while(|(key, _)| key.starts_with(&prefix));
        range.map(|(_, entry)| self.objects.admission_objects.get(served, entry)).collect()
    }

    fn is_complete(&self) -> bool {
        self.misses.lock().is_empty()
    }
}
