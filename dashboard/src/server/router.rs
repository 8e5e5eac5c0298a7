//! From a request to what responds to it.

use http::{Method, Request, header};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body as _, Incoming};
use serde_json::json;
use tokio::time::{Duration, timeout};
use xebec_client::connection_shares::Slot;

use super::{
    assets, live, logs,
    origin::Origins,
    response::{self, Response},
    sessions::{FORM_MEMORY_BYTES, Session, Sessions},
    sign_in::{self, SignIn},
    terminal,
};
use crate::{
    actions,
    client::ApiError,
    model::url::{Parameters, Route, with_query},
    pages::{self, View},
};

/// Largest form, in bytes: the API server's largest object, percent-encoded.
const FORM_BYTES_MAX: usize = 9 * 1024 * 1024;
/// Memory that a byte of a manifest may take once it is parsed.
const MEMORY_PER_FORM_BYTE: u64 = 256;
/// Largest sign-in form, in bytes.
const SIGN_IN_BYTES_MAX: usize = 64 * 1024;
const FORM_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Dashboard {
    pub origins: Origins,
    pub sessions: Sessions,
    pub sign_in: SignIn,
}

impl Dashboard {
    pub async fn respond(&self, request: Request<Incoming>, slot: &Slot) -> Response {
        if let Err(reason) = self.origins.check(request.method(), request.headers()) {
            return response::text(403, &reason.to_string());
        }
        let is_post = match *request.method() {
            Method::POST => true,
            Method::GET | Method::HEAD => false,
            _ => {
                return response::with_header(
                    response::text(405, "method not allowed"),
                    header::ALLOW,
                    "GET, HEAD, POST",
                );
            }
        };

        // Only the assets and the sign-in page are served without a session.
        let path = request.uri().path().to_owned();
        if let Some(name) = path.strip_prefix("/assets/") {
            return assets::serve(name);
        }
        let query = Parameters::parse(request.uri().query().unwrap_or_default().as_bytes());
        if path == sign_in::PATH {
            return self.sign_in(request, query).await;
        }

        let accepts_events = request.headers().get(header::ACCEPT).is_some_and(|accept| accept == "text/event-stream");
        let Some(session) = self.sessions.of(request.headers()) else {
            if is_post || accepts_events {
                return failure(&ApiError::rejected(401, "You are signed out. Reload the page to sign in."));
            }
            return response::redirect(&with_query(sign_in::PATH, [("next", &*query.url(&path, &[]))]));
        };
        slot.assign_to(&session.tenant);

        match Route::parse(&path) {
            _ if is_post && path == "/sign-out" => {
                session.ended.cancel();
                response::with_header(response::redirect(sign_in::PATH), header::SET_COOKIE, &self.sessions.removal())
            }
            route if is_post => act(&session, &route, request).await.unwrap_or_else(|error| failure(&error)),
            Route::Object(pod, below) if below == "log-stream" => logs::stream(&session, &pod, &query),
            Route::Object(pod, below) if below == "exec" => terminal::upgrade(session, &pod, &query, request),
            _ if accepts_events => live::stream(&session, path, query),
            _ => {
                let view = View::new(session.user, path, query).await;
                let page = pages::render(&view).await;
                response::html(page.code, pages::document(&view, page).await)
            }
        }
    }

    async fn sign_in(&self, request: Request<Incoming>, query: Parameters) -> Response {
        let takes_bearer_token = self.sign_in.takes_bearer_token();
        let page =
            |code, next: &str, error: &str| response::html(code, pages::sign_in(takes_bearer_token, next, error));

        // A bearer token is never taken from a URL, which browsers and proxies record.
        let given = match (request.method() == Method::POST, takes_bearer_token) {
            (true, true) => match form(request, SIGN_IN_BYTES_MAX).await {
                Ok(form) => form,
                Err(error) => return page(error.code(), "", &error.to_string()),
            },
            (false, false) if query.has("token") => query,
            _ => return page(200, query.get("next"), ""),
        };

        match self.sign_in.authenticate(given.get("token")).await {
            Ok(user) => {
                // All links are for one user, and work without an API server.
                let name = if takes_bearer_token { user.name().await.unwrap_or_default() } else { String::new() };
                let response = response::redirect(local_url(given.get("next")));
                response::with_header(response, header::SET_COOKIE, &self.sessions.begin(user, &name))
            }
            Err(error) => page(error.code(), given.get("next"), &error.to_string()),
        }
    }
}

/// `url`, unless a browser could take it for another site's.
fn local_url(url: &str) -> &str {
    let is_plain = url.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_plain && url.starts_with('/') && !url.starts_with("//") { url } else { "/" }
}

async fn act(session: &Session, route: &Route, request: Request<Incoming>) -> Result<Response, ApiError> {
    // A form that needs more than all of its tenant's memory runs alone.
    let bytes = request.body().size_hint().upper().unwrap_or(u64::MAX).saturating_mul(MEMORY_PER_FORM_BYTE);
    let memory = session.form_memory.acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX).min(FORM_MEMORY_BYTES));
    let busy = |_| ApiError::rejected(429, "Your other changes are still in progress. Try again.");
    let _memory = timeout(FORM_TIMEOUT, memory).await.map_err(busy)?;

    let outcome = actions::perform(&session.user, route, &form(request, FORM_BYTES_MAX).await?).await?;
    Ok(response::json(200, &json!(outcome)))
}

fn failure(error: &ApiError) -> Response {
    response::json(error.code(), &json!({"error": error.to_string()}))
}

async fn form(request: Request<Incoming>, bytes_max: usize) -> Result<Parameters, ApiError> {
    match timeout(FORM_TIMEOUT, Limited::new(request.into_body(), bytes_max).collect()).await {
        Ok(Ok(body)) => Ok(Parameters::parse(&body.to_bytes())),
        Ok(Err(error)) => {
            Err(ApiError::rejected(413, format!("failed to read a form of up to {bytes_max} bytes: {error}")))
        }
        Err(_) => Err(ApiError::rejected(408, "the form did not arrive in time")),
    }
}

#[cfg(test)]
mod tests {
    use super::local_url;

    #[test]
    fn signing_in_leads_to_no_other_site() {
        assert_eq!(local_url("/workloads?namespace=a"), "/workloads?namespace=a");
        for url in ["//example.com", "/\\example.com", "/\t/example.com", "https://example.com", ""] {
            assert_eq!(local_url(url), "/", "{url}");
        }
    }
}
