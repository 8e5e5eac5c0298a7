//! RocksDB, compiled once for all checkouts and later runs.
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

use anyhow::{Context as _, Result, bail};
use xebec_machine::shell;

use crate::{
    build::{Profile, cache_dir, root},
    dependency_tree,
};

/// Number of unity files. Compiling one takes a core and 2 GiB of memory.
const PARTS: usize = 8;

/// As the build script of `librocksdb-sys` has them on Linux, with the features that the workspace asks for.
const FLAGS: [&str; 19] = [
    "-std=c++20",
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

/// The static C++ library calls `arc4random`, which glibc has only since 2.36. With this definition the binary does not need it.
const ARC4RANDOM: &str = r#"
#include <cstdint>
#include <cstdlib>
#include <unistd.h>
extern "C" uint32_t arc4random() noexcept {
    uint32_t value;
    if (getentropy(&value, sizeof value) != 0) abort();
    return value;
}
"#;

/// `librocksdb.a` for one profile, which may not have been built yet.
pub struct Library {
    /// The directory that the linker searches.
    pub dir: PathBuf,
    optimisation: &'static [&'static str],
    compiler: String,
    archiver: String,
}

impl Library {
    pub fn of(profile: Profile) -> Result<Self> {
        let version = locked_version("librocksdb-sys")?;
        let optimisation: &[&str] = match profile {
            // GCC rejects xxHash's forced inlining at this level.
            Profile::Dev => &["-Og", "-DXXH_NO_INLINE_HINTS=1"],
            Profile::Release | Profile::Dist => &["-O3"],
        };

        // The flags are part of the directory's name, because cargo notices a changed library only by its path.
        let flags = BuildHasherDefault::<DefaultHasher>::default().hash_one((FLAGS, TUNING, optimisation, ARC4RANDOM));
        Ok(Self {
            dir: cache_dir().join(format!("rocksdb-{version}-{flags:016x}")),
            optimisation,
            compiler: compiler(),
            archiver: "ar".into(),
        })
    }

    /// The same library for another architecture, whose GNU tools begin with `triple`.
    pub fn cross(self, triple: &str) -> Self {
        Self {
            dir: self.dir.with_added_extension(triple),
            compiler: format!("{triple}-g++"),
            archiver: format!("{triple}-ar"),
            ..self
        }
    }

    pub fn exists(&self) -> bool {
        self.archive().exists()
    }

    fn archive(&self) -> PathBuf {
        self.dir.join("librocksdb.a")
    }

    /// Compiles the library. Parts that an interrupted build has finished are kept.
    pub fn build(&self) -> Result<()> {
        fs::create_dir_all(&self.dir).with_context(|| format!("cannot create {}", self.dir.display()))?;
        // Another checkout may be building it.
        let lock = fs::File::create(self.dir.join("lock"))?;
        lock.lock()?;
        if self.exists() {
            return Ok(());
        }

        let work = self.dir.join("build");
        fs::create_dir_all(&work)?;
        let parts = Sources::find()?.write_parts(&work)?;
        compile(&parts, self)?;
        self.add_static_cxx_library()?;

        let staged = work.join("librocksdb.a");
        if staged.exists() {
            fs::remove_file(&staged)?;
        }
        succeed(Command::new(&self.archiver).arg("crs").arg(&staged).args(parts.iter().map(Part::object)))?;
        fs::rename(&staged, self.archive())?;
        Ok(fs::remove_dir_all(&work)?)
    }

    /// The linker searches this directory first, and so takes the static C++ library for `-lstdc++`. Some distributions have
    /// only the shared one by default; `dist` rejects the resulting binary.
    fn add_static_cxx_library(&self) -> Result<()> {
        let found = shell::run(&self.compiler, &["-print-file-name=libstdc++.a"])?;
        let found = Path::new(found.trim());
        if found.is_absolute() {
            fs::copy(found, self.dir.join("libstdc++.a"))
                .with_context(|| format!("cannot copy {}", found.display()))?;
        }
        Ok(())
    }
}

fn compiler() -> String {
    env::var("CXX").unwrap_or_else(|_| "c++".into())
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

    /// The object file gets its name only when it is complete.
    fn compile(&self, library: &Library) -> Result<()> {
        let staged = self.source.with_extension("partial");
        let mut compiler = Command::new(&library.compiler);
        compiler.args(FLAGS).args(TUNING).args(library.optimisation).arg(&self.source).arg("-o").arg(&staged);
        for dir in &self.includes {
            compiler.arg("-I").arg(dir);
        }

        succeed(&mut compiler)?;
        Ok(fs::rename(staged, self.object())?)
    }
}

impl Sources {
    fn find() -> Result<Self> {
        let packages = dependency_tree::packages(&[])?;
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
        let arc4random = work.join("arc4random.cc");
        fs::write(&arc4random, ARC4RANDOM)?;
        files.push(fs::canonicalize(arc4random)?);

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

/// Compiles the missing parts on half of the cores, since cargo runs meanwhile.
fn compile(parts: &[Part], library: &Library) -> Result<()> {
    let next = AtomicUsize::new(0);
    let work = || {
        while let Some(part) = parts.get(next.fetch_add(1, Ordering::Relaxed)) {
            if !part.object().exists() {
                part.compile(library)?;
                let done = parts.iter().filter(|part| part.object().exists()).count();
                eprintln!("RocksDB: {done} of {} parts compiled", parts.len());
            }
        }
        Ok(())
    };

    thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, usize::from).div_ceil(2);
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
