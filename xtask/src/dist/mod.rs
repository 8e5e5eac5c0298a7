//! `cargo xtask dist`: a Debian package, an RPM and a tarball, each with the binary, units, completions, man pages and docs.

mod architecture;
pub mod arm64;
#[cfg(test)]
mod install_script_tests;
pub mod licenses;
mod linkage;
mod rpm;
mod sbom;

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;
use xebec_machine::shell;

use crate::build::{self, Need, Profile};
use architecture::Architecture;
use linkage::Linkage;

const INSTALL_SCRIPT: &str = "installer/install.sh";
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// It restarts nothing: masters must restart one at a time.
const RELOAD_UNITS: &str = "#!/bin/sh\nset -e\nif [ -d /run/systemd/system ]; then systemctl daemon-reload; fi\n";
/// Stops the services when the package is removed, since they could not start again; an upgrade leaves them running.
const STOP_UNITS: &str = "#!/bin/sh\nset -e\nif [ \"$1\" = remove ] && [ -d /run/systemd/system ]; then\n  \
                          systemctl stop xebec-node.service xebec-master.service\nfi\n";
const SCRIPTS: [(&str, &str); 3] = [("postinst", RELOAD_UNITS), ("prerm", STOP_UNITS), ("postrm", RELOAD_UNITS)];
/// Where needrestart reads its override, and where each package has it below the prefix.
const NEEDRESTART: &str = "/etc/needrestart/conf.d/xebec.conf";
const NEEDRESTART_COPY: &str = "share/xebec/needrestart.conf";
/// The contents of `share/doc/xebec`: the manual, its examples, and the top-level pages, which link to each other.
pub const DOCS: &[&str] =
    &["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "docs", "examples"];

/// The paths of the two files.
pub struct Packages {
    pub deb: PathBuf,
    pub tarball: PathBuf,
}

#[derive(clap::Args)]
pub struct Flags {
    /// Architecture of the packages [default: this machine's]
    #[arg(long, value_enum)]
    arch: Option<Architecture>,
    /// Fail unless the packages run on every supported system, as a release's must [default: they need this machine's glibc]
    #[arg(long)]
    portable: bool,
}

pub fn run(flags: &Flags) -> Result<()> {
    build_packages(flags.arch.map_or_else(Architecture::native, Ok)?, flags.portable).map(drop)
}

/// Builds this machine's packages in place of all others, and returns the binary that the Debian package installs.
pub fn packaged_binary() -> Result<PathBuf> {
    // Files of an earlier run would get checksums too, and be published as checked.
    if packages_dir().exists() {
        fs::remove_dir_all(packages_dir())?;
    }

    let Packages { deb, .. } = build_packages(Architecture::native()?, true)?;
    let root = build::target_dir().join("unpacked");
    shell::run("dpkg-deb", &["--extract", &deb.to_string_lossy(), &root.to_string_lossy()])?;
    Ok(root.join("usr/bin/xebec"))
}

pub fn packages_dir() -> PathBuf {
    build::target_dir().join("packages")
}

fn build_packages(architecture: Architecture, is_portable: bool) -> Result<Packages> {
    // All before the build, which takes half an hour.
    if is_portable {
        linkage::check_builder()?;
    }
    build::install_missing(Need::Build)?;
    build::install_programs(&[("objdump", "binutils"), ("dpkg-deb", "dpkg"), ("gzip", "gzip")])?;
    build::install_optional(&[("rpmbuild", "rpm")]);
    let binary = architecture.build()?;
    let linkage = Linkage::of(&binary)?;
    if is_portable {
        linkage.check_portable()?;
    } else {
        linkage.check_libraries()?;
        eprintln!("the packages need {}", linkage.debian_dependencies());
    }

    let dir = packages_dir();
    let Packages { deb, tarball } = package_for(architecture, &binary, &dir)?;
    println!("{}\n{}", deb.display(), tarball.display());
    if shell::find_program("rpmbuild").is_some() {
        println!("{}", rpm::package(&tarball, &dir, architecture, &linkage)?.display());
    }

    let sbom = dir.join(format!("xebec-{VERSION}-linux-{}.cdx.json", architecture.debian_name()));
    fs::write(sbom, format!("{:#}\n", sbom::document(architecture)?))?;
    fs::copy(build::root().join(INSTALL_SCRIPT), dir.join("install.sh"))?;
    write_checksums(&dir)?;
    Ok(Packages { deb, tarball })
}

/// Of this version's files, also those that an earlier run made for another architecture.
fn write_checksums(dir: &Path) -> Result<()> {
    let script = format!("cd \"$0\" && sha256sum install.sh xebec[-_]{VERSION}[-_]* >SHA256SUMS");
    shell::run("sh", &["-c", &script, &dir.to_string_lossy()]).map(drop)
}

/// `cargo xtask flags`.
pub fn write_flag_reference() -> Result<()> {
    build::install_missing(Need::Build)?;
    let page = shell::run(&build::xebec(Profile::Dev)?.to_string_lossy(), &["flag-reference"])?;
    Ok(fs::write(build::root().join("docs/flags.md"), page)?)
}

/// Packs a `binary` for this machine into files in `dir`.
pub fn package(binary: &Path, dir: &Path) -> Result<Packages> {
    package_for(Architecture::native()?, binary, dir)
}

fn package_for(architecture: Architecture, binary: &Path, dir: &Path) -> Result<Packages> {
    let root = dir.join("package-staging");
    if root.exists() {
        fs::remove_dir_all(&root)?;
    }
    stage(architecture, binary, &root.join("usr"))?;

    let architecture = architecture.debian_name();
    let deb = dir.join(format!("xebec_{VERSION}_{architecture}.deb"));
    let tarball = dir.join(format!("xebec-{VERSION}-linux-{architecture}.tar.gz"));

    let usr = root.join("usr");
    shell::run(
        "tar",
        &[
            "--owner=0",
            "--group=0",
            "-C",
            &usr.to_string_lossy(),
            "-czf",
            &tarball.to_string_lossy(),
            "bin",
            "lib",
            "share",
        ],
    )?;

    shell::run(
        "install",
        &["-D", "-m644", &usr.join(NEEDRESTART_COPY).to_string_lossy(), &format!("{}{NEEDRESTART}", root.display())],
    )?;
    fs::create_dir(root.join("DEBIAN"))?;
    fs::write(root.join("DEBIAN/conffiles"), format!("{NEEDRESTART}\n"))?;
    fs::write(root.join("DEBIAN/control"), control(architecture, &Linkage::of(binary)?))?;
    for (name, text) in SCRIPTS {
        let script = root.join("DEBIAN").join(name);
        fs::write(&script, text)?;
        fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    }
    shell::run(
        "dpkg-deb",
        &["--root-owner-group", "-Zgzip", "--build", &root.to_string_lossy(), &deb.to_string_lossy()],
    )?;

    fs::remove_dir_all(&root)?;
    Ok(Packages { deb, tarball })
}

fn stage(architecture: Architecture, binary: &Path, prefix: &Path) -> Result<()> {
    let target = prefix.to_string_lossy();
    let checkout = build::root();
    let strip = format!("--strip-program={}", architecture.tool("strip"));
    shell::run("install", &["-D", "--strip", &strip, &binary.to_string_lossy(), &format!("{target}/bin/xebec")])?;
    architecture.run(binary, &["package-files", &target])?;
    shell::run("gzip", &["-9nr", &format!("{target}/share/man")])?;

    for (dir, sources) in [
        ("share/doc/xebec", DOCS),
        ("share/xebec", &["monitoring", "installer/manifests", "installer/needrestart.conf"]),
    ] {
        fs::create_dir_all(prefix.join(dir))?;
        for source in sources {
            shell::run("cp", &["-r", &checkout.join(source).to_string_lossy(), &format!("{target}/{dir}")])?;
        }
    }
    fs::write(prefix.join("share/doc/xebec/copyright"), licenses::notices(architecture)?)?;

    shell::run("chmod", &["-R", "u=rwX,go=rX", &format!("{target}/..")]).map(drop)
}

fn control(architecture: &str, linkage: &Linkage) -> String {
    format!(
        "Package: xebec\nVersion: {VERSION}\nArchitecture: {architecture}\nMaintainer: The Xebec developers\n\
         Section: admin\nPriority: optional\nDepends: {}\n\
         Recommends: containerd | containerd.io | cri-o, containernetworking-plugins, nftables, iproute2, conntrack\n\
         Suggests: age, nfs-common\nDescription: highly available Kubernetes control plane and node agent\n \
         One binary with the store, API server, scheduler, controllers, kubelet and installer.\n",
        linkage.debian_dependencies()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn top_level_pages_that_packaged_pages_link_to_are_packaged() {
        for page in DOCS.iter().filter(|name| name.ends_with(".md")) {
            let text = fs::read_to_string(build::root().join(page)).unwrap();
            let targets = text.split("](").skip(1).filter_map(|link| link.split([')', '#']).next());

            for target in targets.filter(|target| target.ends_with(".md") && !target.contains('/')) {
                assert!(DOCS.contains(&target), "{page} links to {target}, which is not packaged");
            }
        }
    }
}
