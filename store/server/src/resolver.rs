//! An async DNS resolver. The C library's blocks a thread, and returns neither all PTR names nor SRV records (ADR
//! 0021).

use hickory_resolver::{
    TokioResolver,
    config::ResolverConfig,
    net::{NetError, runtime::TokioRuntimeProvider},
};

/// Created for each use, so that it sees the current `/etc/hosts` and `/etc/resolv.conf`.
pub(crate) fn resolver() -> Result<TokioResolver, NetError> {
    let builder = TokioResolver::builder_tokio().unwrap_or_else(|error| {
        tracing::debug!(%error, "no name servers are configured; using /etc/hosts only");
        let nobody = ResolverConfig::from_parts(None, Vec::new(), Vec::new());
        TokioResolver::builder_with_config(nobody, TokioRuntimeProvider::default())
    });
    builder.build()
}
