//! Finds the commit that is being built, for `xebec --version`. `$XEBEC_COMMIT` names it where there is no repository.

use std::{env, path::Path, process::Command};

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn commit_of_checkout() -> Option<String> {
    // Sources that were unpacked inside another repository do not have that one's commit.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;

    // Every commit and checkout appends to the reflog.
    for file in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", file])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed=XEBEC_COMMIT");
    let commit = env::var("XEBEC_COMMIT").ok().or_else(commit_of_checkout);
    println!("cargo::rustc-env=BUILT_COMMIT={}", commit.as_deref().unwrap_or("unknown commit"));

    if env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux") {
        // GNU ld, the linker on arm64, takes from an archive only what is needed so far, and LZ4's comes before a prebuilt RocksDB.
        println!("cargo::rustc-link-arg-bins=-Wl,--undefined=LZ4_createStream,--undefined=LZ4_createStreamHC");
        // Full RELRO, which .cargo/config.toml keeps rustc from asking for.
        println!("cargo::rustc-link-arg-bins=-Wl,-z,relro,-z,now");

        // See src/memcmp.rs.
        if env::var("CARGO_CFG_TARGET_ARCH").is_ok_and(|architecture| architecture == "x86_64") {
            println!("cargo::rustc-link-arg-bins=-Wl,--wrap=memcmp,--wrap=bcmp");
        }
    }
}
