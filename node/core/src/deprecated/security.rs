//! Security fields that this node cannot enforce.

use k8s_openapi::api::core::v1::{Container, Pod};

pub use crate::internal::security::{
    HostSecurity, Rejection, admit_sandbox, apparmor_profile, selinux_options, sysctl_name,
};
use crate::{
    internal::security as internal,
    pod,
    runtime_features::{HandlerFeatures, RuntimeFeatures},
};

impl HostSecurity {
    /// [`Self::admit_on`] a runtime without optional features, with the checks that otherwise wait for the runtime handler.
    ///
    /// # Errors
    /// The first field that is invalid or cannot be enforced.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn admit(&self, pod: &Pod) -> Result<(), Rejection> {
        self.admit_on(pod, &RuntimeFeatures::default())?;
        admit_sandbox(pod, HandlerFeatures::default())?;
        pod::containers(pod).try_for_each(|each| internal::admit_mounts(each, HandlerFeatures::default()))
    }

    /// [`Self::admit_container_on`] a runtime handler without optional features.
    ///
    /// # Errors
    /// The first field that is invalid or cannot be enforced.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn admit_container(&self, pod: &Pod, container: &Container) -> Result<(), Rejection> {
        self.admit_container_on(pod, container, HandlerFeatures::default())
    }

    /// Checks a pod with its regular and init containers. Ephemeral containers are checked when they start.
    ///
    /// # Errors
    /// The first field that is invalid or cannot be enforced.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn admit_on(&self, pod: &Pod, runtime: &RuntimeFeatures) -> Result<(), Rejection> {
        internal::admit(self, pod, runtime)
    }

    /// Checks one container, with what it inherits from its pod.
    ///
    /// # Errors
    /// The first field that is invalid or cannot be enforced.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn admit_container_on(
        &self,
        pod: &Pod,
        container: &Container,
        handler: HandlerFeatures,
    ) -> Result<(), Rejection> {
        internal::admit_container(self, pod, container, handler)
    }
}
