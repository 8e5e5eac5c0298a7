//! The two ways to sign in: by a one-time link as the kubeconfig's user, or by one's own bearer token.

use std::{net::SocketAddr, sync::Arc};

use kube::config::AuthInfo;
use parking_lot::Mutex;

use super::sessions::{digest, new_secret};
use crate::{
    Error,
    client::{ApiError, User},
};

pub const PATH: &str = "/sign-in";

pub enum SignIn {
    Link {
        user: Arc<User>,
        address: SocketAddr,
        /// The digest of the token in the link that was printed last.
        token: Mutex<[u8; 32]>,
    },
    /// The cluster's address and CA, without credentials.
    BearerToken(Box<kube::Config>),
}

impl SignIn {
    /// Prints the first link.
    pub fn link(config: &kube::Config, address: SocketAddr) -> Result<Self, Error> {
        let user = Arc::new(User::new(config)?);
        Ok(Self::Link { user, address, token: Mutex::new(print_link("Open", address)) })
    }

    pub fn bearer_token(mut config: kube::Config) -> Self {
        config.auth_info = AuthInfo::default();
        Self::BearerToken(Box::new(config))
    }

    pub fn takes_bearer_token(&self) -> bool {
        matches!(self, Self::BearerToken(_))
    }

    /// The user that `secret` stands for.
    pub async fn authenticate(&self, secret: &str) -> Result<Arc<User>, ApiError> {
        match self {
            Self::Link { user, address, token } => {
                let mut token = token.lock();
                if *token != digest(secret) {
                    return Err(ApiError::rejected(401, "This link has been used, or is not this dashboard's."));
                }
                *token = print_link("Signed in. For another browser, open", *address);
                Ok(user.clone())
            }
            Self::BearerToken(config) => by_bearer_token(config, secret.trim()).await.map(Arc::new),
        }
    }
}

/// On standard output, not in the log.
fn print_link(introduction: &str, address: SocketAddr) -> [u8; 32] {
    let token = new_secret();
    println!("{introduction} http://{address}{PATH}?token={token}");
    digest(&token)
}

async fn by_bearer_token(config: &kube::Config, token: &str) -> Result<User, ApiError> {
    let rejected = || ApiError::rejected(401, "The API server does not accept this token.");
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(rejected());
    }

    let mut config = config.clone();
    config.auth_info.token = Some(token.to_owned().into());
    let user = User::new(&config).map_err(|error| ApiError::rejected(500, error.to_string()))?;
    match user.name().await {
        Ok(name) if name != "system:anonymous" => Ok(user),
        Err(error) if error.is_transient() => Err(error),
        _ => Err(rejected()),
    }
}
