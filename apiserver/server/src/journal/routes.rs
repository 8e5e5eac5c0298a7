//! The journal's paths. A request has passed all filters but authorization, which each path does by itself: what it needs is a
//! permission on resources, and not one on the path.

use super::{Journal, changes, check_administrator, check_reader, purge, undo};
use crate::authz::Authorizer;
use crate::http::{BodyBudget, Exchange, InboundBody, Reply, bytes_reply, read_body};
use crate::request::author_of;
use crate::storage::Pipeline;
use http::{Method, Request, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use xebec_api::Status;
use xebec_apiserver_core::User;
use xebec_journal_core::documents::{
    BLOCKS_PATH, BlocksQuery, CHANGES_PATH, ChangesQuery, JOURNAL_PATH, OBJECT_PATH, ObjectQuery, PURGE_PATH, UNDO_PATH,
};
use xebec_journal_core::{Author, Block, QueryError};

/// The deadline of an undo or a purge, unless `--request-timeout` is longer. Both may read the whole journal.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);
/// The body of an undo or a purge, in bytes. It is copied into the audit event.
const BODY_BYTES_MAX: usize = 16 << 10;
/// On the audit event of an undo or a purge: its body. The event of a path has no request object.
const REQUEST_ANNOTATION: &str = "journal.xebec.io/request";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Changes,
    Object,
    State,
    Blocks,
    Purge,
    Undo,
}

/// What the handlers need of the server.
pub struct Context<'a> {
    pub journal: Option<&'a Arc<Journal>>,
    pub authorizer: &'a Arc<Authorizer>,
    pub bodies: &'a BodyBudget,
    pub pipeline: &'a Pipeline,
    pub exchange: &'a Exchange,
    pub user: &'a User,
}

impl Route {
    /// `None` for a path that is not the journal's.
    pub fn of(path: &str) -> Option<Self> {
        match path {
            CHANGES_PATH => Some(Self::Changes),
            OBJECT_PATH => Some(Self::Object),
            JOURNAL_PATH => Some(Self::State),
            BLOCKS_PATH => Some(Self::Blocks),
            PURGE_PATH => Some(Self::Purge),
            UNDO_PATH => Some(Self::Undo),
            _ => None,
        }
    }

    fn writes(self) -> bool {
        matches!(self, Self::Purge | Self::Undo)
    }

    /// Its deadline on a server whose other requests have `usual`.
    pub fn timeout(self, usual: Duration) -> Duration {
        if self.writes() { usual.max(WRITE_TIMEOUT) } else { usual }
    }

    /// Authorizes and serves a request.
    pub async fn serve(self, context: Context<'_>, request: Request<InboundBody>) -> Result<Reply, Status> {
        let Context { authorizer, user, .. } = context;
        match self {
            // These depend on the namespace in the query.
            Self::Changes | Self::Object => {}
            Self::State => check_reader(authorizer, user, None).await?,
            Self::Blocks | Self::Purge | Self::Undo => check_administrator(authorizer, user).await?,
        }

        let method = if self.writes() { Method::POST } else { Method::GET };
        if *request.method() != method {
            return Err(Status::method_not_allowed());
        }

        let journal = Journal::required(context.journal)?;
        let query = request.uri().query().unwrap_or_default().to_owned();
        match self {
            Self::Changes => {
                let query = ChangesQuery::parse(&query).map_err(invalid_query)?;
                json(&changes::list(journal, authorizer, user, query).await?)
            }
            Self::Object => {
                let query = ObjectQuery::parse(&query).map_err(invalid_query)?;
                json(&changes::object(journal, authorizer, user, query).await?)
            }
            Self::State => {
                check_no_parameters(&query)?;
                json(&journal.state())
            }
            Self::Blocks => blocks(journal, BlocksQuery::parse(&query).map_err(invalid_query)?).await,
            Self::Purge => {
                check_no_parameters(&query)?;
                let (author, body) = read_write(&context, "purge", request).await?;
                json(&purge::run(journal, author, body).await?)
            }
            Self::Undo => {
                check_no_parameters(&query)?;
                let (author, body) = read_write(&context, "undo", request).await?;
                json(&undo::run(journal, context.pipeline, author, body).await?)
            }
        }
    }
}

fn invalid_query(error: QueryError) -> Status {
    Status::bad_request(error.to_string())
}

/// `?dryRun=All` must not be taken for a dry run. `timeout` is for the deadline.
fn check_no_parameters(query: &str) -> Result<(), Status> {
    let mut names = query.split_terminator('&').map(|pair| pair.split_once('=').map_or(pair, |(name, _)| name));
    match names.find(|name| *name != "timeout") {
        Some(name) => Err(invalid_query(QueryError::Unknown(name.to_owned()))),
        None => Ok(()),
    }
}

fn json(document: &impl Serialize) -> Result<Reply, Status> {
    let body = serde_json::to_vec(document).map_err(|error| Status::internal_error(&error.to_string()))?;
    Ok(bytes_reply(StatusCode::OK, "application/json", body))
}

/// The author and the body of an undo or a purge.
async fn read_write<T: DeserializeOwned>(
    context: &Context<'_>,
    verb: &str,
    request: Request<InboundBody>,
) -> Result<(Author, T), Status> {
    let author = Author { verb: verb.to_owned(), ..author_of(context.exchange, context.user, &request) };

    let mut memory = context.bodies.reserve(&context.user.name);
    let body = read_body(request.into_body(), &mut memory).await?;
    if body.len() > BODY_BYTES_MAX {
        return Err(Status::request_entity_too_large(&format!("limit is {BODY_BYTES_MAX}")));
    }
    context.exchange.recorder.annotate(REQUEST_ANNOTATION, String::from_utf8_lossy(&body));

    let parsed = serde_json::from_slice(&body);
    Ok((author, parsed.map_err(|error| Status::bad_request(format!("invalid {verb} request: {error}")))?))
}

async fn blocks(journal: &Journal, query: BlocksQuery) -> Result<Reply, Status> {
    // The peer takes an empty response for the last word on these revisions.
    let view = journal.catch_up().await?;
    if view.reader.cluster_id() != query.cluster_id {
        return Err(Status::failure(409, "Conflict", "this server's journal is of another store"));
    }

    let read = view.read(move |reader| {
        let blocks = reader.blocks(query.first_revision, query.last_revision, BlocksQuery::PAGE_BYTES);
        blocks.iter().map(Block::bytes).collect::<Vec<_>>().concat()
    });
    Ok(bytes_reply(StatusCode::OK, "application/octet-stream", read.await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parameter_of_a_write_is_rejected_and_not_ignored() {
        for (query, is_accepted) in [("", true), ("timeout=30s", true), ("dryRun=All", false), ("timeout=1s&x", false)]
        {
            assert_eq!(check_no_parameters(query).is_ok(), is_accepted, "{query}");
        }
    }
}
