use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ClusterTime;

/// The SHA-256 of a simple token. Only the bearer has the token; it is never in the log or on disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TokenHash(pub [u8; 32]);

impl fmt::Debug for TokenHash {
    /// The first bytes, to tell tokens apart in a log.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, ..] = self.0;
        write!(formatter, "TokenHash({a:02x}{b:02x}{c:02x}{d:02x})")
    }
}

/// An issued, unexpired simple token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// Its user.
    pub user: String,
    /// Its expiry, in cluster time like a lease's.
    pub deadline: ClusterTime,
}
