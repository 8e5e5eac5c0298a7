//! The life of a CRD: it is created, changed under its stored objects a few times, and deleted.

use http::Method;
use serde_json::{Value, json};
use xebec_api::meta;
use xebec_store_rng::SeededRng;

use super::{
    schema::{self, Facet, Field},
    script::{Resource, Script},
    step::{DELETION_MARK, Request, Step},
    template::Extent,
    webhooks::size_field,
};
use crate::api::{JSON_PATCH, MERGE};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const VERSIONS: [&str; 3] = ["v1", "v2", "v1beta1"];
/// Changes of the CRD in a sequence.
const CHANGES: usize = 3;
/// Operations on objects after the CRD's creation, and after each change.
const OPERATIONS: usize = 6;

#[derive(Clone)]
struct Version {
    name: &'static str,
    fields: Vec<Field>,
    is_served: bool,
    is_deprecated: bool,
    has_status: bool,
    has_scale: bool,
    columns: Vec<Value>,
}

struct Crd {
    group: String,
    is_namespaced: bool,
    /// The `clientConfig` of the conversion webhook, if there is one.
    webhook: Option<Value>,
    /// Whether it ever gets a second version.
    has_other_versions: bool,
    versions: Vec<Version>,
    storage: &'static str,
    /// Counts the changes. It names a printer column, by which a client can tell that a server has the change.
    revision: usize,
}

/// `converter` is the `clientConfig` of the conversion webhook.
pub fn draw(script: &mut Script, converter: &Value) {
    let mut crd = Crd::draw(script, converter);
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": crd.name()}, "spec": crd.spec()});
    script.steps.push(Step::Require(Request::new(Method::POST, format!("{CRDS}?fieldManager=one"), definition)));

    for _ in 0..CHANGES {
        let resources = crd.use_objects(script);
        script.compare_events(&resources[0]);
        crd.change(script);
    }

    let resources = crd.use_objects(script);
    script.compare_events(&resources[0]);
    crd.delete(script, &resources[0]);
}

impl Crd {
    fn draw(script: &mut Script, converter: &Value) -> Self {
        let rng = &mut script.rng;
        let mut first = Version {
            name: VERSIONS[0],
            fields: schema::draw_fields(rng, 0),
            is_served: true,
            is_deprecated: false,
            has_status: rng.percent(75),
            has_scale: rng.percent(60),
            columns: Vec::new(),
        };
        first.draw_columns(rng);

        let mut crd = Self {
            group: format!("{}.example.com", script.id),
            is_namespaced: rng.percent(80),
            webhook: rng.one_in(2).then(|| converter.clone()),
            has_other_versions: rng.percent(70),
            versions: vec![first],
            storage: VERSIONS[0],
            revision: 0,
        };
        if rng.percent(70) {
            crd.add_version(rng);
        }
        crd
    }

    fn name(&self) -> String {
        format!("widgets.{}", self.group)
    }

    fn path(&self) -> String {
        format!("{CRDS}/{}", self.name())
    }

    fn marker(&self) -> String {
        format!("Revision{}", self.revision)
    }

    fn spec(&self) -> Value {
        let conversion = match &self.webhook {
            Some(config) => {
                json!({"strategy": "Webhook", "webhook": {"clientConfig": config, "conversionReviewVersions": ["v1"]}})
            }
            None => json!({"strategy": "None"}),
        };
        let versions: Vec<Value> = self.versions.iter().map(|version| self.version_spec(version)).collect();
        json!({"group": self.group, "scope": if self.is_namespaced { "Namespaced" } else { "Cluster" },
            "names": {"plural": "widgets", "kind": "Widget"}, "conversion": conversion, "versions": versions})
    }

    /// The field of `spec` with the replicas. The webhook renames it.
    fn size_field(&self, version: &Version) -> &'static str {
        size_field(if self.webhook.is_some() { version.name } else { VERSIONS[0] })
    }

    fn version_spec(&self, version: &Version) -> Value {
        let size = self.size_field(version);
        let mut spec = schema::of_struct(&version.fields);
        spec["properties"][size] = json!({"type": "integer"});

        let text = json!({"type": "string"});
        let condition = json!({"type": "object", "required": ["type"], "properties": {"type": text, "status": text}});
        let status = json!({"type": "object", "properties": {
            "replicas": {"type": "integer"}, "selector": text, "phase": {"type": "string", "enum": ["Up", "Down"]},
            "conditions": {"type": "array", "items": condition,
                "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["type"]}}});

        let mut columns = version.columns.clone();
        columns.push(json!({"name": self.marker(), "type": "string", "jsonPath": ".status.phase"}));
        let mut entry = json!({"name": version.name, "served": version.is_served, "storage": version.name == self.storage,
            "deprecated": version.is_deprecated, "additionalPrinterColumns": columns,
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": status}}}});

        if version.has_status {
            entry["subresources"]["status"] = json!({});
        }
        if version.has_scale {
            entry["subresources"]["scale"] = json!({"specReplicasPath": format!(".spec.{size}"),
                "statusReplicasPath": ".status.replicas", "labelSelectorPath": ".status.selector"});
        }
        entry
    }

    fn resource(&self, version: &Version) -> Resource {
        let mut spec = schema::template(&version.fields, !self.has_other_versions);
        spec[format!("{}?", self.size_field(version))] = json!({"$usually": [{"$one": [1, 2, 3, 0]}, -1, "many"]});
        let status = json!({"replicas?": {"$one": [0, 1, 2]}, "selector?": "app=web",
            "phase?": {"$usually": [{"$one": ["Up", "Down"]}, "Lost"]},
            "conditions?": {"$some": [{"type": "Ready", "status": {"$one": ["True", "False"]}}, {"type": "Synced"}]}});
        let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale",
            "spec": {"replicas": {"$usually": [{"$one": [0, 1, 2, 5]}, -1]}}});

        Resource {
            api_version: format!("{}/{}", self.group, version.name),
            kind: "Widget".into(),
            plural: "widgets".into(),
            is_namespaced: self.is_namespaced,
            has_other_versions: self.has_other_versions,
            replicas_field: self.size_field(version),
            // The least object has no spec, and so is valid under every schema.
            templates: json!({"object": {"$one": [{}, {"spec": spec}, {"spec": spec}, {"spec": spec}, {"spec": spec},
                {"spec": spec}, {"spec": spec}]}, "subresources": {"status": {"status": status}, "scale": scale}}),
        }
    }

    /// Waits until the CRD is served as it is, and operates on its objects. Returns the served versions.
    fn use_objects(&self, script: &mut Script) -> Vec<Resource> {
        let served = self.versions.iter().filter(|version| version.is_served);
        let resources: Vec<Resource> = served.map(|version| self.resource(version)).collect();
        for resource in &resources {
            let request = Request::table(format!("{}?resourceVersion=0", script.collection(resource)));
            script.steps.push(Step::AwaitText { request, text: self.marker() });
        }
        script.steps.push(Step::Converge(Request::get(self.path())));
        script.steps.push(Step::Converge(Request::get(format!("/apis/{}", self.group))));
        let any = script.rng.pick(&self.versions);
        script.steps.push(Step::Converge(Request::get(format!("/apis/{}/{}", self.group, any.name))));

        let watched = script.rng.pick(&resources);
        script.steps.push(Step::Watch(script.collection(watched)));
        if self.revision == 0 {
            script.create(&resources[0], &script.name("a"));
        } else {
            script.send(Request::table(script.collection(watched)));
        }

        for _ in 0..OPERATIONS {
            let resource = script.rng.pick(&resources);
            script.operate(resource);
        }
        resources
    }

    fn change(&mut self, script: &mut Script) {
        self.revision += 1;
        for _ in 0..2 {
            let rng = &mut script.rng;
            let index = rng.below(self.versions.len());
            let name = self.versions[index].name;
            let has_other_served = self.versions.iter().any(|other| other.is_served && other.name != name);
            let version = &mut self.versions[index];

            match rng.below(16) {
                0 | 1 => self.add_version(rng),
                2 | 3 => self.storage = name,
                4 if has_other_served => version.is_served = !version.is_served,
                5 => version.is_deprecated = !version.is_deprecated,
                6 => version.draw_columns(rng),
                7 => (version.has_status, version.has_scale) = (rng.one_in(2), rng.one_in(2)),
                8..11 if has_other_served && name != self.storage => {
                    self.remove_version(script, index);
                    break;
                }
                11 | 12 => schema::change(&mut version.fields, Facet::Constraints, rng),
                _ => {
                    let seed = rng.next();
                    for version in &mut self.versions {
                        schema::change(&mut version.fields, Facet::Structure, &mut SeededRng::new(seed));
                    }
                }
            }
        }
        script.steps.push(Step::Require(self.write_spec("")));
    }

    fn write_spec(&self, option: &str) -> Request {
        let patch = json!([{"op": "replace", "path": "/spec", "value": self.spec()}]);
        Request::patch(format!("{}?fieldManager=two{option}", self.path()), JSON_PATCH, patch)
    }

    fn add_version(&mut self, rng: &mut SeededRng) {
        let is_new = |name: &&str| self.versions.iter().all(|version| version.name != *name);
        let Some(name) = VERSIONS.into_iter().find(is_new) else { return };
        if !self.has_other_versions {
            return;
        }

        let mut version = Version { name, is_served: true, ..self.versions[0].clone() };
        if rng.one_in(2) {
            schema::change(&mut version.fields, Facet::Constraints, rng);
        }
        self.versions.push(version);
    }

    /// Removes a version as a storage migration does. Before that, the removal is refused if objects may be stored in it.
    fn remove_version(&mut self, script: &mut Script, index: usize) {
        let with_it = self.versions.clone();
        self.versions.remove(index);
        script.send(self.write_spec("&dryRun=All"));

        // The storage version may have just changed.
        let without_it = std::mem::replace(&mut self.versions, with_it);
        script.steps.push(Step::Require(self.write_spec("")));
        let served = without_it.iter().find(|version| version.is_served).expect("another version is served");
        let resource = self.resource(served);
        let request = Request::table(format!("{}?resourceVersion=0", script.collection(&resource)));
        script.steps.push(Step::AwaitText { request, text: self.marker() });

        for suffix in ["a", "b", "mark"] {
            // Upstream can no longer apply to an object that has a manager of a removed version.
            let patch = json!({"metadata": {"annotations": {"migrated": self.marker()}, "managedFields": [{}]}});
            let path = script.path(&resource, &script.name(suffix));
            script.send(Request::patch(format!("{path}?fieldManager=migrator"), MERGE, patch));
        }
        let status = json!({"status": {"storedVersions": [self.storage]}});
        script.send(Request::patch(format!("{}/status?fieldManager=migrator", self.path()), MERGE, status));

        self.versions = without_it;
        self.revision += 1;
    }

    /// Deletes the CRD while an object's finalizer holds it, then releases the objects.
    fn delete(&self, script: &mut Script, resource: &Resource) {
        let held = script.path(resource, &script.name("mark"));
        script.send(Request::patch(&held, MERGE, json!({"metadata": {"finalizers": ["example.com/a"]}})));
        for suffix in ["a", "b"] {
            script.remove_finalizers(&script.path(resource, &script.name(suffix)));
        }

        script.steps.push(Step::Watch(script.collection(resource)));
        script.send(Request::new(Method::DELETE, self.path(), json!({})));
        script.steps.push(Step::AwaitText { request: Request::get(&held), text: DELETION_MARK.into() });
        script.steps.push(Step::Converge(Request::get(self.path())));

        let mut late = script.draw(&resource.templates["object"], Extent::Least);
        json_patch::merge(&mut late, &json!({"apiVersion": resource.api_version, "kind": resource.kind}));
        meta::set_name(&mut late, &script.name("late"));
        script.send(Request::new(Method::POST, script.collection(resource), late));

        script.remove_finalizers(&held);
        script.steps.push(Step::AwaitGone(self.path()));
        script.steps.push(Step::EventsToEnd);
        script.steps.push(Step::AwaitGone(script.collection(resource)));
    }
}

impl Version {
    /// A column's type need not be that of its field.
    fn draw_columns(&mut self, rng: &mut SeededRng) {
        let mut paths = schema::paths(&self.fields);
        paths.push(r#".status.conditions[?(@.type=="Ready")].status"#.into());
        paths.retain(|_| rng.one_in(2));

        let column = |(index, path)| {
            let kind = rng.pick(&["string", "string", "integer", "number", "boolean", "date"]);
            json!({"name": format!("Column{index}"), "type": kind, "jsonPath": path, "priority": rng.below(2)})
        };
        self.columns = paths.into_iter().enumerate().map(column).collect();
    }
}
