//! A snapshot is taken from a member that is being written to, and restored beside it: what it holds must be what the
//! store held at one revision, and that revision one of the time when it was taken.

use std::{
    collections::BTreeMap,
    fmt, fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use rand::{RngExt as _, rngs::StdRng};
use serde::Deserialize;
use xebec_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};

use super::{ClusterState, FaultAction, membership::serving};
use crate::{
    etcd::{Etcd, Failure, signed, unsigned},
    stores::{Hosts, Member},
};
use xebec_machine::shell;

/// The history behind a snapshot may be compacted before it is read; then another one is taken.
const SNAPSHOTS_MAX: u32 = 5;
/// How etcd refuses a revision whose history is gone (etcd `api/v3rpc/rpctypes/error.go`).
const COMPACTED: &str = "required revision has been compacted";
/// Number of differing keys named in the error.
const DIFFERENCES_SHOWN: usize = 3;
/// What everything about a restored member is called after.
const RESTORED: &str = "restored";

/// A snapshot-and-restore check of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// The member.
    pub member: usize,
}

/// The output of `xebec store snapshot status`.
#[derive(Deserialize)]
struct Described {
    revision: u64,
}

/// A random member.
pub(super) fn of_one(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    FaultAction::Restore(Restore { member: rng.random_range(0..state.members) })
}

impl Restore {
    pub(super) async fn inject(&self, hosts: &Hosts) -> Result<()> {
        let source = hosts.member(self.member);
        // The fault before may have killed it a moment ago.
        serving(source).await?;
        let (file, revision, expected) = saved(source).await?;

        let restored = restored(hosts)?;
        restored_from(&restored, source, &file).await?;
        restored.start()?;
        serving(&restored).await?;

        let found = contents(&restored.client()?, 0).await.map_err(in_words)?;
        if found.revision != revision {
            bail!("a snapshot of revision {revision} was restored to revision {}", found.revision);
        }
        expect_equal(&expected.kvs, &found.kvs).with_context(|| format!("the snapshot of revision {revision}"))
    }

    pub(super) fn heal(&self, hosts: &Hosts) -> Result<()> {
        let restored = restored(hosts)?;
        restored.kill()?;

        let data = restored.data();
        let file = snapshot_of(hosts.member(self.member));
        if data.exists() {
            fs::remove_dir_all(&data).with_context(|| format!("cannot remove {}", data.display()))?;
        }
        if file.exists() {
            fs::remove_file(&file).with_context(|| format!("cannot remove {}", file.display()))?;
        }
        Ok(())
    }
}

/// A snapshot, its revision, and what the store holds at that revision.
async fn saved(source: &Member) -> Result<(PathBuf, u64, Contents)> {
    let file = snapshot_of(source);
    let etcd = source.client()?;
    for _ in 0..SNAPSHOTS_MAX {
        let (_, before) = etcd.get("\0").await.map_err(in_words)?;
        if file.exists() {
            fs::remove_file(&file).with_context(|| format!("cannot remove {}", file.display()))?;
        }

        let mut save = vec!["save".to_owned(), file.display().to_string()];
        save.push(format!("--endpoints={}", source.client_url()));
        let tls = &source.tls;
        for (flag, path) in [("cacert", Some(&tls.ca)), ("cert", tls.cert.as_ref()), ("key", tls.key.as_ref())] {
            save.extend(path.map(|path| format!("--{flag}={}", path.display())));
        }
        snapshot(source, save).await?;
        let (_, after) = etcd.get("\0").await.map_err(in_words)?;

        let status =
            snapshot(source, vec!["status".to_owned(), file.display().to_string(), "-w=json".to_owned()]).await?;
        let Described { revision } =
            serde_json::from_str(&status).with_context(|| format!("not a status: {status}"))?;
        if !(before..=after).contains(&revision) {
            bail!("a snapshot taken between revisions {before} and {after} is one of revision {revision}");
        }

        match contents(&etcd, revision).await {
            Ok(contents) => return Ok((file, revision, contents)),
            Err(Failure::Refused(text)) if text.contains(COMPACTED) => {}
            Err(failure) => return Err(in_words(failure)),
        }
    }
    bail!("the history behind each of {SNAPSHOTS_MAX} snapshots was compacted before it could be read")
}

/// A member of a cluster of its own on the spare host.
fn restored(hosts: &Hosts) -> Result<Member> {
    Ok(hosts.spare()?.beside(RESTORED))
}

fn snapshot_of(member: &Member) -> PathBuf {
    member.host.dir.join("snapshot.db")
}

async fn restored_from(restored: &Member, source: &Member, file: &Path) -> Result<()> {
    let name = restored.name();
    let url = restored.peer_url();
    let command = vec![
        "restore".to_owned(),
        file.display().to_string(),
        format!("--data-dir={}", restored.data().display()),
        format!("--name={name}"),
        format!("--initial-cluster={name}={url}"),
        format!("--initial-advertise-peer-urls={url}"),
        format!("--initial-cluster-token={RESTORED}"),
        // It is compared with what the store held.
        "--bump-revision=0".to_owned(),
    ];
    snapshot(source, command).await.map(drop)
}

/// An operator's command of the build that a member runs.
async fn snapshot(member: &Member, arguments: Vec<String>) -> Result<String> {
    let program = member.program().display().to_string();
    let run = move || {
        let words = ["store", "snapshot"].into_iter().chain(arguments.iter().map(String::as_str));
        shell::run(&program, &words.collect::<Vec<_>>())
    };
    tokio::task::spawn_blocking(run).await.context("the command panicked")?
}

struct Contents {
    revision: u64,
    kvs: Vec<KeyValue>,
}

/// All keys, at a revision (0: now).
async fn contents(etcd: &Etcd, revision: u64) -> Result<Contents, Failure> {
    let key = Bytes::from_static(b"\0");
    let range_end = Bytes::from_static(b"\0");
    let range = RangeRequest { key, range_end, revision: signed(revision), ..RangeRequest::default() };
    let answer = etcd.range(range).await?;
    Ok(Contents { revision: answer.header.map_or(0, |header| unsigned(header.revision)), kvs: answer.kvs })
}

fn expect_equal(expected: &[KeyValue], found: &[KeyValue]) -> Result<()> {
    let by_key = |kvs: &[KeyValue]| kvs.iter().map(|kv| (kv.key.clone(), kv.clone())).collect::<BTreeMap<_, _>>();
    let expected = by_key(expected);
    let found = by_key(found);

    let differing: Vec<String> = expected
        .keys()
        .chain(found.keys().filter(|key| !expected.contains_key(*key)))
        .filter(|key| expected.get(*key) != found.get(*key))
        .map(|key| String::from_utf8_lossy(key).into_owned())
        .collect();
    if differing.is_empty() {
        return Ok(());
    }

    let shown = differing.iter().take(DIFFERENCES_SHOWN).cloned().collect::<Vec<_>>().join(", ");
    bail!("{} of {} keys differ, including {shown}", differing.len(), expected.len())
}

fn in_words(failure: Failure) -> anyhow::Error {
    match failure {
        Failure::Refused(text) | Failure::Unknown(text) => anyhow::anyhow!(text),
    }
}

impl fmt::Display for Restore {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "of m{}", self.member + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &str, value: &str, revision: i64) -> KeyValue {
        KeyValue {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value.as_bytes()),
            mod_revision: revision,
            ..KeyValue::default()
        }
    }

    #[test]
    fn a_copy_that_lacks_invents_or_changes_a_key_is_told_of() {
        let original = [kv("a", "1", 2), kv("b", "2", 3)];
        expect_equal(&original, &original.clone()).unwrap();
        let copies = [
            vec![kv("a", "1", 2)],
            vec![kv("a", "1", 2), kv("b", "2", 3), kv("c", "3", 4)],
            vec![kv("a", "1", 2), kv("b", "x", 3)],
            vec![kv("a", "1", 2), kv("b", "2", 4)],
        ];
        for copy in copies {
            let told = expect_equal(&original, &copy).expect_err("another store").to_string();
            assert!(told.starts_with("1 of 2 keys"), "{told}");
        }
    }
}
