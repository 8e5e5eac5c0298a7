//! What a container runtime can do. It ignores CRI fields that it does not know, so each is checked before it is sent.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::VolumeMount;

/// The optional features of a runtime.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RuntimeFeatures {
    /// By name; the default handler's is empty.
    pub handlers: BTreeMap<String, HandlerFeatures>,
    /// It honors `supplementalGroupsPolicy`, and reports a container's user.
    pub supplemental_groups_policy: bool,
    /// It mounts images.
    pub image_volumes: bool,
    /// It mounts a `subPath` of an image.
    pub image_sub_paths: bool,
}

/// The features that depend on the OCI runtime and the kernel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandlerFeatures {
    /// `recursiveReadOnly`.
    pub recursive_read_only: bool,
    /// `hostUsers: false`.
    pub user_namespaces: bool,
}

impl HandlerFeatures {
    /// Whether the mounts below a mount are read-only too.
    pub fn is_recursive_read_only(self, mount: &VolumeMount) -> bool {
        let is_wanted = matches!(mount.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible"));
        is_wanted && mount.read_only == Some(true) && self.recursive_read_only
    }
}

impl RuntimeFeatures {
    /// The features that CRI has no flag for, by the runtime's version. An unknown runtime is left to reject them itself.
    pub fn of_version(name: &str, version: &str) -> Self {
        let numbers: Vec<u32> =
            version.trim_start_matches('v').split('.').map_while(|part| part.parse().ok()).collect();
        let [volumes_since, sub_paths_since]: [&[u32]; 2] = match name {
            "containerd" => [&[2, 1], &[2, 2]],
            "cri-o" => [&[1, 31], &[1, 33]],
            _ => [&[], &[]],
        };
        Self {
            image_volumes: *numbers >= *volumes_since,
            image_sub_paths: *numbers >= *sub_paths_since,
            ..Self::default()
        }
    }

    /// Every feature, for a simulated runtime.
    pub fn all() -> Self {
        let handler = HandlerFeatures { recursive_read_only: true, user_namespaces: true };
        let handlers = [(String::new(), handler)].into();
        Self { handlers, supplemental_groups_policy: true, image_volumes: true, image_sub_paths: true }
    }

    /// The features of a handler; none if the runtime does not list it.
    pub fn handler(&self, name: &str) -> HandlerFeatures {
        self.handlers.get(name).copied().unwrap_or_default()
    }
}

/// A runtime's version for its Node. Programs parse that as a semantic version, so a suffix such as Debian's `~ds1` is cut off.
pub fn semantic_version(reported: &str) -> &str {
    let version = reported.trim_start_matches('v');
    let suffix = version.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let numbers = &version[..version.len() - suffix.len()];

    let is_semantic = numbers.split('.').count() == 3
        && suffix.starts_with(['-', '+'])
        && suffix.chars().all(|c| c.is_ascii_alphanumeric() || "-+.".contains(c));
    if is_semantic || numbers.is_empty() { version } else { numbers.trim_end_matches('.') }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_volumes_need_a_recent_runtime() {
        for (version, expected) in
            [("1.6.20~ds1", [false, false]), ("v2.1.4", [true, false]), ("2.10.0-rc.1", [true, true])]
        {
            let features = RuntimeFeatures::of_version("containerd", version);
            assert_eq!([features.image_volumes, features.image_sub_paths], expected, "{version}");
        }
    }

    #[test]
    fn a_runtimes_version_keeps_only_a_semantic_suffix() {
        let reported = ["1.6.20~ds1", "v2.1.4", "2.0.0-rc.1+k3s1", "1.7.24-1~deb12", "1.7.2.m", "unknown"];
        assert_eq!(
            reported.map(semantic_version),
            ["1.6.20", "2.1.4", "2.0.0-rc.1+k3s1", "1.7.24", "1.7.2", "unknown"]
        );
    }
}
