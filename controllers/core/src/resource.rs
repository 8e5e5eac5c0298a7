use std::{any::TypeId, borrow::Cow, fmt};

use k8s_openapi::NamespaceResourceScope;
use xebec_api::url::Url;

/// One kind of the API, as its URL names it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Resource {
    /// API group, empty for the core group.
    pub group: Cow<'static, str>,
    /// Version inside the group.
    pub version: Cow<'static, str>,
    /// Plural name, the last segment of the collection's URL.
    pub plural: Cow<'static, str>,
    /// Kind as written in objects.
    pub kind: Cow<'static, str>,
    /// Whether the resource is namespaced.
    pub namespaced: bool,
}

impl Resource {
    /// The resource of a built-in type.
    #[must_use]
    pub fn of<K>() -> Self
    where
        K: k8s_openapi::Resource,
        K::Scope: 'static,
    {
        Self {
            group: Cow::Borrowed(K::GROUP),
            version: Cow::Borrowed(K::VERSION),
            plural: Cow::Borrowed(K::URL_PATH_SEGMENT),
            kind: Cow::Borrowed(K::KIND),
            namespaced: TypeId::of::<K::Scope>() == TypeId::of::<NamespaceResourceScope>(),
        }
    }

    /// `v1` or `group/version`.
    #[must_use]
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.to_string() } else { format!("{}/{}", self.group, self.version) }
    }

    /// URL of the collection, of one namespace's part of it, of an object or of its subresource.
    #[must_use]
    pub fn path(&self, namespace: Option<&str>, name: Option<&str>, subresource: Option<&str>) -> String {
        let namespace = namespace.filter(|_| self.namespaced).unwrap_or_default();
        let collection = Url::collection(&self.api_version(), namespace, &self.plural);
        name.into_iter().chain(subresource).fold(collection, Url::segment).into()
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.group.is_empty() { f.write_str(&self.plural) } else { write!(f, "{}.{}", self.plural, self.group) }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::{apps::v1::Deployment, core::v1::Node};

    use super::Resource;

    #[test]
    fn paths_follow_scope_and_group() {
        let deployments = Resource::of::<Deployment>();
        assert_eq!(
            deployments.path(Some("a"), Some("web"), Some("status")),
            "/apis/apps/v1/namespaces/a/deployments/web/status"
        );
        assert_eq!(deployments.path(None, None, None), "/apis/apps/v1/deployments");
        assert_eq!(Resource::of::<Node>().path(Some("a"), Some("n"), None), "/api/v1/nodes/n");
    }

    #[test]
    fn an_odd_name_addresses_its_own_object() {
        let roles = Resource::of::<k8s_openapi::api::rbac::v1::ClusterRole>();
        let path = roles.path(None, Some("system:Shop Admins?#1"), None);
        assert_eq!(path, "/apis/rbac.authorization.k8s.io/v1/clusterroles/system:Shop%20Admins%3F%231");
    }
}
