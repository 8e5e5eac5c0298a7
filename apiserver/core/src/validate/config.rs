//! ConfigMaps and Secrets.

use super::cursor::Cursor;
use super::formats::config_key_problems;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

checks!(config_map, config_map_update, secret, secret_update);

/// Most bytes of data in one ConfigMap or Secret.
const DATA_BYTES_MAX: usize = 1024 * 1024;

/// Checks the keys of a map, and returns the size of its values.
fn data_bytes(data: &Cursor<'_>, is_base64: bool) -> usize {
    let bytes = |(key, value): (&str, Cursor<'_>)| {
        value.problems_of(key, config_key_problems);
        if is_base64 { value.str().trim_end_matches('=').len() * 3 / 4 } else { value.str().len() }
    };
    data.entries().map(bytes).sum()
}

fn config_map(map: &Cursor<'_>) {
    if data_bytes(&map.at("data"), false) + data_bytes(&map.at("binaryData"), true) > DATA_BYTES_MAX {
        map.key("").too_long(DATA_BYTES_MAX);
    }
    for (key, _) in map.at("binaryData").entries().filter(|(key, _)| !map.value["data"][key].is_null()) {
        map.at("data").key(key).invalid_as(key, "duplicate of key present in binaryData");
    }
}

fn config_map_update(map: &Cursor<'_>) {
    frozen(map, &["immutable", "data", "binaryData"]);
}

fn secret_update(secret: &Cursor<'_>) {
    frozen(secret, &["immutable", "data"]);
}

fn frozen(object: &Cursor<'_>, fields: &[&str]) {
    for field in fields.iter().filter(|field| object.old["immutable"] == true && object.changed(field)) {
        object.at(field).forbidden("field is immutable when `immutable` is set");
    }
}

/// A Secret's type demands keys. No value gets into an error.
fn secret(secret: &Cursor<'_>) {
    let data = secret.at("data");
    if data_bytes(&data, true) > DATA_BYTES_MAX {
        data.too_long(DATA_BYTES_MAX);
    }

    let missing = |keys: [&str; 2]| keys.map(|key| data.key(key)).into_iter().filter(|entry| entry.value.is_null());
    match secret.text("type") {
        "kubernetes.io/service-account-token" => {
            secret.at("metadata.annotations").key("kubernetes.io/service-account.name").require(|_| {});
        }
        "kubernetes.io/dockerconfigjson" => json_entry(&data.key(".dockerconfigjson")),
        "kubernetes.io/dockercfg" => json_entry(&data.key(".dockercfg")),
        "kubernetes.io/basic-auth" if missing(["username", "password"]).count() == 2 => {
            for entry in missing(["username", "password"]) {
                entry.required("");
            }
        }
        "kubernetes.io/ssh-auth" => data.key("ssh-privatekey").require(|_| {}),
        "kubernetes.io/tls" => {
            for entry in missing(["tls.crt", "tls.key"]) {
                entry.required("");
            }
        }
        _ => {}
    }
}

fn json_entry(entry: &Cursor<'_>) {
    let parsed = STANDARD.decode(entry.str()).ok().and_then(|bytes| crate::limits::parse_embedded_json(bytes).ok());
    if entry.value.is_null() {
        entry.required("");
    } else if !parsed.is_some_and(|value| value.is_object()) {
        entry.invalid_as("<secret contents redacted>", "invalid character in JSON");
    }
}
