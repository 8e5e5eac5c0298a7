//! The masters: who leads what, how far each is behind, and what has changed.

use maud::{Html, html};
use serde_json::Value;
use xebec_api::meta;

use super::{
    view::{Page, View, if_permitted},
    widgets::{age, badge, card, empty, facts, heading, meter, table},
};
use crate::{
    client::{ApiError, ControlPlane},
    model::{
        control_plane::{ELECTIONS, Member, Status, certificate_health},
        health::State,
        text::{self, number, plain, timestamp},
        timeline::Timeline,
    },
};

const TITLE: &str = "Control plane";

pub async fn page(view: &View) -> Result<Page, ApiError> {
    let ControlPlane { status, timeline } = match view.user.control_plane().await {
        Ok(reading) => view.current(reading),
        Err(error) if matches!(error.code(), 403 | 404) => return leases(view, &error).await,
        Err(error) => return Err(error),
    };
    let state = status.state();
    let body = html! {
        (heading(TITLE, "The masters, as the API server sees them", html! {}))
        p #state.notice.(state.health.class()) { strong { (state.word) ". " } (state.detail) }
        div.tiles { (figures(view, &status)) }
        div.masters { @for member in &status.members { (master(view, &status, member)) } }
        div.columns { (history(view, &timeline)) (certificates(view, &status)) }
    };
    Ok(Page::new(TITLE, body))
}

fn figures(view: &View, status: &Status) -> Html {
    let tile = |title: &str, figure: &str, below: String| html! { div.tile { h2 { (title) } p.figure { (figure) } p.muted { (below) } } };
    let leader = |election: &str| status.leaders.get(election).map_or("none", String::as_str);
    let size = status.size_bytes().map(text::bytes).unwrap_or_default();
    html! {
        (tile("Raft leader", status.leader().map_or("none", |(member, _)| &member.name), format!("term {}", status.term())))
        (tile("Scheduler", leader(ELECTIONS[0].0), "leader".to_owned()))
        (tile("Controllers", leader(ELECTIONS[1].0), "leader".to_owned()))
        (tile("Store size", &size, "of the largest member".to_owned()))
        @match status.last_backup() {
            Some((time, master)) => (tile("Last backup", &format!("{} ago", text::age(time, view.now)), format!("on {master}"))),
            None => (tile("Last backup", "none", "no master reports one".to_owned())),
        }
    }
}

fn master(view: &View, status: &Status, member: &Member) -> Html {
    let state = status.member_state(member);
    let report = member.report.clone().unwrap_or_default();
    let leads = ELECTIONS.iter().filter(|(election, _)| status.leaders.get(*election) == Some(&member.name));

    let mut list = vec![("Address", html! { (member.url.as_deref().unwrap_or_default()) })];
    if let Some(raft) = &member.raft {
        list.extend([
            ("Term", html! { (raft.term) }),
            ("Applied", html! { (number(raft.applied_index)) }),
            ("Lag", html! { (number(status.lag(raft))) " entries" }),
            ("Size", html! { (text::bytes(raft.size_bytes)) @if raft.quota_bytes > 0 {
                span.muted { " of " (text::bytes(raft.quota_bytes)) } (meter(raft.size_bytes, raft.quota_bytes, "progressing"))
            } }),
        ]);
    }
    list.extend([
        ("Leads", html! { @for (_, name) in leads { span.chip { (name) } " " } }),
        ("Version", html! { (report.version) }),
        ("Certificates", html! { @if let Some(end) = report.certificates_expire { (expiry(view, end)) } }),
        ("Backup", html! { (report.backup_error.unwrap_or_default()) }),
    ]);

    html! {
        section.card.master.(state.health.class()) id=(format!("master-{}", member.name)) {
            div.title { h2 { (member.name) } (badge(&state)) }
            @if !state.detail.is_empty() { p.muted { (state.detail) } }
            (facts(list))
        }
    }
}

fn expiry(view: &View, end: jiff::Timestamp) -> Html {
    let word = if end > view.now { format!("{} left", text::age(view.now, end)) } else { "expired".to_owned() };
    html! { (end.strftime("%Y-%m-%d")) " " (badge(&State::new(certificate_health(end, view.now), word))) }
}

fn history(view: &View, timeline: &Timeline) -> Html {
    let content = html! {
        ol.timeline { @for entry in &timeline.entries {
            li.(entry.health.class()) id=(format!("entry-{}", entry.number)) {
                span { (entry.text) } span.muted { (age(Some(entry.seen), view.now)) " ago" }
            }
        } }
        p.muted { "What the dashboard has seen since you signed in." }
    };
    card("Elections and failures", content)
}

fn certificates(view: &View, status: &Status) -> Html {
    let rows = html! {
        @for certificate in &status.certificates {
            tr {
                td title=[&certificate.subject] { (certificate.name) }
                td { @match certificate.expires { Some(end) => (expiry(view, end)), None => "The file cannot be read." } }
            }
        }
    };
    let server = status.members.iter().find(|member| member.id == status.served_by);
    let content = html! { (table(&["Certificate", "Expires"], rows)) @if let Some(server) = server { p.muted { "The files of " (server.name) ", whose API server responded." } } };
    card("Certificates", content)
}

/// What any Kubernetes cluster tells of its control plane.
async fn leases(view: &View, reason: &ApiError) -> Result<Page, ApiError> {
    let leases = if_permitted(view.objects("leases.coordination.k8s.io", "kube-system").await)?.unwrap_or_default();
    let row = |lease: &Value| {
        let spec = &lease["spec"];
        let name = meta::name(lease);
        let since = age(timestamp(&spec["acquireTime"]), view.now);
        let renewed = age(timestamp(&spec["renewTime"]), view.now);
        html! { tr { td { (name) } td.wrap { (plain(&spec["holderIdentity"])) } td { (since) } td { (renewed) } } }
    };
    let rows = html! { @for lease in leases.iter() { (row(lease)) } };

    let body = html! {
        (heading(TITLE, "The leaders, by the Leases in kube-system", html! {}))
        p.notice.neutral {
            @if reason.code() == 404 { "The store's members are shown only for a Xebec control plane." }
            @else { "To see the store's members you need get on the path /xebec.io/v1/controlplane." }
        }
        (card("Leases", if leases.len() == 0 { empty("None that you may list.") } else { table(&["Lease", "Holder", "Since", "Renewed"], rows) }))
    };
    Ok(Page::new(TITLE, body))
}
