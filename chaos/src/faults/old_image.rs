//! A follower's machine is reset to an earlier snapshot of its disk (etcd-io/etcd#13509), and so forgets entries that it has
//! acknowledged.
//!
//! It may catch up, or stop with a message; then it is removed and added again. It must not run on and stay behind, and the
//! other members must go on.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::signal::Signal;
use rand::{RngExt as _, rngs::StdRng};
use tokio::time::Instant;
use xebec_cluster::with_cleanup;
use xebec_machine::process::last_lines;

use super::{
    ClusterState, Injection, Replace,
    membership::{ask, serving},
    names,
};
use crate::{
    etcd::Etcd,
    stores::{Hosts, Member},
};
use xebec_machine::shell;

/// Time for the member to catch up or stop.
const DECISION_MAX: Duration = Duration::from_secs(60);
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Written after the image is taken, so that there is something to forget whatever the workloads do.
const MARKER: &str = "chaos-old-image";

pub(crate) struct OldImage {
    member: usize,
    is_taken: bool,
    /// What became of the member, for the history.
    outcome: String,
}

pub(super) fn plan(state: ClusterState, rng: &mut StdRng) -> Injection {
    let follower = (state.leader_or_any(rng) + rng.random_range(1..state.members)) % state.members;
    Injection::OldImage(OldImage { member: follower, is_taken: false, outcome: String::new() })
}

impl OldImage {
    /// Takes the image. The member runs on until the fault is healed.
    pub(super) async fn inject(&mut self, hosts: &Hosts) -> Result<()> {
        let member = hosts.member(self.member);
        // The fault before may have restarted it a moment ago.
        serving(member).await?;

        member.signal(Signal::SIGSTOP)?;
        let copied = copy(member.data(), image_of(member)).await;
        with_cleanup(copied, member.signal(Signal::SIGCONT))?;
        self.is_taken = true;

        ask(&[member.client()?], "write", |etcd: Etcd| async move { etcd.put_text(MARKER, String::new()).await }).await
    }

    pub(super) async fn heal(&mut self, hosts: &Hosts) -> Result<()> {
        let member = hosts.member(self.member);
        let image = image_of(member);
        let reset = if self.is_taken { reset(member, &image).await } else { Ok(()) };
        let removed = if image.exists() { fs::remove_dir_all(&image) } else { Ok(()) };
        with_cleanup(reset, removed.with_context(|| format!("failed to remove {}", image.display())))?;

        if catches_up(hosts, member).await? {
            self.outcome = ", it caught up".to_owned();
            return Ok(());
        }

        self.outcome = format!(", it stopped: {}", last_lines(member.log(), 1));
        let mut replace = Replace::of(self.member);
        replace.inject(hosts).await?;
        replace.heal(hosts).await
    }
}

fn image_of(member: &Member) -> PathBuf {
    member.host.dir.join("image")
}

async fn reset(member: &Member, image: &Path) -> Result<()> {
    member.kill()?;
    member.wipe()?;
    copy(image.to_owned(), member.data()).await?;

    // A later power loss must not take the copy away.
    if let Some(disk) = &member.disk {
        disk.sync().context("failed to sync the restored image")?;
    }
    member.start()
}

/// Sparse, because most of a young member's files is preallocated.
async fn copy(from: PathBuf, to: PathBuf) -> Result<()> {
    let copy = move || shell::run("cp", &["-RT", "--sparse=always", &from.to_string_lossy(), &to.to_string_lossy()]);
    tokio::task::spawn_blocking(copy).await.context("copying a disk image panicked")?.map(drop)
}

/// True once it answers a linearizable read, false if it exits.
async fn catches_up(hosts: &Hosts, member: &Member) -> Result<bool> {
    let etcd = member.client()?;
    let deadline = Instant::now() + DECISION_MAX;

    while Instant::now() < deadline {
        let read = tokio::time::timeout(READ_TIMEOUT, etcd.get(MARKER)).await;
        for other in hosts.members().iter().filter(|other| other.name() != member.name()) {
            ensure!(other.is_running(), "{} has exited: {}", other.name(), last_lines(other.log(), 3));
        }

        if let Ok(Ok((marker, _))) = read {
            ensure!(marker.is_some(), "{} answers a linearizable read from its old image", member.name());
            return Ok(true);
        }
        if !member.is_running() {
            return Ok(false);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("{} neither catches up nor stops within {} s", member.name(), DECISION_MAX.as_secs())
}

impl fmt::Display for OldImage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}{}", names(&[self.member]), self.outcome)
    }
}
