//! Output that is larger than all buffers on its way, for a reader that is slower than its writer.

use std::{
    io::{self, Read as _},
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result};
use xebec_cluster::Cluster;

use super::POD;
use crate::{node::Node, snapshot::Snapshot};

/// About 2.5 MB a second.
const CHUNK_BYTES: u64 = 64 << 10;
const PAUSE: Duration = Duration::from_millis(25);

pub(super) fn observe(cluster: &Cluster, kubectl: &Path, node: &Node) -> Result<Snapshot> {
    let pod = node.name_for(POD);
    let mut snapshot = Snapshot::default();
    for arguments in [&["exec", &pod, "--", "cat", "/scratch/a"][..], &["logs", &pod]] {
        let mut command = Command::new(kubectl);
        command.env("KUBECONFIG", cluster.kubeconfig()).args(arguments);
        snapshot.add(format!("stream.{}", arguments[0]), &read_slowly(&mut command)?);
    }
    Ok(snapshot)
}

fn read_slowly(command: &mut Command) -> Result<String> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let mut output = child.stdout.take().context("the output is not piped")?;

    let mut bytes = 0;
    while let read @ 1.. = io::copy(&mut output.by_ref().take(CHUNK_BYTES), &mut io::sink())? {
        bytes += read;
        std::thread::sleep(PAUSE);
    }
    Ok(format!("{bytes} bytes, {}", child.wait()?))
}
