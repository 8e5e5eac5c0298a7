//! Compiles every `.proto` under `proto/` with protox, so that no `protoc` is needed.

use std::{error::Error, fs, io, path::PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    let out_dir = PathBuf::from(std::env::var("OUT_DIR")?);
    let descriptors = protox::compile(sources("proto")?, ["proto"])?;
    fs::write(out_dir.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;

    Ok(tonic_prost_build::configure().bytes(".").include_file("packages.rs").compile_fds(descriptors)?)
}

fn sources(dir: &str) -> io::Result<Vec<PathBuf>> {
    println!("cargo::rerun-if-changed={dir}");
    let mut files = Vec::new();
    collect(&dir.into(), &mut files)?;
    files.sort();
    Ok(files)
}

fn collect(dir: &PathBuf, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, files)?;
        } else if path.extension().is_some_and(|ext| ext == "proto") {
            files.push(path);
        }
    }
    Ok(())
}
