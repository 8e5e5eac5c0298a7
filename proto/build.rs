//! Compiles every `.proto` under `proto/` and `internal/` with protox, so that no `protoc` is needed.

use std::{
    error::Error,
    fs, io,
    path::{Path, PathBuf},
};

const DEPRECATED: &str =
    r#"#[deprecated(note = "lacks newer fields of CRI v1; generate a client from k8s.io/cri-api")]"#;

fn main() -> Result<(), Box<dyn Error>> {
    let out_dir = PathBuf::from(std::env::var("OUT_DIR")?);
    exported(&out_dir)?;
    internal(&out_dir.join("internal"))
}

fn exported(out_dir: &Path) -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile(sources("proto")?, ["proto"])?;
    fs::write(out_dir.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;

    let builder = tonic_prost_build::configure()
        .type_attribute(".runtime.v1", DEPRECATED)
        .client_mod_attribute("runtime.v1", DEPRECATED)
        .server_mod_attribute("runtime.v1", DEPRECATED);
    Ok(builder.bytes(".").include_file("packages.rs").compile_fds(descriptors)?)
}

/// Compiled apart, since a package here has the name of the released one that it succeeds.
fn internal(out_dir: &Path) -> Result<(), Box<dyn Error>> {
    fs::create_dir_all(out_dir)?;
    for source in sources("internal")? {
        // Tests serve the small interfaces. Nothing serves CRI, whose server would only cost time to compile.
        let has_server = !source.ends_with("cri.proto");
        let descriptors = protox::compile([source], ["internal"])?;

        let builder = tonic_prost_build::configure().out_dir(out_dir).build_server(has_server);
        builder.bytes(".").compile_fds(descriptors)?;
    }
    Ok(())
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
