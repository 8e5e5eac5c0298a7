//! DNS, where the C library cannot be asked: it blocks a thread, and knows neither an address's names nor SRV records (ADR 0021).

use hickory_resolver::{
    TokioResolver,
    config::ResolverConfig,
    net::{NetError, runtime::TokioRuntimeProvider},
};

/// Made for each use, so that it knows `/etc/hosts` and `/etc/resolv.conf` as they are now.
pub(crate) fn resolver() -> Result<TokioResolver, NetError> {
    let builder = TokioResolver::builder_tokio().unwrap_or_else(|error| {
        tracing::debug!(%error, "no name servers are configured; using /etc/hosts only");
        let nobody = ResolverConfig::from_parts(None, Vec::new(), Vec::new());
        TokioResolver::builder_with_config(nobody, TokioRuntimeProvider::default())
    });
    builder.build()
}
