//! What releases up to 0.4.0 exported as `xebec-controllers-core`. The code is in `controllers/core/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

#[cfg(test)]
#[path = "../../../controllers/core/src/testing.rs"]
mod testing;
mod wrappers;

pub use crate::wrappers::{
    attach_detach, autoscaler, cron_job, csr, daemonset, deployment, disruption, endpoint, ephemeral_volume, job,
    legacy_token, local_volume, namespace, network_policy, node, node_cidr, pod_gc, pods, protection, quota,
    replicaset, resource_claim, statefulset,
};
pub use live::{Action, DeleteOptions, Failure, Propagation, Resource, Target};
pub use xebec_api::typed::selector;

pub mod action {
    pub use live::action::{Action, DeleteOptions, Propagation, Target};
}

pub mod bootstrap_signer {
    pub use live::bootstrap_signer::{CONFIG_MAP, NAMESPACE, reconcile};
}

pub mod claim {
    pub use live::claim::{Claim, claim};
}

pub mod cloud {
    pub use live::cloud::{Bare, Instance, Provider, reconcile_node, reconcile_services};
}

pub mod cloud_manager {

    pub mod node {
        pub use live::cloud_manager::node::{
            Instance, UNINITIALIZED, has_taint, is_managed, provided_ips, provider_id, reconcile,
        };
    }

    pub mod pool {
        pub use live::cloud_manager::pool::{Range, allocate, assigned};
    }

    pub mod route {
        pub use live::cloud_manager::route::{Route, Tables, needed, needed_by, stale};
    }

    pub mod service {
        pub use live::cloud_manager::service::{
            ANNOTATION, Step, deleted, ensured, ingress, is_target, next_step, wants_load_balancer,
        };
    }
}

pub mod cluster_role {
    pub use live::cluster_role::reconcile;
}

pub mod dns_service {
    pub use live::dns_service::{KEY, create};
}

pub mod garbage {
    pub use live::garbage::{Graph, Item, Observed, reconcile};
}

pub mod meta {
    pub use live::meta::{
        Object, after_seconds, annotation, controller_of, controller_reference, created, has_finalizer,
        is_controlled_by, is_deleting, label, name, namespace, uid, until, wire_time,
    };
}

pub mod node_load_balancer {
    pub use live::node_load_balancer::{Target, foreign_ingress, is_relevant, reconcile};
}

pub mod node_ttl {
    pub use live::node_ttl::{crosses_boundary, reconcile};
}

pub mod resource {
    pub use live::resource::Resource;
}

pub mod service_account {
    pub use live::service_account::{DEFAULT_ACCOUNT, Observed, ROOT_CA_CONFIG_MAP, reconcile};
}

pub mod service_cidr {
    pub use live::service_cidr::reconcile;
}

pub mod set_revision {
    pub use live::set_revision::{REVISION_LABEL, Revisions, settle};
}

pub mod token {
    pub use live::token::{
        BOOTSTRAP, Observed, SERVICE_ACCOUNT, account_name, belongs_to, is_bootstrap, reconcile, remove_reference,
    };
}

pub mod unknown_fields {
    pub use live::unknown_fields::{restore, restore_in_patch};
}

pub mod volume {
    pub use live::volume::{
        ClaimObserved, SELECTED_NODE, VolumeObserved, assign_default_class, class_of, fits, has_lost_its_claim_ref,
        hide_held_volumes, is_bound_to, is_for, provisioner, reconcile_claim, reconcile_volume, reserve, smallest,
        waits_for_consumer,
    };
}
