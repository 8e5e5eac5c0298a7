//! The fencing token, and the value of a candidate's key.

use crate::store::{Compare, Kv};
use bytes::Bytes;
use std::net::SocketAddr;

/// Prefix of the keys of all elections.
pub(super) const PREFIX: &str = "/xebec.io/leadership/";

/// A leadership: the leader's key and its create revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// Key in the store.
    pub key: String,
    /// Revision at which the key was created.
    pub create_revision: i64,
}

impl Fence {
    /// Prefix of the keys of all candidates for `name`.
    pub fn prefix(name: &str) -> String {
        format!("{PREFIX}{name}/")
    }

    /// The key of a candidate, as in etcd's election recipe.
    pub fn candidate_key(name: &str, lease: i64) -> String {
        format!("{PREFIX}{name}/{lease:x}")
    }

    /// The token for clients; opaque to them.
    pub fn token(&self) -> String {
        format!("{}@{}", self.key.strip_prefix(PREFIX).unwrap_or(&self.key), self.create_revision)
    }

    /// Parses a token; `None` if it is malformed.
    pub fn parse(token: &str) -> Option<Self> {
        let (key, revision) = token.rsplit_once('@')?;
        let create_revision = revision.parse().ok().filter(|revision| *revision > 0)?;
        let (name, lease) = key.split_once('/')?;
        let is_lease = !lease.is_empty() && lease.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_lease && valid_name(name)).then(|| Self { key: format!("{PREFIX}{key}"), create_revision })
    }

    /// The compare that a fenced write adds to its transaction.
    pub fn check(&self) -> Compare {
        Compare::Standing { key: self.key.clone(), create_revision: self.create_revision }
    }
}

/// A candidate's lease, and the API server that renews it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The lease's ID in the store.
    pub lease: i64,
    /// The API server's address.
    pub server: SocketAddr,
}

impl Holder {
    /// The value of a candidate's key: its identity, which has no control characters, and on a second line the address of its
    /// API server.
    pub fn value(identity: &str, server: SocketAddr) -> Bytes {
        format!("{identity}\n{server}").into()
    }

    /// Parses a candidate's key and value; `None` if the value names no API server.
    pub fn of(kv: &Kv) -> Option<Self> {
        let lease = std::str::from_utf8(&kv.key).ok()?.rsplit_once('/')?.1;
        let server = std::str::from_utf8(&kv.value).ok()?.split_once('\n')?.1;
        // Keys have it as `{:x}` of an i64, which is unsigned.
        Some(Self { lease: u64::from_str_radix(lease, 16).ok()?.cast_signed(), server: server.parse().ok()? })
    }
}

/// Whether an election may have this name.
pub fn valid_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= 63
        && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_names_the_key_and_its_creation() {
        let fence = Fence { key: Fence::candidate_key("kube-scheduler", 0x1f), create_revision: 7 };
        assert_eq!(fence.token(), "kube-scheduler/1f@7");
        assert_eq!(Fence::parse(&fence.token()), Some(fence));
        for bad in ["", "kube-scheduler/1f", "kube-scheduler/1f@0", "../secrets/1@3", "kube-scheduler/@4", "a/b/c@4"] {
            assert_eq!(Fence::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_candidates_key_tells_where_its_lease_is_held() {
        let server = "10.77.0.11:6443".parse().expect("an address");
        for lease in [0x1f, -2] {
            let key = Fence::candidate_key("kube-scheduler", lease).into();
            let value = Holder::value("m1", server);
            let kv = Kv { key, value, mod_revision: 7, create_revision: 7, is_stale: false };
            assert_eq!(Holder::of(&kv), Some(Holder { lease, server }));
            assert_eq!(Holder::of(&Kv { value: "m1".into(), ..kv }), None, "an earlier build's");
        }
    }
}
