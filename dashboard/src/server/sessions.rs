//! Sessions: which browser is which user. The cookie is random, and says nothing by itself.

use std::{collections::HashMap, sync::Arc};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use http::{HeaderMap, header};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

use crate::client::User;

/// At this number, the session that was used longest ago ends.
const SESSIONS_MAX: usize = 256;
/// Time without a request or an open page after which a session ends.
const IDLE_MAX: Duration = Duration::from_secs(8 * 3600);

/// 256 random bits.
pub fn new_secret() -> String {
    URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>())
}

/// What is kept and compared in place of a secret, so that the time of a comparison tells nothing about it.
pub fn digest(secret: &str) -> [u8; 32] {
    Sha256::digest(secret).into()
}

#[derive(Clone)]
pub struct Session {
    pub user: Arc<User>,
    /// Cancelled when the session ends, which ends its streams and terminals.
    pub ended: CancellationToken,
    last_used: Arc<Mutex<Instant>>,
}

impl Session {
    pub fn touch(&self) {
        *self.last_used.lock() = Instant::now();
    }
}

pub struct Sessions {
    cookie_name: String,
    cookie_attributes: &'static str,
    by_digest: Mutex<HashMap<[u8; 32], Session>>,
}

impl Sessions {
    /// The port is in the cookie's name because browsers share a host's cookies among its ports.
    pub fn new(is_tls: bool, port: u16) -> Self {
        let (prefix, cookie_attributes) = match is_tls {
            true => ("__Host-", "Path=/; HttpOnly; SameSite=Strict; Secure"),
            false => ("", "Path=/; HttpOnly; SameSite=Strict"),
        };
        Self { cookie_name: format!("{prefix}xebec-session-{port}"), cookie_attributes, by_digest: Mutex::default() }
    }

    /// Returns the value for `Set-Cookie`.
    pub fn begin(&self, user: Arc<User>) -> String {
        let (secret, mut sessions) = (new_secret(), self.by_digest.lock());
        sessions.retain(|_, session| !session.ended.is_cancelled());
        if sessions.len() >= SESSIONS_MAX
            && let Some(oldest) = sessions.values().min_by_key(|session| *session.last_used.lock())
        {
            oldest.ended.cancel();
        }
        let last_used = Arc::new(Mutex::new(Instant::now()));
        sessions.insert(digest(&secret), Session { user, ended: CancellationToken::new(), last_used });
        format!("{}={secret}; {}", self.cookie_name, self.cookie_attributes)
    }

    pub fn of(&self, headers: &HeaderMap) -> Option<Session> {
        let lines = headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
        let cookies = lines.flat_map(|line| line.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
        let sessions = self.by_digest.lock();
        let mut own = cookies.filter(|(name, _)| *name == self.cookie_name);
        let session = own.find_map(|(_, secret)| sessions.get(&digest(secret)))?;
        session.touch();
        (!session.ended.is_cancelled()).then(|| session.clone())
    }

    /// The value for `Set-Cookie` that removes the cookie.
    pub fn removal(&self) -> String {
        format!("{}=; Max-Age=0; {}", self.cookie_name, self.cookie_attributes)
    }

    /// Ends idle sessions, and stops the watches that no page reads.
    pub fn expire(&self) {
        self.by_digest.lock().retain(|_, session| {
            if session.last_used.lock().elapsed() >= IDLE_MAX {
                session.ended.cancel();
            }
            session.user.stop_idle_feeds();
            !session.ended.is_cancelled()
        });
    }
}
