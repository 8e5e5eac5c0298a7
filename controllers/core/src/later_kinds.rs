//! Stable kinds that `k8s-openapi` has only in an earlier version with the same fields (ADR 122).

use k8s_openapi::{
    ClusterResourceScope,
    api::{
        certificates::v1beta1::ClusterTrustBundleSpec,
        resource::v1alpha3::{DeviceTaintRuleSpec, DeviceTaintRuleStatus},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use serde::{Deserialize, Serialize};

/// `resource.k8s.io/v1` DeviceTaintRule.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct DeviceTaintRule {
    /// Standard metadata.
    pub metadata: ObjectMeta,
    /// The taint, and the devices that have it.
    pub spec: DeviceTaintRuleSpec,
    /// Its conditions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<DeviceTaintRuleStatus>,
}

/// `certificates.k8s.io/v1` ClusterTrustBundle.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ClusterTrustBundle {
    /// Standard metadata.
    pub metadata: ObjectMeta,
    /// The signer and its trust anchors.
    pub spec: ClusterTrustBundleSpec,
}

macro_rules! cluster_scoped_v1 {
    ($kind:ident, $group:literal, $plural:literal) => {
        impl k8s_openapi::Resource for $kind {
            const API_VERSION: &'static str = concat!($group, "/v1");
            const GROUP: &'static str = $group;
            const KIND: &'static str = stringify!($kind);
            const VERSION: &'static str = "v1";
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = ClusterResourceScope;
        }

        impl k8s_openapi::Metadata for $kind {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }
    };
}

cluster_scoped_v1!(DeviceTaintRule, "resource.k8s.io", "devicetaintrules");
cluster_scoped_v1!(ClusterTrustBundle, "certificates.k8s.io", "clustertrustbundles");
