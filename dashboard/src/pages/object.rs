//! An object of any kind: its heading, its actions and its tabs.

use maud::{Html, html};
use serde_json::Value;
use xebec_api::meta;

use super::{
    buttons, changes, editor, events, nodes, pod, summary,
    view::{Page, View, failure},
    widgets::badge,
    workloads,
};
use crate::{
    client::{ApiError, Permission, Selection},
    model::{
        discovery::Resource,
        health::{Health, State},
        node,
        pod::PodSummary,
        url::{ObjectRef, list_url},
        workload::{self, Kind},
        yaml,
    },
};

/// The object that a page is about.
pub struct Subject {
    pub resource: Resource,
    pub reference: ObjectRef,
    pub value: Value,
}

impl Subject {
    /// By a watch where the user may have one.
    async fn read(view: &View, reference: &ObjectRef) -> Result<Self, ApiError> {
        let resource = view.user.resource_by_id(&reference.resource).await?;
        let ObjectRef { namespace, name, .. } = reference;
        let missing =
            || ApiError::rejected(404, format!("There is no {} {name:?}, or it has been deleted.", resource.kind));
        if resource.is_namespaced == namespace.is_empty() {
            return Err(missing());
        }

        let escaped = name.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
        let selection = Selection::of(resource.list_path(namespace)).with_fields(format!("metadata.name={escaped}"));
        let mut value = match view.collection::<Value>(selection).await {
            Ok(found) => found.iter().find(|object| meta::name(object) == name).cloned().ok_or_else(missing)?,
            Err(error) if error.is_transient() => return Err(error),
            Err(_) => view.user.api.get(&resource.object_path(namespace, name)).await?,
        };

        // A list's items have neither.
        value["apiVersion"] = resource.api_version().into();
        value["kind"] = resource.kind.clone().into();
        meta::remove(&mut value, &["metadata", "managedFields"]);
        Ok(Self { resource, reference: reference.clone(), value })
    }

    pub async fn may(&self, view: &View, verb: &'static str, subresource: &'static str) -> bool {
        let permission = Permission::new(verb, &self.resource, &self.reference.namespace);
        view.user.may(permission.named(&self.reference.name).on(subresource)).await
    }

    fn state(&self, view: &View) -> Option<State> {
        match (&*self.reference.resource, Kind::of_resource(&self.reference.resource)) {
            ("pods", _) => Some(PodSummary::new(&self.value).state(view.now)),
            ("nodes", _) => Some(node::state(&self.value)),
            (_, Some(kind)) => Some(workload::state(kind, &self.value)),
            _ if meta::deletion_timestamp(&self.value).is_some() => {
                Some(State::new(Health::Progressing, "Terminating"))
            }
            _ => self.value["status"]["phase"].as_str().map(|phase| State::new(Health::of_word(phase), phase)),
        }
    }
}

pub async fn page(view: &View, reference: &ObjectRef, tab: &str) -> Result<Page, ApiError> {
    let subject = match Subject::read(view, reference).await {
        Err(error) if error.code() == 404 => return Ok(missing(view, reference, error).await),
        subject => subject?,
    };
    let is_pod = reference.resource == "pods";
    let tabs = [
        ("", "Summary", true),
        ("logs", "Logs", is_pod && subject.may(view, "get", "log").await),
        ("terminal", "Terminal", is_pod && subject.may(view, "create", "exec").await),
        ("yaml", "YAML", true),
        ("edit", "Edit", subject.resource.has_verb("update") && subject.may(view, "update", "").await),
    ];

    let content = match tabs.iter().find(|(name, ..)| *name == tab) {
        None => return Err(ApiError::rejected(404, "The dashboard has no such page.")),
        Some((_, title, false)) => {
            return Err(ApiError::rejected(403, format!("{title} is not available to you for this object.")));
        }
        Some(("logs", ..)) => pod::logs(view, &subject),
        Some(("terminal", ..)) => pod::terminal(view, &subject),
        Some(("yaml", ..)) => html! { section.card { pre.yaml tabindex="0" { (yaml::write(&subject.value)) } } },
        Some(("edit", ..)) => editor::update(&subject),
        Some(_) => summary(view, &subject).await?,
    };

    let body = html! {
        (heading(view, &subject).await)
        nav.tabs aria-label="Views of the object" {
            @for (name, title, is_offered) in tabs { @if is_offered {
                a href=(reference.below(name)) aria-current=[(name == tab).then_some("page")] { (title) }
            } }
        }
        div #tab { (content) }
    };
    Ok(Page::new(&*reference.name, body))
}

async fn missing(view: &View, reference: &ObjectRef, error: ApiError) -> Page {
    let deletion = changes::deletion(view, reference).await;
    let history = changes::of_object(view, reference).await;
    let page = failure(view, error);
    Page { body: html! { (page.body) (deletion) (history) }, ..page }
}

async fn heading(view: &View, subject: &Subject) -> Html {
    let ObjectRef { resource, namespace, name } = &subject.reference;
    html! {
        div.heading {
            div {
                p.muted { a href=(list_url(resource, namespace)) { (subject.resource.title()) } @if !namespace.is_empty() { " in " (namespace) } }
                div.title { h1 { (name) } @if let Some(state) = subject.state(view) { (badge(&state)) } }
            }
            div.tools { (buttons::all(view, subject).await) }
        }
    }
}

async fn summary(view: &View, subject: &Subject) -> Result<Html, ApiError> {
    let details = summary::details(view, subject).await?;
    let (own, events) = match (&*subject.reference.resource, Kind::of_resource(&subject.reference.resource)) {
        (_, Some(kind)) => workloads::summary(view, subject, kind).await?,
        ("pods", _) => (pod::summary(view, subject).await?, events::of(view, &subject.value).await?),
        ("nodes", _) => (nodes::summary(view, subject).await?, events::of(view, &subject.value).await?),
        _ => (summary::content(subject), events::of(view, &subject.value).await?),
    };
    let history = changes::of_object(view, &subject.reference).await;
    Ok(html! { (own) (details) (summary::conditions(view, &subject.value)) (events) (history) })
}
