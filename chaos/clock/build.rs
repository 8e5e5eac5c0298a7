//! Compiles `src/preload.rs` to the shared library that the crate carries within it.

use std::{env, error::Error, fs, path::Path, process::Command};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=src");
    let library = Path::new(&env::var("OUT_DIR")?).join("clock.so");

    let of_target = |what: &str| env::var(format!("CARGO_CFG_TARGET_{what}")).unwrap_or_default();
    // The library speaks glibc's interface, with the numbers of system calls on these machines.
    let is_known = of_target("OS") == "linux"
        && of_target("ENV") == "gnu"
        && ["x86_64", "aarch64"].contains(&of_target("ARCH").as_str());
    if !is_known {
        return Ok(fs::write(library, [])?);
    }

    let mut rustc = Command::new(env::var("RUSTC")?);
    rustc.args(["--edition=2024", "--crate-type=cdylib", "--crate-name=clock", "-Cpanic=abort", "-Copt-level=2"]);
    rustc.args(["-Cstrip=symbols", "--target", &env::var("TARGET")?, "-o"]).arg(library).arg("src/preload.rs");
    // rustc references the unwinding personality even with panic=abort, and there is no std to define it.
    rustc.arg("-Clink-arg=-Wl,--defsym=rust_eh_personality=0");
    if let Ok(linker) = env::var("RUSTC_LINKER") {
        rustc.arg(format!("-Clinker={linker}"));
    }

    let status = rustc.status()?;
    if !status.success() {
        return Err(format!("the library for clocks does not compile: {status}").into());
    }
    Ok(())
}
