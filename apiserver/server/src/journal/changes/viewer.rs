//! What one user may see of the journal. The same test decides on changes, on their causes, and on what is counted.

use crate::authz::Authorizer;
use crate::journal::{Journal, check_reader, may_list};
use crate::objects::decode_stored;
use jiff::{SignedDuration, Timestamp};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::runtime::Handle;
use xebec_api::{Status, meta};
use xebec_apiserver_core::User;
use xebec_apiserver_core::rbac::Attributes;
use xebec_journal_core::{Action, Bounds, Entry, ObjectRef, may_delete, undo_of};
use xebec_journal_disk::Direction;

/// Decisions of the authorizer that one request keeps.
const DECISIONS_MAX: usize = 10_000;
/// From a `creationTimestamp`, which is in whole seconds, to the commit. No namespace is deleted and created again in less.
const CREATION_MAX: SignedDuration = SignedDuration::from_secs(3);

/// A user who may read the history that a request is about.
pub(super) struct Viewer {
    authorizer: Arc<Authorizer>,
    user: User,
    /// The namespace of the request.
    namespace: Option<String>,
    /// Whether she may read the history of the whole cluster, and not only of that namespace.
    is_cluster_wide: bool,
    /// If she may not, when the namespace was created. An earlier one of its name may have been another tenant's.
    pub since: Timestamp,
    /// By resource and namespace.
    decisions: HashMap<(String, String), bool>,
}

impl Viewer {
    /// 403 unless the user may read the history of `namespace`, or with `None` that of the whole cluster.
    pub async fn admit(
        journal: &Journal,
        authorizer: &Arc<Authorizer>,
        user: &User,
        namespace: Option<&str>,
    ) -> Result<Self, Status> {
        check_reader(authorizer, user, namespace).await?;
        let is_cluster_wide = namespace.is_none() || is_allowed(check_reader(authorizer, user, None).await)?;

        let since = match namespace {
            Some(namespace) if !is_cluster_wide => beginning_of(journal, namespace).await?,
            _ => None,
        };
        Ok(Self {
            authorizer: Arc::clone(authorizer),
            user: user.clone(),
            namespace: namespace.map(str::to_owned),
            is_cluster_wide,
            since: since.unwrap_or(Timestamp::MIN),
            decisions: HashMap::new(),
        })
    }

    /// Whether she may see a change. It may block, so it is for a reader's thread.
    pub fn may_see(&mut self, runtime: &Handle, entry: &Entry, object: &ObjectRef) -> Result<bool, Status> {
        let is_in_request = self.namespace.as_deref() == Some(object.scope());
        if entry.time < self.since || !(is_in_request || self.is_cluster_wide) {
            return Ok(false);
        }
        // It explains what became of her objects, and a deletion shows no field.
        if is_in_request && object.is("", "namespaces") && may_delete(entry) {
            return Ok(true);
        }

        let subject = (object.qualified_resource(), object.scope().to_owned());
        if let Some(decision) = self.decisions.get(&subject) {
            return Ok(*decision);
        }
        let decision = runtime.block_on(self.may_read(object))?;
        if self.decisions.len() < DECISIONS_MAX {
            self.decisions.insert(subject, decision);
        }
        Ok(decision)
    }

    /// Whether she may list the object. For a Namespace `get` suffices, which is all that a RoleBinding can grant.
    pub async fn may_read(&self, object: &ObjectRef) -> Result<bool, Status> {
        let is_listed = may_list(&self.authorizer, &self.user, object).await?;
        if is_listed || !object.is("", "namespaces") {
            return Ok(is_listed);
        }

        let get = Attributes::of_resource(&self.user, "get", "", "namespaces", &object.name, &object.name);
        is_allowed(self.authorizer.check_attributes(&get).await)
    }
}

/// An authorizer's failure is no denial: nothing is left out in silence.
fn is_allowed(checked: Result<(), Status>) -> Result<bool, Status> {
    match checked {
        Ok(()) => Ok(true),
        Err(status) if status.code == 403 => Ok(false),
        Err(status) => Err(status),
    }
}

/// Since when the namespace's name has been this one's: its creation, or else the undo that brought it back after another had the name.
async fn beginning_of(journal: &Journal, namespace: &str) -> Result<Option<Timestamp>, Status> {
    let objects = &journal.objects;
    let served = objects.served("", "namespaces")?;
    let key = objects.key(served, "", namespace);
    let (Some(kv), _) = objects.store.get(&key).await? else { return Ok(None) };
    let (live, _) = decode_stored(served, &kv.value)?;
    let Some(created) = meta::creation_timestamp(&live).and_then(|time| time.parse::<Timestamp>().ok()) else {
        return Ok(None);
    };

    let revision = kv.create_revision;
    let view = journal.catch_up().await?;
    let beginning = view.read(move |reader| {
        let creations = |bounds| {
            reader
                .scan(bounds, Direction::NewestFirst)
                .filter(|entry| entry.key == key && entry.action == Action::Create)
        };
        let restored = creations(Bounds::revisions(revision, revision)).find(|entry| undo_of(entry).is_some())?;

        // The first creation is the namespace's own, unless it is older than the journal.
        let earlier = Bounds { since: Some(created), last_revision: Some(revision - 1), ..Bounds::default() };
        let others: Vec<Entry> = creations(earlier).take(2).collect();
        let is_own = |entry: &Entry| entry.time.duration_since(created) < CREATION_MAX;
        (others.len() > 1 || !others.iter().all(is_own)).then_some(restored.time)
    });
    Ok(Some(beginning.await?.unwrap_or(created)))
}

#[cfg(test)]
mod tests {
    use xebec_api::{Release, meta};
    use xebec_apiserver_core::rbac::bootstrap;
    use xebec_journal_core::{Author, is_control_plane};

    #[test]
    fn each_built_in_controller_is_known_as_a_control_loop() {
        let mut accounts = Vec::new();
        for object in bootstrap::objects_of(Release::NEWEST) {
            if meta::kind(&object) == "ClusterRoleBinding" {
                accounts.extend(meta::name(&object).strip_prefix("system:controller:").map(str::to_owned));
            }
        }

        assert!(!accounts.is_empty());
        for account in accounts {
            let author = Author { user: format!("system:serviceaccount:kube-system:{account}"), ..Author::default() };
            assert!(is_control_plane(&author), "{account} is missing in journal/core/src/authors.rs");
        }
    }
}
