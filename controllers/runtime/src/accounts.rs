//! The ServiceAccounts under which the controllers act with `--use-service-account-credentials`.
//!
//! The names are upstream's, so each is bound to the ClusterRole `system:controller:NAME` on any API server. Informers,
//! events and leader election keep the process's own identity.

use std::collections::HashMap;

use http::Method;
use kube::Client;
use xebec_client::{ConnectError, Connection, Fence, ServiceAccountToken};

use crate::engine::Controller;

const NAMESPACE: &str = "kube-system";

/// The ServiceAccount of a controller. The token controller has none: as upstream's, it acts as the process.
pub(crate) fn account(controller: &str) -> Option<&str> {
    Some(match controller {
        "serviceaccount-token-controller" => return None,
        "replicationcontroller-controller" => "replication-controller",
        "endpoints-controller" => "endpoint-controller",
        "endpointslice-mirroring-controller" => "endpointslicemirroring-controller",
        "node-lifecycle-controller"
        | "taint-eviction-controller"
        | "node-ipam-controller"
        | "cloud-node-controller" => "node-controller",
        "pod-garbage-collector-controller" | "terminated-pod-controller" => "pod-garbage-collector",
        "serviceaccount-controller" => "service-account-controller",
        "garbage-collector-controller" => "generic-garbage-collector",
        "certificatesigningrequest-controller" => "certificate-controller",
        "daemonset-controller" => "daemon-set-controller",
        "horizontal-pod-autoscaler-controller" => "horizontal-pod-autoscaler",
        "stale-disruption-controller" => "disruption-controller",
        "persistentvolume-binder-controller" => "persistent-volume-binder",
        "persistentvolumeclaim-protection-controller" => "pvc-protection-controller",
        "persistentvolume-protection-controller" => "pv-protection-controller",
        "persistentvolume-attach-detach-controller" => "attachdetach-controller",
        "service-lb-controller" | "node-lb-controller" => "service-controller",
        "job-tracking-controller" => "job-controller",
        "bootstrap-signer-controller" => "bootstrap-signer",
        "token-cleaner-controller" => "token-cleaner",
        "legacy-serviceaccount-token-cleaner-controller" => "legacy-service-account-token-cleaner",
        "service-cidr-controller" => "service-cidrs-controller",
        "resourceclaim-controller" | "resourceclaim-release-controller" => "resource-claim-controller",
        same => same,
    })
}

/// Requests that belong to a separate controller upstream, and so go under that controller's ServiceAccount.
#[derive(Clone, Copy)]
pub(crate) struct Delegation {
    resource: &'static str,
    methods: &'static [Method],
    pub(crate) account: &'static str,
}

impl Delegation {
    pub(crate) fn of(controller: &str) -> Option<Self> {
        Some(match controller {
            "job-controller" => {
                Self { resource: "jobs", methods: &[Method::DELETE], account: "ttl-after-finished-controller" }
            }
            "serviceaccount-controller" => Self {
                resource: "configmaps",
                methods: &[Method::POST, Method::PUT],
                account: "root-ca-cert-publisher",
            },
            _ => return None,
        })
    }

    pub(crate) fn covers(self, method: &Method, resource: &str) -> bool {
        self.resource == resource && self.methods.contains(method)
    }
}

/// The resources that a controller's role may `update` but not `patch`. It patches them on the client's side.
pub(crate) fn update_only(controller: &str) -> &'static [&'static str] {
    match controller {
        "serviceaccount-token-controller" => &["secrets"],
        "volumeattributesclass-protection-controller" => &["volumeattributesclasses"],
        "statefulset-controller"
        | "persistentvolume-binder-controller"
        | "persistentvolumeclaim-protection-controller"
        | "persistentvolume-protection-controller" => &["persistentvolumeclaims", "persistentvolumes"],
        _ => &[],
    }
}

/// Creates the controllers' clients. Tokens outlive a leadership.
pub(crate) struct Credentials {
    own: Connection,
    anonymous: Connection,
    tokens: HashMap<&'static str, ServiceAccountToken>,
}

impl Credentials {
    /// `controllers` get their ServiceAccounts; all others act as the process.
    pub(crate) fn new(own: &Connection, controllers: &[&'static Controller]) -> Result<Self, ConnectError> {
        let client = own.client()?;
        let names =
            controllers.iter().flat_map(|each| [account(each.name), Delegation::of(each.name).map(|to| to.account)]);
        let tokens = names.flatten().map(|name| (name, ServiceAccountToken::new(client.clone(), NAMESPACE, name)));
        Ok(Self { own: own.clone(), anonymous: own.anonymous(), tokens: tokens.collect() })
    }

    pub(crate) fn client(&self, account: Option<&str>, fence: &Fence) -> Result<Client, ConnectError> {
        match account.and_then(|account| self.tokens.get(account)) {
            Some(token) => self.anonymous.fenced_as(fence, token),
            None => self.own.fenced(fence),
        }
    }
}
