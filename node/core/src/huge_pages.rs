//! Huge pages, as the resources `hugepages-<size>` and as the medium of an `emptyDir`.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{Container, Pod},
    apimachinery::pkg::api::resource::Quantity,
};

use crate::{pod, resources};

/// The size of a huge page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PageSize(i64);

impl PageSize {
    /// A size as `/sys/kernel/mm/hugepages` gives it.
    pub fn from_kibibytes(kibibytes: u32) -> Self {
        Self(i64::from(kibibytes) << 10)
    }

    /// The size in the name of a resource; `None` for a resource of another kind.
    pub fn of_resource(name: &str) -> Option<Self> {
        Some(Self::parse(name.strip_prefix("hugepages-")?))
    }

    fn parse(quantity: &str) -> Self {
        Self(resources::whole_value(&Quantity(quantity.to_owned())))
    }

    /// The size in bytes.
    pub fn bytes(self) -> i64 {
        self.0
    }

    /// Such as `hugepages-2Mi`.
    pub fn resource(self) -> String {
        format!("hugepages-{}", resources::binary_quantity(self.0).0)
    }

    /// The name in CRI and in cgroup files, such as `2MB`.
    pub fn cgroup_name(self) -> String {
        resources::binary_quantity(self.0).0.replace('i', "B")
    }
}

/// The bytes that a container may use in pages of one size: its own limit, or its pod's, or none.
pub fn container_limit(pod: &Pod, container: &Container, size: PageSize) -> i64 {
    let fields = [&container.resources, &pod::spec(pod).resources].into_iter().flatten();
    let mut limits = fields.flat_map(|field| field.limits.iter().flatten());
    limits
        .find(|(name, _)| PageSize::of_resource(name) == Some(size))
        .map_or(0, |(_, limit)| resources::whole_value(limit))
}

/// The bytes that a pod may use, for each size that it asks for.
pub fn pod_limits(pod: &Pod) -> BTreeMap<PageSize, i64> {
    resources::pod_limits(pod)
        .into_iter()
        .filter_map(|(name, bytes)| Some((PageSize::of_resource(&name)?, bytes)))
        .collect()
}

/// The page size of the medium `HugePages` or `HugePages-<size>`; `None` unless it selects exactly one size that the pod asks for.
pub fn medium_size(pod: &Pod, medium: &str) -> Option<PageSize> {
    let sizes: Vec<PageSize> = pod_limits(pod).into_keys().collect();
    match (medium, &sizes[..]) {
        ("HugePages", [only]) => Some(*only),
        _ => medium.strip_prefix("HugePages-").map(PageSize::parse).filter(|size| sizes.contains(size)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_medium_selects_one_of_the_pods_sizes() {
        let size = |limits: &serde_json::Value, medium| {
            let spec = json!({"containers": [{"name": "c", "resources": {"limits": limits}}]});
            medium_size(&serde_json::from_value(json!({"spec": spec})).unwrap(), medium).map(PageSize::cgroup_name)
        };
        let one = json!({"hugepages-2Mi": "4Mi"});
        let two = json!({"hugepages-2Mi": "4Mi", "hugepages-1Gi": "1Gi"});

        assert_eq!(size(&one, "HugePages").unwrap(), "2MB");
        assert_eq!(size(&two, "HugePages-1Gi").unwrap(), "1GB");
        assert_eq!([size(&two, "HugePages"), size(&one, "HugePages-1Gi")], [None, None]);
    }
}
