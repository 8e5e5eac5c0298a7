//! The rows of a `meta.k8s.io` Table: filtering, sorting and paging.

use std::ops::Range;

use jiff::Timestamp;
use serde_json::Value;
use xebec_api::meta;

use super::text::{plain, timestamp};

#[derive(Clone, Debug)]
pub struct Column {
    pub name: String,
    pub description: String,
    /// Whether kubectl shows it only with `-o wide`.
    pub is_wide: bool,
}

impl Column {
    pub fn new(definition: &Value) -> Self {
        Self {
            name: plain(&definition["name"]),
            description: plain(&definition["description"]),
            is_wide: definition["priority"].as_i64().unwrap_or(0) > 0,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Row {
    pub namespace: String,
    pub name: String,
    pub created: Option<Timestamp>,
    pub cells: Vec<String>,
    /// What a filter is matched against, in lower case.
    text: String,
}

impl Row {
    /// From a row, or from an object if the server has no Table for its resource.
    pub fn new(row: &Value) -> Self {
        let object = if row["cells"].is_array() { &row["object"] } else { row };
        let cells: Vec<String> = meta::list_at(row, &["cells"]).iter().map(plain).collect();
        let namespace = meta::namespace(object).to_owned();
        let name = meta::name(object).to_owned();
        let text = format!("{namespace} {name} {}", cells.join(" ")).to_lowercase();
        Self { namespace, name, created: timestamp(&object["metadata"]["creationTimestamp"]), cells, text }
    }

    pub fn cell(&self, index: usize) -> &str {
        self.cells.get(index).map_or("", String::as_str)
    }

    pub fn matches(&self, filter: &Filter) -> bool {
        filter.0.iter().all(|word| self.text.contains(word))
    }
}

/// Words that must all occur, in any case.
pub struct Filter(Vec<String>);

impl Filter {
    pub fn new(text: &str) -> Self {
        Self(text.split_whitespace().map(str::to_lowercase).collect())
    }

    pub fn matches(&self, text: &str) -> bool {
        let text = text.to_lowercase();
        self.0.iter().all(|word| text.contains(word))
    }
}

/// What rows are sorted by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortKey {
    Name,
    Namespace,
    Age,
    Cell(usize),
    /// A cell such as `5m10s`.
    Duration(usize),
}

pub fn sort(rows: &mut [&Row], key: SortKey, is_descending: bool) {
    match key {
        SortKey::Name => rows.sort_by_cached_key(|row| natural(&row.name)),
        SortKey::Namespace => rows.sort_by_key(|row| &row.namespace),
        SortKey::Age => rows.sort_by_key(|row| std::cmp::Reverse(row.created)),
        SortKey::Cell(index) => rows.sort_by_cached_key(|row| natural(row.cell(index))),
        SortKey::Duration(index) => rows.sort_by_cached_key(|row| seconds(row.cell(index))),
    }
    if is_descending {
        rows.reverse();
    }
}

/// Pairs of a text and the number after it, so that `web-2` sorts before `web-10`.
fn natural(mut text: &str) -> Vec<(&str, u64)> {
    let mut parts = Vec::new();
    while !text.is_empty() {
        let (words, rest) = text.split_at(text.find(|c: char| c.is_ascii_digit()).unwrap_or(text.len()));
        let (digits, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()));
        parts.push((words, digits.parse().unwrap_or(0)));
        text = rest;
    }
    parts
}

fn seconds(text: &str) -> u64 {
    let unit = |unit: &str| {
        [("m", 60), ("h", 3600), ("d", 86_400), ("y", 31_536_000)].into_iter().find(|(name, _)| *name == unit)
    };
    let parts = natural(text);
    parts
        .windows(2)
        .map(|pair| pair[0].1.saturating_mul(unit(pair[1].0).map_or(1, |(_, seconds)| seconds)))
        .fold(0, u64::saturating_add)
}

/// One page of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Paging {
    /// From 1.
    pub page: usize,
    pub pages: usize,
    pub total: usize,
    pub range: Range<usize>,
}

impl Paging {
    /// A page beyond the end is the last one: lists shrink while they are shown.
    pub fn new(total: usize, page_size: usize, wanted: usize) -> Self {
        let pages = total.div_ceil(page_size).max(1);
        let page = wanted.clamp(1, pages);
        Self { page, pages, total, range: (page - 1) * page_size..total.min(page * page_size) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn rows() -> [Row; 3] {
        [("web-10", "Running", "90s"), ("web-2", "Pending", "2h"), ("db", "Running", "5m10s")].map(|cells| {
            Row::new(&json!({"cells": cells, "object": {"metadata": {"name": cells.0, "namespace": "shop"}}}))
        })
    }

    #[test]
    fn numbers_and_durations_sort_by_value() {
        let all = rows();
        let sorted = |key, is_descending| {
            let mut rows: Vec<_> = all.iter().collect();
            sort(&mut rows, key, is_descending);
            rows.iter().map(|row| row.name.as_str()).collect::<Vec<_>>()
        };
        assert_eq!(sorted(SortKey::Name, false), ["db", "web-2", "web-10"]);
        assert_eq!(sorted(SortKey::Duration(2), true), ["web-2", "db", "web-10"]);
    }

    #[test]
    fn every_word_of_a_filter_must_occur() {
        assert_eq!(rows().map(|row| row.matches(&Filter::new("running WEB shop"))), [true, false, false]);
    }

    #[test]
    fn a_page_beyond_the_end_is_the_last() {
        assert_eq!(Paging::new(120, 50, 9), Paging { page: 3, pages: 3, total: 120, range: 100..120 });
        assert_eq!(Paging::new(0, 50, 1).range, 0..0);
    }
}
