//! The URLs of requests to an API server. Every client in Xebec builds them here, so that no name can address another object.

use std::{borrow::Cow, fmt, ops::Deref};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':').remove(b'@').remove(b'*');

/// Text as one segment of a path, or as the value of a query parameter. The names of roles and bindings may have spaces, `?` and `#`.
#[must_use]
pub fn escape(text: &str) -> Cow<'_, str> {
    utf8_percent_encode(text, ENCODED).into()
}

/// A path and its query, in which all that was added is escaped.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Url(String);

impl Url {
    /// From a constant, or from what another [`Url`] has printed.
    pub fn from_escaped(url: impl Into<String>) -> Self {
        Self(url.into())
    }

    /// The objects of a resource in one namespace. An empty one stands for all, or for none. `api_version` is `v1` or `group/version`.
    pub fn collection(api_version: &str, namespace: &str, plural: &str) -> Self {
        let root = match api_version.split_once('/') {
            Some((group, version)) => Self::from_escaped("/apis").segment(group).segment(version),
            None => Self::from_escaped("/api").segment(api_version),
        };

        let scope = if namespace.is_empty() { root } else { root.segment("namespaces").segment(namespace) };
        scope.segment(plural)
    }

    /// One object of [`Self::collection`].
    pub fn object(api_version: &str, namespace: &str, plural: &str, name: &str) -> Self {
        Self::collection(api_version, namespace, plural).segment(name)
    }

    /// A path of a node's agent, through the API server.
    pub fn node_proxy(node: &str, path: &str) -> Self {
        path.split('/').fold(Self::object("v1", "", "nodes", node).segment("proxy"), Self::segment)
    }

    /// Appends a name or a subresource. The URL must have no query yet.
    pub fn segment(mut self, name: &str) -> Self {
        self.0.push('/');
        self.0.push_str(&escape(name));
        self
    }

    /// Appends a query parameter.
    pub fn query(mut self, name: &str, value: impl fmt::Display) -> Self {
        self.0.push(if self.0.contains('?') { '&' } else { '?' });
        self.0.push_str(name);
        self.0.push('=');
        self.0.push_str(&escape(&value.to_string()));
        self
    }
}

impl Deref for Url {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl From<Url> for String {
    fn from(url: Url) -> Self {
        url.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_follows_group_and_scope() {
        assert_eq!(&*Url::collection("v1", "", "nodes"), "/api/v1/nodes");
        assert_eq!(&*Url::object("apps/v1", "a", "deployments", "web"), "/apis/apps/v1/namespaces/a/deployments/web");
        assert_eq!(&*Url::node_proxy("n", "stats/summary"), "/api/v1/nodes/n/proxy/stats/summary");
    }

    #[test]
    fn no_text_leaves_its_place() {
        let url = Url::object("g/v/w", "a/b", "roles", "x?y#z").query("one", "a&b=c").query("two", 2);

        assert_eq!(&*url, "/apis/g/v%2Fw/namespaces/a%2Fb/roles/x%3Fy%23z?one=a%26b%3Dc&two=2");
    }
}
