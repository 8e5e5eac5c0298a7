//! Authentication of requests. Permissions are evaluated in `xebec_store_core::auth`.
//!
//! Usage in a service:
//!
//! ```text
//! let credentials = Credentials::of(&request);                       // before `request.into_inner()`
//! self.0.authorize(&credentials, Demand::Admin).await?;              // checked against the local state
//! let (view, caller) = self.0.view_as(&credentials, false).await?;   // a read: the view and the caller ...
//! permit(&view, &caller, Demand::Read(&range))?;                     // ... checked against that same view
//! self.0.propose_as(&credentials, command).await?;                   // a write: checked when it is applied
//! ```

mod authorize;
mod credentials;
mod fuzzing;
mod jwt;
mod options;
mod passwords;
mod service;
mod simple;

pub(crate) use authorize::{Authenticator, Demand, permit, watch_refusal};
pub(crate) use credentials::{CommonName, Credentials};
pub(crate) use fuzzing::{TokenChecker, read_token_options};
pub(crate) use options::{BCRYPT_COST_DEFAULT, TOKEN_TTL_SECONDS_DEFAULT};
pub(crate) use service::AuthService;
pub(crate) use simple::expire_tokens;
