//! The served resources: built-in ones from the resource table, and custom ones, each with its rules and storage form.

use crate::api_resource::ApiResource;
use crate::cache::{Cache, Entry};
use crate::json::to_json;
use bytes::Bytes;
use foldhash::{HashMap, HashMapExt as _};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use xebec_api::resource::releases::{Lifecycle, all_resources};
use xebec_api::resource::{REGISTRY, Resource, Storage};
use xebec_api::{Features, GateSettings, GroupResource, GroupVersionKind, Release, Status, codec, meta, schema};
use xebec_apiserver_core::conversion::Conversion;
use xebec_apiserver_core::custom::{ConversionWebhook, Kind};
use xebec_apiserver_core::fields;
use xebec_apiserver_core::registry::{ResourceDescriptor, StatusRule};

/// Numbers the served resources, so that a cached encoding records which one it is for.
static NUMBERS: AtomicU64 = AtomicU64::new(1);

/// One resource in one version.
pub struct ServedResource {
    /// Names and rules.
    pub descriptor: ResourceDescriptor,
    /// The version at rest.
    pub storage: GroupVersionKind,
    /// Path of its keys behind the store's prefix; empty: not stored.
    pub storage_path: String,
    /// Kind of its lists.
    pub list_kind: String,
    /// Whether it has a protobuf form.
    pub has_protobuf: bool,
    /// Its discovery entry.
    pub api: ApiResource,
    /// The releases that serve it.
    pub lifecycle: Lifecycle,
    /// Cancelled when its CRD changes, which closes its watches; never for a built-in resource.
    pub retired: CancellationToken,
    /// Distinguishes it from other resources, and from itself under an earlier CRD.
    number: u64,
    /// The watch cache of a built-in resource, once it has been asked for. A write consults several.
    pub cache: OnceLock<Weak<Cache>>,
}

impl ServedResource {
    fn of(resource: &'static Resource, lifecycle: Lifecycle) -> Self {
        let gvk = GroupVersionKind::new(resource.group, resource.version, resource.kind);
        let with_status = resource.subresources.iter().any(|sub| sub.name == "status");
        let status = if with_status { StatusRule::Subresource } else { StatusRule::Plain };
        let storage_path = match &resource.storage {
            Storage::Stored { prefix } => prefix.trim_start_matches(REGISTRY).trim_matches('/').to_owned(),
            Storage::Virtual => String::new(),
        };

        Self {
            descriptor: ResourceDescriptor::new(gvk.clone(), resource.plural, resource.namespaced, status),
            storage: resource.storage_gvk(),
            storage_path,
            list_kind: resource.list_kind.clone(),
            has_protobuf: schema::built_in_schema().kind(&gvk).is_some(),
            api: ApiResource::from(resource),
            lifecycle,
            retired: CancellationToken::new(),
            number: NUMBERS.fetch_add(1, Ordering::Relaxed),
            cache: OnceLock::new(),
        }
    }

    /// A custom resource, served until it is `retired`.
    pub fn defined(kind: &Arc<Kind>, retired: CancellationToken) -> Self {
        let gvk = &kind.gvk;
        Self {
            descriptor: ResourceDescriptor::custom(Arc::clone(kind)),
            storage: GroupVersionKind::new(&*gvk.group, &*kind.storage_version, &*gvk.kind),
            storage_path: format!("{}/{}", gvk.group, kind.plural),
            list_kind: kind.list_kind.clone(),
            has_protobuf: false,
            api: ApiResource::from(&**kind),
            lifecycle: Lifecycle::ALWAYS,
            retired,
            number: NUMBERS.fetch_add(1, Ordering::Relaxed),
            cache: OnceLock::new(),
        }
    }

    /// Identifies this version under this state of its CRD.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The webhook that converts its objects between versions, if it has one.
    pub fn conversion_webhook(&self) -> Option<&Arc<ConversionWebhook>> {
        self.descriptor.custom.as_ref()?.conversion_webhook()
    }

    /// The cache entry of an object that has its resourceVersion.
    pub fn entry(&self, mut object: Value, revision: i64) -> Entry {
        self.type_claim_templates(&mut object);
        let labels = meta::labels(&object).cloned().unwrap_or_default();
        let fields = self.fields(&object);

        if let Some(map) = object.as_object_mut() {
            map.remove("apiVersion");
            map.remove("kind");
        }
        Entry::new(revision, labels, fields, Bytes::from(to_json(&object).into_boxed_slice()))
    }

    /// Whether the stored protobuf alone gives the JSON of the stored version.
    pub fn is_transcodable(&self) -> bool {
        self.has_protobuf && !self.descriptor.is("apps", "StatefulSet")
    }

    /// Whether a response can be made from the stored protobuf without decoding it.
    pub fn is_served_as_stored(&self) -> bool {
        self.is_transcodable() && !self.converts()
    }

    /// Whether its objects are stored.
    pub fn is_stored(&self) -> bool {
        !self.storage_path.is_empty()
    }

    /// Key of an object behind the resource's prefix.
    pub fn local_key(&self, namespace: &str, name: &str) -> String {
        if self.descriptor.namespaced { format!("{namespace}/{name}") } else { name.to_owned() }
    }

    /// What the keys of a namespace (empty: all) begin with, behind the resource's prefix.
    pub fn local_prefix(&self, namespace: &str) -> String {
        if self.descriptor.namespaced && !namespace.is_empty() { format!("{namespace}/") } else { String::new() }
    }

    /// An object of the version served, in the storage version.
    pub fn in_storage_version(&self, mut object: Value) -> Value {
        match &self.descriptor.custom {
            Some(kind) => kind.store(&mut object),
            None => self.conversion().store(&mut object),
        }
        meta::set_gvk(&mut object, &self.storage);
        object
    }

    /// The object as it is stored: in the storage version, without what the store itself knows.
    pub fn encode(&self, object: &Value) -> Result<Bytes, Status> {
        let failed =
            |error: &dyn std::fmt::Display| Status::internal_error(&format!("cannot encode the object: {error}"));

        // Patching the bytes spares most objects a copy.
        let is_plain = self.has_protobuf && !self.converts() && object["metadata"].get("selfLink").is_none();
        if is_plain && let Ok(encoded) = codec::encode_envelope(&self.storage, object) {
            return codec::set_resource_version(&encoded, 0).map(Bytes::from).map_err(|error| failed(&error));
        }

        let is_as_stored = self.descriptor.custom.is_some()
            && self.descriptor.gvk == self.storage
            && meta::gvk(object).is_ok_and(|gvk| gvk == self.storage)
            && ["resourceVersion", "selfLink"].iter().all(|field| object["metadata"].get(field).is_none());
        if is_as_stored {
            return Ok(to_json(object).into());
        }

        let mut stored = self.in_storage_version(object.clone());
        let metadata = meta::metadata_mut(&mut stored);
        metadata.remove("resourceVersion");
        metadata.remove("selfLink");

        let encoded = if self.has_protobuf {
            codec::encode_envelope(&self.storage, &stored).map_err(|error| match error {
                codec::Error::TooDeep => Status::bad_request(format!(
                    "the object exceeds the nesting depth limit of {} protobuf messages",
                    codec::DEPTH_MAX
                )),
                error => failed(&error),
            })?
        } else {
            serde_json::to_vec(&stored).map_err(|error| failed(&error))?
        };
        Ok(Bytes::from(encoded))
    }

    /// Whether the served form may differ from the stored one in more than its `apiVersion`. A custom resource's
    /// depends on its CRD's current schema.
    pub fn converts(&self) -> bool {
        self.descriptor.custom.is_some() || self.descriptor.gvk != self.storage
    }

    /// A cached object in the version served as JSON, without `apiVersion` and `kind`; encoded once.
    pub fn json(&self, entry: &Entry) -> Bytes {
        if !self.converts() {
            return entry.json();
        }

        entry.form(self.number, |entry| {
            let mut object = self.read(entry);
            if let Some(map) = object.as_object_mut() {
                map.remove("apiVersion");
                map.remove("kind");
            }
            Bytes::from(to_json(&object).into_boxed_slice())
        })
    }

    fn conversion(&self) -> Conversion {
        let served = &self.descriptor.gvk;
        let stored = &self.storage;
        Conversion::of((&served.group, &served.version, &served.kind), (&stored.group, &stored.version))
    }

    /// A cached object in the version served.
    pub fn read(&self, entry: &Entry) -> Value {
        self.read_stored(entry.value(), entry.api_version.as_deref())
    }

    /// [`Self::typed`] for an object from the store. A custom resource gets the defaults of the version that it is `stored_in`.
    pub fn read_stored(&self, mut object: Value, stored_in: Option<&str>) -> Value {
        let Some(kind) = &self.descriptor.custom else { return self.typed(object) };
        xebec_apiserver_core::custom::kind::serve_stored(kind, &mut object, stored_in);
        meta::set_gvk(&mut object, &self.descriptor.gvk);
        object
    }

    /// A stored object in the form and with the `apiVersion` and `kind` of the version served.
    pub fn typed(&self, mut object: Value) -> Value {
        match &self.descriptor.custom {
            Some(kind) => kind.serve(&mut object),
            None if self.converts() && self.conversion() == Conversion::Same => self.keep_own_fields(&mut object),
            None => self.conversion().serve(&mut object),
        }
        self.type_claim_templates(&mut object);
        meta::set_gvk(&mut object, &self.descriptor.gvk);
        object
    }

    /// A stable version may lack fields of the beta that it is stored in.
    fn keep_own_fields(&self, object: &mut Value) {
        if let Err(error) = codec::canonicalize(&self.descriptor.gvk, object) {
            tracing::debug!(%error, kind = %self.descriptor.gvk, "an object does not fit the served version");
        }
    }

    /// Protobuf stores no `apiVersion` and `kind` for the claim templates of a StatefulSet.
    fn type_claim_templates(&self, object: &mut Value) {
        if self.descriptor.is("apps", "StatefulSet") {
            xebec_apiserver_core::defaults::claim_template_types(object);
        }
    }

    /// What a stored object of it may be selected by.
    pub fn fields(&self, stored: &Value) -> BTreeMap<String, String> {
        fields::of_stored(&self.descriptor.gvk.group, &self.descriptor.gvk.kind, stored)
    }
}

/// The release that is served, and how current that knowledge is.
#[derive(Clone, Copy)]
pub struct Served {
    features: Features,
    /// The store's revision when the cluster's version was read; 0 before that.
    revision: i64,
}

/// Everything that is built in, in the cluster's Kubernetes version.
pub struct Registry {
    served: watch::Sender<Served>,
    all: Vec<Arc<ServedResource>>,
    /// By plural, which few resources share.
    reachable: HashMap<&'static str, Vec<Arc<ServedResource>>>,
    /// By plural, one of each group.
    preferred: HashMap<&'static str, Vec<Arc<ServedResource>>>,
}

impl Registry {
    /// The built-in resources.
    pub fn built_in() -> Self {
        let mut all = Vec::new();
        let mut reachable: HashMap<_, Vec<_>> = HashMap::new();
        let mut preferred: HashMap<_, Vec<Arc<ServedResource>>> = HashMap::new();
        for (resource, lifecycle) in all_resources() {
            let served = Arc::new(ServedResource::of(resource, *lifecycle));
            all.push(Arc::clone(&served));
            reachable.entry(resource.plural).or_default().push(Arc::clone(&served));

            // Caches decode what is stored, so that the storage version is the one to read in.
            let is_storage = resource.storage_gvk() == resource.gvk();
            let of_groups = preferred.entry(resource.plural).or_default();
            match of_groups.iter_mut().find(|other| other.api.group == resource.group) {
                Some(other) if is_storage => *other = served,
                Some(_) => {}
                None => of_groups.push(served),
            }
        }

        let served = watch::Sender::new(Served { features: Features::of(Release::OLDEST), revision: 0 });
        Self { served, all, reachable, preferred }
    }

    /// Applies `--feature-gates` and `--emulated-version`. No version in the store replaces the latter.
    pub fn with_flags(mut self, settings: GateSettings, emulated: Option<Release>) -> Self {
        // The control loops honour DeviceTaintRules while this version is served.
        let newest = Features { release: Release::NEWEST, settings };
        if !newest.is_on("DRADeviceTaints") || !newest.is_on("DRADeviceTaintRules") {
            self.disable("resource.k8s.io", "v1", "devicetaintrules");
        }

        let features = Features { release: emulated.unwrap_or(Release::OLDEST), settings };
        self.served.send_replace(Served { features, revision: if emulated.is_some() { i64::MAX } else { 0 } });
        self
    }

    /// What is on now.
    pub fn features(&self) -> Features {
        self.served.borrow().features
    }

    /// Whether the release is the cluster's, and not only assumed.
    pub fn knows_release(&self) -> bool {
        self.served.borrow().revision > 0
    }

    /// Serves what the store had at `revision`, unless a later read was faster. Returns whether that is news.
    pub fn set_release(&self, release: Release, revision: i64) -> bool {
        self.served.send_if_modified(|served| {
            if revision <= served.revision {
                return false;
            }

            let is_news = served.revision == 0 || served.features.release != release;
            *served = Served { features: Features { release, ..served.features }, revision };
            is_news
        })
    }

    /// Notifies of each change of the release.
    pub fn changes(&self) -> watch::Receiver<Served> {
        self.served.subscribe()
    }

    /// Takes resources out of the API. The server itself still reads their stored objects.
    pub fn without(mut self, disabled: &[&Resource]) -> Self {
        for resource in disabled {
            self.disable(resource.group, resource.version, resource.plural);
        }
        self
    }

    fn disable(&mut self, group: &str, version: &str, plural: &str) {
        if let Some(all) = self.reachable.get_mut(plural) {
            all.retain(|served| served.api.group != group || served.api.version != version);
        }
    }

    /// The resources that clients can reach.
    pub fn enabled(&self) -> impl Iterator<Item = &Arc<ServedResource>> {
        self.all().filter(|served| self.find(&served.api.group, &served.api.version, &served.api.plural).is_some())
    }

    /// Whether a resource is built in and turned off.
    pub fn is_disabled(&self, group: &str, version: &str, plural: &str) -> bool {
        self.find(group, version, plural).is_none()
            && self
                .all()
                .any(|served| served.api.plural == plural && served.api.group == group && served.api.version == version)
    }

    /// Every resource in every version that the release has, in the table's order.
    pub fn all(&self) -> impl Iterator<Item = &Arc<ServedResource>> {
        let release = self.features().release;
        self.all.iter().filter(move |served| served.lifecycle.since <= release)
    }

    /// Those of [`Self::all`] that are stored, each with the path of its keys.
    pub fn storage_paths(&self) -> impl Iterator<Item = (&GroupResource, &str)> {
        let stored = self.all().filter(|served| served.is_stored());
        stored.map(|served| (&served.descriptor.resource, served.storage_path.as_str()))
    }

    /// The resource of a URL.
    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<ServedResource>> {
        let served = self
            .reachable
            .get(plural)?
            .iter()
            .find(|served| served.api.group == group && served.api.version == version)?;
        (served.lifecycle.since == Release::OLDEST || served.lifecycle.since <= self.features().release)
            .then_some(served)
    }

    /// A resource in the version in which it is stored.
    pub fn preferred(&self, group: &str, plural: &str) -> Option<&Arc<ServedResource>> {
        self.preferred.get(plural)?.iter().find(|served| served.api.group == group)
    }
}
