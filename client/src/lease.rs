//! Leadership and `coordination.k8s.io` Leases: the mirror that shows ordinary tools who leads, and the election used
//! against a stock kube-apiserver (client-go `tools/leaderelection`, same times).
//!
//! A campaign acquires, renews and releases. A candidate takes a Lease that is absent, vacant or its own, or that it
//! has seen unchanged for the lease's duration. The leader's term ends when it finds another holder, or has not renewed
//! within `RENEW_DEADLINE`, which is shorter than that duration. Each update carries the version that was read, so only
//! one of two candidates wins. Such a term has no fencing token.
//!
//! The mirror elects nobody. It overwrites any holder, through a fenced client, so that a former leader cannot. Each of its writes
//! thus proves that the leadership stood, which [unfenced work](crate::unfenced) relies on.

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::Api;
use kube::api::PostParams;
use std::future::Future;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::error_text::with_causes;
use crate::failure;
use crate::fence::Fence;
use crate::leadership::{Campaign, CampaignEnd, serve};

/// The namespace of the components' Leases.
const NAMESPACE: &str = "kube-system";
/// `leaseDurationSeconds`: how long others wait before they take over (client-go default).
const LEASE_DURATION_SECONDS: i32 = 15;
/// A leader that could not renew for this long gives up (client-go default).
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
/// Pause between attempts (client-go default).
const RETRY_PERIOD: Duration = Duration::from_secs(2);
/// Pause between two renewals of the mirror; no failover waits for it, so it costs few writes.
const MIRROR_PERIOD: Duration = Duration::from_secs(5);

/// Keeps the Lease naming the elected identity, as long as it leads.
pub(crate) async fn mirror(campaign: &Campaign, fence: Fence) {
    let client = match campaign.connection.fenced(&fence) {
        Ok(client) => client,
        Err(error) => return tracing::warn!(%error, "failed to create the client that mirrors the leader in a Lease"),
    };

    let leases: Api<Lease> = Api::namespaced(client, NAMESPACE);
    while fence.stands() {
        let sent = Instant::now();
        match hold(&leases, campaign, Takeover::Always).await {
            Ok(_) => fence.confirm(sent),
            Err(error) => tracing::debug!(
                error = with_causes(&error),
                lease = campaign.name,
                "failed to mirror the leader in its Lease"
            ),
        }
        tokio::time::sleep(MIRROR_PERIOD).await;
    }
}

/// What an attempt to hold the Lease found.
enum Attempt {
    Held,
    /// Another identity holds it; the observed record.
    Other(String),
}

/// When a Lease that another identity holds may be overwritten.
enum Takeover<'a> {
    Never,
    /// Only if it still has this record, which has not changed for the lease's duration.
    IfUnchanged(&'a str),
    Always,
}

impl Takeover<'_> {
    fn allows(&self, current: &str) -> bool {
        match self {
            Self::Never => false,
            Self::IfUnchanged(expired) => *expired == current,
            Self::Always => true,
        }
    }
}

/// Writes this identity into the Lease if it is ours, is vacant, or may be taken over.
async fn hold(leases: &Api<Lease>, campaign: &Campaign, takeover: Takeover<'_>) -> Result<Attempt, kube::Error> {
    let now = MicroTime(jiff::Timestamp::now());
    let Some(mut lease) = leases.get_opt(&campaign.name).await? else {
        let metadata = ObjectMeta {
            name: Some(campaign.name.clone()),
            namespace: Some(NAMESPACE.to_owned()),
            ..ObjectMeta::default()
        };
        let spec = Some(record(LeaseSpec::default(), campaign, now));
        leases.create(&PostParams::default(), &Lease { metadata, spec }).await?;
        return Ok(Attempt::Held);
    };

    let spec = lease.spec.take().unwrap_or_default();
    let holder = spec.holder_identity.as_deref().unwrap_or_default();
    let current = format!("{holder} {:?}", spec.renew_time);
    if !holder.is_empty() && holder != campaign.identity && !takeover.allows(&current) {
        return Ok(Attempt::Other(current));
    }

    lease.spec = Some(record(spec, campaign, now));
    leases.replace(&campaign.name, &PostParams::default(), &lease).await?;
    Ok(Attempt::Held)
}

fn record(mut spec: LeaseSpec, campaign: &Campaign, now: MicroTime) -> LeaseSpec {
    if spec.holder_identity.as_deref() != Some(campaign.identity.as_str()) {
        spec.lease_transitions = Some(spec.lease_transitions.map_or(0, |count| count.saturating_add(1)));
        spec.acquire_time = Some(now.clone());
        spec.holder_identity = Some(campaign.identity.clone());
    }
    spec.lease_duration_seconds = Some(LEASE_DURATION_SECONDS);
    spec.renew_time = Some(now);
    spec
}

/// One campaign by Lease, and one term if it is won.
pub(crate) async fn term<W, Fut>(campaign: &Campaign, stop: &CancellationToken, work: &mut W) -> CampaignEnd
where
    W: FnMut(Fence, CancellationToken) -> Fut,
    Fut: Future<Output = ()>,
{
    let client = match campaign.connection.separate().client() {
        Ok(client) => client,
        Err(error) => return error.into(),
    };
    let leases: Api<Lease> = Api::namespaced(client, NAMESPACE);

    tokio::select! {
        () = stop.cancelled() => return CampaignEnd::Finished,
        () = acquire(&leases, campaign) => {}
    }

    tracing::info!(
        leadership = campaign.name,
        identity = campaign.identity,
        "became the leader (Lease-based election)"
    );
    let ended = serve(Fence::leading(None), stop, work, renew(&leases, campaign), std::future::pending()).await;
    release(&leases, campaign).await;
    ended
}

/// Returns once the Lease is ours. The record's age is measured on this clock from when it was first seen, so that
/// clocks need not agree (client-go `observedTime`).
async fn acquire(leases: &Api<Lease>, campaign: &Campaign) {
    let mut observed: Option<(String, Instant)> = None;
    let duration = Duration::from_secs(u64::from(LEASE_DURATION_SECONDS.unsigned_abs()));
    loop {
        let takeover = match &observed {
            Some((seen, since)) if since.elapsed() > duration => Takeover::IfUnchanged(seen),
            _ => Takeover::Never,
        };

        let attempt = hold(leases, campaign, takeover).await;
        match attempt {
            Ok(Attempt::Held) => return,
            Ok(Attempt::Other(record)) => match &observed {
                Some((seen, _)) if *seen == record => {}
                _ => observed = Some((record, Instant::now())),
            },
            Err(error) if failure::is_conflict(&error) => observed = None,
            Err(error) => {
                tracing::warn!(error = with_causes(&error), lease = campaign.name, "failed to acquire the leader Lease")
            }
        }
        tokio::time::sleep(RETRY_PERIOD).await;
    }
}

/// Renews until the Lease is lost.
async fn renew(leases: &Api<Lease>, campaign: &Campaign) -> CampaignEnd {
    let mut renewed = Instant::now();
    loop {
        tokio::time::sleep(RETRY_PERIOD).await;
        match tokio::time::timeout_at(renewed + RENEW_DEADLINE, hold(leases, campaign, Takeover::Never)).await {
            Ok(Ok(Attempt::Held)) => renewed = Instant::now(),
            Ok(Ok(Attempt::Other(_))) => return CampaignEnd::Lost,
            Ok(Err(error)) => {
                tracing::warn!(error = with_causes(&error), lease = campaign.name, "failed to renew the leader Lease")
            }
            Err(_) => return CampaignEnd::Silent,
        }
    }
}

/// Vacates the Lease so that the next candidate need not wait (client-go `ReleaseOnCancel`).
async fn release(leases: &Api<Lease>, campaign: &Campaign) {
    let vacated = async {
        let mut lease = leases.get(&campaign.name).await?;
        let Some(spec) = lease.spec.as_mut() else { return Ok(()) };
        if spec.holder_identity.as_deref() != Some(campaign.identity.as_str()) {
            return Ok(());
        }

        spec.holder_identity = Some(String::new());
        spec.lease_duration_seconds = Some(1);
        leases.replace(&campaign.name, &PostParams::default(), &lease).await.map(drop)
    };

    match tokio::time::timeout(RETRY_PERIOD, vacated).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            tracing::debug!(error = with_causes(&error), lease = campaign.name, "failed to release the leader Lease")
        }
        Err(_) => tracing::debug!(lease = campaign.name, "timed out releasing the leader Lease"),
    }
}

#[cfg(test)]
mod tests {
    use super::Takeover;

    #[test]
    fn an_expired_lease_is_not_taken_over_once_it_is_renewed_or_has_a_new_holder() {
        let takeover = Takeover::IfUnchanged("a 12:00:00");
        assert!(takeover.allows("a 12:00:00"));
        assert!(!takeover.allows("a 12:00:16"));
        assert!(!takeover.allows("b 12:00:16"));
    }
}
