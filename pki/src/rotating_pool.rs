//! A pool of connections that follows its client certificate.
//!
//! A connection keeps the identity with which it was opened, and an API server checks that certificate's expiry on every
//! request. So a renewed file is not enough: the pool is replaced with it. client-go closes its connections at that moment. Here
//! the requests and watches in flight finish on theirs, which close afterwards.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use rustls::{ClientConfig, client::ResolvesClientCert, pki_types::CertificateDer};

/// The least time between two looks at the certificate's files, which cost two system calls.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A connection pool `P`, such as an HTTP client, that is replaced when the client certificate changes.
pub struct RotatingPool<P> {
    certificates: Arc<dyn ResolvesClientCert>,
    create: Box<dyn Fn() -> P + Send + Sync>,
    current: Mutex<Current<P>>,
}

struct Current<P> {
    pool: Arc<P>,
    /// The chain when the pool was created. None of its connections has an older one.
    chain: Vec<CertificateDer<'static>>,
    checked_at: Instant,
}

impl<P> RotatingPool<P> {
    /// `create` returns an empty pool whose connections are made with `tls`.
    pub fn new(tls: &ClientConfig, create: impl Fn() -> P + Send + Sync + 'static) -> Self {
        let certificates = Arc::clone(&tls.client_auth_cert_resolver);
        let current = Current { chain: chain_of(&*certificates), pool: Arc::new(create()), checked_at: Instant::now() };
        Self { certificates, create: Box::new(create), current: Mutex::new(current) }
    }

    /// The pool for the next request.
    pub fn get(&self) -> Arc<P> {
        self.get_at(Instant::now())
    }

    fn get_at(&self, now: Instant) -> Arc<P> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if now.duration_since(current.checked_at) < CHECK_INTERVAL {
            return Arc::clone(&current.pool);
        }
        current.checked_at = now;

        let chain = chain_of(&*self.certificates);
        if chain != current.chain {
            tracing::info!("client certificate changed; opening new connections");
            current.chain = chain;
            current.pool = Arc::new((self.create)());
        }
        Arc::clone(&current.pool)
    }
}

fn chain_of(certificates: &dyn ResolvesClientCert) -> Vec<CertificateDer<'static>> {
    certificates.resolve(&[], &[]).map(|key| key.cert.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;
    use crate::{Authority, Issued, unverified_client_config_with};

    fn issue() -> Issued {
        Authority::create("ca").unwrap().issue_user("alice", &[], Duration::from_secs(3600)).unwrap()
    }

    fn pool_of(dir: &Path) -> RotatingPool<()> {
        let tls = unverified_client_config_with(Some((&dir.join("own.crt"), &dir.join("own.key"))), &[]).unwrap();
        RotatingPool::new(&tls, || ())
    }

    #[test]
    fn only_another_usable_certificate_replaces_the_pool() {
        let dir = tempfile::tempdir().unwrap();
        let old = issue();
        old.write(dir.path(), "own").unwrap();
        let pool = pool_of(dir.path());
        let first = pool.get();
        let start = Instant::now();
        let is_kept_at = |checks: u32| Arc::ptr_eq(&first, &pool.get_at(start + CHECK_INTERVAL * checks));

        old.write(dir.path(), "own").unwrap();
        assert!(is_kept_at(1), "the same certificate was written again");

        let new = issue();
        fs::write(dir.path().join("own.key"), &new.key_pem).unwrap();
        assert!(is_kept_at(2), "the key is replaced, and the certificate is not yet");

        new.write(dir.path(), "own").unwrap();
        assert!(!is_kept_at(3));
    }
}
