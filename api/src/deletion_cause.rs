//! What Xebec adds to a DELETE: the reason for which a controller deletes.
//!
//! An undo can cancel a deletion and bring a UID back, so what a controller has read may no longer hold when its request
//! arrives. The API server checks the cause again, and compares it in the deletion's own transaction. Other API servers ignore it.

/// The query parameter.
pub const PARAMETER: &str = "causedBy";
/// The object's Namespace is terminating.
pub const NAMESPACE: &str = "namespace";
/// Each owner of the object is gone, or being deleted.
pub const OWNERS: &str = "owners";
/// The `Status` reason of the 409 for a deletion whose cause does not hold.
pub const REASON_CHANGED: &str = "CauseChanged";
