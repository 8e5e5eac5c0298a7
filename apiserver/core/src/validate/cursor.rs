//! A place in an object under validation: its value, its path, and where its errors go.

use std::cell::{Cell, RefCell};
use std::sync::LazyLock;

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::{Features, Quantity, Release, meta};

use crate::limits::Extent;

/// Errors reported for one object. A small body can hold a million invalid items.
pub(crate) const ERRORS_MAX: usize = 1000;
/// Memory of the errors after which no more are reported. Each may quote the same large value.
const ERRORS_BYTES_MAX: usize = 16 << 20;

static EMPTY_STRING: Value = Value::String(String::new());
static ZERO: LazyLock<Value> = LazyLock::new(|| 0.into());

/// The errors of one validation.
pub(super) struct Report {
    features: Features,
    errors: RefCell<Vec<Error>>,
    count: Cell<usize>,
    bytes: Cell<usize>,
}

impl Default for Report {
    fn default() -> Self {
        Self::new(Features::of(Release::OLDEST))
    }
}

impl Report {
    pub fn new(features: Features) -> Self {
        Self { features, errors: RefCell::default(), count: Cell::default(), bytes: Cell::default() }
    }

    pub fn into_errors(self) -> Vec<Error> {
        self.errors.into_inner()
    }
}

/// A value, null where absent, and the path under which its errors are reported.
#[derive(Clone)]
pub(super) struct Cursor<'a> {
    pub value: &'a Value,
    pub path: Path,
    /// The whole stored object in a check of an update; otherwise null.
    pub old: &'a Value,
    report: &'a Report,
}

/// The value at a dotted path; null where there is none.
pub(super) fn lookup<'a>(value: &'a Value, path: &str) -> &'a Value {
    // Most paths are one name, and splitting costs more than the lookup.
    if path.bytes().all(|byte| byte != b'.') {
        &value[path]
    } else {
        path.split('.').fold(value, |value, name| &value[name])
    }
}

/// The items of the list at a dotted path.
pub(super) fn list<'a>(value: &'a Value, path: &str) -> &'a [Value] {
    meta::list_at(lookup(value, path), &[])
}

/// The string at a dotted path; empty where there is none.
pub(super) fn text<'a>(value: &'a Value, path: &str) -> &'a str {
    lookup(value, path).as_str().unwrap_or("")
}

pub(super) fn quantity(value: &Value) -> Option<Quantity> {
    value.as_str()?.parse().ok()
}

impl<'a> Cursor<'a> {
    pub fn new(value: &'a Value, path: Path, old: &'a Value, report: &'a Report) -> Self {
        Self { value, path, old, report }
    }

    /// Whether the feature gate of this name is on.
    pub fn has_feature(&self, gate: &str) -> bool {
        self.report.features.is_on(gate)
    }

    /// `Y` of the oldest `1.Y` that must understand what is stored.
    pub fn min_compatibility_minor(&self) -> u32 {
        self.report.features.min_compatibility_minor()
    }

    /// The release whose rules apply.
    pub fn release(&self) -> Release {
        self.report.features.release
    }

    /// Whether the rules of `1.minor` apply, for a change that upstream made without a feature gate.
    pub fn is_since(&self, minor: u32) -> bool {
        self.release().is_at_least(minor)
    }

    /// Another value under another path.
    pub fn with<'b>(&self, value: &'b Value, path: Path) -> Cursor<'b>
    where
        'a: 'b,
    {
        Cursor { value, path, old: self.old, report: self.report }
    }

    /// The field at a dotted path.
    pub fn at(&self, path: &str) -> Self {
        self.with(lookup(self.value, path), self.path.child(path))
    }

    /// The field at a dotted path, if it is set.
    pub fn get(&self, path: &str) -> Option<Self> {
        self.has(path).then(|| self.at(path))
    }

    /// The field at `path`, reported as `alias`.
    pub fn aliased(&self, path: &str, alias: &str) -> Self {
        self.with(lookup(self.value, path), self.path.child(alias))
    }

    pub fn key(&self, key: &str) -> Self {
        self.with(&self.value[key], self.path.key(key))
    }

    pub fn index(&self, index: usize) -> Self {
        self.with(&self.value[index], self.path.index(index))
    }

    pub fn items(&self) -> impl Iterator<Item = Self> + use<'a> {
        let list = self.clone();
        (0..self.value.as_array().map_or(0, Vec::len)).map(move |index| list.index(index))
    }

    /// The items of the list at a dotted path.
    pub fn each(&self, path: &str) -> impl Iterator<Item = Self> + use<'a> {
        self.get(path).into_iter().flat_map(|list| list.items())
    }

    pub fn entries(&self) -> impl Iterator<Item = (&'a str, Self)> + use<'a> {
        let map = self.clone();
        let entries = self.value.as_object().into_iter().flatten();
        entries.map(move |(key, value)| (key.as_str(), map.with(value, map.path.key(key))))
    }

    /// Shows an absent string as `""`, as Go does.
    pub fn or_empty(mut self) -> Self {
        self.value = if self.value.is_null() { &EMPTY_STRING } else { self.value };
        self
    }

    /// Shows an absent number as 0, as Go does.
    pub fn or_zero(mut self) -> Self {
        self.value = if self.value.is_null() { &ZERO } else { self.value };
        self
    }

    pub fn str(&self) -> &'a str {
        self.value.as_str().unwrap_or("")
    }

    pub fn int(&self) -> i64 {
        self.value.as_i64().unwrap_or(0)
    }

    pub fn has(&self, path: &str) -> bool {
        !lookup(self.value, path).is_null()
    }

    pub fn text(&self, path: &str) -> &'a str {
        text(self.value, path)
    }

    pub fn number(&self, path: &str) -> Option<i64> {
        lookup(self.value, path).as_i64()
    }

    pub fn is_true(&self, path: &str) -> bool {
        lookup(self.value, path) == true
    }

    pub fn is_false(&self, path: &str) -> bool {
        lookup(self.value, path) == false
    }

    pub fn list(&self, path: &str) -> &'a [Value] {
        list(self.value, path)
    }

    /// The strings of the list at a dotted path.
    pub fn texts(&self, path: &str) -> Vec<&'a str> {
        self.list(path).iter().filter_map(Value::as_str).collect()
    }

    /// Whether an update changes the field at this path of the whole object.
    pub fn changed(&self, path: &str) -> bool {
        lookup(self.value, path) != lookup(self.old, path)
    }

    /// Runs `check`, and says whether it found no error.
    pub fn passes(&self, check: impl FnOnce(&Self)) -> bool {
        let before = self.report.count.get();
        check(self);
        self.report.count.get() == before
    }

    /// Errors are built lazily: past the limit, each would still copy its value.
    pub fn report(&self, error: impl FnOnce(&Path) -> Error) {
        if self.report.count.replace(self.report.count.get() + 1) < ERRORS_MAX
            && self.report.bytes.get() < ERRORS_BYTES_MAX
        {
            let error = error(&self.path);
            let quoted = error.bad_value.as_ref().map(Extent::of).unwrap_or_default();
            let extent = Extent { bytes: quoted.bytes + error.detail.len(), ..quoted };
            self.report.bytes.update(|bytes| bytes + extent.write_memory_bytes());
            self.report.errors.borrow_mut().push(error);
        }
    }

    pub fn required(&self, detail: impl Into<String>) {
        self.report(|path| Error::required(path, detail));
    }

    pub fn forbidden(&self, detail: impl Into<String>) {
        self.report(|path| Error::forbidden(path, detail));
    }

    pub fn invalid(&self, detail: impl Into<String>) {
        self.report(|path| Error::invalid(path, self.value.clone(), detail));
    }

    /// Invalid, showing another value than the cursor's.
    pub fn invalid_as(&self, value: impl Into<Value>, detail: impl Into<String>) {
        self.report(|path| Error::invalid(path, value, detail));
    }

    /// Invalid once for each problem.
    pub fn problems(&self, problems: Vec<String>) {
        for problem in problems {
            self.invalid(problem);
        }
    }

    /// Invalid once for each problem that `rule` finds in `value`.
    pub fn problems_of(&self, value: &str, rule: fn(&str) -> Vec<String>) {
        for problem in rule(value) {
            self.invalid_as(value, problem);
        }
    }

    pub fn duplicate(&self, value: impl Into<Value>) {
        self.report(|path| Error::duplicate(path, value));
    }

    pub fn not_found(&self, detail: impl Into<String>) {
        self.report(|path| Error { detail: detail.into(), ..Error::not_found(path, self.value.clone()) });
    }

    pub fn too_long(&self, bytes_max: usize) {
        self.report(|path| Error::too_long(path, bytes_max));
    }

    pub fn unsupported(&self, supported: &[&str]) {
        self.report(|path| Error::not_supported(path, self.value.clone(), supported));
    }

    /// Unsupported unless the string is one of these.
    pub fn one_of(&self, supported: &[&str]) {
        if !supported.contains(&self.str()) {
            self.clone().or_empty().unsupported(supported);
        }
    }

    /// Required if the string is empty; otherwise runs `check`.
    pub fn require(&self, check: impl FnOnce(&Self)) {
        if self.str().is_empty() { self.required("") } else { check(self) }
    }

    /// Invalid if an update changes the field at this path of the whole object; reported as `alias`.
    pub fn immutable(&self, path: &str, alias: &str) {
        if self.changed(path) {
            let field = self.aliased(path, alias);
            let field = if lookup(self.old, path).is_string() { field.or_empty() } else { field };
            field.invalid("field is immutable");
        }
    }
}
