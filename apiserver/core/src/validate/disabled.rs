//! Fields behind a feature gate that is off by default (the `dropDisabledFields` of upstream's strategies).
//!
//! A write loses such a field unless the stored object already uses it, so that what an earlier release stored stays.

use std::collections::HashSet;
use std::sync::LazyLock;

use foldhash::{HashMap, HashMapExt as _};
use serde_json::Value;
use xebec_api::meta;
use xebec_api::resource::resources;
use xebec_api::schema::{Container, Field, Type, built_in_schema};

use super::rules::rules_of;
use super::walk::struct_of;

/// For each type, its fields that are disabled or lead to one. Only these are visited.
type Routes = HashMap<&'static str, Vec<&'static Field>>;

static ROUTES: LazyLock<Routes> = LazyLock::new(|| {
    let mut routes = Routes::new();
    for ty in resources().iter().filter_map(|resource| built_in_schema().kind(&resource.gvk())) {
        add_routes(ty, &mut routes);
    }
    routes
});

fn is_disabled(ty: &Type, field: &Field) -> bool {
    rules_of(ty).and_then(|rules| rules.fields.get(field.name)).is_some_and(|rules| rules.disabled)
}

/// Returns whether a disabled field lies below `ty`.
fn add_routes(ty: &'static Type, routes: &mut Routes) -> bool {
    if !routes.contains_key(ty.name) {
        // Ends the recursion of a type that contains itself.
        routes.insert(ty.name, Vec::new());
        let leads = |field: &&'static Field| {
            is_disabled(ty, field) || struct_of(field).is_some_and(|below| add_routes(below, routes))
        };
        let fields = ty.fields.iter().filter(leads).collect();
        routes.insert(ty.name, fields);
    }
    !routes[ty.name].is_empty()
}

/// Calls `keeps` with the type and name of each disabled field that is set, and removes it on `false`.
fn retain(ty: &'static Type, value: &mut Value, keeps: &mut dyn FnMut(&'static str, &'static str) -> bool) {
    for field in ROUTES.get(ty.name).into_iter().flatten() {
        if is_disabled(ty, field) {
            if !value[field.name].is_null() && !keeps(ty.name, field.name) {
                meta::remove(value, &[field.name]);
            }
            continue;
        }

        let child = if field.inline { Some(&mut *value) } else { value.get_mut(field.name) };
        let (Some(below), Some(child)) = (struct_of(field), child) else { continue };
        match (field.container, child) {
            (Container::List, Value::Array(items)) => {
                for item in items {
                    retain(below, item, keeps);
                }
            }
            (Container::Map, Value::Object(map)) => {
                for item in map.values_mut() {
                    retain(below, item, keeps);
                }
            }
            (_, child) => retain(below, child, keeps),
        }
    }
}

/// Removes the disabled fields of `new` that the `stored` object does not use.
pub(crate) fn drop_disabled(ty: &'static Type, new: &mut Value, stored: Option<&Value>) {
    let mut in_use = None;
    retain(ty, new, &mut |owner, field| {
        let used = in_use.get_or_insert_with(|| {
            let mut used = HashSet::new();
            retain(ty, &mut stored.cloned().unwrap_or_default(), &mut |owner, field| used.insert((owner, field)));
            used
        });
        used.contains(&(owner, field))
    });
}
