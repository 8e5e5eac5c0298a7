//! The RPM, with the files and the behaviour of the Debian package.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;
use xebec_machine::shell;

use super::{Architecture, Linkage, NEEDRESTART, NEEDRESTART_COPY, VERSION};

/// Makes an RPM in `dir` of a tarball's files.
pub fn package(tarball: &Path, dir: &Path, architecture: Architecture, linkage: &Linkage) -> Result<PathBuf> {
    let work = std::path::absolute(dir.join("rpm-staging"))?;
    fs::create_dir_all(&work)?;
    let spec_file = work.join("xebec.spec");
    fs::write(&spec_file, spec(&std::path::absolute(tarball)?, linkage))?;

    let machine = architecture.machine();
    let top = format!("_topdir {}", work.display());
    shell::run("rpmbuild", &["-bb", "--quiet", "--target", machine, "--define", &top, &spec_file.to_string_lossy()])?;

    let name = format!("xebec-{VERSION}-1.{machine}.rpm");
    fs::rename(work.join("RPMS").join(machine).join(&name), dir.join(&name))?;
    fs::remove_dir_all(work)?;
    Ok(dir.join(name))
}

/// rpmbuild must not strip the binary again: nodes know it by its hash, whichever package it came in.
fn spec(tarball: &Path, linkage: &Linkage) -> String {
    format!(
        r#"%global __os_install_post %{{nil}}
%global debug_package %{{nil}}
%global _build_id_links none
%global _binary_payload w6.gzdio

Name: xebec
Version: {VERSION}
Release: 1
Summary: Highly available Kubernetes control plane and node agent
License: {license}
AutoReqProv: no
Requires: {libraries}, tar, gzip
Recommends: (containerd or containerd.io or cri-o), containernetworking-plugins, nftables, iproute, conntrack-tools

%description
One binary with the store, API server, scheduler, controllers, kubelet and installer.

%install
mkdir -p "%{{buildroot}}/usr"
cd "%{{buildroot}}/usr"
tar -xzf {tarball:?}
mv share/zsh/vendor-completions share/zsh/site-functions
install -D -m644 {NEEDRESTART_COPY} "%{{buildroot}}{NEEDRESTART}"

%post
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then systemctl stop xebec-node.service xebec-master.service; fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi

%files
%config(noreplace) {NEEDRESTART}
/usr/bin/xebec
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/*
/usr/share/doc/xebec
/usr/share/fish/vendor_completions.d/*
/usr/share/man/man1/*
/usr/share/xebec
/usr/share/zsh/site-functions/*
"#,
        license = env!("CARGO_PKG_LICENSE"),
        libraries = linkage.rpm_dependencies(),
    )
}
