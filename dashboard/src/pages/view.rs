//! One rendering of a URL for a user.

use std::sync::Arc;

use jiff::{Timestamp, tz::TimeZone};
use maud::{Html, html};
use parking_lot::Mutex;
use serde_json::Value;

use super::{changes, control_plane, editor, list, object, overview, search, workloads};
use crate::{
    client::{ApiError, Collection, Item, Permission, Reading, Selection, User},
    model::{
        discovery::api_path,
        pod::PodSummary,
        url::{Parameters, Route, is_segment},
    },
};

pub struct View {
    pub user: Arc<User>,
    pub route: Route,
    pub path: String,
    pub query: Parameters,
    /// Empty for all.
    pub namespace: String,
    pub may_see_all_namespaces: bool,
    pub now: Timestamp,
    /// That of the dashboard's machine, for times of day.
    pub zone: TimeZone,
    /// Why something on the page is not current.
    stale: Mutex<Option<ApiError>>,
}

pub struct Page {
    pub title: String,
    pub body: Html,
    pub code: u16,
    pub is_transient_failure: bool,
}

impl Page {
    pub fn new(title: impl Into<String>, body: Html) -> Self {
        Self { title: title.into(), body, code: 200, is_transient_failure: false }
    }
}

impl View {
    pub async fn new(user: Arc<User>, path: String, query: Parameters) -> Self {
        let route = Route::parse(&path);
        let may_see_all_namespaces = user.may(Permission::core("list", "namespaces", "")).await
            || user.may(Permission::core("list", "pods", "")).await;
        let namespace = match (&route, query.get("namespace")) {
            (Route::Object(object, _), _) if !object.namespace.is_empty() => object.namespace.clone(),
            // Without a connection no permission is known, and the namespace must not change for that.
            (_, "") if !may_see_all_namespaces && user.name().await.is_ok() => user.home_namespace().await,
            (_, given) => given.to_owned(),
        };
        Self {
            user,
            route,
            path,
            query,
            namespace,
            may_see_all_namespaces,
            now: Timestamp::now(),
            zone: TimeZone::system(),
            stale: Mutex::default(),
        }
    }

    pub fn stale(&self) -> Option<ApiError> {
        self.stale.lock().clone()
    }

    /// The value of a reading; the page says so if it is stale.
    pub fn current<T>(&self, reading: Reading<T>) -> T {
        if reading.stale.is_some() {
            *self.stale.lock() = reading.stale;
        }
        reading.value
    }

    pub async fn collection<T: Item>(&self, selection: Selection) -> Result<Collection<T>, ApiError> {
        Ok(self.current(self.user.collection(selection).await?))
    }

    /// All objects of a resource in a namespace.
    pub async fn objects(&self, resource: &str, namespace: &str) -> Result<Collection<Value>, ApiError> {
        self.collection(Selection::of(self.user.resource_by_id(resource).await?.list_path(namespace))).await
    }

    pub async fn pods(&self, namespace: &str) -> Result<Collection<PodSummary>, ApiError> {
        self.collection(Selection::of(api_path("v1", namespace, "pods"))).await
    }

    /// This view's URL with other parameters.
    pub fn url(&self, changes: &[(&str, &str)]) -> String {
        self.query.url(&self.path, changes)
    }
}

/// `None` for what the user may not read: a page shows the rest.
pub fn if_permitted<T>(result: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match result {
        Err(error) if matches!(error.code(), 403 | 404) => Ok(None),
        other => other.map(Some),
    }
}

pub async fn render(view: &View) -> Page {
    let page = match &view.route {
        _ if !view.namespace.is_empty() && !is_segment(&view.namespace) => {
            Err(ApiError::bad_request(format!("{:?} is not a namespace", view.namespace)))
        }
        Route::Overview => overview::page(view).await,
        Route::ControlPlane => control_plane::page(view).await,
        Route::Workloads => workloads::page(view).await,
        Route::Changes => changes::page(view).await,
        Route::Kinds => search::kinds(view).await,
        Route::Search => search::page(view).await,
        Route::Create => Ok(editor::create(view)),
        Route::List(resource) => list::page(view, resource).await,
        Route::Object(object, tab) => object::page(view, object, tab).await,
        Route::Unknown => Err(ApiError::rejected(404, "The dashboard has no such page.")),
    };
    page.unwrap_or_else(|error| failure(view, error))
}

pub fn failure(view: &View, error: ApiError) -> Page {
    let code = error.code();
    let is_transient_failure = error.is_transient();
    let title = match code {
        401 => "Not signed in",
        403 => "Not permitted",
        404 => "Not found",
        _ if is_transient_failure => "The cluster does not respond",
        _ => "The request failed",
    };
    let body = html! {
        div.failure {
            h1 { (title) }
            p { (error) }
            @if code == 401 { p { a.button href="/sign-in" { "Sign in again" } } }
        }
    };

    if is_transient_failure {
        *view.stale.lock() = Some(error);
    }
    Page { title: title.to_owned(), body, code, is_transient_failure }
}
