//! The kinds that clients of a run write and informers watch.

/// A kind of objects.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    /// As in `resource/namespace/name`.
    pub resource: &'static str,
    /// Group and version, as a path.
    group: &'static str,
    /// Where upstream's API server, and ours, keep it in the store (kubernetes `pkg/registry`).
    stored: &'static str,
    /// A namespace that is not the run's; empty for a cluster-scoped kind.
    elsewhere: Option<&'static str>,
}

const fn kind(resource: &'static str, group: &'static str, stored: &'static str) -> Kind {
    Kind { resource, group, stored, elsewhere: None }
}

/// Every kind that a run watches. New ones go last: the deprecated `KINDS` is the beginning of this list.
pub const WATCHED_KINDS: &[Kind] = &[
    kind("configmaps", "/api/v1", "/registry/configmaps"),
    kind("pods", "/api/v1", "/registry/pods"),
    kind("secrets", "/api/v1", "/registry/secrets"),
    kind("services", "/api/v1", "/registry/services/specs"),
    kind("deployments", "/apis/apps/v1", "/registry/deployments"),
    kind("replicasets", "/apis/apps/v1", "/registry/replicasets"),
    // Who leads the scheduler and the controllers; renewed all the time, so never the same at the end.
    Kind { elsewhere: Some("kube-system"), ..kind("leases", "/apis/coordination.k8s.io/v1", "/registry/leases") },
    Kind { elsewhere: Some(""), ..kind("nodes", "/api/v1", "/registry/minions") },
];

impl Kind {
    /// The kind of a resource that stands in [`WATCHED_KINDS`].
    pub fn of(resource: &str) -> Self {
        *WATCHED_KINDS.iter().find(|kind| kind.resource == resource).expect("every workload's kind stands in the table")
    }

    /// Whether all objects of the kind belong to the run, and so settle when it ends.
    pub fn rests(&self) -> bool {
        self.elsewhere.is_none()
    }

    /// The path of the collection in the run's namespace, or where the kind's objects are.
    pub fn collection(&self, namespace: &str) -> String {
        match self.elsewhere.unwrap_or(namespace) {
            "" => format!("{}/{}", self.group, self.resource),
            namespace => format!("{}/namespaces/{namespace}/{}", self.group, self.resource),
        }
    }

    /// What objects' names begin with.
    pub fn prefix(&self, namespace: &str) -> String {
        self.below(self.resource, namespace)
    }

    /// What their keys in the store begin with.
    pub fn stored(&self, namespace: &str) -> String {
        self.below(self.stored, namespace)
    }

    fn below(&self, root: &str, namespace: &str) -> String {
        match self.elsewhere.unwrap_or(namespace) {
            "" => format!("{root}/"),
            namespace => format!("{root}/{namespace}/"),
        }
    }
}
