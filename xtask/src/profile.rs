//! Profile-guided optimisation (PGO) of `dist` builds.
//!
//! PGO saves a fifth of the CPU time of a store request. Taking a profile takes an hour on two cores, so it is
//! committed, like Go's `default.pgo`, and every `dist` build uses it.

use std::{
    env,
    ffi::OsString,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{self, Command},
    time::SystemTime,
};

use anyhow::{Context as _, Result, ensure};
use xebec_machine::shell;

use crate::{
    bench,
    build::{self, Need, Profile, root, run_visibly, target_dir},
    first_build, rocksdb,
};

/// The PGO profile, and a record of the compiler and lock file that it was taken with.
const PGO_PROFILE: &str = "cli/profile/xebec.profdata";
const ORIGIN: &str = "cli/profile/origin";

/// Functions whose counters stay below this are left out, to keep the profile small.
const WORTH_KEEPING_MIN: u64 = 1000;

/// LLVM's options with a profile. Hot call sites keep their default limits for inlining, and for imports from other crates. All
/// other code, which is most of the binary, gets low ones (ADR 0025).
const WITH_PROFILE: [&str; 6] = [
    // Functions that were edited since are compiled without profile data.
    "-no-pgo-warn-mismatch",
    // With the default, loops over bytes outweigh what runs once for each pod.
    "-profile-summary-cutoff-hot=999000",
    "-inline-threshold=50",
    "-inlinehint-threshold=100",
    "-import-instr-limit=10",
    "-import-hot-multiplier=100",
];
/// LLVM's options for the instrumented binary. They only shorten its build: the counters are placed before these apply.
const INSTRUMENTED: [&str; 3] = ["-inline-threshold=0", "-inlinehint-threshold=0", "-import-instr-limit=0"];

/// The inputs that determine symbol names, and so whether a profile's entries still match.
#[derive(PartialEq, Eq)]
struct Origin {
    compiler: String,
    dependencies: String,
}

impl Origin {
    fn of_this_checkout() -> Result<Self> {
        let compiler = shell::run(&rustc(), &["--version"])?.trim().to_owned();
        Ok(Self { compiler, dependencies: checksum(&root().join("Cargo.lock"))? })
    }

    fn parse(text: &str) -> Option<Self> {
        let (compiler, dependencies) = text.trim_end().split_once('\n')?;
        let dependencies = dependencies.strip_prefix("Cargo.lock ")?.to_owned();
        Some(Self { compiler: compiler.to_owned(), dependencies })
    }

    fn text(&self) -> String {
        format!("{}\nCargo.lock {}\n", self.compiler, self.dependencies)
    }
}

/// The compiler that cargo calls.
fn rustc() -> String {
    env::var("RUSTC").unwrap_or_else(|_| "rustc".to_owned())
}

fn checksum(file: &Path) -> Result<String> {
    let line = shell::run("sha256sum", &[&file.to_string_lossy()])?;
    Ok(line.split_whitespace().next().context("sha256sum printed nothing")?.to_owned())
}

/// Fails unless the profile was taken with this compiler and these dependencies.
pub fn require_fresh() -> Result<()> {
    let taken = fs::read_to_string(root().join(ORIGIN)).ok().as_deref().and_then(Origin::parse);
    ensure!(taken == Some(Origin::of_this_checkout()?), "{PGO_PROFILE} is stale; `cargo xtask profile` takes another");
    Ok(())
}

/// Cargo's options for PGO; none if the profile is of another compiler. `RUSTFLAGS` in the environment overrides them.
pub fn options() -> Result<Vec<String>> {
    let Some(taken) = fs::read_to_string(root().join(ORIGIN)).ok().as_deref().and_then(Origin::parse) else {
        eprintln!("{ORIGIN} is missing or invalid: building without PGO, so the binary will be slower");
        return Ok(Vec::new());
    };

    let here = Origin::of_this_checkout()?;
    if taken.compiler != here.compiler {
        eprintln!(
            "{PGO_PROFILE} was taken with {}: building without PGO, so the binary will be slower",
            taken.compiler
        );
        return Ok(Vec::new());
    }
    if taken.dependencies != here.dependencies {
        eprintln!(
            "Cargo.lock has changed since {PGO_PROFILE} was taken: this build will be slower; `cargo xtask profile` takes another"
        );
    }

    let counts = shared_copy(&root().join(PGO_PROFILE))?;
    let flags = rustflags(format!("-Cprofile-use={}", counts.display()), &WITH_PROFILE);
    // Cargo adds these to the target's flags in .cargo/config.toml, beside which it would ignore `build.rustflags`.
    Ok(vec!["--config".to_owned(), format!("target.'cfg(all())'.rustflags={}", serde_json::to_string(&flags)?)])
}

fn rustflags(first: String, of_llvm: &[&str]) -> Vec<String> {
    std::iter::once(first).chain(of_llvm.iter().map(|option| format!("-Cllvm-args={option}"))).collect()
}

/// A copy of the profile, named after its hash and shared by all checkouts: cargo rebuilds everything when a flag changes,
/// or when the file is newer than the build.
fn shared_copy(counts: &Path) -> Result<PathBuf> {
    let dir = target_dir().join("counts");
    let copy = dir.join(format!("{}.profdata", checksum(counts)?));
    if !copy.exists() {
        let staged = copy.with_extension(process::id().to_string());
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        fs::write(&staged, fs::read(counts)?).with_context(|| format!("cannot write {}", staged.display()))?;
        File::options().append(true).open(&staged)?.set_modified(SystemTime::UNIX_EPOCH)?;
        fs::rename(&staged, &copy)?;
    }
    Ok(copy)
}

/// Builds an instrumented `xebec`, puts it under load, and saves the profile.
pub fn take() -> Result<()> {
    build::install_missing(Need::Cluster)?;
    let tool = profdata()?;
    let work = target_dir().join("profile");
    let raw = work.join("raw");

    eprintln!("building an instrumented xebec");
    build_instrumented(&work.join("target"), &raw)?;

    // Build scripts are instrumented too.
    if raw.exists() {
        fs::remove_dir_all(&raw)?;
    }
    exercise(&work.join("target/dist/xebec"), &work)?;

    let text = work.join("all.proftext");
    let parts = fs::read_dir(&raw).context("no profile data was written")?;
    let parts: Vec<_> = parts.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    merge(&tool, &["--sparse", "--text"], &parts, &text)?;
    let all = fs::read_to_string(&text)?;
    fs::write(&text, worth_keeping(&all)?)?;
    merge(&tool, &["--sparse"], &[text], &root().join(PGO_PROFILE))?;
    fs::write(root().join(ORIGIN), Origin::of_this_checkout()?.text())?;

    fs::remove_dir_all(&work)?;
    println!("{PGO_PROFILE} is new: commit it with {ORIGIN}");
    Ok(())
}

/// Builds in `target` a binary that writes its counts to `raw`.
fn build_instrumented(target: &Path, raw: &Path) -> Result<()> {
    let flags = rustflags(format!("-Cprofile-generate={}", raw.display()), &INSTRUMENTED).join("\x1f");
    let cargo = |subcommand: &str, what: &str| -> Result<Command> {
        let mut command = Profile::Dist.cargo_without_linking(&[subcommand, "--package=xebec-cli", what])?;
        command.arg("--target-dir").arg(target).env("CARGO_ENCODED_RUSTFLAGS", &flags);
        Ok(command)
    };

    // `Profile::cargo` would compile every crate without counters meanwhile, and the new profile outdates those.
    let rocksdb = rocksdb::Library::of(Profile::Dist)?;
    if !rocksdb.exists() {
        first_build::run(&rocksdb, cargo("build", "--lib")?)?;
    }

    // The last crate's level is that of the link. Any other change of the cargo profile would change the symbols' names.
    run_visibly(cargo("rustc", "--bin=xebec")?.args(["--", "-Copt-level=0"]))
}

/// Runs the benchmarks of the store, the API server and a cluster, then a control plane with all chaos workloads. All stop their processes
/// gracefully, which is when these write their profiles.
fn exercise(xebec: &Path, work: &Path) -> Result<()> {
    eprintln!("running the workloads; this takes about ten minutes");
    run_visibly(bench::store::load(xebec)?.args(["--seconds", "3", "--turns", "1", "--kills", "0"]))?;
    run_visibly(bench::control_plane::load(xebec, "apiserver")?.args(["--seconds", "3", "--hundreds-of-pods", "40"]))?;
    let scale = ["--nodes", "100", "--pods-per-node", "15", "--phases", "pods", "--idle-seconds", "10"];
    run_visibly(bench::control_plane::load(xebec, "scale")?.args(scale))?;

    let mut cluster = Command::new(xebec);
    cluster.args(["chaos", "--hollow", "2", "--faults", "none", "--time", "1m", "--rate", "300", "--out"]);
    let status = cluster.arg(work.join("run")).status().context("cannot run xebec")?;
    ensure!(status.success(), "the control plane under load: {status}");
    Ok(())
}

/// `llvm-profdata` of the compiler's LLVM version; installed if it is missing.
fn profdata() -> Result<OsString> {
    let about = shell::run(&rustc(), &["--version", "--verbose"])?;
    let value = |name: &str| {
        let value = about.lines().find_map(|line| line.strip_prefix(name));
        value.map(str::trim).with_context(|| format!("rustc -vV does not print its {name}"))
    };

    let component = shell::run(&rustc(), &["--print", "sysroot"])?;
    let component = Path::new(component.trim()).join("lib/rustlib").join(value("host:")?).join("bin/llvm-profdata");
    if component.exists() {
        return Ok(component.into());
    }

    let version = value("LLVM version:")?;
    let major = version.split_once('.').map_or(version, |(major, _)| major);
    let name = format!("llvm-profdata-{major}");
    if !shell::succeeds(&name, &["merge", "--help"]) {
        build::install(&[&format!("llvm-{major}")]).context("`rustup component add llvm-tools` has it, too")?;
    }
    Ok(name.into())
}

fn merge(tool: &OsString, options: &[&str], from: &[PathBuf], to: &Path) -> Result<()> {
    let mut command = Command::new(tool);
    let output = command.arg("merge").args(options).args(from).arg("--output").arg(to).output()?;
    ensure!(output.status.success(), "llvm-profdata: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Filters a text profile down to the hot functions. Each function is a paragraph: its name, a hash, and its counters under
/// a heading.
fn worth_keeping(text: &str) -> Result<String> {
    let (kind, functions) = text.split_once(":ir\n").context("not an LLVM text profile")?;
    let is_busy = |function: &&str| {
        let counters = function.lines().skip_while(|line| *line != "# Counter Values:").skip(1);
        counters.map_while(|line| line.parse::<u64>().ok()).any(|count| count >= WORTH_KEEPING_MIN)
    };
    let busy: Vec<_> = functions.split("\n\n").filter(is_busy).collect();
    ensure!(!busy.is_empty(), "the profile has no hot function");
    Ok(format!("{kind}:ir\n{}\n\n", busy.join("\n\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_busy_functions_are_kept_with_all_that_is_known_of_them() {
        let function = |name: &str, counts: &str| {
            format!(
                "{name}\n# Func Hash:\n5000\n# Num Counters:\n2\n# Counter Values:\n{counts}\n# Num Value Kinds:\n1"
            )
        };
        let idle = function("idle", "999\n0");
        let busy = function("busy", "0\n1000");
        let text = format!("# IR level Instrumentation Flag\n:ir\n{idle}\n\n{busy}\n\n");
        assert_eq!(worth_keeping(&text).unwrap(), format!("# IR level Instrumentation Flag\n:ir\n{busy}\n\n"));
    }

    #[test]
    fn an_origin_reads_back() {
        let origin = Origin { compiler: "rustc 1.95.0 (59807616e 2026-04-14)".into(), dependencies: "ab12".into() };
        assert!(Origin::parse(&origin.text()) == Some(origin));
        assert!(Origin::parse("rustc 1.95.0\n").is_none());
    }
}
