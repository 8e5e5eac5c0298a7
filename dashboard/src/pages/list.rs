//! The list of any resource, from its Table.

use maud::{Html, html};

use super::{
    view::{Page, View},
    widgets::{age, badge, empty, filter, heading, link, pager, paging, scope},
};
use crate::{
    client::{ApiError, Permission, Selection},
    model::{
        discovery::Resource,
        health::{Health, State},
        table::{self, Column, Filter, Row, SortKey},
        text::number,
        url::{ObjectRef, with_query},
    },
};

const PAGE_ROWS: usize = 50;

/// A column as it is shown.
struct Shown<'a> {
    name: &'a str,
    description: &'a str,
    key: SortKey,
}

pub async fn page(view: &View, id: &str) -> Result<Page, ApiError> {
    let resource = view.user.resource_by_id(id).await?;
    let labels = view.query.get("labels").to_owned();
    let fields = view.query.get("fields").to_owned();
    let selection = Selection { path: resource.list_path(&view.namespace), labels, fields };
    // A selector that is half typed must not take the inputs away.
    let (collection, invalid) = match view.collection::<Row>(selection).await {
        Err(error) if error.code() == 400 => (Default::default(), Some(error)),
        other => (other?, None),
    };

    let wanted = Filter::new(view.query.get("filter"));
    let mut rows: Vec<&Row> = collection.iter().filter(|row| row.matches(&wanted)).collect();
    let shown = columns(view, &resource, &collection.columns);
    let sort = view.query.get("sort");
    let default = shown.iter().find(|column| matches!(column.key, SortKey::Duration(0)));
    if let Some(column) = shown.iter().find(|column| column.name == sort.trim_start_matches('-')).or(default) {
        table::sort(&mut rows, column.key, sort.starts_with('-'));
    }
    let paging = paging(view, rows.len(), PAGE_ROWS);

    let may_create =
        resource.has_verb("create") && view.user.may(Permission::new("create", &resource, &view.namespace)).await;
    let new = [("apiVersion", &*resource.api_version()), ("kind", &resource.kind), ("namespace", &view.namespace)];
    let subtitle = format!(
        "{} {}",
        number(collection.len()),
        if resource.is_namespaced { scope(view) } else { "in the cluster".into() }
    );

    let body = html! {
        (heading(&resource.title(), subtitle, html! { @if may_create { a.button href=(with_query("/create", new)) { "Create" } } }))
        (filter(view, "Filter", inputs(view, &collection.columns)))
        section.card {
            @if let Some(error) = invalid {
                p.notice.failed { (error) }
            } @else if rows.is_empty() {
                (empty(if collection.len() == 0 { "There are none." } else { "None matches the filter." }))
            } @else {
                (table(view, &resource, &shown, &rows[paging.range.clone()]))
            }
            (pager(view, &paging))
        }
    };
    Ok(Page::new(resource.title(), body))
}

fn inputs(view: &View, columns: &[Column]) -> Html {
    html! {
        input type="search" name="labels" value=(view.query.get("labels")) placeholder="Label selector" aria-label="Label selector";
        input type="search" name="fields" value=(view.query.get("fields")) placeholder="Field selector" aria-label="Field selector";
        @if columns.iter().any(|column| column.is_wide) {
            label.check { input type="checkbox" name="wide" checked[view.query.has("wide")]; "All columns" }
        }
    }
}

fn columns<'a>(view: &View, resource: &Resource, columns: &'a [Column]) -> Vec<Shown<'a>> {
    let own = |name, key| Shown { name, description: "", key };
    let mut shown = vec![own("Name", SortKey::Name)];
    if resource.is_namespaced && view.namespace.is_empty() {
        shown.push(own("Namespace", SortKey::Namespace));
    }

    for (index, column) in columns.iter().enumerate().filter(|(_, column)| !column.is_wide || view.query.has("wide")) {
        let key = match &*column.name {
            "Name" | "Age" | "Created At" => continue,
            "Last Seen" | "First Seen" | "Duration" | "Last Schedule" => SortKey::Duration(index),
            _ => SortKey::Cell(index),
        };
        shown.push(Shown { name: &column.name, description: &column.description, key });
    }

    shown.push(own("Age", SortKey::Age));
    shown
}

fn table(view: &View, resource: &Resource, shown: &[Shown], rows: &[&Row]) -> Html {
    html! {
        div.scroll { table {
            thead { tr { @for column in shown { (header(view, column)) } } }
            tbody { @for row in rows {
                tr id=(format!("row/{}/{}", row.namespace, row.name)) { @for column in shown { (cell(view, resource, row, column)) } }
            } }
        } }
    }
}

fn header(view: &View, column: &Shown) -> Html {
    let (order, next) = match view.query.get("sort") {
        sort if sort == column.name => (Some("ascending"), format!("-{sort}")),
        sort => ((sort.strip_prefix('-') == Some(column.name)).then_some("descending"), column.name.to_owned()),
    };
    html! { th scope="col" aria-sort=[order] { a href=(view.url(&[("sort", &next), ("page", "")])) title=(column.description) { (column.name) } } }
}

fn cell(view: &View, resource: &Resource, row: &Row, column: &Shown) -> Html {
    let text = match column.key {
        SortKey::Name => return html! { td { (link(&resource.object(&row.namespace, &row.name))) } },
        SortKey::Namespace => return html! { td { (row.namespace) } },
        SortKey::Age => return html! { td { (age(row.created, view.now)) } },
        SortKey::Cell(index) | SortKey::Duration(index) => row.cell(index),
    };
    html! {
        @match column.name {
            _ if matches!(text, "<none>" | "<unset>" | "") => td.muted { "–" },
            "Status" | "Phase" => td { (badge(&State::new(Health::of_word(text), text))) },
            "Type" if text == "Warning" => td { (badge(&State::new(Health::Warning, text))) },
            "Node" => td { (link(&ObjectRef::new("nodes", "", text))) },
            _ => td.wrap[text.len() > 48] { (text) },
        }
    }
}
