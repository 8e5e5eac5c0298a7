//! Sessions: which browser is which user. The cookie is random, and says nothing by itself.

use std::{collections::HashMap, sync::Arc};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use http::{HeaderMap, header};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::{
    sync::Semaphore,
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

use crate::client::User;

/// At this number, the tenant with the most sessions loses the one that was used longest ago.
const SESSIONS_MAX: usize = 256;
/// Memory for one tenant's forms in flight, in bytes.
pub const FORM_MEMORY_BYTES: u32 = 64 << 20;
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
    /// Whose share of the dashboard it uses: its user's, or that of a ServiceAccount's namespace.
    pub tenant: Arc<str>,
    /// A permit for each byte of [`FORM_MEMORY_BYTES`], shared by the tenant's sessions.
    pub form_memory: Arc<Semaphore>,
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
    pub fn begin(&self, user: Arc<User>, name: &str) -> String {
        let secret = new_secret();
        let mut sessions = self.by_digest.lock();
        sessions.retain(|_, session| !session.ended.is_cancelled());
        if sessions.len() >= SESSIONS_MAX {
            let count = |tenant: &Arc<str>| sessions.values().filter(|session| session.tenant == *tenant).count();
            let rank = |session: &&Session| (std::cmp::Reverse(count(&session.tenant)), *session.last_used.lock());
            if let Some(displaced) = sessions.values().min_by_key(rank) {
                displaced.ended.cancel();
            }
        }

        let tenant: Arc<str> = tenant_of(name).into();
        let form_memory = match sessions.values().find(|session| session.tenant == tenant) {
            Some(other) => other.form_memory.clone(),
            None => Arc::new(Semaphore::new(FORM_MEMORY_BYTES as usize)),
        };
        let last_used = Arc::new(Mutex::new(Instant::now()));
        sessions
            .insert(digest(&secret), Session { user, tenant, form_memory, ended: CancellationToken::new(), last_used });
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

/// An editor can create any number of ServiceAccounts, so those of a namespace count as one.
fn tenant_of(user: &str) -> &str {
    match user.rsplit_once(':') {
        Some((namespace, _)) if user.starts_with("system:serviceaccount:") => namespace,
        _ => user,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_tenants_sign_ins_end_only_its_own_sessions() {
        let user = Arc::new(User::new(&kube::Config::new("https://127.0.0.1:1".parse().unwrap())).unwrap());
        let sessions = Sessions::new(false, 1);
        let sign_in =
            |name: &str| HeaderMap::from_iter([(header::COOKIE, sessions.begin(user.clone(), name).parse().unwrap())]);

        let other = sign_in("alice");
        let own: Vec<_> = (0..300).map(|index| sign_in(&format!("system:serviceaccount:a:s{index}"))).collect();

        assert!(sessions.of(&other).is_some());
        assert_eq!(own.iter().filter_map(|cookie| sessions.of(cookie)).count(), SESSIONS_MAX - 1);
    }
}
