//! The `flag=value` entries of config.yaml: the files that they name, and those that hold for one machine only.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};

use serde_json::Value;

/// The API server's flag for an EncryptionConfiguration.
pub const ENCRYPTION_FLAG: &str = "encryption-provider-config";
/// The API server's flag for kubelets with self-signed certificates.
pub const KUBELET_INSECURE_FLAG: &str = "kubelet-insecure-tls";
/// The entries of a node that leaves the pod network, Services and DNS to other software.
pub const OTHER_NETWORK: [&str; 3] = ["pod-network=none", "disable-proxy", "disable-dns"];
/// The entries on which all nodes must agree, and which a joining node so takes from a master.
pub const INHERITED_NETWORK: [&str; 5] =
    ["pod-network=none", "pod-network=vxlan", "pod-network=cloud", "disable-proxy", "disable-dns"];
/// How the names of flags end whose value is a file that is read. Those of logs and directories end in `path` and `dir`.
const FILE_SUFFIXES: [&str; 5] = ["file", "config", "-certificate", "-key", "-authority"];
/// The fields by which kubeconfigs, and admission and authorization configurations, name further files.
const FILE_FIELDS: [&str; 6] =
    ["certificate-authority", "client-certificate", "client-key", "tokenFile", "kubeConfig", "kubeconfig"];
/// Flags that say which machine this is.
const NAME_FLAGS: [&str; 5] = ["name", "node-name", "hostname-override", "provider-id", "leader-elect-identity"];
const ADDRESS_FLAGS: [&str; 2] = ["node-ip", "advertise-address"];

/// The flag without dashes, and its value.
pub fn split(arg: &str) -> (&str, &str) {
    let arg = arg.trim_start_matches('-');
    arg.split_once('=').unwrap_or((arg, ""))
}

/// The last value of a flag.
pub fn value<'a>(args: &'a [String], flag: &str) -> Option<&'a str> {
    args.iter().map(|arg| split(arg)).rfind(|(name, _)| *name == flag).map(|(_, value)| value)
}

/// Whether a switch is on.
pub fn is_on(args: &[String], flag: &str) -> bool {
    value(args, flag).is_some_and(|value| value != "false")
}

/// Adds the controller of load balancers on the nodes' addresses to a master without a cloud provider, unless its flags speak
/// against it. Beside another service proxy it stays off: with IPVS, kube-proxy would give every node all those addresses.
pub fn enable_node_load_balancer(controllers: &mut Vec<String>, node: &[String]) {
    const NAME: &str = "node-lb-controller";
    let has_provider = value(controllers, "cloud-provider").is_some_and(|provider| provider != "none");
    if has_provider || is_on(node, "disable-proxy") || controllers.iter().any(|arg| arg.contains(NAME)) {
        return;
    }

    match value(controllers, "controllers") {
        None => controllers.push(format!("controllers=*,{NAME}")),
        Some(list) if list.contains('*') => controllers.push(format!("controllers={NAME}")),
        Some(_) => {}
    }
}

/// The files that an entry makes its component read.
pub fn files(arg: &str) -> Vec<PathBuf> {
    let (flag, value) = split(arg);
    if !FILE_SUFFIXES.iter().any(|suffix| flag.ends_with(suffix)) {
        return Vec::new();
    }
    value.split([',', ':']).filter(|part| part.starts_with('/')).map(PathBuf::from).collect()
}

/// The files that a configuration document in `dir` names.
pub fn files_in_document(document: &Value, dir: &Path) -> Vec<PathBuf> {
    let plugins = document["plugins"].as_array().into_iter().flatten();
    let mut names: Vec<_> = plugins.filter_map(|plugin| plugin["path"].as_str()).collect();

    let mut pending = vec![document];
    while let Some(value) = pending.pop() {
        names.extend(FILE_FIELDS.iter().filter_map(|field| value[field].as_str()));
        match value {
            Value::Array(items) => pending.extend(items),
            Value::Object(fields) => pending.extend(fields.values()),
            _ => {}
        }
    }
    names.into_iter().filter(|name| !name.is_empty()).map(|name| dir.join(name)).collect()
}

/// How the machine that takes a configuration differs from the one that wrote it.
#[derive(Clone, Copy, Debug)]
pub struct Move {
    /// Archives of release 0.2 do not record it.
    pub from: Option<IpAddr>,
    pub to: IpAddr,
    pub is_same_name: bool,
}

impl Move {
    /// The entry for the new machine; `None` if only the old one can have it.
    pub fn apply(self, arg: &str) -> Option<String> {
        let (flag, value) = split(arg);
        let is_same_address = self.from == Some(self.to) || value.split(',').any(|part| part.parse() == Ok(self.to));
        if (NAME_FLAGS.contains(&flag) && !self.is_same_name) || (ADDRESS_FLAGS.contains(&flag) && !is_same_address) {
            return None;
        }

        // Elsewhere, as in an issuer's URL, the old machine's address names a server, and stays.
        let is_local = flag.contains("listen") || flag.contains("advertise") || flag.ends_with("address");
        match self.from {
            Some(from) if is_local && from != self.to => {
                Some(format!("{flag}={}", replace_address(value, from, self.to)))
            }
            _ => Some(arg.to_owned()),
        }
    }
}

fn replace_address(text: &str, from: IpAddr, to: IpAddr) -> String {
    let is_separator = |letter: char| ",/[]".contains(letter) || (letter == ':' && from.is_ipv4());
    let replace = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        if word.parse() == Ok(from) { format!("{to}{}", &piece[word.len()..]) } else { piece.to_owned() }
    };
    text.split_inclusive(is_separator).map(replace).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::address;

    #[test]
    fn the_nodes_addresses_serve_load_balancers_unless_a_flag_speaks_against_it() {
        for (controller, node, added) in [
            ("a=b", "a=b", Some("controllers=*,node-lb-controller")),
            ("controllers=*,-ttl-controller", "a=b", Some("controllers=node-lb-controller")),
            ("controllers=*,-node-lb-controller", "a=b", None),
            ("controllers=job-controller", "a=b", None),
            ("cloud-provider=bare", "a=b", None),
            ("a=b", "disable-proxy", None),
        ] {
            let mut controllers = vec![controller.to_owned()];
            enable_node_load_balancer(&mut controllers, &[node.to_owned()]);
            assert_eq!(controllers.get(1).map(String::as_str), added, "{controller} {node}");
        }
    }

    #[test]
    fn only_files_that_are_read_count() {
        assert_eq!(files("--audit-policy-file=/a"), [Path::new("/a")]);
        assert_eq!(files("tls-sni-cert-key=/a.crt,/a.key:example.com"), [Path::new("/a.crt"), Path::new("/a.key")]);
        for arg in ["audit-log-path=/a", "wal-dir=/a", "etcd-prefix=/a", "resolv-conf=/a"] {
            assert!(files(arg).is_empty(), "{arg}");
        }

        let document = json!({"plugins": [{"path": "/p"}], "users": [{"user": {"client-key": "k"}}], "conditions": [{"path": "/livez"}]});
        assert_eq!(files_in_document(&document, Path::new("/etc")), [Path::new("/p"), Path::new("/etc/k")]);
    }

    #[test]
    fn another_machine_takes_neither_the_name_nor_the_address() {
        let other = Move { from: Some(address(1)), to: address(2), is_same_name: false };
        for (arg, expected) in [
            ("node-ip=192.0.2.1,fd00::1", None),
            ("hostname-override=m1", None),
            (
                "listen-metrics-urls=http://192.0.2.1:1,http://192.0.2.11:1",
                Some("listen-metrics-urls=http://192.0.2.2:1,http://192.0.2.11:1"),
            ),
            ("oidc-issuer-url=https://192.0.2.1", Some("oidc-issuer-url=https://192.0.2.1")),
        ] {
            assert_eq!(other.apply(arg).as_deref(), expected);
            assert_eq!(Move { from: None, to: address(1), is_same_name: true }.apply(arg).as_deref(), Some(arg));
        }
    }
}
