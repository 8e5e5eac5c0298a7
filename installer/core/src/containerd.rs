//! The configuration for a containerd that still has its distribution's. Any other file is the operator's, and is left alone.

const DEBIAN: &str = r#"version = 2
[plugins]
[plugins."io.containerd.grpc.v1.cri"]
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "/etc/cni/net.d"
[plugins."io.containerd.internal.v1.opt"]
path = "/var/lib/containerd/opt"
"#;
/// That of Docker's package containerd.io.
const DOCKER: &str = r#"disabled_plugins = ["cri"]"#;
/// containerd 1 and 2 both read version 2. The sandbox image stays containerd's own, which an air gap may have been given.
const ADDED: &str = r#"[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
SystemdCgroup = true
[plugins."io.containerd.grpc.v1.cri".registry]
config_path = "/etc/containerd/certs.d"
"#;

/// The file that replaces `found`, if that sets nothing of the operator's. `built_in` is what `containerd config default` prints.
///
/// The result replaces itself, so that an interrupted command still restarts containerd.
pub fn configuration(found: &str, built_in: &str) -> Option<String> {
    let extended =
        |base: &str| format!("# Written by Xebec, which leaves this file alone once you change it.\n{base}{ADDED}");
    let is_one_of = |known: &[&str]| known.iter().any(|text| statements(text).eq(statements(found)));

    let debian = extended(DEBIAN);
    if is_one_of(&[DEBIAN, &debian]) {
        return Some(debian);
    }
    let plain = extended("version = 2\n");
    is_one_of(&["", DOCKER, built_in, &plain]).then_some(plain)
}

fn statements(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUILT_IN: &str = "version = 3\nroot = '/var/lib/containerd'";

    #[test]
    fn a_distributions_file_gets_cri_and_systemds_cgroups() {
        for found in ["", BUILT_IN, "# Copyright\n\ndisabled_plugins = [\"cri\"]\n#root = \"/x\"", DEBIAN] {
            let written = configuration(found, BUILT_IN).unwrap();
            assert!(written.contains("SystemdCgroup = true") && !written.contains("disabled_plugins"));
            assert_eq!(written.contains("/usr/lib/cni"), found == DEBIAN);
            assert_eq!(configuration(&written, BUILT_IN), Some(written));
        }
    }

    #[test]
    fn one_line_of_the_operators_keeps_the_file() {
        for base in [DEBIAN, DOCKER, BUILT_IN, &configuration("", BUILT_IN).unwrap()] {
            assert_eq!(configuration(&format!("oom_score = 1\n{base}"), BUILT_IN), None);
        }
    }
}
