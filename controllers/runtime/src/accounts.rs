//! The ServiceAccounts under which the controllers act with `--use-service-account-credentials`.
//!
//! The names are upstream's, so each is bound to the ClusterRole `system:controller:NAME` on any API server. Informers,
//! events and leader election keep the process's own identity.
//!
//! `system:kube-controller-manager` uses them without that flag too, since it has no other way to write.

use std::{collections::HashMap, time::Duration};

use http::Method;
use k8s_openapi::api::authentication::v1::SelfSubjectReview;
use kube::{Api, Client, api::PostParams};
use xebec_client::{ConnectError, Connection, Fence, ServiceAccountToken, error_text::with_causes};

use crate::engine::Controller;

const NAMESPACE: &str = "kube-system";
const CONTROLLER_MANAGER: &str = "system:kube-controller-manager";
/// The pause before the API server is asked again who this process is.
const REVIEW_PAUSE: Duration = Duration::from_secs(1);

/// Whether the API server knows this client as the controller manager. Asks until it answers, or until the future is dropped.
pub(crate) async fn is_controller_manager(client: &Client) -> bool {
    let reviews = Api::<SelfSubjectReview>::all(client.clone());
    loop {
        match reviews.create(&PostParams::default(), &SelfSubjectReview::default()).await {
            Ok(review) => {
                let user = review.status.and_then(|status| status.user_info?.username);
                return user.as_deref() == Some(CONTROLLER_MANAGER);
            }
            // The controller manager is authenticated, and so may ask.
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => return false,
            Err(error) => {
                tracing::warn!(error = with_causes(&error), "failed to look up this process's user; retrying")
            }
        }
        tokio::time::sleep(REVIEW_PAUSE).await;
    }
}

/// The cloud controller's client. A master runs it with the controller manager's kubeconfig.
pub(crate) async fn cloud_controller_client(own: &Connection, fence: &Fence) -> Result<Client, ConnectError> {
    let client = own.client()?;
    if !is_controller_manager(&client).await {
        return own.fenced(fence);
    }
    own.anonymous().fenced_as(fence, &ServiceAccountToken::new(client, NAMESPACE, "cloud-controller"))
}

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
        "kube-apiserver-serving-clustertrustbundle-publisher-controller" => {
            "kube-apiserver-serving-clustertrustbundle-publisher"
        }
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
