//! The dashboard's URLs. A view is its URL: nothing else decides what a page shows.

use std::{collections::BTreeMap, fmt};

use percent_encoding::percent_decode_str;

/// Stands for the namespace in the URL of an object that has none; no namespace can have this name.
const NO_NAMESPACE: &str = "-";

/// Escapes one path segment.
pub fn segment(text: &str) -> impl fmt::Display {
    xebec_api::url::escape(text)
}

/// Appends those parameters that have a value.
pub fn with_query<'a>(path: &str, parameters: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let given = parameters.into_iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// Whether a name can be one segment of an API path (apimachinery `path.IsValidPathSegmentName`).
pub fn is_segment(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains(['/', '%'])
}

/// An object's place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectRef {
    /// As kubectl takes it: `pods`, `deployments.apps`.
    pub resource: String,
    /// Empty if the resource has no namespaces.
    pub namespace: String,
    pub name: String,
}

impl ObjectRef {
    pub fn new(resource: &str, namespace: &str, name: &str) -> Self {
        Self { resource: resource.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() }
    }

    /// A URL below the object's: a tab, a stream or an action.
    pub fn below(&self, name: &str) -> String {
        if name.is_empty() { self.to_string() } else { format!("{self}/{name}") }
    }
}

impl fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let namespace = if self.namespace.is_empty() { NO_NAMESPACE } else { &self.namespace };
        write!(f, "/resources/{}/{}/{}", segment(&self.resource), segment(namespace), segment(&self.name))
    }
}

pub fn list_url(resource: &str, namespace: &str) -> String {
    with_query(&format!("/resources/{}", segment(resource)), [("namespace", namespace)])
}

/// What a path names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    Overview,
    ControlPlane,
    Workloads,
    Changes,
    Kinds,
    Search,
    Create,
    List(String),
    /// An object, and the last segment below it, or nothing.
    Object(ObjectRef, String),
    Unknown,
}

impl Route {
    pub fn parse(path: &str) -> Self {
        let decode = |segment| percent_decode_str(segment).decode_utf8_lossy().into_owned();
        let segments: Vec<String> = path.split('/').filter(|segment| !segment.is_empty()).map(decode).collect();
        if !segments.iter().all(|segment| is_segment(segment)) {
            return Self::Unknown;
        }

        match segments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [] => Self::Overview,
            ["control-plane"] => Self::ControlPlane,
            ["workloads"] => Self::Workloads,
            ["changes"] => Self::Changes,
            ["resources"] => Self::Kinds,
            ["search"] => Self::Search,
            ["create"] => Self::Create,
            ["resources", resource] => Self::List(resource.to_owned()),
            ["resources", resource, namespace, name, ref below @ ..] if below.len() <= 1 => {
                let namespace = if namespace == NO_NAMESPACE { "" } else { namespace };
                Self::Object(ObjectRef::new(resource, namespace, name), below.concat())
            }
            _ => Self::Unknown,
        }
    }
}

/// Parameters that are read of a query or a form. No page has a tenth as many.
const PARAMETERS_MAX: usize = 256;

/// The parameters of a query or a form.
#[derive(Clone, Debug, Default)]
pub struct Parameters(BTreeMap<String, String>);

impl Parameters {
    pub fn parse(encoded: &[u8]) -> Self {
        Self(form_urlencoded::parse(encoded).into_owned().take(PARAMETERS_MAX).collect())
    }

    /// Empty if it is absent.
    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn has(&self, name: &str) -> bool {
        !self.get(name).is_empty()
    }

    /// `path` with these parameters, of which `changes` replace some; an empty value removes one.
    pub fn url(&self, path: &str, changes: &[(&str, &str)]) -> String {
        let mut all: BTreeMap<&str, &str> =
            self.0.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        all.extend(changes.iter().copied());
        with_query(path, all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_objects_url_leads_back_to_it_whatever_its_name() {
        for (namespace, name) in [("default", "web"), ("", "system:node"), ("", "<img src=x>?a#b \"é\"")] {
            let object = ObjectRef::new("roles.rbac.authorization.k8s.io", namespace, name);
            assert_eq!(Route::parse(&object.below("yaml")), Route::Object(object, "yaml".into()));
        }
    }

    #[test]
    fn a_segment_cannot_leave_its_place_in_an_api_path() {
        for path in ["/resources/pods/a/..", "/resources/pods/a/b%2Fexec", "/resources/pods/%2e%2e/b", "/resources/a/b"]
        {
            assert_eq!(Route::parse(path), Route::Unknown, "{path}");
        }
    }

    #[test]
    fn a_link_keeps_the_other_parameters() {
        let parameters = Parameters::parse(b"q=a+b&page=3&sort=Age");
        assert_eq!(parameters.url("/x", &[("page", ""), ("sort", "Name")]), "/x?q=a+b&sort=Name");
    }
}
