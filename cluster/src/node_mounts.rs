//! The directories that each node has to itself, at the paths that the manifests of plugins name.
//!
//! A node's runtime and agent each run in a mount namespace in which those paths lead into the host's directory. That directory
//! is a shared mount, so the volumes that one of them mounts there are seen by the other, by the machine, and after a restart.

use std::fs;

use anyhow::{Context as _, Result};
use xebec_machine::shell;

use crate::Host;

/// Directories of the host, and where the node sees them.
const PATHS: [(&str, &str); 2] = [("kubelet", "/var/lib/kubelet"), ("cdi", "/run/cdi")];

/// Takes pairs of directory and path, then `--` and the command. The mount that holds a path first stops propagating, or the
/// machine and the other nodes would see the directory there too.
const ENTER: &str = r#"while [ "$1" != -- ]; do
    mkdir -p "$1" "$2"
    holder=$(findmnt --noheadings --first-only --output TARGET --target "$2")
    mount --make-slave "$holder"
    mount --rbind "$1" "$2"
    shift 2
done
shift
exec "$@""#;

/// Makes the host's directory a shared mount, unless it is a mount already.
pub(crate) fn share(host: &Host) -> Result<()> {
    fs::create_dir_all(&host.dir).with_context(|| format!("cannot create {}", host.dir.display()))?;

    let dir = host.dir.to_string_lossy();
    if !is_shared(host) {
        shell::run("mount", &["--rbind", &dir, &dir])?;
        shell::run("mount", &["--make-shared", &dir])?;
    }
    Ok(())
}

/// Undoes [`share`].
pub(crate) fn unshare(host: &Host) -> Result<()> {
    if is_shared(host) {
        shell::run("umount", &["--lazy", &host.dir.to_string_lossy()])?;
    }
    Ok(())
}

fn is_shared(host: &Host) -> bool {
    shell::succeeds("mountpoint", &["--quiet", &host.dir.to_string_lossy()])
}

/// The command line that runs `argv` with the node's paths. Each program replaces the one before, so the PID stays.
pub(crate) fn command(host: &Host, argv: Vec<String>) -> Vec<String> {
    // A runtime that an earlier release started runs in the machine's namespace, and would not see the agent's mounts.
    if !is_shared(host) {
        return argv;
    }

    let mut command: Vec<_> =
        ["unshare", "--mount", "--propagation=unchanged", "sh", "-ec", ENTER, "sh"].map(str::to_owned).into();
    for (dir, path) in PATHS {
        command.extend([host.dir.join(dir).display().to_string(), path.to_owned()]);
    }
    command.push("--".to_owned());
    command.extend(argv);
    command
}
