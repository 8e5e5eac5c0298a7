//! Compiles the protocols that only this crate speaks.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let files = ["dra.proto", "dra_health.proto", "pod_resources.proto"];
    let descriptors = protox::compile(files, ["proto"])?;
    tonic_prost_build::configure().include_file("packages.rs").compile_fds(descriptors)?;
    Ok(())
}
