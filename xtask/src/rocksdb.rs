//! RocksDB, compiled once for every checkout, profile and later run.
//!
//! The build script of `librocksdb-sys` compiles 343 files, which all read the same headers: half an hour on two slow cores.
//! RocksDB's Makefile can compile them as one (its target `unity.a`), for a third of the work. Here they are a few, so that
//! every core has something to do.

use std::{
    env, fs,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;

use crate::build::{cache_dir, plain_cargo, root};

/// Number of unity files. Compiling one takes a core and 2 GiB of memory.
const PARTS: usize = 8;

/// As the build script of `librocksdb-sys` has them on Linux, with the features that the workspace asks for.
const FLAGS: [&str; 20] = [
    "-std=c++20",
    "-O3",
    "-fPIC",
    "-ffunction-sections",
    "-fdata-sections",
    "-w",
    "-include",
    "cstdint",
    "-DLZ4=1",
    "-DNDEBUG=1",
    "-DHAVE_ALIGNED_NEW",
    "-DHAVE_UINT128_EXTENSION",
    "-DOS_LINUX",
    "-DROCKSDB_PLATFORM_POSIX",
    "-DROCKSDB_LIB_IO_POSIX",
    "-DROCKSDB_SCHED_GETCPU_PRESENT",
    "-DROCKSDB_AUXV_GETAUXVAL_PRESENT",
    "-DROCKSDB_FALLOCATE_PRESENT",
    "-DROCKSDB_RANGESYNC_PRESENT",
    "-c",
];

/// Optimizations beyond that build script: functions may be inlined although the code is position-independent, and the
/// per-thread perf counters, which are updated on every key comparison and never read, are compiled out.
const TUNING: [&str; 3] = ["-fno-semantic-interposition", "-DNPERF_CONTEXT", "-DNIOSTATS_CONTEXT"];

/// The folder of `librocksdb.a`, which is built first if it is not there.
pub fn ensure() -> Result<PathBuf> {
    let version = locked_version("librocksdb-sys")?;
    // The flags are part of the directory's name, because cargo notices a changed library only by its path.
    let flags = BuildHasherDefault::<DefaultHasher>::default().hash_one((FLAGS, TUNING));
    let dir = cache_dir().join(format!("rocksdb-{version}-{flags:016x}"));
    let library = dir.join("librocksdb.a");
    if library.exists() {
        return Ok(dir);
    }
    eprintln!("building RocksDB {version} once; this takes five to ten minutes on two cores");
    let work = dir.join("build");
    fs::create_dir_all(&work).with_context(|| format!("cannot create {}", work.display()))?;
    let parts = Sources::find()?.write_parts(&work)?;
    compile(&parts)?;
    let staged = work.join("librocksdb.a");
    let mut archive = Command::new("ar");
    archive.arg("crs").arg(&staged).args(parts.iter().map(|part| part.object()));
    succeed(&mut archive)?;
    fs::rename(&staged, &library)?;
    fs::remove_dir_all(&work)?;
    Ok(dir)
}

/// What cargo downloaded.
struct Sources {
    /// The package `librocksdb-sys`.
    rocksdb: PathBuf,
    /// The headers of LZ4.
    lz4: PathBuf,
}

/// Some of the sources in one file.
struct Part {
    source: PathBuf,
    includes: Vec<PathBuf>,
}

impl Part {
    fn object(&self) -> PathBuf {
        self.source.with_extension("o")
    }
}

impl Sources {
    fn find() -> Result<Self> {
        let output = plain_cargo(&["metadata", "--format-version=1"]).output().context("cannot run cargo")?;
        ensure!(output.status.success(), "cargo metadata: {}", String::from_utf8_lossy(&output.stderr));
        let metadata: Value = serde_json::from_slice(&output.stdout).context("cargo metadata")?;
        let packages = metadata["packages"].as_array().context("cargo metadata names no packages")?;
        let folder = |name: &str| {
            let package = packages.iter().find(|package| package["name"] == name);
            let manifest = package.and_then(|package| package["manifest_path"].as_str());
            let folder = manifest.and_then(|manifest| Path::new(manifest).parent());
            folder.map(Path::to_owned).with_context(|| format!("the workspace has no {name}"))
        };
        Ok(Self { rocksdb: folder("librocksdb-sys")?, lz4: folder("lz4-sys")?.join("liblz4/lib") })
    }

    fn write_parts(&self, work: &Path) -> Result<Vec<Part>> {
        let list = self.rocksdb.join("rocksdb_lib_sources.txt");
        let list = fs::read_to_string(&list).with_context(|| format!("cannot read {}", list.display()))?;
        // The package ships a generated copy of this file elsewhere.
        let names = list.split_whitespace().filter(|name| *name != "util/build_version.cc");
        let mut files: Vec<_> = names.map(|name| self.rocksdb.join("rocksdb").join(name)).collect();
        files.push(self.rocksdb.join("build_version.cc"));
        let inner = ["rocksdb/include", "rocksdb", "rocksdb/third-party/gtest-1.8.1/fused-src", ""];
        let includes: Vec<_> = inner.map(|dir| self.rocksdb.join(dir)).into_iter().chain([self.lz4.clone()]).collect();
        let parts = files.chunks(files.len().div_ceil(PARTS)).enumerate().map(|(number, files)| {
            let source = work.join(format!("part{number}.cc"));
            let lines: String = files.iter().map(|file| format!("#include \"{}\"\n", file.display())).collect();
            fs::write(&source, lines).with_context(|| format!("cannot write {}", source.display()))?;
            Ok(Part { source, includes: includes.clone() })
        });
        parts.collect()
    }
}

/// Compiles all parts, as many at a time as there are cores.
fn compile(parts: &[Part]) -> Result<()> {
    let next = AtomicUsize::new(0);
    let work = || {
        while let Some(part) = parts.get(next.fetch_add(1, Ordering::Relaxed)) {
            let mut compiler = Command::new(env::var_os("CXX").unwrap_or_else(|| "c++".into()));
            compiler.args(FLAGS).args(TUNING).arg(&part.source).arg("-o").arg(part.object());
            part.includes.iter().for_each(|dir| {
                compiler.arg("-I").arg(dir);
            });
            succeed(&mut compiler)?;
            eprintln!("  {} of {} parts begun", next.load(Ordering::Relaxed).min(parts.len()), parts.len());
        }
        Ok(())
    };
    thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let workers: Vec<_> = (0..cores.min(parts.len())).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("a worker returns its errors"))
    })
}

fn succeed(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("cannot run {}", command.get_program().display()))?;
    if !output.status.success() {
        bail!("{} failed: {}", command.get_program().display(), String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

fn locked_version(package: &str) -> Result<String> {
    let lock = fs::read_to_string(root().join("Cargo.lock")).context("cannot read Cargo.lock")?;
    let mut lines = lock.lines().skip_while(|line| *line != format!("name = \"{package}\""));
    let line = lines.nth(1).with_context(|| format!("Cargo.lock names no {package}"))?;
    Ok(line.trim_start_matches("version = ").trim_matches('"').to_owned())
}
