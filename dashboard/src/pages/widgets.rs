//! The parts that pages are made of.

use jiff::Timestamp;
use maud::{Html, ToHtml, html};

use super::view::View;
use crate::model::{
    health::State,
    table::Paging,
    text::{self, number},
    url::ObjectRef,
    usage::SAMPLES_MAX,
};

pub fn badge(state: &State) -> Html {
    html! { span.badge.(state.health.class()) title=[Some(&state.detail).filter(|detail| !detail.is_empty())] { (state.word) } }
}

pub fn link(object: &ObjectRef) -> Html {
    html! { a href=(object) { (object.name) } }
}

pub fn age(then: Option<Timestamp>, now: Timestamp) -> Html {
    html! { @if let Some(then) = then { time datetime=(then) title=(format!("{then:.0}")) { (text::age(then, now)) } } }
}

pub fn heading(title: &str, subtitle: impl ToHtml, tools: Html) -> Html {
    html! { div.heading { div { h1 { (title) } p.muted { (subtitle) } } div.tools { (tools) } } }
}

/// With an id, so that it keeps its place in the browser when other cards come and go.
pub fn card(title: &str, content: Html) -> Html {
    html! { section.card id=(title.to_lowercase().replace(' ', "-")) { h2 { (title) } (content) } }
}

pub fn empty(text: &str) -> Html {
    html! { p.empty { (text) } }
}

pub fn table(headers: &[&str], rows: Html) -> Html {
    html! { div.scroll { table { thead { tr { @for header in headers { th scope="col" { (header) } } } } tbody { (rows) } } } }
}

/// Names and values; one without a value is left out.
pub fn facts(facts: impl IntoIterator<Item = (impl ToHtml, Html)>) -> Html {
    let facts = facts.into_iter().filter(|(_, value)| !value.clone().into_string().is_empty());
    html! { dl.facts { @for (name, value) in facts { dt { (name) } dd { (value) } } } }
}

/// In SVG, whose sizes are attributes: the content security policy allows no `style`.
pub fn meter(part: i64, whole: i64, class: &str) -> Html {
    let percent = if whole > 0 { (part as f64 * 100.0 / whole as f64).clamp(0.0, 100.0) } else { 0.0 };
    html! {
        svg.meter.(class) role="img" aria-label=(format!("{percent:.0} %")) {
            rect.track width="100%" height="100%" {}
            rect.fill width=(format!("{percent:.1}%")) height="100%" {}
        }
    }
}

/// The newest sample is at the right; the top is a quarter above the largest.
pub fn sparkline(samples: &[i64]) -> Html {
    let top = samples.iter().max().map_or(1.0, |largest| (*largest).max(1) as f64 * 1.25);
    let step = 120.0 / (samples.len().clamp(2, SAMPLES_MAX) - 1) as f64;
    let point = |(index, sample): (usize, &i64)| {
        format!("{:.1},{:.1}", index as f64 * step, 30.0 - *sample as f64 / top * 30.0)
    };
    let points = samples.iter().enumerate().map(point).collect::<Vec<_>>().join(" ");

    html! {
        svg.sparkline viewBox="0 0 120 30" preserveAspectRatio="none" role="img" aria-label="Recent usage" {
            @if samples.len() > 1 {
                polygon points=(format!("0,30 {points} 120,30")) {}
                polyline points=(points) {}
            }
        }
    }
}

/// Inputs that change this view's URL as one types; `more` has further ones.
pub fn filter(view: &View, placeholder: &str, more: Html) -> Html {
    html! {
        form #filter.filter role="search" {
            input type="search" name="filter" value=(view.query.get("filter")) placeholder=(placeholder) aria-label=(placeholder);
            (more)
        }
    }
}

pub fn paging(view: &View, total: usize, page_size: usize) -> Paging {
    Paging::new(total, page_size, view.query.get("page").parse().unwrap_or(1))
}

pub fn pager(view: &View, paging: &Paging) -> Html {
    let step = |page: usize, title: &str| {
        let url = (page != paging.page && (1..=paging.pages).contains(&page))
            .then(|| view.url(&[("page", &page.to_string())]));
        html! { a.button href=[&url] aria-disabled=[url.is_none().then_some("true")] { (title) } }
    };
    html! {
        @if paging.pages > 1 {
            nav.pager aria-label="Pages of the list" {
                span.muted { (number(paging.range.start + 1)) "–" (number(paging.range.end)) " of " (number(paging.total)) }
                (step(1, "First"))
                (step(paging.page - 1, "Previous"))
                (step(paging.page + 1, "Next"))
                (step(paging.pages, "Last"))
            }
        }
    }
}

/// Which namespace a page is about.
pub fn scope(view: &View) -> String {
    if view.namespace.is_empty() { "in all namespaces".to_owned() } else { format!("in {}", view.namespace) }
}
