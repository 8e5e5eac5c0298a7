//! Request counts by client API version (etcd `server/etcdserver/api/v3rpc/interceptor.go`, `clientRequests`).
//!
//! etcd creates a counter for every distinct value. Here their number is bounded, because clients control the value.

use std::sync::OnceLock;

use http::HeaderMap;

use crate::exposition::{Counter, Exposition};

/// Metadata in which etcd's clients name their version (etcd `rpctypes.MetadataClientAPIVersionKey`).
const VERSION_KEY: &str = "client-api-version";
/// Maximum distinct versions. Further ones count as [`OTHERS`].
const VERSIONS_MAX: usize = 14;
/// Maximum length of a version.
const VERSION_BYTES_MAX: usize = 32;
/// Labels for a missing version (as in etcd) and for one beyond the limits. Their slots follow those of the versions.
const OTHERS: [&str; 2] = ["unknown", "other"];
const UNKNOWN: usize = VERSIONS_MAX;
const OTHER: usize = VERSIONS_MAX + 1;

/// The versions seen. Each keeps its slot permanently.
#[derive(Debug, Default)]
pub(crate) struct ClientVersions([OnceLock<Box<str>>; VERSIONS_MAX]);

/// One counter per version slot, so that a request costs a single increment.
#[derive(Debug, Default)]
pub(crate) struct CallsByVersion([Counter; VERSIONS_MAX + OTHERS.len()]);

impl ClientVersions {
    fn place(&self, headers: &HeaderMap) -> usize {
        let Some(version) = headers.get(VERSION_KEY) else {
            return UNKNOWN;
        };
        let Some(version) = version.to_str().ok().filter(|version| version.len() <= VERSION_BYTES_MAX) else {
            return OTHER;
        };
        let is_at = |known: &OnceLock<Box<str>>| **known.get_or_init(|| version.into()) == *version;
        self.0.iter().position(is_at).unwrap_or(OTHER)
    }

    fn names(&self) -> impl Iterator<Item = (usize, &str)> {
        let versions = self.0.iter().map_while(|known| known.get().map(|version| &**version)).enumerate();
        versions.chain((UNKNOWN..).zip(OTHERS))
    }

    /// Writes the counts per version. `methods` yields whether each method is a stream, and its counts.
    pub fn expose<'m>(
        &self,
        methods: impl Iterator<Item = (bool, &'m CallsByVersion)> + Clone,
        exposition: &mut Exposition,
    ) {
        let name = "etcd_server_client_requests_total";
        exposition.family(name, "counter", "The total number of client requests per client version.");
        for (place, version) in self.names() {
            for (kind, streams) in [("stream", true), ("unary", false)] {
                let of_kind = methods.clone().filter(|(is_stream, _)| *is_stream == streams);
                let count: u64 = of_kind.map(|(_, calls)| calls.0[place].get()).sum();
                if count > 0 {
                    exposition.sample(name, &[("client_api_version", version), ("type", kind)], count);
                }
            }
        }
    }
}

impl CallsByVersion {
    /// Counts a request with these headers.
    pub fn note(&self, versions: &ClientVersions, headers: &HeaderMap) {
        self.0[versions.place(headers)].inc();
    }

    /// The total over all versions.
    pub fn total(&self) -> u64 {
        self.0.iter().map(Counter::get).sum()
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    #[test]
    fn requests_are_counted_by_version_up_to_the_limit() {
        let versions = ClientVersions::default();
        let unary = CallsByVersion::default();
        let streams = CallsByVersion::default();
        let headers = |version: &str| -> HeaderMap {
            HeaderMap::from_iter([(HeaderName::from_static(VERSION_KEY), version.parse().unwrap())])
        };

        unary.note(&versions, &HeaderMap::new());
        (0..3).for_each(|_| unary.note(&versions, &headers("3.6.0")));
        streams.note(&versions, &headers("3.5.9"));
        streams.note(&versions, &headers(&"9".repeat(VERSION_BYTES_MAX + 1)));
        (0..20).for_each(|number| streams.note(&versions, &headers(&format!("v{number}"))));
        assert_eq!((unary.total(), streams.total()), (4, 22));

        let mut exposition = Exposition::default();
        versions.expose([(false, &unary), (true, &streams)].into_iter(), &mut exposition);
        let text = exposition.into_text();

        for line in [
            "{client_api_version=\"unknown\",type=\"unary\"} 1",
            "{client_api_version=\"3.6.0\",type=\"unary\"} 3",
            "{client_api_version=\"3.5.9\",type=\"stream\"} 1",
            "{client_api_version=\"v11\",type=\"stream\"} 1",
            // v12 to v19, and what was too long.
            "{client_api_version=\"other\",type=\"stream\"} 9",
        ] {
            assert!(text.contains(&format!("etcd_server_client_requests_total{line}\n")), "{line} is not in\n{text}");
        }
    }
}
