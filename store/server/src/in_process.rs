//! A member's client services without a listener, for the simulator.

use std::{sync::Arc, time::Duration};

use axum::Router;
use xebec_store_raft::Member;

use crate::{
    Error, Flags,
    auth::Authenticator,
    background,
    context::Context,
    fast_path::FastPath,
    run::{client_router, limits},
};

/// The services of the client port, with the limits from the flags. Also starts the consistency check.
///
/// # Errors
/// If the token flags are invalid.
pub fn client_services(member: &Member, flags: &Flags) -> Result<Router, Error> {
    let authenticator = Arc::new(Authenticator::new(flags)?);
    let context = Context::new(member.clone(), limits(flags), authenticator);
    member.raft_runtime().spawn(background::compare(context.clone(), Duration::ZERO));
    let router = client_router(&context);
    Ok(FastPath::new(context).before(router))
}
