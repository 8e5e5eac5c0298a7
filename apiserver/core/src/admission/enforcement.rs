//! The writes that put NetworkPolicies in force, which no admission policy, webhook or quota may refuse or change (ADR 185).
//!
//! Nodes enforce only the ConfigMaps that the controller resolves, so a rule about ConfigMaps in general would leave pods open.
//! The controller also needs its ServiceAccount and a token. Each write is known by its user and its object together: no header,
//! label or name that another client could copy earns the exemption. Authorization and the built-in plugins apply as always.

use xebec_api::typed::network_policy::NAMESPACE;

use super::{Operation, Request};

const CONTROLLER_MANAGER: &str = "system:kube-controller-manager";
/// The namespace and the name of the controller's ServiceAccount.
const ACCOUNT: (&str, &str) = ("kube-system", "network-policy-controller");
/// Marks the token of a pod. A user who may create pods in a namespace can get one for each of its accounts.
const POD_UID: &str = "authentication.kubernetes.io/pod-uid";

/// Whether this is such a write. The caller must have excluded impersonation.
pub fn is_enforcement(request: &Request<'_>) -> bool {
    let user = &request.ctx.user;
    if !request.resource.group.is_empty() {
        return false;
    }

    match (request.resource.resource.as_str(), request.subresource) {
        ("configmaps", "") => {
            request.namespace == NAMESPACE
                && user.service_account() == Some(ACCOUNT)
                && !user.extra.contains_key(POD_UID)
        }
        ("serviceaccounts", "" | "token") => {
            request.operation == Operation::Create
                && (request.namespace, request.name) == ACCOUNT
                && user.name == CONTROLLER_MANAGER
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use xebec_api::GroupResource;

    use super::*;
    use crate::context::{User, test_context};

    /// `path` is `NAMESPACE/RESOURCE/NAME`, and perhaps `/SUBRESOURCE`.
    fn is_exempt(user: &User, operation: Operation, path: &str) -> bool {
        let mut parts = path.split('/');
        let [namespace, resource, name, subresource] = std::array::from_fn(|_| parts.next().unwrap_or_default());

        let ctx = test_context(user.clone());
        let resource = GroupResource::new("", resource);
        is_enforcement(&Request { operation, resource: &resource, subresource, namespace, name, old: None, ctx: &ctx })
    }

    #[test]
    fn only_the_controller_is_exempt_and_only_for_resolved_policies() {
        let resolved = "xebec-network-policy/configmaps/uid";
        let controller = User::new("system:serviceaccount:kube-system:network-policy-controller", &[]);
        for operation in [Operation::Create, Operation::Update, Operation::Delete] {
            assert!(is_exempt(&controller, operation, resolved));
        }

        assert!(!is_exempt(&controller, Operation::Create, "default/configmaps/uid"));
        assert!(!is_exempt(&controller, Operation::Create, "xebec-network-policy/pods/uid"));

        let mut pod = controller;
        pod.extra.insert(POD_UID.to_owned(), vec!["1".to_owned()]);
        let namesake = User::new("system:serviceaccount:default:network-policy-controller", &[]);
        for user in [pod, namesake, User::new("admin", &["system:masters"]), User::new(CONTROLLER_MANAGER, &[])] {
            assert!(!is_exempt(&user, Operation::Create, resolved), "{user:?}");
        }
    }

    #[test]
    fn the_controller_manager_is_exempt_only_for_that_controllers_credentials() {
        let manager = User::new(CONTROLLER_MANAGER, &[]);
        let account = "kube-system/serviceaccounts/network-policy-controller";
        assert!(is_exempt(&manager, Operation::Create, account));
        assert!(is_exempt(&manager, Operation::Create, &format!("{account}/token")));

        assert!(!is_exempt(&manager, Operation::Update, account));
        assert!(!is_exempt(&manager, Operation::Create, "kube-system/serviceaccounts/job-controller/token"));
        assert!(!is_exempt(&User::new("admin", &["system:masters"]), Operation::Create, &format!("{account}/token")));
    }
}
