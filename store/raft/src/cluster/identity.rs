//! Member and cluster IDs, computed from peer URLs as in etcd (`server/etcdserver/api/membership/member.go`), and the
//! `identity` file that stores them.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{ErrorKind, Write},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Deserializer, Serialize};
use sha1::{Digest, Sha1};
use xebec_store_log::{create_private, make_dirs};

use crate::{error::StartError, types::MemberId, wire};

const FILE_NAME: &str = "identity";

/// A member ID and its cluster ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The member ID.
    pub member: MemberId,
    /// The cluster ID.
    pub cluster: u64,
}

/// The lifecycle stage of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// Not bootstrapped: the member must not vote or acknowledge until its peers agree.
    Waiting,
    /// The member takes part in Raft.
    Active,
    /// The member was permanently removed.
    Removed,
}

/// The contents of a data directory's `identity` file.
///
/// A member ID is bound to one data directory. Raft's safety depends on votes and acknowledged entries being durable,
/// so an ID whose directory was lost must never vote again: a lagging follower could win with that vote and overwrite
/// acknowledged writes. The `incarnation` distinguishes directories with the same ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberMetadata {
    pub identity: Identity,
    pub incarnation: u64,
    pub stage: Stage,
    /// The incarnations of the other initial members at bootstrap.
    pub witnesses: BTreeMap<MemberId, u64>,
    /// Peer URLs of the members that this one bootstrapped with or joined. Used to ask about its own removal while it
    /// has no membership, since it may be removed before any entry reaches it.
    pub first_peers: Vec<Vec<String>>,
    /// Whether the last start had `--force-new-cluster`, which takes effect again only after a start without it.
    ///
    /// This is the last field because files of earlier builds end before it. Those builds ignore trailing bytes, so the
    /// format version is unchanged.
    #[serde(deserialize_with = "false_if_missing")]
    pub is_force_spent: bool,
}

/// Reads an optional trailing boolean. Truncation is detected by the file's checksum.
fn false_if_missing<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    Ok(bool::deserialize(from).unwrap_or(false))
}

/// The member ID for these flags, the same as etcd computes.
#[must_use]
pub fn member_id(peer_urls: &[String], token: &str) -> MemberId {
    let mut urls = peer_urls.to_vec();
    urls.sort();
    digest(urls.iter().map(String::as_bytes).chain([token.as_bytes()]))
}

/// The cluster ID for these initial members, the same as etcd computes.
#[must_use]
pub fn cluster_id(members: &[MemberId]) -> u64 {
    let mut ids: Vec<[u8; 8]> = members.iter().map(|id| id.to_be_bytes()).collect();
    ids.sort();
    digest(ids.iter().map(<[u8; 8]>::as_slice))
}

/// SHA-1 for compatibility with etcd. It only derives IDs and has no security role.
fn digest<'a>(parts: impl Iterator<Item = &'a [u8]>) -> u64 {
    let mut hasher = Sha1::new();
    parts.for_each(|part| hasher.update(part));
    // Zero means "none" in etcd's responses.
    hasher.finalize().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)).max(1)
}

/// The member's directory inside `--data-dir`.
pub(crate) fn member_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("member")
}

/// Whether a data directory has been bootstrapped, so that the bootstrap flags no longer apply.
///
/// # Errors
/// [`StartError::File`] if the `identity` file is corrupt.
pub fn is_initialized(data_dir: &Path) -> Result<bool, StartError> {
    Ok(MemberMetadata::read(&member_dir(data_dir))?.is_some_and(|metadata| metadata.stage != Stage::Waiting))
}

impl MemberMetadata {
    /// Metadata for a new directory, with a random incarnation.
    pub fn new(identity: Identity) -> Self {
        use std::hash::{BuildHasher, RandomState};
        let incarnation = RandomState::new().hash_one(identity.member).max(1);
        Self {
            identity,
            incarnation,
            stage: Stage::Waiting,
            witnesses: BTreeMap::new(),
            first_peers: Vec::new(),
            is_force_spent: false,
        }
    }

    /// Reads the file; `None` if no member was ever started in the directory.
    pub fn read(dir: &Path) -> Result<Option<Self>, StartError> {
        let path = dir.join(FILE_NAME);
        let failed = |reason: String| StartError::File { path: path.clone(), reason };
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(error.to_string())),
        };
        let body = bytes.split_last_chunk::<4>();
        let (body, crc) = body.ok_or_else(|| failed(format!("offset {}: truncated", bytes.len())))?;
        if crc32c::crc32c(body).to_le_bytes() != *crc {
            return Err(failed(format!("offset {}: wrong checksum", body.len())));
        }
        wire::decode(body).map(Some).map_err(|error| failed(error.to_string()))
    }

    /// Replaces the file, durably.
    pub fn write(&self, dir: &Path) -> Result<(), StartError> {
        let path = dir.join(FILE_NAME);
        let failed = |reason: String| StartError::File { path: path.clone(), reason };
        let mut bytes = wire::encode(self).map_err(|error| failed(error.to_string()))?;
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        let beside = dir.join(format!("{FILE_NAME}.new"));
        let write = || {
            make_dirs(dir)?;
            let mut file = create_private(&beside)?;
            file.write_all(&bytes)?;
            file.sync_all()?;
            fs::rename(&beside, &path)?;
            File::open(dir)?.sync_all()
        };
        write().map_err(|error: std::io::Error| failed(error.to_string()))
    }

    /// Rejects a directory whose unfinished bootstrap used other flags.
    pub fn check(&self, dir: &Path, identity: Identity) -> Result<(), StartError> {
        if self.identity == identity {
            return Ok(());
        }
        Err(StartError::Identity {
            path: dir.join(FILE_NAME),
            found_member: self.identity.member,
            found_cluster: self.identity.cluster,
            member: identity.member,
            cluster: identity.cluster,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_depend_on_urls_and_token_but_not_on_order() {
        let urls = |list: &[&str]| list.iter().map(|url| (*url).to_owned()).collect::<Vec<_>>();
        let id = member_id(&urls(&["http://a:1", "http://b:2"]), "token");
        assert_eq!(id, member_id(&urls(&["http://b:2", "http://a:1"]), "token"));
        assert_ne!(id, member_id(&urls(&["http://a:1", "http://b:2"]), "other"));
        assert_ne!(id, member_id(&urls(&["http://a:1"]), "token"));
        assert_eq!(cluster_id(&[1, 2]), cluster_id(&[2, 1]));
    }

    /// From what etcd 3.8's `TestCtlV3GetFormat` expects.
    #[test]
    fn ids_are_those_that_etcd_computes() {
        let id = member_id(&["https://localhost:20001".to_owned()], "new");
        assert_eq!((id, cluster_id(&[id])), (0x00a8_f345_8387_986d, 0x34c2_1a2d_427d_b393));
    }

    #[test]
    fn the_identity_file_round_trips_and_records_the_bootstrap() {
        let dir = tempfile::TempDir::new().unwrap();
        let member = member_dir(dir.path());
        assert_eq!(MemberMetadata::read(&member).unwrap(), None);
        let mut metadata = MemberMetadata::new(Identity { member: 1, cluster: 2 });
        metadata.write(&member).unwrap();
        assert!(!is_initialized(dir.path()).unwrap(), "it has not taken part");
        metadata.stage = Stage::Active;
        metadata.witnesses.insert(7, 8);
        metadata.first_peers.push(vec!["http://a:1".to_owned()]);
        metadata.write(&member).unwrap();
        assert_eq!(MemberMetadata::read(&member).unwrap(), Some(metadata.clone()));
        assert!(is_initialized(dir.path()).unwrap());
        let other = Identity { member: 3, cluster: 2 };
        assert!(matches!(metadata.check(&member, other), Err(StartError::Identity { found_member: 1, .. })));
    }

    #[test]
    fn identity_files_are_compatible_with_earlier_builds_in_both_directions() {
        /// The metadata of earlier builds.
        type Earlier = (Identity, u64, Stage, BTreeMap<MemberId, u64>, Vec<Vec<String>>);

        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join(FILE_NAME);
        let metadata =
            MemberMetadata { is_force_spent: true, ..MemberMetadata::new(Identity { member: 1, cluster: 2 }) };

        metadata.write(dir.path()).unwrap();
        assert_eq!(MemberMetadata::read(dir.path()).unwrap(), Some(metadata.clone()));

        let todays = fs::read(&path).unwrap();
        let earlier: Earlier = wire::decode(&todays[..todays.len() - 4]).unwrap();
        assert_eq!((earlier.0, earlier.1), (metadata.identity, metadata.incarnation));

        let mut bytes = wire::encode(&earlier).unwrap();
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        assert_eq!(bytes.len() + 1, todays.len());
        fs::write(&path, bytes).unwrap();
        assert_eq!(
            MemberMetadata::read(dir.path()).unwrap(),
            Some(MemberMetadata { is_force_spent: false, ..metadata })
        );
    }

    #[test]
    fn two_directories_of_one_member_differ() {
        let identity = Identity { member: 1, cluster: 2 };
        assert_ne!(MemberMetadata::new(identity).incarnation, MemberMetadata::new(identity).incarnation);
    }
}
