//! Objects in the store and in the caches, by resource.

mod converter;
mod last_announcement;
mod own_writes;
mod parsed;

pub use converter::WebhookConverter;

use crate::cache::{Cache, Caches, Decode, Entry};
use crate::crd_registry::CrdRegistry;
use crate::registry::{Registry, ServedResource};
use crate::store::{BatchedReads, Kv, Store, StoreError, prefix_end};
use arc_swap::ArcSwap;
use bytes::Bytes;
use last_announcement::LastAnnouncement;
use own_writes::OwnWrites;
use parking_lot::Mutex;
use parsed::ParsedObjects;
use serde_json::Value;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use xebec_api::{GroupVersionKind, Status, codec, meta};
use xebec_apiserver_core::conversion::stored_versions::to_storage_version;

/// Time a reader of cached objects waits for a cache that has just been started.
const FILL_WAIT: Duration = Duration::from_secs(2);

/// Time a request for a custom resource waits for its new CRD to reach this server's cache.
const DEFINITION_WAIT: Duration = Duration::from_secs(3);
const DEFINITIONS: (&str, &str) = ("apiextensions.k8s.io", "customresourcedefinitions");

/// Objects read from the store at once.
const PAGE_OBJECTS: i64 = 500;
/// What one request decodes of a namespace's cached objects.
const NAMESPACE_BYTES_MAX: usize = 32 << 20;

/// A stored object.
#[derive(Clone, Debug)]
pub struct Stored {
    /// Full key.
    pub key: String,
    /// The object, with its resourceVersion, in the version it was asked for.
    pub object: Value,
    /// Revision of its last change.
    pub revision: i64,
    /// Whether it is stored under an old encryption key, or in another version than the storage version.
    pub is_stale: bool,
    /// Its value in the store.
    pub bytes: Bytes,
}

/// Access to all objects.
pub struct Objects {
    /// The client of the store.
    pub store: Arc<Store>,
    /// The watch caches, each started when it is first used.
    pub caches: Caches,
    /// The built-in resources.
    pub registry: Registry,
    crd_registry: ArcSwap<CrdRegistry>,
    crd_registry_lock: Mutex<()>,
    prefix: String,
    /// Weak, because it looks Services up here.
    converter: OnceLock<Weak<dyn WebhookConverter>>,
    /// What this server has written.
    pub own_writes: OwnWrites,
    /// What admission reads from the store: its revision, and objects that a cache lacks.
    pub admission_reads: Arc<BatchedReads>,
    /// The objects that admission looks up again and again.
    pub admission_objects: ParsedObjects,
    /// The admission revision that this server read last.
    pub last_announcement: LastAnnouncement,
}

impl Objects {
    /// Objects under `prefix` (`/registry`).
    pub fn new(store: Arc<Store>, caches: Caches, registry: Registry, prefix: &str) -> Self {
        let prefix = format!("/{}", prefix.trim_matches('/'));
        Self {
            admission_reads: BatchedReads::new(Arc::clone(&store)),
            store,
            caches,
            registry,
            crd_registry: ArcSwap::default(),
            crd_registry_lock: Mutex::default(),
            prefix,
            converter: OnceLock::new(),
            own_writes: OwnWrites::default(),
            admission_objects: ParsedObjects::default(),
            last_announcement: LastAnnouncement::default(),
        }
    }

    /// Sets what calls conversion webhooks.
    pub fn set_converter(&self, converter: &Arc<dyn WebhookConverter>) {
        self.converter.get_or_init(|| Arc::downgrade(converter));
    }

    fn converter(&self) -> Result<Arc<dyn WebhookConverter>, Status> {
        self.converter
            .get()
            .and_then(Weak::upgrade)
            .ok_or_else(|| Status::service_unavailable("the server is shutting down"))
    }

    /// Replaces cached objects by their conversions to the version of `served`, if a webhook converts them. Everything that
    /// reads a custom resource's cache passes its entries through here.
    pub async fn convert_entries(
        &self,
        served: &Arc<ServedResource>,
        entries: &mut [Arc<Entry>],
    ) -> Result<(), Status> {
        match served.conversion_webhook() {
            Some(_) => self.converter()?.entries(served, entries).await,
            None => Ok(()),
        }
    }

    /// Converts an object of `served` to `desired`, if a webhook converts it; otherwise returns it unchanged.
    pub async fn convert(
        &self,
        served: &ServedResource,
        object: Value,
        desired: &GroupVersionKind,
    ) -> Result<Value, Status> {
        match served.conversion_webhook() {
            Some(webhook) => self.converter()?.object(webhook, object, desired).await,
            None => Ok(object),
        }
    }

    /// An object of the version served as it is stored.
    pub async fn encode(&self, served: &ServedResource, object: &Value) -> Result<Bytes, Status> {
        match served.conversion_webhook() {
            Some(_) => served.encode(&self.convert(served, object.clone(), &served.storage).await?),
            None => served.encode(object),
        }
    }

    /// A stored value in the version served.
    pub async fn decode(&self, served: &ServedResource, key: String, kv: &Kv) -> Result<Stored, Status> {
        let (mut object, is_converted) = decode_stored(served, &kv.value)?;
        meta::set_resource_version(&mut object, kv.mod_revision.unsigned_abs());

        let needs_migration = is_converted
            || (served.descriptor.custom.is_some() && meta::api_version(&object) != served.storage.api_version());
        let object = self.serve(served, object).await?;
        Ok(Stored {
            key,
            object,
            revision: kv.mod_revision,
            is_stale: kv.is_stale || needs_migration,
            bytes: kv.value.clone(),
        })
    }

    /// What a read gives after `object` is stored as `encoded`. A custom resource takes on the schema of its storage version.
    pub async fn as_read(&self, served: &ServedResource, object: Value, encoded: &[u8]) -> Result<Value, Status> {
        if served.descriptor.custom.is_none() || served.descriptor.gvk == served.storage {
            return Ok(object);
        }

        let mut stored = codec::decode_any(encoded).map_err(|error| Status::internal_error(&error.to_string()))?;
        meta::set_str(&mut stored, "resourceVersion", meta::resource_version(&object));
        self.serve(served, stored).await
    }

    /// Brings a decoded object from the version that it is stored in to the one served.
    async fn serve(&self, served: &ServedResource, mut object: Value) -> Result<Value, Status> {
        let Some(webhook) = served.conversion_webhook() else {
            let stored_in = served.descriptor.custom.as_ref().map(|_| meta::api_version(&object).to_owned());
            return Ok(served.read_stored(object, stored_in.as_deref()));
        };

        webhook.default_stored(&mut object);
        Ok(served.read_stored(self.convert(served, object, &served.descriptor.gvk).await?, None))
    }

    /// The resource of CustomResourceDefinitions.
    pub fn definitions(&self) -> &Arc<ServedResource> {
        self.registry.preferred(DEFINITIONS.0, DEFINITIONS.1).expect("definitions are in the resource table")
    }

    /// The custom resources, as this server's cache of CRDs has them now.
    pub fn crd_registry(&self) -> Arc<CrdRegistry> {
        let known = self.crd_registry.load_full();
        let Some((snapshot, number)) = self.cache(self.definitions()).changed_since(known.number()) else {
            return known;
        };

        // One at a time, so that each CRD is parsed once and retired once.
        let _turn = self.crd_registry_lock.lock();
        let known = self.crd_registry.load_full();
        if known.number() >= Some(number) {
            return known;
        }

        let next = Arc::new(known.next(&snapshot, number));
        self.crd_registry.store(Arc::clone(&next));
        next
    }

    /// The custom resources as the store has them now, if it responds: discovery must not lag behind an acknowledged write.
    pub async fn current_crd_registry(&self) -> Arc<CrdRegistry> {
        let cache = self.cache(self.definitions());
        let now = if cache.is_exact() { self.store.current_revision().await.unwrap_or(1) } else { 1 };
        if !cache.wait(now, FILL_WAIT).await {
            tracing::debug!(now, "definitions may be out of date");
        }
        self.crd_registry()
    }

    /// The resource of a URL. One that another server has only just established is waited for.
    ///
    /// # Errors
    /// 404 if there is none; 503 while the CRDs are not synced.
    pub async fn find(&self, group: &str, version: &str, plural: &str) -> Result<Arc<ServedResource>, Status> {
        if let Some(served) = self.registry.find(group, version, plural) {
            return Ok(Arc::clone(served));
        }
        if self.registry.is_disabled(group, version, plural) {
            return Err(Status::path_not_found());
        }
        if let Some(served) = self.crd_registry().find(group, version, plural) {
            return Ok(Arc::clone(served));
        }

        // A CRD's group always has a dot.
        if group.contains('.') {
            self.wait_for_crd(&format!("{plural}.{group}")).await?;
        }
        self.crd_registry().find(group, version, plural).cloned().ok_or_else(Status::path_not_found)
    }

    /// Waits until the cache has a CRD as the store has it.
    async fn wait_for_crd(&self, name: &str) -> Result<(), Status> {
        let definitions = self.definitions();
        let (found, _) = self.store.get(&self.key(definitions, "", name)).await?;
        let Some(kv) = found else { return Ok(()) };
        if self.cache(definitions).wait(kv.mod_revision, DEFINITION_WAIT).await {
            return Ok(());
        }

        let why = format!("the definition of {name} is not known to this server yet");
        Err(Status::service_unavailable(why).with_retry_after_seconds(1))
    }

    /// Key behind the store's prefix.
    pub fn path(&self, rest: &str) -> String {
        format!("{}/{rest}", self.prefix)
    }

    /// Prefix of a resource's keys, ending in a slash.
    pub fn prefix_of(&self, served: &ServedResource) -> String {
        [&self.prefix, "/", &served.storage_path, "/"].concat()
    }

    /// Each resource that has objects in the store, in one of its versions, by its prefix.
    pub fn stored_resources(&self) -> std::collections::BTreeMap<String, Arc<ServedResource>> {
        let registry = &self.registry;
        let built_in = registry.all().filter_map(|served| registry.preferred(&served.api.group, &served.api.plural));
        let custom = self.crd_registry();

        let mut resources = std::collections::BTreeMap::new();
        for served in built_in.chain(custom.all()).filter(|served| served.is_stored()) {
            resources.entry(self.prefix_of(served)).or_insert_with(|| Arc::clone(served));
        }
        resources
    }

    /// The resource that an owner reference names, in one of its versions, if the store holds its objects.
    pub fn stored_kind(&self, group: &str, kind: &str) -> Option<Arc<ServedResource>> {
        let is_it = |served: &&Arc<ServedResource>| served.api.kind == kind && served.api.group == group;
        let found = self.registry.all().find(is_it).cloned();
        found.or_else(|| self.crd_registry().all().find(is_it).cloned()).filter(|served| served.is_stored())
    }

    /// Key of an object.
    pub fn key(&self, served: &ServedResource, namespace: &str, name: &str) -> String {
        [&self.prefix, "/", &served.storage_path, "/", &served.local_key(namespace, name)].concat()
    }

    /// Reads an object from the store.
    pub async fn get(&self, served: &ServedResource, namespace: &str, name: &str) -> Result<Option<Stored>, Status> {
        let key = self.key(served, namespace, name);
        let Some(kv) = self.store.get(&key).await?.0 else { return Ok(None) };
        self.decode(served, key, &kv).await.map(Some)
    }

    /// [`Self::get`] in a round trip that it shares with the admission of other requests.
    pub async fn get_for_admission(
        &self,
        served: &ServedResource,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Stored>, Status> {
        let key = self.key(served, namespace, name);
        let Some(kv) = self.admission_reads.get(&key).await? else { return Ok(None) };
        self.decode(served, key, &kv).await.map(Some)
    }

    /// As [`Self::get_for_admission`], of only the scalars in the object's first two levels.
    pub async fn get_outline(
        &self,
        served: &ServedResource,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, Status> {
        let Some(kv) = self.admission_reads.get(&self.key(served, namespace, name)).await? else { return Ok(None) };
        let cache = self.caches.running(&self.prefix_of(served));
        let entry = Self::entry(served, cache.as_deref(), &served.local_key(namespace, name), &kv)?;
        Ok(Some(entry.outline()))
    }

    /// An object as it probably is in the store: from a running watch cache, unless this server has written it since.
    pub fn guess(&self, served: &ServedResource, namespace: &str, name: &str) -> Option<Kv> {
        let cache = self.caches.running(&self.prefix_of(served))?;
        if !served.has_protobuf || !cache.has_reached(self.own_writes.last(&self.key(served, namespace, name))) {
            return None;
        }

        let entry = cache.get(&served.local_key(namespace, name))?;
        let value = entry.known_protobuf()?;
        Some(Kv { key: Bytes::new(), value, mod_revision: entry.revision, create_revision: 0, is_stale: false })
    }

    /// Reads an object from the store as the cache would hold it.
    pub async fn get_entry(
        &self,
        served: &ServedResource,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Entry>>, Status> {
        let (found, _) = self.store.get(&self.key(served, namespace, name)).await?;
        let local = served.local_key(namespace, name);
        let cache = self.caches.running(&self.prefix_of(served));
        found.map(|kv| Self::entry(served, cache.as_deref(), &local, &kv)).transpose()
    }

    /// The entry of a stored value. Where `cache` has the same, that is shared instead of decoded and held twice.
    pub fn entry(served: &ServedResource, cache: Option<&Cache>, key: &str, kv: &Kv) -> Result<Arc<Entry>, Status> {
        if let Some(entry) = cache.and_then(|cache| cache.get(key)).filter(|entry| entry.is_of(kv)) {
            return Ok(entry);
        }
        let entry = decode_entry(served, &kv.value, kv.mod_revision);
        entry.map(Arc::new).map_err(|error| Status::internal_error(&format!("{key}: {error}")))
    }

    /// The cache of a resource.
    pub fn cache(&self, served: &Arc<ServedResource>) -> Arc<Cache> {
        if let Some(cache) = served.cache.get().and_then(Weak::upgrade) {
            return cache;
        }

        let decode = || -> Decode {
            let served = Arc::clone(served);
            Arc::new(move |_, stored, revision| decode_entry(&served, stored, revision))
        };
        let cache = self.caches.cache(&self.prefix_of(served), decode);
        // That of a custom resource ends with its CRD.
        if served.descriptor.custom.is_none() {
            served.cache.get_or_init(|| Arc::downgrade(&cache));
        }
        cache
    }

    /// An object as the cache knows it, or, if it does not, as the store does.
    pub async fn cached(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, Status> {
        let served = self.served(group, resource)?;
        let cache = self.cache(served);
        if cache.wait(1, FILL_WAIT).await {
            let entry = cache.get(&served.local_key(namespace, name));
            if let Some(entry) = entry {
                return Ok(Some(served.read(&entry)));
            }
        }
        Ok(self.get(served, namespace, name).await?.map(|stored| stored.object))
    }

    /// An object as the store knows it, and the revision of its last change.
    pub async fn live(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<(Value, i64)>, Status> {
        let served = self.served(group, resource)?;
        Ok(self.get(served, namespace, name).await?.map(|stored| (stored.object, stored.revision)))
    }

    /// All cached objects of a resource in a namespace (empty: everywhere).
    pub async fn all_cached(&self, group: &str, resource: &str, namespace: &str) -> Result<Vec<Value>, Status> {
        self.cached_where(self.served(group, resource)?, namespace, |_| true).await
    }

    /// The cached EndpointSlices of a Service.
    pub async fn cached_slices(&self, namespace: &str, service: &str) -> Result<Vec<Value>, Status> {
        let is_its =
            |entry: &Entry| entry.labels.get("kubernetes.io/service-name").and_then(Value::as_str) == Some(service);
        self.cached_where(self.served("discovery.k8s.io", "endpointslices")?, namespace, is_its).await
    }

    /// Those of one namespace are bounded, since a tenant decides how large they are.
    async fn cached_where(
        &self,
        served: &Arc<ServedResource>,
        namespace: &str,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> Result<Vec<Value>, Status> {
        let cache = self.cache(served);
        if !cache.wait(1, FILL_WAIT).await {
            return Err(Status::service_unavailable("the cache is not filled yet").with_retry_after_seconds(1));
        }

        let prefix = served.local_prefix(namespace);
        let (snapshot, _) = cache.snapshot();
        let range = snapshot.range(Arc::<str>::from(prefix.as_str())..).take_while(|(key, _)| key.starts_with(&prefix));
        let entries: Vec<&Entry> = range.map(|(_, entry)| &**entry).filter(|entry| is_wanted(entry)).collect();

        if !namespace.is_empty() && entries.iter().map(|entry| entry.size_bytes()).sum::<usize>() > NAMESPACE_BYTES_MAX
        {
            let resource = &served.descriptor.resource;
            let mib = NAMESPACE_BYTES_MAX >> 20;
            let message = format!("this needs over {mib} MiB of {resource} in the namespace {namespace}: delete some");
            return Err(Status::failure(403, "Forbidden", message));
        }
        Ok(entries.into_iter().map(|entry| served.read(entry)).collect())
    }

    /// Visits all objects of a resource as the store knows them, at one revision.
    pub async fn visit_stored(&self, group: &str, resource: &str, mut visit: impl FnMut(&Value)) -> Result<(), Status> {
        let served = self.served(group, resource)?;
        let prefix = self.prefix_of(served);
        let mut start = prefix.clone().into_bytes();
        let end = prefix_end(prefix.as_bytes());
        let mut revision = 0;

        loop {
            let page = self.store.list(&start, &end, PAGE_OBJECTS, revision).await?;
            // A response has the store's current revision, not the requested one.
            if revision == 0 {
                revision = page.revision;
            }
            for kv in &page.kvs {
                let stored = self.decode(served, String::new(), kv).await?;
                visit(&stored.object);
            }

            match page.kvs.last() {
                // The last key's successor.
                Some(last) if page.more => start = [&last.key[..], &[0]].concat(),
                _ => return Ok(()),
            }
        }
    }

    /// Objects of a resource from the key `start` on, as the store has them now, and the key at which more follow.
    pub async fn page(&self, served: &ServedResource, start: &str) -> Result<(Vec<Stored>, Option<String>), Status> {
        let (kvs, next) = self.undecoded_page(served, start).await?;

        let mut objects = Vec::new();
        for kv in &kvs {
            objects.push(self.decode(served, String::from_utf8_lossy(&kv.key).into_owned(), kv).await?);
        }
        Ok((objects, next))
    }

    /// As [`Self::page`], without decoding or converting the values.
    pub async fn undecoded_page(
        &self,
        served: &ServedResource,
        start: &str,
    ) -> Result<(Vec<Kv>, Option<String>), StoreError> {
        let end = prefix_end(self.prefix_of(served).as_bytes());
        let page = self.store.list(start.as_bytes(), &end, PAGE_OBJECTS, 0).await?;

        // The last key's successor.
        let last = page.kvs.last().filter(|_| page.more);
        let next = last.map(|last| format!("{}\0", String::from_utf8_lossy(&last.key)));
        Ok((page.kvs, next))
    }

    /// The preferred version of a built-in resource.
    pub fn served(&self, group: &str, resource: &str) -> Result<&Arc<ServedResource>, Status> {
        self.registry
            .preferred(group, resource)
            .ok_or_else(|| Status::internal_error(&format!("{resource}.{group} is not served")))
    }
}

/// A stored value in the storage version, and whether it had to be converted to that.
pub fn decode_stored(served: &ServedResource, stored: &Bytes) -> Result<(Value, bool), Status> {
    let unreadable = |error| Status::internal_error(&format!("the stored object cannot be read: {error}"));
    let converted = to_storage_version(stored, &served.storage).map_err(unreadable)?;
    let object = codec::decode_any(converted.as_deref().unwrap_or(stored)).map_err(unreadable)?;
    Ok((object, converted.is_some()))
}

fn decode_entry(served: &ServedResource, stored: &Bytes, revision: i64) -> Result<Entry, String> {
    let converted = to_storage_version(stored, &served.storage).map_err(|error| error.to_string())?;
    let current = converted.as_deref().unwrap_or(stored);
    let protobuf = codec::set_resource_version(current, revision.unsigned_abs()).ok().map(Bytes::from);
    if served.is_transcodable()
        && let Some(envelope) = &protobuf
        && let Ok(entry) = Entry::of_protobuf(revision, envelope.clone())
    {
        return Ok(entry.read_from(stored, protobuf));
    }

    let mut object = codec::decode_any(current).map_err(|error| error.to_string())?;
    meta::set_resource_version(&mut object, revision.unsigned_abs());
    let api_version = served.descriptor.custom.as_ref().map(|_| meta::api_version(&object).into());
    let mut entry = served.entry(object, revision).read_from(stored, protobuf);
    entry.api_version = api_version;
    Ok(entry)
}
