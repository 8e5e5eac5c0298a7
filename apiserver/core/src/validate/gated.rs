//! Fields that a cluster does not serve: those of a later release, and those behind a feature gate that is not on (the
//! `dropDisabledFields` of upstream's strategies).
//!
//! A write loses such a field, and gets a warning. If Kubernetes has the feature on and Xebec lacks it, the write is refused instead, since
//! its client counts on the field. So is an allocation or a device that would grant more without it. None of this applies if the stored
//! object uses the field already, or another one of its gate: what another release stored stays, and the fields of one feature depend on
//! each other.

use std::collections::HashSet;
use std::sync::LazyLock;

use foldhash::{HashMap, HashMapExt as _};
use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::schema::releases::field_since;
use xebec_api::schema::{Container, Field, Type, built_in_schema};
use xebec_api::{Feature, Features, GroupVersionKind, Release};

use super::cursor::ERRORS_MAX;
use super::rules::{Gate, rules_of};
use super::walk::struct_of;

/// A field that is not always served, or leads to one.
struct Route {
    field: &'static Field,
    since: Release,
    gate: Gate,
}

/// By type. Only these fields are visited.
type Routes = HashMap<&'static str, Vec<Route>>;

static ROUTES: LazyLock<Routes> = LazyLock::new(|| {
    let mut routes = Routes::new();
    for ty in built_in_schema().types() {
        add_routes(ty, &mut routes);
    }
    routes
});

/// Returns whether `ty` has any.
fn add_routes(ty: &'static Type, routes: &mut Routes) -> bool {
    if !routes.contains_key(ty.name) {
        // Ends the recursion of a type that contains itself.
        routes.insert(ty.name, Vec::new());

        let mut own = Vec::new();
        for field in &ty.fields {
            let rules = rules_of(ty).and_then(|rules| rules.fields.get(field.name));
            let route =
                Route { field, since: field_since(ty, field), gate: rules.map_or(Gate::None, |rules| rules.gate) };

            let leads_on = struct_of(field).is_some_and(|below| add_routes(below, routes));
            if leads_on || route.since > Release::OLDEST || route.gate != Gate::None {
                own.push(route);
            }
        }
        routes.insert(ty.name, own);
    }
    !routes[ty.name].is_empty()
}

/// Why a field is not served.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    LaterRelease,
    Off,
    Missing(&'static str),
}

impl Route {
    fn reason(&self, features: Features) -> Option<Reason> {
        match self.gate {
            _ if self.since > features.release => Some(Reason::LaterRelease),
            Gate::None => None,
            Gate::Disabled => Some(Reason::Off),
            Gate::Named(name) => match features.state(name) {
                Feature::On | Feature::Optional | Feature::Internal => None,
                Feature::Off => Some(Reason::Off),
                Feature::Missing => Some(Reason::Missing(name)),
            },
        }
    }
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Field(&'static str),
    Index(usize),
    Key(&'a str),
}

/// A place where a field is set, but not served.
struct Unserved {
    route: &'static Route,
    reason: Reason,
    path: Path,
    /// The JSON pointer of the object that has the field.
    parent: String,
    asks_nothing: bool,
}

/// What a stored object must use for a field to be kept.
#[derive(PartialEq, Eq, Hash)]
enum Usage {
    Gate(&'static str),
    Field(*const Route),
}

impl Unserved {
    /// Why the write cannot do without the field.
    fn refusal(&self) -> Option<Error> {
        // A scheduler learns of a lowered version late. Its share of a device would be stored as the whole device, and its
        // pod could be bound before the device is attached.
        let limits_allocation = self.parent.starts_with("/status/allocation/")
            && matches!(self.route.field.name, "shareID" | "bindingConditions");
        // A partition would be stored as a device of its own, and allocated beside the one that it is part of.
        let limits_device = self.route.field.name == "consumesCounters";
        let would_grant_more = (limits_allocation || limits_device) && !self.asks_nothing;

        let why = match (self.reason, self.route.gate) {
            (Reason::Missing(feature), _) => format!("Xebec does not implement the feature {feature}"),
            (_, Gate::Named(feature)) if would_grant_more => format!("the feature {feature} is off"),
            _ => return None,
        };
        Some(Error::forbidden(&self.path, why))
    }

    /// A status asks for nothing, and the decoder has reported a later release's field as unknown.
    fn warning(&self) -> Option<String> {
        let path = self.path.as_str();
        if self.asks_nothing || self.reason != Reason::Off || path.starts_with("status") {
            return None;
        }
        Some(match self.route.gate {
            Gate::Named(feature) => format!("{path} is dropped: the feature {feature} is off"),
            _ => format!("{path} is dropped: its feature is off"),
        })
    }

    fn usage(&self) -> Usage {
        match self.route.gate {
            Gate::Named(name) if self.reason != Reason::LaterRelease => Usage::Gate(name),
            _ => Usage::Field(std::ptr::from_ref(self.route)),
        }
    }
}

/// The walk through one object. The schema bounds its depth: no type on a route contains itself.
struct Search<'a> {
    routes: &'static Routes,
    features: Features,
    steps: Vec<Step<'a>>,
    found: Vec<Unserved>,
}

impl<'a> Search<'a> {
    fn run(routes: &'static Routes, features: Features, ty: &'static Type, object: &'a Value) -> Vec<Unserved> {
        let mut search = Self { routes, features, steps: Vec::new(), found: Vec::new() };
        search.visit(ty, object);
        search.found
    }

    fn visit(&mut self, ty: &'static Type, value: &'a Value) {
        let routes = self.routes;
        for route in routes.get(ty.name).into_iter().flatten() {
            let field = route.field;
            let child = if field.inline { value } else { &value[field.name] };
            if child.is_null() {
                continue;
            }

            match (route.reason(self.features), struct_of(field)) {
                (Some(reason), _) => self.record(route, reason, child),
                (None, Some(below)) if field.inline => self.visit(below, child),
                (None, Some(below)) => {
                    self.steps.push(Step::Field(field.name));
                    self.visit_elements(field.container, below, child);
                    self.steps.pop();
                }
                (None, None) => {}
            }
        }
    }

    fn visit_elements(&mut self, container: Container, ty: &'static Type, value: &'a Value) {
        let mut visit_at = |step, element| {
            self.steps.push(step);
            self.visit(ty, element);
            self.steps.pop();
        };

        match (container, value) {
            (Container::List, Value::Array(items)) => {
                for (index, item) in items.iter().enumerate() {
                    visit_at(Step::Index(index), item);
                }
            }
            (Container::Map, Value::Object(entries)) => {
                for (key, entry) in entries {
                    visit_at(Step::Key(key), entry);
                }
            }
            _ => self.visit(ty, value),
        }
    }

    fn record(&mut self, route: &'static Route, reason: Reason, value: &Value) {
        let mut path = Path::root();
        let mut parent = String::new();
        for step in &self.steps {
            let token;
            (path, token) = match *step {
                Step::Field(name) => (path.child(name), name.to_owned()),
                Step::Index(index) => (path.index(index), index.to_string()),
                Step::Key(key) => (path.key(key), key.replace('~', "~0").replace('/', "~1")),
            };
            parent = format!("{parent}/{token}");
        }

        // `false` and `[]` ask for nothing that is missing.
        let asks_nothing = *value == false || value.as_array().is_some_and(Vec::is_empty);
        let reason = if asks_nothing && matches!(reason, Reason::Missing(_)) { Reason::Off } else { reason };
        self.found.push(Unserved { route, reason, path: path.child(route.field.name), parent, asks_nothing });
    }
}

/// What the client learns of the fields that a write has lost.
#[derive(Default)]
pub(crate) struct Dropped {
    /// For those that the write cannot do without.
    pub errors: Vec<Error>,
    pub warnings: Vec<String>,
}

/// Removes the fields of `new` that are not served.
pub(crate) fn drop_unserved(features: Features, ty: &'static Type, new: &mut Value, stored: Option<&Value>) -> Dropped {
    drop_along(&ROUTES, features, ty, new, stored)
}

fn drop_along(
    routes: &'static Routes,
    features: Features,
    ty: &'static Type,
    new: &mut Value,
    stored: Option<&Value>,
) -> Dropped {
    let mut found = Search::run(routes, features, ty, new);
    if let Some(stored) = stored
        && !found.is_empty()
    {
        let in_use: HashSet<Usage> = Search::run(routes, features, ty, stored).iter().map(Unserved::usage).collect();
        found.retain(|one| !in_use.contains(&one.usage()));
    }

    let mut dropped = Dropped::default();
    for one in found {
        match one.refusal() {
            Some(error) if dropped.errors.len() < ERRORS_MAX => dropped.errors.push(error),
            None if dropped.warnings.len() < ERRORS_MAX => dropped.warnings.extend(one.warning()),
            _ => {}
        }

        let Unserved { route, parent, .. } = one;
        if let Some(Value::Object(parent)) = new.pointer_mut(&parent) {
            parent.remove(route.field.name);
        }
    }
    dropped
}

/// The paths of an object's fields that a later release has added. To this release they are unknown fields.
pub fn later_fields(release: Release, gvk: &GroupVersionKind, object: &Value) -> Vec<String> {
    let Some(ty) = built_in_schema().kind(gvk).filter(|_| release < Release::NEWEST) else { return Vec::new() };
    let found = Search::run(&ROUTES, Features::of(release), ty, object).into_iter();
    found
        .filter(|one| one.reason == Reason::LaterRelease)
        .take(ERRORS_MAX)
        .map(|one| one.path.as_str().to_owned())
        .collect()
}

/// The paths of an object's fields that `from` serves, and `to` does not. A status does not count, since it is
/// reported and not asked for.
pub(crate) fn lost_fields(from: Features, to: Features, ty: &'static Type, object: &Value) -> Vec<Path> {
    let found = Search::run(&ROUTES, to, ty, object).into_iter();
    let asked = found.filter(|one| !one.asks_nothing && !one.parent.starts_with("/status"));
    asked.filter(|one| one.route.reason(from).is_none()).map(|one| one.path).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn secret() -> &'static Type {
        built_in_schema().kind(&GroupVersionKind::new("", "v1", "Secret")).unwrap()
    }

    /// As if two fields of a Secret were behind a gate that Xebec will never have.
    static MISSING: LazyLock<Routes> = LazyLock::new(|| {
        let mut own = Vec::new();
        for field in &secret().fields {
            if matches!(field.name, "type" | "immutable") {
                own.push(Route { field, since: Release::OLDEST, gate: Gate::Named("WinOverlay") });
            }
        }
        Routes::from_iter([(secret().name, own)])
    });

    /// What is left of a Secret, and the errors.
    fn written(mut new: Value, stored: Option<&Value>) -> (Value, Vec<String>) {
        let errors = drop_along(&MISSING, Features::of(Release::NEWEST), secret(), &mut new, stored).errors;
        (new, errors.iter().map(Error::to_string).collect())
    }

    #[test]
    fn the_field_of_a_missing_feature_is_refused_by_name_unless_it_is_stored_or_asks_for_nothing() {
        let asking = json!({"type": "Opaque"});
        let (_, errors) = written(asking.clone(), None);
        assert_eq!(errors, ["type: Forbidden: Xebec does not implement the feature WinOverlay"]);

        assert_eq!(written(asking.clone(), Some(&asking)), (asking.clone(), Vec::new()));
        assert_eq!(written(json!({"immutable": false}), None), (json!({}), Vec::new()));
    }
}
