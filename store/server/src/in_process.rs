//! A member's client services without a port, for a simulation that carries calls by itself.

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

/// What a member serves on its client port, with the limits that the flags give. From here on it also compares what it holds
/// with the other members, as every member does.
///
/// # Errors
/// If the flags ask for tokens that cannot be made.
pub fn client_services(member: &Member, flags: &Flags) -> Result<Router, Error> {
    let authenticator = Arc::new(Authenticator::new(flags)?);
    let context = Context::new(member.clone(), limits(flags), authenticator);
    member.raft_runtime().spawn(background::compare(context.clone(), Duration::ZERO));
    let router = client_router(&context);
    Ok(FastPath::new(context).before(router))
}
