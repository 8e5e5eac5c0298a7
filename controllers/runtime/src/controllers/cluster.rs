use std::{sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{Namespace, Pod},
    rbac::v1::ClusterRole,
};
use kube::Api;
use xebec_api::typed::selector;
use xebec_client::ObjectKey;
use xebec_controllers_core::{Action, Failure, Resource, cluster_role, meta, namespace, service_account};

use super::synced;
use crate::{
    context::Context,
    discovery::DiscoveredResources,
    engine::{Controller, Decide},
    execute::Executor,
    garbage,
    indexes::AGGREGATED,
};

/// Requeue delay for a namespace that was found empty with an outdated list of kinds.
const KINDS_CHANGED: Duration = Duration::from_secs(1);

/// `default` ServiceAccounts and root certificates.
pub(crate) static SERVICE_ACCOUNT: Controller = Controller {
    name: "serviceaccount-controller",
    synced: synced!(namespaces, accounts, root_cas),
    wake: |context, queue| {
        context.informers.namespaces.feed(queue);
        context.informers.accounts.feed_with(queue, |account| {
            let ours = meta::name(account) == service_account::DEFAULT_ACCOUNT;
            ours.then(|| ObjectKey::cluster(meta::namespace(account))).into_iter().collect()
        });
        context.informers.root_cas.feed_with(queue, |map| vec![ObjectKey::cluster(meta::namespace(map))]);
    },
    keys: |context| context.informers.namespaces.keys(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let Some(namespace) = informers.namespaces.get(key) else { return Vec::new() };
        let named = |name: &str| ObjectKey::new(&key.name, name);
        service_account::reconcile(&service_account::Observed {
            namespace,
            account: informers.accounts.get(&named(service_account::DEFAULT_ACCOUNT)),
            root_ca: informers.root_cas.get(&named(service_account::ROOT_CA_CONFIG_MAP)),
            wanted_root_ca: context.settings.root_ca.clone(),
        })
    }),
    concurrent: true,
};

/// Deletes the contents of terminating namespaces, then finalizes them.
pub(crate) static NAMESPACE: Controller = Controller {
    name: "namespace-controller",
    synced: synced!(namespaces, pods),
    wake: |context, queue| {
        context.informers.namespaces.feed_with(queue, |namespace| {
            meta::is_deleting(namespace).then(|| ObjectKey::of(namespace)).into_iter().collect()
        });
        context.garbage.wake_namespaces(context, queue);
    },
    keys: |context| context.informers.namespaces.keys(),
    decide: Decide::LiveWithFailure(empty_namespace),
    concurrent: true,
};

fn empty_namespace<'a>(
    context: &'a Context,
    executor: &'a Executor,
    key: &'a ObjectKey,
    failure: Option<Failure>,
) -> BoxFuture<'a, Result<Vec<Action>, kube::Error>> {
    async move {
        let Some(namespace) = context.informers.namespaces.get(key) else { return Ok(Vec::new()) };
        if !meta::is_deleting(&*namespace) {
            return Ok(Vec::new());
        }

        let listed = context.discovery.catalog(&executor.client).await?;
        let pods = context.informers.pods.namespace(&key.name);
        let (remaining, failures) = contents(&listed, executor, &key.name, !pods.is_empty()).await?;
        let mut observed = namespace::Observed { namespace, remaining, failures, failure, now: Timestamp::now() };
        // A pod that has not been deleted yet, perhaps because that is refused, is not overdue.
        if observed.failure.is_none() && pods.iter().all(|pod| meta::is_deleting(&**pod)) {
            observed.failure = namespace::overdue_pods(&observed, &pods);
        }

        let mut actions = namespace::reconcile(&observed);
        actions.extend(namespace::release_job_pods(&observed, &pods));

        // The namespace may have been finalized and created again. Only Xebec's API server checks that in each deletion.
        if actions.iter().any(|action| matches!(action, Action::DeleteAll { .. })) {
            let stored = Api::<Namespace>::all(executor.client.clone()).get_opt(&key.name).await?;
            if !stored.is_some_and(|it| it.metadata.uid == observed.namespace.metadata.uid && meta::is_deleting(&it)) {
                return Ok(Vec::new());
            }
        }

        // Objects of a kind that is newer than the cached discovery would outlive their namespace.
        if matches!(actions.last(), Some(Action::Update { subresource: Some("finalize"), .. })) {
            let served = context.discovery.refresh(&executor.client).await?;
            let (remaining, failures) = served.added_since(&listed).contents(&executor.client, &key.name).await?;
            if !remaining.is_empty() || !failures.is_empty() {
                return Ok(vec![Action::Wake { after: KINDS_CHANGED }]);
            }
        }
        Ok(actions)
    }
    .boxed()
}

/// What is left in a namespace, and what could not be listed. Nothing else is deleted or reported while pods remain, and each of
/// their deletions brings the namespace back, so the dozens of other resources are listed only afterwards.
async fn contents(
    served: &DiscoveredResources,
    executor: &Executor,
    namespace: &str,
    expects_pods: bool,
) -> Result<(Vec<namespace::Remaining>, Vec<String>), kube::Error> {
    if expects_pods {
        let (remaining, failures) = served.pods_and_jobs().contents(&executor.client, namespace).await?;
        if remaining.iter().any(|left| left.resource == Resource::of::<Pod>()) {
            return Ok((remaining, failures));
        }
    }
    served.contents(&executor.client, namespace).await
}

/// Objects whose owners are gone. Its keys are UIDs.
pub(crate) static GARBAGE: Controller = Controller {
    name: "garbage-collector-controller",
    synced: |context| Box::pin(context.garbage.caught_up(&context.informers)),
    wake: |context, queue| context.garbage.wake(queue),
    keys: |context| context.garbage.suspects(),
    decide: Decide::Live(garbage::decide),
    concurrent: true,
};

/// ClusterRoles made of others.
pub(crate) static AGGREGATION: Controller = Controller {
    name: "clusterrole-aggregation-controller",
    synced: synced!(cluster_roles),
    wake: |context, queue| {
        let informers = Arc::downgrade(&context.informers);
        context.informers.cluster_roles.feed_with(queue, move |changed| {
            let Some(informers) = informers.upgrade() else { return Vec::new() };
            let mut roles = informers.cluster_roles.indexed(AGGREGATED, AGGREGATED);
            roles.retain(|role| role.metadata.name == changed.metadata.name || aggregates(role, changed));
            roles.iter().map(|role| ObjectKey::of(&**role)).collect()
        });
    },
    keys: |context| context.informers.cluster_roles.keys(),
    decide: Decide::Cached(|context, key, _| {
        let roles = &context.informers.cluster_roles;
        let role = roles.get(key).filter(|role| role.aggregation_rule.is_some());
        role.map(|role| cluster_role::reconcile(&role, &roles.list())).unwrap_or_default()
    }),
    concurrent: true,
};

fn aggregates(role: &ClusterRole, part: &ClusterRole) -> bool {
    let mut selectors = role.aggregation_rule.iter().flat_map(|rule| rule.cluster_role_selectors.iter().flatten());
    selectors.any(|wanted| selector::matches(wanted, part.metadata.labels.as_ref()))
}
