//! The objects of a round.

use serde_json::{Value, json};

/// What every field that is edited has at first. Eight digits are a valid label, image and base64 text.
const FIRST_VALUE: &str = "00000000";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    Namespace,
    /// A ConfigMap that owns [`Self::Dependent`] and [`Self::Secret`].
    Owner,
    Dependent,
    Secret,
    Service,
    Deployment,
    /// A ConfigMap whose deletion is right.
    Obsolete,
    /// A ConfigMap that a wrong apply creates.
    Stray,
    Crd,
    CustomResource(u8),
    /// A ConfigMap in the run's namespace, where the informers see it.
    Watched,
}

/// Where a subject is in one round.
pub struct Place {
    api_version: String,
    kind: &'static str,
    resource: &'static str,
    /// Empty if it is cluster-scoped.
    namespace: String,
    name: String,
}

impl Subject {
    /// `round` is the name of the round and of its namespace.
    pub fn place(self, round: &str, run_namespace: &str) -> Place {
        let place = |api_version: &str, kind, resource, namespace: &str, name: &str| Place {
            api_version: api_version.to_owned(),
            kind,
            resource,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        };
        let config_map = |name: &str| place("v1", "ConfigMap", "configmaps", round, name);

        match self {
            Self::Namespace => place("v1", "Namespace", "namespaces", "", round),
            Self::Owner => config_map("owner"),
            Self::Dependent => config_map("dependent"),
            Self::Secret => place("v1", "Secret", "secrets", round, "dependent"),
            Self::Service => place("v1", "Service", "services", round, "web"),
            Self::Deployment => place("apps/v1", "Deployment", "deployments", round, "web"),
            Self::Obsolete => config_map("obsolete"),
            Self::Stray => config_map("stray"),
            Self::Crd => {
                let name = format!("things.{}", group(round));
                place("apiextensions.k8s.io/v1", "CustomResourceDefinition", "customresourcedefinitions", "", &name)
            }
            Self::CustomResource(number) => {
                place(&format!("{}/v1", group(round)), "Thing", "things", round, &format!("thing-{number}"))
            }
            Self::Watched => place("v1", "ConfigMap", "configmaps", run_namespace, round),
        }
    }

    /// The fields that are edited, as JSON pointers.
    pub fn fields(self) -> &'static [&'static str] {
        match self {
            Self::Owner | Self::Secret => &["/data/a", "/data/b", "/metadata/labels/team"],
            Self::Service => &["/spec/selector/app", "/metadata/labels/team"],
            Self::Deployment => &["/spec/template/spec/containers/0/image", "/metadata/labels/team"],
            Self::CustomResource(_) => &["/spec/size", "/metadata/labels/team"],
            Self::Namespace | Self::Dependent | Self::Watched => &["/metadata/labels/team"],
            Self::Obsolete | Self::Stray | Self::Crd => &[],
        }
    }

    /// What it is created with. `owner` is the UID of [`Self::Owner`].
    pub fn manifest(self, place: &Place, round: &str, owner: &Value) -> Value {
        let mut object = place.empty_object();
        match self {
            Self::Dependent | Self::Secret => {
                object["metadata"]["ownerReferences"] =
                    json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner}]);
            }
            Self::Service => object["spec"] = json!({"type": "NodePort", "ports": [{"port": 80}]}),
            // Without replicas, so that any image will do. It still has ReplicaSets.
            Self::Deployment => {
                object["spec"] = json!({"replicas": 0, "selector": {"matchLabels": {"app": "web"}},
                    "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web"}]}}});
            }
            Self::Crd => {
                let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
                object["spec"] = json!({"group": group(round), "scope": "Namespaced",
                    "names": {"plural": "things", "kind": "Thing"},
                    "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]});
            }
            _ => {}
        }

        for path in self.fields() {
            set(&mut object, path, Some(FIRST_VALUE));
        }
        object
    }
}

impl Place {
    pub fn collection(&self) -> String {
        let Self { api_version, resource, namespace, .. } = self;
        let root = if api_version == "v1" { "api" } else { "apis" };
        let scope = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
        format!("/{root}/{api_version}{scope}/{resource}")
    }

    pub fn path(&self) -> String {
        format!("{}/{}", self.collection(), self.name)
    }

    /// Its name in the round's record, and in the history.
    pub fn object(&self) -> String {
        format!("{}/{}/{}", self.resource, self.namespace, self.name)
    }

    pub fn empty_object(&self) -> Value {
        json!({"apiVersion": self.api_version, "kind": self.kind, "metadata": {"name": self.name}})
    }
}

fn group(round: &str) -> String {
    format!("{round}.example.com")
}

/// Sets or removes a field. The maps on its way are created; the items of lists must exist.
pub fn set(object: &mut Value, path: &str, value: Option<&str>) {
    let (parents, name) = path.rsplit_once('/').expect("a JSON pointer begins with a slash");
    let parent = parents.split('/').skip(1).fold(object, |part, step| match step.parse::<usize>() {
        Ok(position) => &mut part[position],
        Err(_) => &mut part[step],
    });

    if let Some(value) = value {
        parent[name] = value.into();
    } else if let Some(map) = parent.as_object_mut() {
        map.remove(name);
    }
}
