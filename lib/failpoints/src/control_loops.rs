//! Bugs that can be injected into the controllers, to show that their simulation detects them.

use std::sync::OnceLock;

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bug {
    /// A StatefulSet's rollout deletes every unready pod of an old revision.
    RolloutDeletesUnreadyPods,
    /// A volume that lost its `claimRef` is free for any claim.
    VolumeForgetsItsClaim,
    /// The garbage collector takes an owner that its cache lacks for deleted.
    OwnerIsNotLookedUp,
    /// A Job counts a pod that still has its tracking finalizer.
    PodIsCountedBeforeRelease,
    /// A reconcile ends at its first failed action.
    FailedActionEndsReconcile,
    /// A new leader decides on its caches as they are.
    LeaderSkipsBarrier,
    /// A change of a pod does not enqueue its Services.
    ServiceMissesItsPods,
    /// Endpoints with the controller's label are deleted whenever they have no Service.
    EndpointsDoNotWaitForService,
    /// A ReplicaSet that a terminating namespace has rejected counts as created.
    RejectedSetCountsAsCreated,
}

static ENABLED: OnceLock<Bug> = OnceLock::new();

impl Bug {
    /// Each bug with its name on the command line.
    pub const ALL: &[(&str, Self)] = &[
        ("rollout-deletes-unready-pods", Self::RolloutDeletesUnreadyPods),
        ("volume-forgets-its-claim", Self::VolumeForgetsItsClaim),
        ("owner-is-not-looked-up", Self::OwnerIsNotLookedUp),
        ("pod-is-counted-before-release", Self::PodIsCountedBeforeRelease),
        ("failed-action-ends-reconcile", Self::FailedActionEndsReconcile),
        ("leader-skips-barrier", Self::LeaderSkipsBarrier),
        ("service-misses-its-pods", Self::ServiceMissesItsPods),
        ("endpoints-do-not-wait-for-service", Self::EndpointsDoNotWaitForService),
        ("rejected-set-counts-as-created", Self::RejectedSetCountsAsCreated),
    ];

    /// Enables the bug in this process. False if the build has no failpoints, or if a bug is enabled already.
    #[must_use]
    pub fn enable(self) -> bool {
        crate::ARE_COMPILED_IN && ENABLED.set(self).is_ok()
    }

    /// Whether the bug is enabled; constantly false in a build without failpoints.
    #[inline]
    pub fn is_enabled(self) -> bool {
        crate::ARE_COMPILED_IN && ENABLED.get() == Some(&self)
    }
}
