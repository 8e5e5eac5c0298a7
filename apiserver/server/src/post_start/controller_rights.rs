//! Lends the controllers' roles to `system:kube-controller-manager` while a master of release 0.3 or older runs.
//!
//! Those masters run the cloud controller, and some of them all controllers, as that user, and their API servers add it to each
//! controller's binding when they start. Upstream's user may only read and create tokens. So it is taken out of the bindings once
//! no such master is left, and put back if one returns.

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::watch;
use xebec_api::{Release, Status, meta};
use xebec_apiserver_core::rbac::bootstrap::objects_of as bootstrap_policy;

use super::bootstrap::{AUTO_UPDATE, RBAC};
use crate::storage::{Pipeline, update};

const USER: &str = "system:kube-controller-manager";
const CONTROLLER_PREFIX: &str = "system:controller:";

/// Follows the reports of whether such a master runs. A failed update is repeated at the next report.
pub(super) async fn lend_while(pipeline: Arc<Pipeline>, mut has_older_master: watch::Receiver<Option<bool>>) {
    let mut is_lent = None;
    while has_older_master.changed().await.is_ok() {
        let wanted = *has_older_master.borrow_and_update();
        let Some(wanted) = wanted else { continue };
        if is_lent == Some(wanted) {
            continue;
        }

        is_lent = match set_lent(&pipeline, wanted).await {
            Ok(()) => Some(wanted),
            Err(status) => {
                tracing::warn!(
                    code = status.code,
                    message = status.message,
                    "failed to update the controllers' bindings"
                );
                None
            }
        };
    }
}

/// Adds the user to the controllers' bindings, or removes it.
async fn set_lent(pipeline: &Pipeline, is_lent: bool) -> Result<(), Status> {
    let of_controller = |object: &Value| meta::str_at(object, &["roleRef", "name"]).starts_with(CONTROLLER_PREFIX);

    // Those masters know only the controllers of the oldest release.
    for binding in bootstrap_policy(Release::OLDEST).into_iter().filter(of_controller) {
        let namespace = meta::namespace(&binding);
        let resource = if namespace.is_empty() { "clusterrolebindings" } else { "rolebindings" };

        match update(pipeline, (RBAC, resource, ""), &binding, |stored| changed(stored, is_lent)).await {
            // It is not bootstrapped yet, or was deleted.
            Err(status) if status.code == 404 => {}
            result => result?,
        }
    }
    Ok(())
}

/// `None` if the binding is as it should be, or its administrator has opted out of updates.
fn changed(stored: &Value, is_lent: bool) -> Option<Value> {
    let is_user = |subject: &Value| subject["kind"] == "User" && subject["name"] == USER;
    let mut subjects = meta::list_at(stored, &["subjects"]).to_vec();
    if meta::annotation(stored, AUTO_UPDATE) == Some("false") || subjects.iter().any(is_user) == is_lent {
        return None;
    }

    if is_lent {
        subjects.push(json!({"apiGroup": RBAC, "kind": "User", "name": USER}));
    } else {
        subjects.retain(|subject| !is_user(subject));
    }
    let mut new = stored.clone();
    new["subjects"] = subjects.into();
    Some(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_controller_managers_user_comes_and_goes() {
        let own = json!({"metadata": {}, "subjects": [{"kind": "ServiceAccount", "name": "job-controller"}]});
        assert_eq!(changed(&own, false), None);

        let mut lent = changed(&own, true).unwrap();
        assert_eq!(lent["subjects"][1]["name"], USER);
        assert_eq!(changed(&lent, false), Some(own));

        meta::set_annotation(&mut lent, AUTO_UPDATE, "false");
        assert_eq!(changed(&lent, false), None);
    }
}
