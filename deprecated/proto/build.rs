//! Compiles the released schemas of the packages that have grown since.

use std::{error::Error, fs, path::PathBuf};

/// The files below `proto/`, which shadow their live namesakes.
const RELEASED: [&str; 3] = ["cri/api.proto", "csi/csi.proto", "deviceplugin/api.proto"];
/// The live files that were released too.
const UNCHANGED: [&str; 10] = [
    "csi/registration.proto",
    "etcd/auth.proto",
    "etcd/election.proto",
    "etcd/kv.proto",
    "etcd/lock.proto",
    "etcd/rpc.proto",
    "grpc/health.proto",
    "kms/v2.proto",
    "xebec/batch.proto",
    "xebec/peer.proto",
];
const INCLUDES: [&str; 2] = ["proto", "../../proto/proto"];

const DEPRECATED: &str =
    r#"#[deprecated(note = "lacks newer fields of CRI v1; generate a client from k8s.io/cri-api")]"#;

fn main() -> Result<(), Box<dyn Error>> {
    for dir in INCLUDES {
        println!("cargo::rerun-if-changed={dir}");
    }

    let all = protox::compile(RELEASED.iter().chain(&UNCHANGED), INCLUDES)?;
    let out_dir = PathBuf::from(std::env::var("OUT_DIR")?);
    fs::write(out_dir.join("descriptors.bin"), prost::Message::encode_to_vec(&all))?;

    let builder = tonic_prost_build::configure()
        .type_attribute(".runtime.v1", DEPRECATED)
        .client_mod_attribute("runtime.v1", DEPRECATED)
        .server_mod_attribute("runtime.v1", DEPRECATED);
    Ok(builder.bytes(".").include_file("packages.rs").compile_fds(protox::compile(RELEASED, INCLUDES)?)?)
}
