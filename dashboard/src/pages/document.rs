//! What surrounds every page: the navigation, the namespace picker, the search and the user.

use maud::{DOCTYPE, Html, html};

use super::view::{Page, View};
use crate::{
    client::Selection,
    model::{
        discovery::Resource,
        table::Row,
        url::{Route, list_url, with_query},
    },
};

/// The resources that the navigation links to; the others are under "All kinds".
const SECTIONS: [(&str, &[&str]); 4] = [
    (
        "Workloads",
        &["pods", "deployments.apps", "statefulsets.apps", "daemonsets.apps", "jobs.batch", "cronjobs.batch"],
    ),
    ("Network", &["services", "ingresses.networking.k8s.io", "networkpolicies.networking.k8s.io"]),
    ("Configuration", &["configmaps", "secrets", "persistentvolumeclaims"]),
    ("Cluster", &["nodes", "namespaces", "events"]),
];
/// Namespaces in the picker; with more, the name is typed.
const PICKER_OPTIONS_MAX: usize = 500;

fn shell(title: &str, body: Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · Xebec" }
                link rel="icon" href="/assets/icon.svg";
                link rel="stylesheet" href="/assets/layout.css";
                link rel="stylesheet" href="/assets/components.css";
                link rel="stylesheet" href="/assets/changes.css";
                // Not deferred, so that the page is never drawn in the other theme.
                script src="/assets/theme.js" {}
            }
            body { (body) }
        }
    }
}

fn brand() -> Html {
    html! { img src="/assets/icon.svg" alt="" width="26" height="26"; "Xebec" }
}

pub async fn document(view: &View, page: Page) -> Html {
    let (navigation, picker, user) = tokio::join!(navigation(view), picker(view), view.user.name());
    let body = html! {
        a.skip href="#page" { "Skip to the content" }
        header.top {
            button #menu type="button" aria-controls="navigation" aria-expanded="false" { "Menu" }
            a.brand href=(with_query("/", [("namespace", &*view.namespace)])) { (brand()) }
            (picker)
            form.search action="/search" role="search" {
                @if !view.namespace.is_empty() { input type="hidden" name="namespace" value=(view.namespace); }
                input #search type="search" name="q" value=(view.query.get("q")) placeholder="Search by name" title="Press / to search"
                    aria-label="Search by name";
            }
            span.user title="Signed in as" { (user.unwrap_or_default()) }
            button #theme type="button" title="Switch between light and dark" { "Theme" }
            form method="post" action="/sign-out" { button { "Sign out" } }
        }
        nav #navigation aria-label="Pages" { (navigation) }
        div.content {
            div #connection role="status" hidden {}
            main #page tabindex="-1" { (page.body) }
        }
        div #toast role="status" hidden {}
        script type="module" src="/assets/main.js" {}
    };
    shell(&page.title, body)
}

async fn navigation(view: &View) -> Html {
    let discovery = view.user.discovery().await.unwrap_or_default();
    let linked = SECTIONS.iter().flat_map(|(_, ids)| ids.iter()).filter_map(|id| discovery.by_id(id)).collect();
    let listable = view.user.listable(linked, &view.namespace).await;
    let of = |ids: &[&str]| -> Vec<&Resource> {
        listable.iter().copied().filter(|resource| ids.contains(&&*resource.id())).collect()
    };

    let current = match &view.route {
        Route::List(resource) => resource.as_str(),
        Route::Object(object, _) => &object.resource,
        _ => "",
    };
    let page = |path: &str, title: &str| {
        let url = with_query(path, [("namespace", &*view.namespace)]);
        html! { a href=(url) aria-current=[(view.path == path).then_some("page")] { (title) } }
    };

    html! {
        (page("/", "Overview"))
        (page("/control-plane", "Control plane"))
        (page("/workloads", "Workloads"))
        (page("/changes", "Changes"))
        (page("/resources", "All kinds"))
        @for (title, ids) in SECTIONS {
            @let resources = of(ids);
            @if !resources.is_empty() { h2 { (title) } }
            @for resource in resources {
                a href=(list_url(&resource.id(), &view.namespace)) aria-current=[(resource.id() == current).then_some("page")] {
                    (resource.title())
                }
            }
        }
    }
}

async fn picker(view: &View) -> Html {
    let action = match &view.route {
        Route::Object(object, _) => list_url(&object.resource, ""),
        Route::Unknown => "/".to_owned(),
        _ => view.path.clone(),
    };
    let namespaces = view.collection::<Row>(Selection::of("/api/v1/namespaces".to_owned())).await.ok();
    let is_known = |all: &crate::client::Collection<Row>| all.iter().any(|row| row.name == view.namespace);
    html! {
        form.picker action=(action) {
            @if view.query.has("q") { input type="hidden" name="q" value=(view.query.get("q")); }
            @match namespaces.filter(|all| all.len() <= PICKER_OPTIONS_MAX) {
                // A choice that the browser restored on "Back" would be applied again.
                Some(all) => select #namespace name="namespace" autocomplete="off" aria-label="Namespace" {
                    option value="" { "All namespaces" }
                    @for row in all.iter() { option selected[row.name == view.namespace] { (row.name) } }
                    @if !view.namespace.is_empty() && !is_known(&all) { option selected { (view.namespace) } }
                },
                None => input name="namespace" value=(view.namespace) aria-label="Namespace"
                    placeholder=(if view.may_see_all_namespaces { "All namespaces" } else { "Namespace" });,
            }
        }
    }
}

pub fn sign_in(takes_bearer_token: bool, next: &str, error: &str) -> Html {
    let body = html! {
        main.sign-in {
            div.card {
                h1.brand { (brand()) }
                @if !error.is_empty() { p.notice.failed role="alert" { (error) } }
                @if takes_bearer_token {
                    form method="post" action="/sign-in" {
                        input type="hidden" name="next" value=(next);
                        label for="token" { "Bearer token" }
                        input #token type="password" name="token" autocomplete="off" required autofocus;
                        p.muted { "A ServiceAccount's, from " code { "kubectl create token NAME" } ", or your identity provider's." }
                        button.primary { "Sign in" }
                    }
                } @else {
                    p { "Open the link that " code { "xebec dashboard" } " printed last. Each link works once." }
                }
            }
        }
    };
    shell("Sign in", body)
}
