//! Comparison of secrets, such as tokens and authentication tags.

use sha2::{Digest as _, Sha256};

/// Compares secrets by their digests, so that the time taken says nothing about them.
pub fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    Sha256::digest(one) == Sha256::digest(other)
}
