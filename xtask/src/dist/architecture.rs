//! The architectures of packages, and the build for the one that this machine is not.

use std::{
    env,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use clap::ValueEnum;
use xebec_machine::shell;

use crate::{
    build::{self, Profile},
    rocksdb,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    pub fn native() -> Result<Self> {
        match env::consts::ARCH {
            "x86_64" => Ok(Self::Amd64),
            "aarch64" => Ok(Self::Arm64),
            other => bail!("there are no packages for {other}"),
        }
    }

    pub fn debian_name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// As the kernel, RPM and Rust name it.
    pub fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    pub fn rust_target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine())
    }

    fn gnu_triple(self) -> String {
        format!("{}-linux-gnu", self.machine())
    }

    fn is_native(self) -> bool {
        self.machine() == env::consts::ARCH
    }

    /// The name of a GNU tool for this architecture's files.
    pub fn tool(self, name: &str) -> String {
        if self.is_native() { name.to_owned() } else { format!("{}-{name}", self.gnu_triple()) }
    }

    /// Runs a binary of this architecture, under QEMU if need be.
    pub fn run(self, binary: &Path, args: &[&str]) -> Result<String> {
        let binary = binary.to_string_lossy();
        if self.is_native() {
            return shell::run(&binary, args);
        }
        shell::run(&self.emulator(), &[&["-L", &self.libraries(), &binary], args].concat())
    }

    fn emulator(self) -> String {
        format!("qemu-{}", self.machine())
    }

    /// The root of the cross compiler's shared libraries.
    pub fn libraries(self) -> String {
        format!("/usr/{}", self.gnu_triple())
    }

    /// Builds `xebec` as it is shipped; `$XEBEC_BINARY` names one to use instead.
    pub fn build(self) -> Result<PathBuf> {
        if self.is_native() || env::var_os("XEBEC_BINARY").is_some() {
            self.install_tools();
            return build::xebec(Profile::Dist);
        }
        self.cross_build(Profile::Dist)
    }

    pub fn install_tools(self) {
        if !self.is_native() {
            let compiler = format!("g++-{}", self.gnu_triple().replace('_', "-"));
            build::install_optional(&[(&self.tool("g++"), &compiler), (&self.emulator(), "qemu-user")]);
        }
    }

    pub fn cross_build(self, profile: Profile) -> Result<PathBuf> {
        self.install_tools();
        let target = self.rust_target();
        let standard_library = shell::run("rustc", &["--print=target-libdir", "--target", &target])?;
        Path::new(standard_library.trim())
            .metadata()
            .with_context(|| format!("run `rustup target add {target}` first"))?;

        let rocksdb = rocksdb::Library::of(profile)?.cross(&self.gnu_triple());
        rocksdb.build()?;

        // Without the PGO profile, whose symbol names are those of another target.
        let mut cargo = build::plain_cargo(&[
            "build",
            "--package=xebec-cli",
            "--bin=xebec",
            "--profile",
            profile.name(),
            "--target",
            &target,
        ]);
        cargo.env(format!("CARGO_TARGET_{}_LINKER", target.replace('-', "_").to_uppercase()), self.tool("gcc"));
        build::run_visibly(cargo.env("ROCKSDB_LIB_DIR", &rocksdb.dir).env_remove("ROCKSDB_STATIC"))?;
        Ok(build::target_dir().join(target).join(profile.directory_name()).join("xebec"))
    }
}
