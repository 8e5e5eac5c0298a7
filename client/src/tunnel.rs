//! What the API server and a node agent agree on for a tunnel to a pod.

/// In a `CONNECT` to the pod's own node, which then dials the address only while this pod has it. An agent of 0.4 ignores it.
pub const POD_UID_HEADER: &str = "x-xebec-pod-uid";
