//! The configuration for a containerd that still has its distribution's. Any other file is the operator's, and is left alone.

/// Fedora's differs only in the directory of the CNI plugins.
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
const CNI_BIN_DIRS: [&str; 2] = ["/usr/lib/cni", "/usr/libexec/cni/"];

/// The file that replaces `found`, if that sets nothing of the operator's. `built_in` is what `containerd config default` prints.
///
/// A distribution's file is extended. Otherwise the result has the version and the imports of `built_in`: containerd does not start
/// if a drop-in, such as that of NVIDIA's GPU operator, has a higher version than the main file.
///
/// The result replaces itself, so that an interrupted command still restarts containerd.
pub fn configuration(found: &str, built_in: &str) -> Option<String> {
    let is_one_of = |known: &[&str]| known.iter().any(|text| statements(text).eq(statements(found)));

    for dir in CNI_BIN_DIRS {
        let packaged = DEBIAN.replace(CNI_BIN_DIRS[0], dir);
        let written = extended(&packaged);
        if is_one_of(&[&packaged, &written]) {
            return Some(written);
        }
    }

    let top_level = |key: &str| {
        let mut lines = statements(built_in).take_while(|line| !line.starts_with('['));
        lines.find(|line| line.strip_prefix(key).is_some_and(|rest| rest.starts_with(" =")))
    };
    let version = top_level("version").unwrap_or("version = 2");
    let imports = top_level("imports").filter(|line| line.ends_with(']') && !line.ends_with("[]"));
    let written = extended(&format!("{version}\n{}", imports.map(|line| format!("{line}\n")).unwrap_or_default()));

    let of_release_0_4 = extended("version = 2\n");
    is_one_of(&["", DOCKER, built_in, &written, &of_release_0_4]).then_some(written)
}

/// Adds systemd's cgroups and the directory of registries. The sandbox image stays containerd's own, which an air gap may have been
/// given.
fn extended(base: &str) -> String {
    // Version 3 has split the CRI plugin.
    let (runtime, images) = match base.starts_with("version = 2") {
        true => ("grpc.v1.cri", "grpc.v1.cri"),
        false => ("cri.v1.runtime", "cri.v1.images"),
    };
    format!(
        r#"# Written by Xebec, which leaves this file alone once you change it.
{base}[plugins."io.containerd.{runtime}".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.{runtime}".containerd.runtimes.runc.options]
SystemdCgroup = true
[plugins."io.containerd.{images}".registry]
config_path = "/etc/containerd/certs.d"
"#
    )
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
    fn the_version_and_the_imports_stay() {
        let built_in = "version = 4\nroot = '/x'\nimports = ['/etc/containerd/conf.d/*.toml']\n[plugins]\nversion = 1";
        let written = configuration(built_in, built_in).unwrap();
        let head: Vec<_> = statements(&written).take(3).collect();
        assert_eq!(head[..2], ["version = 4", "imports = ['/etc/containerd/conf.d/*.toml']"]);
        assert!(head[2].contains("io.containerd.cri.v1.runtime"), "{written}");

        let fedora = DEBIAN.replace("/usr/lib/cni", "/usr/libexec/cni/");
        assert!(configuration(&fedora, built_in).unwrap().contains(&fedora));
    }

    #[test]
    fn one_line_of_the_operators_keeps_the_file() {
        for base in [DEBIAN, DOCKER, BUILT_IN, &configuration("", BUILT_IN).unwrap()] {
            assert_eq!(configuration(&format!("oom_score = 1\n{base}"), BUILT_IN), None);
        }
    }
}
