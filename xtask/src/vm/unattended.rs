//! A machine as Debian installs it becomes a cluster from its prepared file, and serves the guestbook.

use std::{fs, path::Path, time::Duration};

use anyhow::{Result, ensure};

use super::{GUEST_ADDRESS, Guest, REGISTRY};
use crate::{build, conformance::cluster::IsolatedCluster, wait};

const START_MAX: Duration = Duration::from_secs(600);

pub fn run(guest: &Guest) -> Result<()> {
    let changed = guest.run("dpkg --verify containerd")?;
    ensure!(changed.is_empty(), "containerd is not as Debian installs it: {changed}");
    write_files(guest)?;

    let printed = guest.run("xebec init --with-node --prepared /run/prepared/init.json 2>&1")?;
    guest.run("containerd config dump | grep 'SystemdCgroup = true'")?;
    // The other lines may hold tokens.
    for line in printed.lines().filter(|line| line.contains("containerd")) {
        println!("{line}");
    }

    let url = format!("http://{GUEST_ADDRESS}:30080/cgi-bin/guestbook?message=hello");
    wait::until("the guestbook keeps an entry", START_MAX, || {
        let page = IsolatedCluster::output(Path::new("curl"), &["-sSf", "--noproxy", "*", "-m", "30", &url], "")?;
        ensure!(page.contains("<li>hello"), "it shows {page}");
        Ok(())
    })?;
    println!("`xebec init --prepared` has configured Debian's containerd, and the guestbook answers");
    Ok(())
}

/// What cloud-init would write: the prepared file, the manifests, and a mirror, since there is no route to a public registry.
fn write_files(guest: &Guest) -> Result<()> {
    guest.run(&format!("xebec token prepare /run/prepared --masters 1 --server {GUEST_ADDRESS} 2>&1"))?;
    let write =
        |path: &str, text: &str| guest.run(&format!("install -D -m 600 /dev/stdin {path} <<'FILE'\n{text}\nFILE"));

    for file in fs::read_dir(build::root().join("examples/guestbook"))? {
        let file = file?;
        let manifest = fs::read_to_string(file.path())?;
        write(&format!("/etc/xebec/manifests/{}", file.file_name().display()), &manifest)?;
    }

    let mirror = format!("server = 'http://{REGISTRY}'\n[host.'http://{REGISTRY}']");
    for registry in ["registry.k8s.io", "xebec.local"] {
        write(&format!("/etc/containerd/certs.d/{registry}/hosts.toml"), &mirror)?;
    }
    Ok(())
}
