//! Draws the steps on the objects of one resource, built-in or custom.

use http::Method;
use serde_json::{Value, json};
use xebec_api::meta;
use xebec_store_rng::SeededRng;

use super::{
    step::{Edit, Request, Step},
    template::{Drawer, Extent},
};
use crate::api::{APPLY, JSON_PATCH, MERGE, STRATEGIC};

/// The annotation of the object whose event ends a stretch of a watch.
pub const MARK: &str = "example.com/mark";
/// The label of the second watch.
pub const SELECTOR: &str = "tier%3Dweb";
const ODD_SUFFIX: &str = "Team #1: ü?";
const MANAGERS: [&str; 4] = ["one", "one", "two", "kubectl"];

/// One version of a resource.
#[derive(Clone)]
pub struct Resource {
    pub api_version: String,
    pub kind: String,
    pub plural: String,
    pub is_namespaced: bool,
    /// With managers in other versions, upstream stops tracking an object that repeats a list's key, and lets an ignored status
    /// take fields from their owners. So neither is sent.
    pub has_other_versions: bool,
    /// The field of `spec` that a Scale sets.
    pub replicas_field: &'static str,
    /// Templates: `object` without its metadata, and under `subresources` the body of each.
    pub templates: Value,
}

impl Resource {
    fn is_custom(&self) -> bool {
        self.api_version.contains(".example.com/")
    }
}

pub struct Script {
    pub seed: u64,
    pub rng: SeededRng,
    /// The sequence's namespace, and the start of its objects' names.
    pub id: String,
    pub steps: Vec<Step>,
    /// If not, only subresources get a server-side apply.
    pub applies_to_objects: bool,
    variant: usize,
    metadata: Value,
}

impl Script {
    /// `metadata` is the template of all objects' metadata.
    pub fn new(seed: u64, metadata: Value) -> Self {
        let mut rng = SeededRng::new(seed);
        let variant = rng.below(60);
        Self { seed, rng, id: format!("s{seed}"), steps: Vec::new(), applies_to_objects: true, variant, metadata }
    }

    pub fn send(&mut self, request: Request) {
        self.steps.push(Step::Send(request));
    }

    pub fn draw(&mut self, template: &Value, extent: Extent) -> Value {
        Drawer { rng: &mut self.rng, variant: self.variant }.draw(template, extent)
    }

    pub fn collection(&self, resource: &Resource) -> String {
        let root = if resource.api_version == "v1" { "api" } else { "apis" };
        let scope = if resource.is_namespaced { format!("/namespaces/{}", self.id) } else { String::new() };
        format!("/{root}/{}{scope}/{}", resource.api_version, resource.plural)
    }

    pub fn name(&self, suffix: &str) -> String {
        format!("{}-{suffix}", self.id)
    }

    pub fn path(&self, resource: &Resource, name: &str) -> String {
        format!("{}/{}", self.collection(resource), xebec_api::url::escape(name))
    }

    /// Creates an object, by POST or by apply.
    pub fn create(&mut self, resource: &Resource, name: &str) {
        let mut object = self.object(resource, name, Extent::Whole);
        let manager = self.rng.pick(&MANAGERS);
        let request = if self.rng.one_in(2) || !self.applies_to_objects {
            if resource.is_custom() {
                // Upstream rejects replicas that are written so.
                let spec = object.get_mut("spec").and_then(Value::as_object_mut).into_iter().flatten();
                spec.filter(|(key, _)| *key != resource.replicas_field).for_each(|(_, value)| write_as_floats(value));
            }
            Request::new(Method::POST, format!("{}?fieldManager={manager}", self.collection(resource)), object)
        } else {
            Request::patch(format!("{}?fieldManager={manager}", self.path(resource, name)), APPLY, object)
        };
        self.send(request);
    }

    /// Writes an object that both watches select, and reads them up to its event.
    pub fn compare_events(&mut self, resource: &Resource) {
        let name = self.name("mark");
        let mark = format!("step-{}", self.steps.len());
        let mut object = self.object(resource, &name, Extent::Least);
        meta::set_label(&mut object, "tier", "web");
        meta::set_annotation(&mut object, MARK, &mark);

        self.send(Request::patch(
            format!("{}?fieldManager=mark&force=true", self.path(resource, &name)),
            APPLY,
            object,
        ));
        self.steps.push(Step::EventsUntil(mark));
    }

    /// Adds one operation. A write is sometimes sent twice, and should then change nothing.
    pub fn operate(&mut self, resource: &Resource) {
        // Valid for roles and bindings, and rejected for most other kinds.
        let other = if resource.api_version.starts_with("rbac.") || self.rng.one_in(4) { ODD_SUFFIX } else { "b" };
        let suffix = if self.rng.one_in(8) { other } else { "a" };
        let name = self.name(suffix);
        let path = self.path(resource, &name);
        let subresources: Vec<&String> =
            resource.templates["subresources"].as_object().into_iter().flat_map(|all| all.keys()).collect();

        match self.rng.below(100) {
            0..4 => self.create(resource, &name),
            4..10 => self.delete(resource, &name),
            10..20 => return self.read(resource, &path),
            20..26 => return self.steps.push(Step::Update { path, query: String::new(), edit: Edit::Backdate }),
            26..52 if !subresources.is_empty() => {
                let subresource = *self.rng.pick(&subresources);
                self.write_subresource(resource, &name, subresource);
            }
            _ => self.write(resource, path, |script, extent| script.object(resource, &name, extent)),
        }

        if self.rng.one_in(6) {
            self.steps.extend(self.steps.last().cloned());
        }
    }

    fn object(&mut self, resource: &Resource, name: &str, extent: Extent) -> Value {
        let mut object = self.draw(&resource.templates["object"], extent);
        object["metadata"] = self.draw(&self.metadata.clone(), extent);
        object["apiVersion"] = resource.api_version.as_str().into();
        object["kind"] = resource.kind.as_str().into();
        meta::set_name(&mut object, name);
        if resource.is_custom() {
            // If they are applied, upstream stores them until the next write.
            meta::metadata_mut(&mut object).retain(|_, value| *value != json!({}) && *value != json!([]));
            // Upstream would turn it into null.
            if object["spec"] == json!({}) {
                meta::remove(&mut object, &["spec"]);
            }
        }

        // A status that is sent to the object itself must be ignored, if there is such a subresource.
        let status = &resource.templates["subresources"]["status"]["status"];
        if extent != Extent::Least && !status.is_null() && !resource.has_other_versions && self.rng.one_in(8) {
            object["status"] = self.draw(status, extent);
        }
        object
    }

    fn write_subresource(&mut self, resource: &Resource, name: &str, subresource: &str) {
        let template = &resource.templates["subresources"][subresource];
        let path = format!("{}/{subresource}", self.path(resource, name));
        let body = |script: &mut Self, extent| {
            // The spec must be ignored.
            let mut body = if subresource == "status" && !resource.has_other_versions && script.rng.one_in(5) {
                script.object(resource, name, extent)
            } else {
                json!({"apiVersion": resource.api_version, "kind": resource.kind, "metadata": {"name": name}})
            };
            for (key, field) in template.as_object().into_iter().flatten() {
                body[key] = script.draw(field, extent);
            }
            // Upstream lets a status write change them.
            meta::remove(&mut body, &["metadata", "ownerReferences"]);
            body
        };

        if ["binding", "eviction"].contains(&subresource) {
            let request = Request::new(Method::POST, path + &self.query(), body(self, Extent::Whole));
            self.send(request);
        } else if subresource == "scale" && self.rng.one_in(5) {
            self.send(Request::get(path));
        } else {
            if subresource == "scale" {
                self.own_replicas(resource, name);
            }
            self.write(resource, path, body);
        }
    }

    /// Upstream's Scale keeps its managed fields in order only if an applier owns the replicas.
    fn own_replicas(&mut self, resource: &Resource, name: &str) {
        let object = json!({"apiVersion": resource.api_version, "kind": resource.kind, "metadata": {"name": name},
            "spec": {resource.replicas_field: 10 + self.steps.len()}});
        self.send(Request::patch(
            format!("{}?fieldManager=sizer&force=true", self.path(resource, name)),
            APPLY,
            object,
        ));
    }

    /// A PUT, or a patch of any type.
    fn write(&mut self, resource: &Resource, path: String, body: impl Fn(&mut Self, Extent) -> Value) {
        let query = self.query();
        let patch = |media_type, body| Step::Send(Request::patch(format!("{path}{query}"), media_type, body));
        let update = |edit| Step::Update { path: path.clone(), query: query.clone(), edit };

        // Upstream takes what such a write drops from its owners, so it must not replace the list of containers.
        let only_merges = path.ends_with("/resize") || path.ends_with("/ephemeralcontainers");
        let may_apply = self.applies_to_objects || path.ends_with("/status");
        let step = match self.rng.below(100) {
            0..40 if !may_apply => patch(MERGE, body(self, Extent::Whole)),
            40.. if only_merges => patch(STRATEGIC, body(self, Extent::Whole)),
            0..40 => {
                let extent = if only_merges || self.rng.one_in(2) { Extent::Whole } else { Extent::Part };
                let force = self.rng.percent(55);
                // Upstream fails it, and the objects must stay equal.
                let is_dry_run = resource.is_custom() && path.ends_with("/scale") && !query.contains("dryRun");
                let option = if is_dry_run { "&dryRun=All" } else { "" };
                let mut body = body(self, extent);
                if resource.is_custom() && resource.has_other_versions && !path.ends_with("/scale") {
                    // Upstream skips the defaults of the request's version if an apply changes nothing.
                    meta::set_annotation(&mut body, &format!("step-{}", self.steps.len()), "");
                }
                Step::Send(Request::patch(format!("{path}{query}{option}&force={force}"), APPLY, body))
            }
            40..55 => patch(MERGE, body(self, Extent::PartWithNulls)),
            55..68 => {
                let mut body = body(self, Extent::PartWithNulls);
                self.add_directive(&mut body, &path);
                patch(STRATEGIC, body)
            }
            68..78 => {
                let object = body(self, Extent::Whole);
                patch(JSON_PATCH, self.json_patch(resource, &object))
            }
            78..88 => update(Edit::Merge(body(self, Extent::PartWithNulls))),
            88..91 => update(Edit::Merge(json!({}))),
            // Upstream takes whatever the body lacks from the managers of other versions, although it keeps those fields.
            91..96 if resource.has_other_versions && path.ends_with("/status") => {
                update(Edit::Merge(body(self, Extent::Whole)))
            }
            91..96 => update(Edit::Replace(body(self, Extent::Whole))),
            96..98 => {
                let mut unconditional = body(self, Extent::Part);
                unconditional["metadata"]["resourceVersion"] = Value::Null;
                update(Edit::Merge(unconditional))
            }
            98 => update(Edit::Merge(json!({"metadata": {"resourceVersion": "1"}}))),
            _ => patch(MERGE, json!({"metadata": {"managedFields": [{}]}})),
        };
        self.steps.push(step);
    }

    fn query(&mut self) -> String {
        let manager = self.rng.pick(&MANAGERS);
        let option = match self.rng.below(20) {
            0 | 1 => "&dryRun=All",
            2 => "&fieldValidation=Strict",
            _ => "",
        };
        format!("?fieldManager={manager}{option}")
    }

    /// Sometimes makes a strategic merge patch delete or reorder list items, or replace a map.
    fn add_directive(&mut self, patch: &mut Value, path: &str) {
        let (key, value) = match self.rng.below(10) {
            0 if patch["metadata"].get("finalizers").is_none() => {
                ("$deleteFromPrimitiveList/finalizers", json!(["example.com/a"]))
            }
            1 if patch["metadata"].get("finalizers").is_none() => {
                ("$setElementOrder/finalizers", json!(["example.com/b", "example.com/a"]))
            }
            2 => ("labels", json!({"$patch": "replace", "tier": "db"})),
            3 if !path.ends_with("/status") => ("ownerReferences", json!([{"$patch": "delete", "uid": "owner-1"}])),
            _ => return,
        };
        patch["metadata"][key] = value;
    }

    /// An operation at a place that `object` has, and that the stored object may lack.
    fn json_patch(&mut self, resource: &Resource, object: &Value) -> Value {
        let mut pointer = String::new();
        let mut value = object;
        loop {
            let fields = value.as_object().into_iter().flatten().map(|(key, child)| (key.replace('/', "~1"), child));
            let items = value.as_array().into_iter().flatten().enumerate().map(|(at, child)| (at.to_string(), child));
            let is_identity =
                |key: &str| ["/apiVersion", "/kind", "/metadata/name"].contains(&&*format!("{pointer}/{key}"));
            let children: Vec<_> = fields.chain(items).filter(|(key, _)| !is_identity(key)).collect();
            if children.is_empty() || (pointer.matches('/').count() >= 2 && self.rng.one_in(3)) {
                break;
            }

            let (key, child) = self.rng.pick(&children);
            pointer = format!("{pointer}/{key}");
            value = child;
        }

        if pointer == "/metadata" {
            return json!([]);
        }
        let may_repeat_key = pointer.split('/').any(|step| step.parse::<usize>().is_ok());
        let writes = if resource.has_other_versions && may_repeat_key { 0 } else { 3 };
        match *self.rng.pick(&["remove", "test", "add", "add", "replace"][..2 + writes]) {
            "remove" => json!([{"op": "remove", "path": pointer}]),
            operation => json!([{"op": operation, "path": pointer, "value": value}]),
        }
    }

    fn read(&mut self, resource: &Resource, path: &str) {
        let collection = self.collection(resource);
        let request = match self.rng.below(if resource.is_namespaced { 5 } else { 2 }) {
            0 => Request::get(path),
            1 => Request::table(path),
            2 => Request::get(collection),
            3 => Request::get(format!("{collection}?labelSelector={SELECTOR}")),
            _ => Request::table(format!("{collection}?includeObject=None")),
        };
        self.send(request);
    }

    /// Deletes an object. Often its finalizers are then removed, and it is created again.
    fn delete(&mut self, resource: &Resource, name: &str) {
        let path = self.path(resource, name);
        let options = json!({
            "propagationPolicy?": {"$one": ["Background", "Foreground", "Orphan"]},
            "gracePeriodSeconds?": {"$one": [0, 25, 600]},
            "preconditions": {"$usually": [null, {"uid": "other"}, {"resourceVersion": "1"}]},
            "dryRun": {"$usually": [null, ["All"]]},
        });
        let mut options = self.draw(&options, Extent::Whole);
        // Upstream would shuffle a namespace's finalizers. To a dry run that removes the last one, it responds with an empty object.
        let may_empty = options["dryRun"].is_array() && options["propagationPolicy"] == "Background";
        if resource.kind == "Namespace" || may_empty {
            meta::remove(&mut options, &["propagationPolicy"]);
        }
        let is_of_collection = resource.is_namespaced && self.rng.one_in(6);
        let target = if is_of_collection {
            format!("{}?labelSelector={SELECTOR}", self.collection(resource))
        } else {
            path.clone()
        };
        self.send(Request::new(Method::DELETE, target, options));

        if self.rng.one_in(2) {
            self.write(resource, path.clone(), |script, extent| script.object(resource, name, extent));
        }
        if self.rng.percent(70) {
            self.remove_finalizers(&path);
        }
        self.create(resource, name);
    }

    pub fn remove_finalizers(&mut self, path: &str) {
        self.send(Request::patch(format!("{path}?fieldManager=two"), MERGE, json!({"metadata": {"finalizers": null}})));
    }
}

/// Writes 2 as 2.0, as Python does. Not in updates, where upstream counts that as a new generation.
fn write_as_floats(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(write_as_floats),
        Value::Array(items) => items.iter_mut().for_each(write_as_floats),
        number if *number == 2 => *number = json!(2.0),
        _ => {}
    }
}
