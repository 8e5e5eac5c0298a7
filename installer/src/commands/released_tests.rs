//! Files that release 0.2.0 wrote keep working. The cluster tests also restore its archive.

use std::{fs, path::Path};

use serde_json::{Value, json};
use xebec_installer_core::encryption::readable_prefixes;

use super::token::JoinToken;
use crate::{
    backup::archive,
    files,
    machine::{
        INSTALLATION_FILE, Machine,
        keys::{KEYS_FILE, active_ca},
    },
    testing,
};

/// Relative to the package, in which cargo runs its tests.
const RELEASED: &str = "testdata/0.2.0";

#[test]
fn the_configuration_and_the_installation_are_read_and_written_as_they_were() {
    let dir = Path::new(RELEASED);
    let machine = Machine::load(dir).unwrap();
    assert_eq!(machine.virtual_ip(), "10.79.0.100".parse().ok());
    assert_eq!(machine.config.cluster.dns_service_ip().unwrap().to_string(), "10.43.0.10");

    assert_eq!(machine.config.to_yaml().unwrap(), fs::read_to_string(dir.join("config.yaml")).unwrap());
    assert_eq!(Some(json!(machine.installation)), files::read_json(&dir.join(INSTALLATION_FILE)).unwrap());
}

#[tokio::test]
async fn an_archives_keyring_gives_the_ca_that_a_token_names() {
    let released = Path::new(RELEASED);
    let unpacked = tempfile::tempdir().unwrap();
    let contents = archive::unpack(&released.join("backup.tar.gz"), None, unpacked.path()).await.unwrap();
    assert_eq!(contents.config, Machine::load(released).unwrap().config.clone());
    assert!(Some(json!(contents.keys)) == files::read_json::<Value>(&unpacked.path().join(KEYS_FILE)).unwrap());
    assert_eq!(
        readable_prefixes(&contents.keys.shared.keyring.encryption_config()),
        ["k8s:enc:secretbox:v1:key-2:", ""]
    );

    let (_dir, machine) = testing::machine("");
    contents.keys.install(&machine).unwrap();
    let token: JoinToken = fs::read_to_string(released.join("token")).unwrap().parse().unwrap();
    assert_eq!(active_ca(&machine).unwrap().key_hash, token.ca_hash);
}
