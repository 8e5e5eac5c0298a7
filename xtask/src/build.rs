//! What a build needs and what it makes: system packages, RocksDB, the `xebec` binary.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, bail, ensure};
use xebec_machine::{preflight, shell};

use crate::{first_build, profile, rocksdb};

/// Cargo profiles that commands here use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// For the reference cluster and tests: quick to build.
    Dev,
    /// For chaos and conformance runs: optimised, and rebuilt incrementally.
    Release,
    /// For packages and published benchmarks: link-time and profile-guided optimisation, which takes minutes after
    /// every change.
    Dist,
}

/// The root of the checkout. Read at run time: checkouts may share a target directory, so this binary may have been built in
/// another one.
pub fn root() -> PathBuf {
    let xtask = env::var_os("CARGO_MANIFEST_DIR").map_or_else(|| env!("CARGO_MANIFEST_DIR").into(), PathBuf::from);
    xtask.parent().expect("xtask lies in the workspace").to_owned()
}

/// The cache shared by all checkouts: `$XEBEC_CACHE`, `/var/cache/xebec` for root, or `~/.cache/xebec`.
pub fn cache_dir() -> PathBuf {
    if let Some(dir) = env::var_os("XEBEC_CACHE") {
        return dir.into();
    }
    if preflight::is_root() {
        return "/var/cache/xebec".into();
    }
    env::var_os("HOME").map_or_else(|| root().join("target"), |home| Path::new(&home).join(".cache/xebec"))
}

/// The system packages that a command needs, beyond those for building.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Nothing more.
    Build,
    /// Hosts and containers.
    Cluster,
}

/// The etcd release that the store is compatible with. Debian's 3.4 lacks some RPCs and permission checks.
pub const ETCD_VERSION: &str = "3.7.4";

/// It is emptied at each boot.
const PRESET_DIR: &str = "/run/systemd/system-preset";
const APT_UPDATES_MAX: u32 = 12;
const APT_LOCK_SECONDS: u32 = 600;

/// Installs what is missing on a Debian or Ubuntu machine.
pub fn install_missing(need: Need) -> Result<()> {
    let mut missing = if need == Need::Build { Vec::new() } else { preflight::missing_packages() };
    // bindgen reads RocksDB's header with libclang.
    if libclang().is_none() {
        missing.extend(["clang", "libclang-dev"]);
    }
    if !installed("c++") {
        missing.push("g++");
    }
    // jemalloc is built with it.
    if !installed("make") {
        missing.push("make");
    }

    install(&missing)
}

/// Installs the packages of programs that a command can do without, as far as this user and this distribution can.
pub fn install_optional(programs: &[(&str, &str)]) {
    for (program, package) in programs {
        if !installed(program) && install(&[package]).is_err() {
            eprintln!("going on without {program}: the package {package} cannot be installed");
        }
    }
}

/// Installs the package of each program that is not on the path.
pub fn install_programs(programs: &[(&str, &str)]) -> Result<()> {
    let missing = programs.iter().filter(|(program, _)| !installed(program));
    install(&missing.map(|(_, package)| *package).collect::<Vec<_>>())
}

/// Installs Debian packages, if there are any to install.
pub fn install(packages: &[&str]) -> Result<()> {
    if packages.is_empty() {
        return Ok(());
    }

    let list = packages.join(" ");
    if !preflight::is_root() {
        bail!("missing packages; as root: apt-get install {list}");
    }
    if !installed("apt-get") {
        bail!("apt-get not found; install the equivalents of these Debian packages: {list}");
    }

    eprintln!("installing {list}");
    // Debian enables and starts a package's service unless a preset says otherwise. Only their programs are needed.
    fs::create_dir_all(PRESET_DIR)?;
    let preset = Path::new(PRESET_DIR).join(format!("00-xebec-xtask-{}.preset", std::process::id()));
    fs::write(&preset, "disable *\n")?;

    // At a first boot, unattended-upgrades holds the locks. `update` cannot wait for its own.
    let script = format!(
        "export DEBIAN_FRONTEND=noninteractive
         for attempt in $(seq {APT_UPDATES_MAX}); do apt-get update -q && break; sleep 5; done
         apt-get install -qy --no-install-recommends -o DPkg::Lock::Timeout={APT_LOCK_SECONDS} {list}"
    );
    let installed = shell::run("sh", &["-c", &script]);
    fs::remove_file(preset)?;
    installed.map(drop)
}

/// etcd's programs that tests compare with, and their packages.
const ETCD_PROGRAMS: [(&str, &str); 2] =
    [("etcd", "go.etcd.io/etcd/server/v3"), ("etcdutl", "go.etcd.io/etcd/etcdutl/v3")];

/// The directory that has the [programs](ETCD_PROGRAMS) of etcd [`ETCD_VERSION`], which Go builds once from their sources, as the
/// module proxy has them.
pub fn etcd() -> Result<PathBuf> {
    let dir = cache_dir().join(format!("etcd-{ETCD_VERSION}"));
    let missing: Vec<_> = ETCD_PROGRAMS.into_iter().filter(|(name, _)| !dir.join(name).exists()).collect();
    if missing.is_empty() {
        return Ok(dir);
    }
    if !installed("go") {
        bail!("`go` is not installed");
    }

    eprintln!("building etcd {ETCD_VERSION} once; this takes a few minutes on two cores");
    let work = dir.join("build");
    fs::create_dir_all(&work).with_context(|| format!("cannot create {}", work.display()))?;

    for (name, package) in missing {
        // `go install` rejects etcd's go.mod, which has `replace` directives. They are ignored when etcd is a dependency of
        // another module.
        fs::write(work.join("go.mod"), "module etcd\n")?;
        for args in [["get", &format!("{package}@v{ETCD_VERSION}")].as_slice(), &["build", "-o", name, package]] {
            go(&work, args)?;
        }
        fs::rename(work.join(name), dir.join(name))?;
    }

    fs::remove_dir_all(&work)?;
    Ok(dir)
}

fn go(work: &Path, args: &[&str]) -> Result<()> {
    let mut go = Command::new("go");
    go.current_dir(work).args(args).env("GOPATH", work.join("path")).env("GOCACHE", work.join("cache"));
    // A writable module cache can be deleted afterwards.
    let status = go.env("GOFLAGS", "-modcacherw").env("CGO_ENABLED", "0").status().context("cannot run go")?;
    ensure!(status.success(), "`go {}` failed", args.join(" "));
    Ok(())
}

fn installed(program: &str) -> bool {
    shell::succeeds("sh", &["-c", &format!("command -v {program}")])
}

fn libclang() -> Option<PathBuf> {
    let places = ["/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/lib64", "/usr/lib"];
    let llvm = fs::read_dir("/usr/lib").into_iter().flatten().flatten().map(|entry| entry.path().join("lib"));
    places.iter().map(PathBuf::from).chain(llvm).find(|dir| {
        fs::read_dir(dir).into_iter().flatten().flatten().any(|entry| {
            let name = entry.file_name();
            name.to_string_lossy().starts_with("libclang")
                && name.to_string_lossy().contains(".so")
                && !name.to_string_lossy().contains("cpp")
        })
    })
}

/// What every development build selects, so that all of them compile each crate with the same features.
const ONE_FEATURE_SET: [&str; 2] = ["--package=xebec-features", "--features=xebec-features/failpoints"];

impl Profile {
    /// A cargo command with this profile. `args` begin with cargo's subcommand. RocksDB is built first if it is missing.
    pub fn cargo(self, args: &[&str]) -> Result<Command> {
        let rocksdb = rocksdb::Library::of(self)?;
        if !rocksdb.exists() {
            first_build::run(&rocksdb, self.cargo_without_linking(&["build", "--package=xebec-cli", "--lib"])?)?;
        }
        self.cargo_without_linking(args)
    }

    /// As [`Self::cargo`], for a command that links no program, and so does not wait for RocksDB.
    pub fn cargo_without_linking(self, args: &[&str]) -> Result<Command> {
        let (subcommand, rest) = args.split_first().context("name a cargo subcommand, such as `test`")?;
        let mut command = plain_cargo(&[subcommand]);
        match self {
            Self::Dev => command.args(ONE_FEATURE_SET),
            Self::Release => command.arg("--release"),
            Self::Dist => command.arg("--profile=dist").args(profile::options()?),
        };

        // Without ROCKSDB_STATIC the archive is read when a program is linked, not when its bindings are compiled.
        command.args(rest).env("ROCKSDB_LIB_DIR", rocksdb::Library::of(self)?.dir).env_remove("ROCKSDB_STATIC");
        Ok(command)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Dev => "dev",
            Self::Release => "release",
            Self::Dist => "dist",
        }
    }

    pub fn directory_name(self) -> &'static str {
        if self == Self::Dev { "debug" } else { self.name() }
    }
}

/// A cargo command with the development profile.
pub fn cargo(args: &[&str]) -> Result<Command> {
    Profile::Dev.cargo(args)
}

/// `cargo xtask cargo`.
pub fn forward(words: &[String]) -> Result<()> {
    install_missing(Need::Build)?;
    let mut args: Vec<_> = words.iter().map(String::as_str).collect();

    // The package that unifies features would otherwise be the only one selected.
    let mut own = args.iter().take_while(|word| **word != "--");
    if !args.is_empty() && !own.any(|word| ["-p", "--package", "--workspace"].iter().any(|flag| word.starts_with(flag)))
    {
        args.insert(1, "--workspace");
    }

    let links = !matches!(args.first(), None | Some(&("check" | "clippy" | "doc")));
    run_visibly(&mut if links { cargo(&args)? } else { Profile::Dev.cargo_without_linking(&args)? })
}

/// A cargo command that compiles nothing.
pub fn plain_cargo(args: &[&str]) -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // Cargo set these for xtask's own package. Build scripts that track them, such as ring's, would rerun, and rebuild their
    // dependents, after every cargo call from a shell.
    let of_xtask = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(of_xtask)) {
        command.env_remove(name);
    }
    command.current_dir(root()).args(args);
    command
}

/// Runs a command with inherited output.
pub fn run_visibly(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    if !status.success() {
        let words: Vec<_> = command.get_args().map(|word| word.to_string_lossy()).collect();
        bail!("`{} {}` failed", command.get_program().display(), words.join(" "));
    }
    Ok(())
}

/// Builds the `xebec` binary and returns its path; `$XEBEC_BINARY` names one to use instead.
pub fn xebec(profile: Profile) -> Result<PathBuf> {
    if let Some(binary) = env::var_os("XEBEC_BINARY") {
        return Ok(binary.into());
    }
    run_visibly(&mut profile.cargo(&["build", "--package=xebec-cli", "--bin=xebec"])?)?;
    Ok(target_dir().join(profile.directory_name()).join("xebec"))
}

/// Where cargo puts what it makes.
pub fn target_dir() -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), |dir| root().join(dir))
}
