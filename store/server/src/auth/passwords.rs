//! Password hashing with bcrypt, off the request threads and with limited concurrency.

use tokio::sync::Semaphore;
use tonic::Status;
use xebec_store_core::auth::PasswordHash;

use super::options::BCRYPT_COST_DEFAULT;
use crate::{context::blocking, status};

/// Valid bcrypt costs (Go's `bcrypt.MinCost`, `bcrypt.MaxCost`).
const COSTS: std::ops::RangeInclusive<u32> = 4..=31;
/// Maximum password length; bcrypt would ignore further bytes.
const PASSWORD_BYTES_MAX: usize = 72;
/// Maximum concurrent hash operations; more would starve requests of CPU.
const AT_ONCE_MAX: usize = 2;

/// Hashes and checks passwords.
#[derive(Debug)]
pub(super) struct Passwords {
    cost: u32,
    slots: Semaphore,
}

impl Passwords {
    /// An invalid cost falls back to the default, as in etcd (`auth.NewAuthStore`).
    pub fn new(cost: u32) -> Self {
        if !COSTS.contains(&cost) {
            tracing::warn!(cost, default = BCRYPT_COST_DEFAULT, "--bcrypt-cost is out of range; the default is used");
        }
        let cost = if COSTS.contains(&cost) { cost } else { BCRYPT_COST_DEFAULT };
        Self { cost, slots: Semaphore::new(AT_ONCE_MAX) }
    }

    /// Hashes a password.
    pub async fn hash(&self, password: String) -> Result<PasswordHash, Status> {
        let cost = self.cost;
        let _slot = self.slots.acquire().await.map_err(|_| status::stopped())?;
        blocking(move || {
            // Same error text as etcd. The crate's own length check would already reject 72 bytes.
            if password.len() > PASSWORD_BYTES_MAX {
                return Err(Status::unknown(format!("bcrypt: password length exceeds {PASSWORD_BYTES_MAX} bytes")));
            }
            let parts = bcrypt::hash_with_result(password, cost).map_err(|error| Status::unknown(error.to_string()))?;
            // The variant that etcd's own hashes have.
            Ok(PasswordHash(parts.format_for_version(bcrypt::Version::TwoA).into()))
        })
        .await
    }

    /// Whether the password matches the hash.
    pub async fn verify(&self, password: String, hash: PasswordHash) -> Result<bool, Status> {
        let _slot = self.slots.acquire().await.map_err(|_| status::stopped())?;
        blocking(move || {
            let hash = std::str::from_utf8(&hash.0).unwrap_or_default();
            // A malformed hash matches no password.
            Ok(bcrypt::verify(password, hash).unwrap_or(false))
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_password_matches_its_hash_only() {
        let passwords = Passwords::new(4);
        let hash = passwords.hash("secret".into()).await.unwrap();
        assert!(hash.0.starts_with(b"$2a$04$"));
        assert!(passwords.verify("secret".into(), hash.clone()).await.unwrap());
        assert!(!passwords.verify("Secret".into(), hash).await.unwrap());
        assert!(!passwords.verify(String::new(), PasswordHash(Default::default())).await.unwrap());
        let longest = "x".repeat(PASSWORD_BYTES_MAX);
        let hash = passwords.hash(longest.clone()).await.unwrap();
        assert!(passwords.verify(longest.clone(), hash).await.unwrap());
        assert!(passwords.hash(longest + "x").await.is_err());
    }

    #[tokio::test]
    async fn hashes_from_go_bcrypt_are_accepted() {
        // From the tests of golang.org/x/crypto/bcrypt.
        let hash = PasswordHash("$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga".into());
        assert!(Passwords::new(4).verify("allmine".into(), hash).await.unwrap());
    }

    #[test]
    fn a_cost_out_of_range_is_replaced() {
        assert_eq!((Passwords::new(3).cost, Passwords::new(32).cost, Passwords::new(5).cost), (10, 10, 5));
    }
}
