//! The shared libraries and symbol versions that a binary needs, which decide where it runs.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use xebec_machine::shell;

/// RHEL 9's, the oldest of the supported systems.
const GLIBC_MAX: Version = (2, 34);
/// From 2.38 on, the headers turn `strtol` into a symbol of that version.
const BUILDER_GLIBC_MAX: Version = (2, 37);
/// Prefixes of the libraries that every supported system has.
const BASE_LIBRARIES: [&str; 7] =
    ["libc.so", "libm.so", "libdl.so", "libpthread.so", "librt.so", "libgcc_s.so", "ld-linux"];

/// Major and minor.
type Version = (u32, u32);

pub struct Linkage {
    libraries: Vec<String>,
    /// The newest version among the symbols that it takes from glibc.
    glibc: Version,
    /// The symbols of that version.
    newest_symbols: Vec<String>,
}

impl Linkage {
    pub fn of(binary: &Path) -> Result<Self> {
        let headers = shell::run("objdump", &["--private-headers", "--dynamic-syms", &binary.to_string_lossy()])?;
        Self::parse(&headers).with_context(|| format!("{} is not linked with glibc", binary.display()))
    }

    fn parse(headers: &str) -> Option<Self> {
        let libraries = headers.lines().filter_map(|line| line.trim().strip_prefix("NEEDED"));
        let libraries = libraries.map(|name| name.trim().to_owned()).collect();

        let glibc = headers.lines().filter_map(glibc_version).max()?;
        let newest = headers.lines().filter(|line| line.contains("*UND*") && glibc_version(line) == Some(glibc));
        let newest_symbols = newest.filter_map(|line| line.split_whitespace().last()).map(str::to_owned).collect();
        Some(Self { libraries, glibc, newest_symbols })
    }

    /// The packages depend on no other libraries.
    pub fn check_libraries(&self) -> Result<()> {
        for library in &self.libraries {
            let is_base = BASE_LIBRARIES.iter().any(|base| library.starts_with(base));
            ensure!(is_base, "the binary needs {library}, which must be linked statically");
        }
        Ok(())
    }

    /// Whether it runs on every supported system.
    pub fn check_portable(&self) -> Result<()> {
        self.check_libraries()?;
        ensure!(
            self.glibc <= GLIBC_MAX,
            "the binary needs glibc {} for {}, but packages must run on {}: build them on Debian 12 or Ubuntu 22.04",
            show(self.glibc),
            self.newest_symbols.join(", "),
            show(GLIBC_MAX)
        );
        Ok(())
    }

    pub fn rpm_dependencies(&self) -> String {
        format!("glibc >= {}, libgcc", show(self.glibc))
    }

    pub fn debian_dependencies(&self) -> String {
        format!("libc6 (>= {}), libgcc-s1", show(self.glibc))
    }
}

/// Fails if this machine's glibc is known to make a binary that [`Linkage::check_portable`] rejects.
pub fn check_builder() -> Result<()> {
    let name = shell::run("getconf", &["GNU_LIBC_VERSION"])?;
    let version = glibc_version(&name.replace("glibc ", "GLIBC_")).context("this machine has no glibc")?;
    ensure!(
        version <= BUILDER_GLIBC_MAX,
        "this machine has glibc {}, but portable packages must run on {}: build them on Debian 12 or Ubuntu 22.04",
        show(version),
        show(GLIBC_MAX)
    );
    Ok(())
}

fn glibc_version(line: &str) -> Option<Version> {
    let mut numbers = line.split_once("GLIBC_")?.1.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

fn show((major, minor): Version) -> String {
    format!("{major}.{minor}")
}

#[cfg(test)]
mod tests {
    use super::Linkage;

    const PORTABLE: &str = "  NEEDED  libc.so.6\n0 DF *UND*\t0 (GLIBC_2.9) pipe2\n0 DF *UND*\t0 (GLIBC_2.34) dlsym\n";

    #[test]
    fn the_package_depends_on_the_newest_version_used() {
        let linkage = Linkage::parse(PORTABLE).unwrap();
        linkage.check_portable().unwrap();
        assert_eq!(linkage.debian_dependencies(), "libc6 (>= 2.34), libgcc-s1");
    }

    #[test]
    fn a_newer_glibc_and_other_libraries_are_rejected() {
        for (line, reason) in [
            ("0 DF *UND*\t0 (GLIBC_2.36) arc4random", "needs glibc 2.36 for arc4random"),
            ("  NEEDED  libstdc++.so.6", "needs libstdc++.so.6"),
        ] {
            let error = Linkage::parse(&format!("{PORTABLE}{line}")).unwrap().check_portable().unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
    }
}
