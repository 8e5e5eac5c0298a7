//! Why a member must exit: it was removed, its ID belongs to another data directory, or its history was replaced.

use tokio::sync::watch;

use crate::types::MemberId;

/// The exit reason of a removed member (etcd `membership.ErrMemberRemoved` and its log text).
pub(crate) const REMOVED: &str = "the member has been permanently removed from the cluster; \
    the data directory used by this member must be removed";

pub(crate) fn already_bootstrapped(id: MemberId) -> String {
    format!(
        "member {id:x} has already been bootstrapped: its data directory was lost or replaced, and rejoining \
         without its Raft state could lose acknowledged writes; remove it from the cluster and add it again"
    )
}

/// The reason why this member must exit, once there is one.
#[derive(Debug)]
pub(crate) struct ExitSignal(watch::Sender<Option<String>>);

impl ExitSignal {
    pub fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    /// Records a reason to exit. Only the first is kept.
    pub fn note(&self, reason: &str) {
        self.0.send_if_modified(|noted| {
            let is_first = noted.is_none();
            if is_first {
                *noted = Some(reason.to_owned());
            }
            is_first
        });
    }

    pub fn reason(&self) -> Option<String> {
        self.0.borrow().clone()
    }

    pub async fn noted(&self) {
        // The sender is `self`, so that this cannot fail.
        if self.0.subscribe().wait_for(Option::is_some).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
