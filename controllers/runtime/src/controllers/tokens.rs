//! Secrets that hold tokens: legacy ServiceAccount tokens and bootstrap tokens.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use xebec_client::ObjectKey;
use xebec_controllers_core::{Action, bootstrap_signer, legacy_token, meta, token};

use super::synced;
use crate::{
    context::Context,
    engine::{Controller, Decide},
    work_queue::WorkQueue,
};

const SYSTEM_NAMESPACE: &str = "kube-system";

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

fn reconcile_token(context: &Context, secret: Option<Arc<Secret>>) -> Vec<Action> {
    let Some(secret) = secret else { return Vec::new() };
    let (account, root_ca) = (account_of(context, &secret), context.settings.root_ca.clone());
    token::reconcile(&token::Observed { secret, account, root_ca, now: Timestamp::now() })
}

/// Fills Secrets with ServiceAccount tokens, and deletes them with their ServiceAccount.
pub(crate) static TOKENS: Controller = Controller {
    name: "serviceaccount-token-controller",
    synced: synced!(secrets, accounts),
    wake: |context, queue| {
        wake_by_secrets(context, queue, is_legacy_token);
        let informers = Arc::downgrade(&context.informers);
        context.informers.accounts.feed_with(queue, move |account| {
            let Some(informers) = informers.upgrade() else { return Vec::new() };
            let mut secrets = informers.secrets.namespace(meta::namespace(account));
            secrets
                .retain(|secret| is_legacy_token(secret) && token::account_name(secret) == Some(meta::name(account)));
            secrets.iter().map(|secret| ObjectKey::of(&**secret)).collect()
        });
    },
    keys: |context| context.informers.secrets.keys(),
    decide: Decide::Cached(|context, key, _| {
        let secret = context.informers.secrets.get(key).filter(|secret| is_legacy_token(secret));
        reconcile_token(context, secret.filter(|_| context.settings.fills_tokens))
    }),
    concurrent: true,
};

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
        legacy_token::reconcile(&legacy_token::Observed {
            account: account_of(context, &secret),
            secret,
            pods: informers.pods.namespace(&key.namespace),
            tracking: informers
                .token_tracking
                .get(&ObjectKey::new(SYSTEM_NAMESPACE, legacy_token::TRACKING_CONFIG_MAP)),
            clean_up_period: context.settings.legacy_token_clean_up_period,
            now: Timestamp::now(),
        })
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
        reconcile_token(context, context.informers.secrets.get(key).filter(|secret| token::is_bootstrap(secret)))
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
        bootstrap_signer::reconcile(&config_map, &informers.secrets.namespace(SYSTEM_NAMESPACE), Timestamp::now())
    }),
    concurrent: false,
};
