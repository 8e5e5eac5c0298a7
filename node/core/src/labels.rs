//! The labels and annotations that tie the runtime's sandboxes and containers to their pods.
//!
//! The names are upstream's (`pkg/kubelet/kuberuntime/labels.go`), so that `crictl` and other tools read them, and so
//! that an agent that restarts, ours or upstream's, finds every container again. They are the agent's only memory.

use k8s_openapi::api::core::v1::Container;

/// Label: the pod's name.
pub const POD_NAME: &str = "io.kubernetes.pod.name";
/// Label: the pod's namespace.
pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
/// Label: the pod's UID.
pub const POD_UID: &str = "io.kubernetes.pod.uid";
/// Label: the container's name.
pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";
/// Annotation: a hash of what cannot change without a new container.
pub const CONTAINER_HASH: &str = "io.kubernetes.container.hash";
/// Annotation: how often the container was started before.
pub const RESTART_COUNT: &str = "io.kubernetes.container.restartCount";
/// Annotation: path inside the container of the termination message.
pub const TERMINATION_MESSAGE_PATH: &str = "io.kubernetes.container.terminationMessagePath";
/// Annotation: `File` or `FallbackToLogsOnError`.
pub const TERMINATION_MESSAGE_POLICY: &str = "io.kubernetes.container.terminationMessagePolicy";
/// Annotation: the pod's termination grace period in seconds, for pods whose object is gone.
pub const GRACE_PERIOD: &str = "io.kubernetes.pod.terminationGracePeriod";
/// Annotation: the resources that the container was made with, see [`crate::pod_level::container_record`].
pub const RESOURCES: &str = "xebec.io/resources";
/// Annotation: the container's preStop hook as JSON, for pods whose object is gone.
pub const PRE_STOP: &str = "io.kubernetes.container.preStopHandler";
/// Annotation: the container's ports as JSON, which that hook may name.
pub const PORTS: &str = "io.kubernetes.container.ports";
/// Annotation: the IDs of the images that the container has as volumes, separated by commas.
pub const MOUNTED_IMAGES: &str = "xebec.io/mounted-images";
/// Annotation on sandboxes and containers: the node agent that owns them, where one runtime serves several.
pub const NODE: &str = "xebec.io/node";

/// Annotation of a pod: `file` for a static pod.
pub const CONFIG_SOURCE: &str = "kubernetes.io/config.source";
/// Annotation of a static pod and its mirror pod: the static pod's UID.
pub const CONFIG_HASH: &str = "kubernetes.io/config.hash";
/// Annotation that marks a mirror pod; its value is the static pod's UID.
pub const CONFIG_MIRROR: &str = "kubernetes.io/config.mirror";

/// Whether a UID is a static pod's: 32 hexadecimal digits, where the API server's have dashes.
pub fn is_static_uid(uid: &str) -> bool {
    uid.len() == 32 && uid.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Hash of the fields of a container whose change asks for a new container: name and image, as upstream's
/// `HashContainer` since 1.31.
pub fn container_hash(container: &Container) -> String {
    let image = container.image.as_deref().unwrap_or_default();
    let bytes = container.name.bytes().chain([0]).chain(image.bytes());
    // FNV-1a, 64 bits: stable over builds and platforms, unlike the standard hasher.
    let hash = bytes
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3));
    format!("{hash:016x}")
}
