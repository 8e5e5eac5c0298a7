//! Simple tokens: random strings whose hashes are replicated.
//!
//! etcd replicates the token itself, and each member expires it by its own clock. Here the log holds the hash and a
//! deadline on the cluster clock, as for a lease. A token is therefore valid on every member, across leader changes and
//! restarts, and cannot be recovered from disk. Use renews it through the log at a low rate; the leader expires it.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use ring::rand::{SecureRandom, SystemRandom};
use sha2::{Digest, Sha256};
use tokio::time::Instant;
use tonic::Status;
use xebec_store_core::{
    ClusterTime, Command, ReadView,
    auth::{AuthCommand, TokenHash},
};
use xebec_store_disk::View;
use xebec_store_raft::Member;

use super::options::TOKEN_TTL_SECONDS_DEFAULT;
use crate::context::Context;

/// Token length: 32 letters from an alphabet of 52 give 182 bits.
const TOKEN_LETTERS: usize = 32;
/// Renewals per TTL, by each member that sees the token in use. The TTL is extended by one renewal interval, so that a
/// token lives its full TTL after each use, as in etcd.
const RENEWALS_PER_LIFE: u32 = 16;
/// Interval of the leader's scan for expired tokens. Must be below `CLOCK_STEP_MILLIS_MAX`, to keep the cluster clock
/// advancing.
const EXPIRY_TICK: Duration = Duration::from_millis(500);
/// The same while there is no token.
const IDLE_TICK: Duration = Duration::from_secs(1);

/// Issues, resolves and renews simple tokens on this member.
#[derive(Debug)]
pub(super) struct SimpleTokens {
    ttl: Duration,
    /// When this member last issued or renewed each token. Entries of expired tokens are pruned.
    renewed: Mutex<HashMap<TokenHash, Instant>>,
}

impl SimpleTokens {
    /// 0 is the default, as in etcd.
    pub fn new(ttl_seconds: u64) -> Self {
        let ttl_seconds = if ttl_seconds == 0 { TOKEN_TTL_SECONDS_DEFAULT } else { ttl_seconds };
        Self { ttl: Duration::from_secs(ttl_seconds), renewed: Mutex::default() }
    }

    fn ttl_millis(&self) -> u64 {
        u64::try_from(self.ttl.saturating_add(self.ttl / RENEWALS_PER_LIFE).as_millis()).unwrap_or(u64::MAX)
    }

    /// A new token, and the command that registers it.
    pub fn issue(&self, view: &View, user: &str, checked_revision: u64) -> Result<(String, Command), Status> {
        let token = random_word()?;
        let hash = hash(&token);
        let mut renewed = self.renewed.lock();
        forget_ended(&mut renewed, view);
        renewed.insert(hash, Instant::now());
        drop(renewed);
        let command = AuthCommand::Authenticate {
            user: user.to_owned(),
            checked_revision,
            token: hash,
            ttl_millis: self.ttl_millis(),
            // The leader stamps the time.
            now: ClusterTime::default(),
        };
        Ok((token, Command::Auth(command)))
    }

    /// The token's user according to `view`. Renews the token if that is due.
    pub fn user(&self, context: &Context, view: &View, token: &str) -> Option<String> {
        let hash = hash(token);
        let user = view.auth().token(&hash)?.user.clone();
        if self.is_due(hash, view) {
            let now = ClusterTime::default();
            let renewal = AuthCommand::RenewToken { token: hash, ttl_millis: self.ttl_millis(), now };
            let member = context.member.clone();
            tokio::spawn(async move {
                if let Err(error) = member.propose(Command::Auth(renewal)).await {
                    tracing::debug!(%error, ?hash, "failed to renew an auth token");
                }
            });
        }
        Some(user)
    }

    /// Whether a renewal is due. Records it as done, so that the next request does not renew again.
    fn is_due(&self, hash: TokenHash, view: &View) -> bool {
        let now = Instant::now();
        let mut renewed = self.renewed.lock();
        if renewed.get(&hash).is_some_and(|at| now.duration_since(*at) < self.ttl / RENEWALS_PER_LIFE) {
            return false;
        }
        forget_ended(&mut renewed, view);
        renewed.insert(hash, now);
        true
    }
}

/// Prunes the entries of expired tokens once there are many.
fn forget_ended(renewed: &mut HashMap<TokenHash, Instant>, view: &View) {
    if renewed.len() > 2 * view.auth().token_count() + 1 {
        renewed.retain(|hash, _| view.auth().token(hash).is_some());
    }
}

fn hash(token: &str) -> TokenHash {
    TokenHash(Sha256::digest(token).into())
}

fn random_word() -> Result<String, Status> {
    const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    // Bytes from this value up are discarded, to avoid modulo bias.
    const FAIR_BYTES: u8 = 52 * 4;
    let mut word = String::with_capacity(TOKEN_LETTERS);
    let mut bytes = [0; TOKEN_LETTERS];
    while word.len() < TOKEN_LETTERS {
        SystemRandom::new().fill(&mut bytes).map_err(|_| Status::internal("etcdserver: no randomness"))?;
        let fair = bytes.iter().filter(|byte| **byte < FAIR_BYTES).map(|byte| LETTERS[usize::from(byte % 52)]);
        word.extend(fair.map(char::from).take(TOKEN_LETTERS - word.len()));
    }
    Ok(word)
}

/// Removes expired tokens while this member is the leader. Runs until the member stops.
pub(crate) async fn expire_tokens(member: Member) {
    let has_tokens = || member.keyspace().view().auth().token_count() > 0;
    loop {
        tokio::select! {
            () = member.poll_tick(if has_tokens() { EXPIRY_TICK } else { IDLE_TICK }) => {}
            () = member.stopped().cancelled() => return,
        }

        if !has_tokens() {
            continue;
        }
        let Some(now) = member.cluster_now() else {
            continue;
        };
        if !member.keyspace().view().auth().has_expired_tokens(now) {
            continue;
        }

        // The leader stamps the time, which is later than `now`.
        if let Err(error) = member.propose(Command::Auth(AuthCommand::ExpireTokens { now })).await {
            tracing::debug!(%error, "failed to remove expired auth tokens; retrying");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_long_and_unique() {
        let one = random_word().unwrap();
        let other = random_word().unwrap();
        assert_eq!(one.len(), TOKEN_LETTERS);
        assert!(one.bytes().all(|byte| byte.is_ascii_alphabetic()));
        assert_ne!(one, other);
        assert_ne!(hash(&one), hash(&other));
    }
}
