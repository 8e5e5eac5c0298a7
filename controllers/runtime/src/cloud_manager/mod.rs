//! `xebec cloud-controller`: the node, node lifecycle, route and service controllers over one provider.

mod aws;
mod error;
mod flags;
mod metal;
mod provider;
mod term;

use std::sync::Arc;

use anyhow::Result;
use futures::{FutureExt as _, future::BoxFuture};
use tokio_util::sync::CancellationToken;
use xebec_client::{Campaign, ConnectOptions, Connection, Fence, run_while_leading};

use crate::{accounts::cloud_controller_client, metrics::Metrics};
pub use flags::Flags;

/// Name of the leadership, and of the Lease that mirrors it.
const LEADERSHIP: &str = "cloud-controller-manager";

/// Runs the cloud controllers until `stop`.
///
/// # Errors
/// The flags or the kubeconfig are unusable, or the health address is taken. Later failures are retried.
pub fn run(flags: Flags, stop: CancellationToken) -> BoxFuture<'static, Result<()>> {
    run_until(flags, stop).boxed()
}

async fn run_until(flags: Flags, stop: CancellationToken) -> Result<()> {
    // Only validates the flags: each term opens a provider of its own.
    provider::open(&flags)?;

    let options = ConnectOptions {
        kubeconfig: Some(flags.kubeconfig.clone()),
        component: "cloud-controller".to_owned(),
        ..ConnectOptions::default()
    };
    let connection = Connection::open(options).await?;
    let connection = connection.with_ping_timeout(xebec_client::CONTROL_LOOP_PING_TIMEOUT);

    let metrics = Arc::new(Metrics::of(LEADERSHIP));
    xebec_client::health::start(flags.health_address, Arc::new(Health(Arc::clone(&metrics))), stop.clone()).await?;

    let identity = flags.leader_elect_identity.clone().unwrap_or_else(crate::run::default_identity);
    let campaign = Campaign { connection: connection.clone(), name: LEADERSHIP.to_owned(), identity: identity.clone() };
    let is_elected = flags.leader_elect;

    let shared = Arc::new((flags, connection, metrics, identity));
    let lead = move |fence: Fence, stop: CancellationToken| {
        let shared = Arc::clone(&shared);
        async move {
            let (flags, connection, metrics, identity) = &*shared;
            metrics.leading.set(1);
            let term = async {
                let client = cloud_controller_client(connection, &fence).await?;
                term::lead(flags, client, &fence, metrics, identity, &stop).await
            };
            if let Some(Err(error)) = stop.run_until_cancelled(term).await {
                tracing::error!(error = format!("{error:#}"), "failed to start the cloud controllers");
            }
            metrics.leading.set(0);
        }
    };

    if is_elected {
        run_while_leading(campaign, stop, lead).await
    } else {
        lead(Fence::leading(None), stop).await
    }
    Ok(())
}

struct Health(Arc<Metrics>);

impl xebec_client::Health for Health {
    fn unready(&self) -> Option<String> {
        None
    }

    fn metrics(&self) -> String {
        self.0.encode()
    }
}
