//! Secrets that hold tokens: legacy ServiceAccount tokens and bootstrap tokens.

use std::sync::Arc;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use kube::Api;
use xebec_client::ObjectKey;
use xebec_controllers_core::{Action, bootstrap_signer, legacy_token, meta, token};

use super::synced;
use crate::{
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
    indexes::ACCOUNT,
    work_queue::WorkQueue,
};

const SYSTEM_NAMESPACE: &str = "kube-system";
/// A bootstrap token signs only if its Secret's name is this and its ID.
const BOOTSTRAP_TOKEN_PREFIX: &str = "bootstrap-token-";

fn is_legacy_token(secret: &Secret) -> bool {
    secret.type_.as_deref() == Some(token::SERVICE_ACCOUNT)
}

fn wake_by_secrets(context: &Context, queue: &WorkQueue, is_relevant: fn(&Secret) -> bool) {
    context
        .informers
        .secrets
        .feed_with(queue, move |secret| is_relevant(secret).then(|| ObjectKey::of(secret)).into_iter().collect());
}

fn account_of(context: &Context, secret: &Secret) -> Option<Arc<ServiceAccount>> {
    context.informers.accounts.get(&ObjectKey::new(meta::namespace(secret), token::account_name(secret)?))
}

fn reconcile_token(context: &Context, secret: Arc<Secret>, account: Option<Arc<ServiceAccount>>) -> Vec<Action> {
    let root_ca = context.settings.root_ca.clone();
    token::reconcile(&token::Observed { secret, account, root_ca, now: Timestamp::now() })
}

/// Fills Secrets with ServiceAccount tokens, and deletes them with their ServiceAccount.
pub(crate) static TOKENS: Controller = Controller {
    name: "serviceaccount-token-controller",
    synced: synced!(secrets, accounts),
    wake: |context, queue| {
        wake_by_secrets(context, queue, is_legacy_token);
        wake_by_deleted_tokens(context, queue);
        let informers = Arc::downgrade(&context.informers);
        context.informers.accounts.feed_with(queue, move |account| {
            let Some(informers) = informers.upgrade() else { return Vec::new() };
            informers.secrets.indexed_keys(ACCOUNT, &ObjectKey::of(account).to_string())
        });
    },
    keys: |context| context.informers.secrets.keys(),
    decide: Decide::Live(|context, executor, key| sync_token(context, executor, key).boxed()),
    concurrent: true,
};

/// Enqueues `SECRET/ACCOUNT` for a deleted token, since no cache tells afterwards whose it was.
fn wake_by_deleted_tokens(context: &Context, queue: &WorkQueue) {
    let queue = queue.clone();
    context.informers.secrets.on_change(move |change| {
        if change.new.is_none()
            && let Some(secret) = &change.old
            && is_legacy_token(secret)
            && let Some(account) = token::account_name(secret)
        {
            queue.add(ObjectKey::new(&change.key.namespace, format!("{}/{account}", change.key.name)));
        }
    });
}

async fn sync_token(context: &Context, executor: &Executor, key: &ObjectKey) -> Result<Vec<Action>, kube::Error> {
    if !context.settings.fills_tokens {
        return Ok(Vec::new());
    }
    if let Some((secret, account)) = key.name.split_once('/') {
        return Ok(remove_reference(context, &key.namespace, secret, account).into_iter().collect());
    }
    let Some(secret) = context.informers.secrets.get(key).filter(|secret| is_legacy_token(secret)) else {
        return Ok(Vec::new());
    };

    // A token without a ServiceAccount is deleted, and the cache of ServiceAccounts may lag behind that of Secrets.
    let mut account = account_of(context, &secret).filter(|account| token::belongs_to(&secret, account));
    if account.is_none()
        && let Some(name) = token::account_name(&secret)
        && is_account_name(name)
    {
        let accounts = Api::<ServiceAccount>::namespaced(executor.client.clone(), &key.namespace);
        account = accounts.get_opt(name).await?.map(Arc::new);
    }
    Ok(reconcile_token(context, secret, account))
}

/// The name comes from an annotation, and must not address another URL.
fn is_account_name(name: &str) -> bool {
    name.split('.').all(|label| !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-'))
}

fn remove_reference(context: &Context, namespace: &str, secret: &str, account: &str) -> Option<Action> {
    if context.informers.secrets.get(&ObjectKey::new(namespace, secret)).is_some() {
        return None;
    }
    let account = context.informers.accounts.get(&ObjectKey::new(namespace, account))?;
    token::remove_reference(&account, secret)
}

/// Invalidates and deletes unused legacy tokens.
pub(crate) static LEGACY_TOKEN_CLEANER: Controller = Controller {
    name: "legacy-serviceaccount-token-cleaner-controller",
    synced: synced!(secrets, accounts, pods, token_tracking),
    wake: |context, queue| wake_by_secrets(context, queue, is_legacy_token),
    keys: |context| context.informers.secrets.keys(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let Some(secret) = informers.secrets.get(key).filter(|secret| is_legacy_token(secret)) else {
            return Vec::new();
        };
        let mut observed = legacy_token::Observed {
            account: account_of(context, &secret),
            secret,
            pods: Vec::new(),
            tracking: informers
                .token_tracking
                .get(&ObjectKey::new(SYSTEM_NAMESPACE, legacy_token::TRACKING_CONFIG_MAP)),
            clean_up_period: context.settings.legacy_token_clean_up_period,
            now: Timestamp::now(),
        };

        // Pods can only prevent a write, so they are read only if one is due.
        if legacy_token::reconcile(&observed).iter().any(|action| !matches!(action, Action::Wake { .. })) {
            observed.pods = informers.pods.namespace(&key.namespace);
        }
        legacy_token::reconcile(&observed)
    }),
    concurrent: true,
};

/// Deletes expired bootstrap tokens.
pub(crate) static TOKEN_CLEANER: Controller = Controller {
    name: "token-cleaner-controller",
    synced: synced!(secrets),
    wake: |context, queue| wake_by_secrets(context, queue, token::is_bootstrap),
    keys: |context| context.informers.secrets.keys(),
    decide: Decide::Cached(|context, key, _| {
        let secret = context.informers.secrets.get(key).filter(|secret| token::is_bootstrap(secret));
        secret.map(|secret| reconcile_token(context, secret, None)).unwrap_or_default()
    }),
    concurrent: true,
};

fn cluster_info() -> ObjectKey {
    ObjectKey::new(bootstrap_signer::NAMESPACE, bootstrap_signer::CONFIG_MAP)
}

/// Signs `cluster-info` with the bootstrap tokens.
pub(crate) static BOOTSTRAP_SIGNER: Controller = Controller {
    name: "bootstrap-signer-controller",
    synced: synced!(secrets, cluster_info),
    wake: |context, queue| {
        context.informers.cluster_info.feed_with(queue, |_| vec![cluster_info()]);
        context
            .informers
            .secrets
            .feed_with(queue, |secret| token::is_bootstrap(secret).then(cluster_info).into_iter().collect());
    },
    keys: |_| vec![cluster_info()],
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let Some(config_map) = informers.cluster_info.get(key) else { return Vec::new() };
        let tokens = informers.secrets.name_prefix(SYSTEM_NAMESPACE, BOOTSTRAP_TOKEN_PREFIX);
        bootstrap_signer::reconcile(&config_map, &tokens, Timestamp::now())
    }),
    concurrent: false,
};
