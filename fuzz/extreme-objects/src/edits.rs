//! Picks a field of an object by the schema, whether it is set or not, and gives it an extreme value.

use serde_json::Value;
use xebec_api::{
    Release, meta,
    schema::{Container, Element, Field, Scalar, Type, built_in_schema, releases::field_since},
};
use xebec_store_rng::SeededRng;

use super::values;

/// The metadata that is edited. The rest is an object's identity, by which others find it.
const METADATA: [&str; 6] =
    ["annotations", "labels", "finalizers", "ownerReferences", "creationTimestamp", "deletionTimestamp"];
/// Items of a list whose fields are edited.
const ITEMS_MAX: usize = 3;

/// The fields among which an edit picks. Most are strings that nothing computes with.
#[derive(Clone, Copy)]
pub(super) enum Focus {
    Any,
    Set,
    Number,
    Collection,
}

/// A field of a struct that the object has.
struct Site {
    /// The JSON pointer of the struct.
    parent: String,
    field: &'static Field,
    is_set: bool,
}

impl Site {
    /// An integer, a quantity, a percentage or a time; or annotations, which hold numbers as text.
    fn is_numeric(&self) -> bool {
        matches!(self.field.element, Element::Scalar(Scalar::Int32 | Scalar::Int64))
            || self.field.element_type().is_some_and(|ty| ty.special.is_some())
            || self.is_set && self.field.name == "annotations"
    }

    fn is_collection(&self) -> bool {
        self.is_set && matches!(self.field.container, Container::List | Container::Map)
    }
}

/// The object with one field changed. It may be invalid.
pub(super) fn edited(object: &Value, focus: Focus, rng: &mut SeededRng) -> Value {
    let kind = meta::gvk(object).ok().and_then(|gvk| built_in_schema().kind(&gvk)).expect("a built-in kind");
    let mut sites = Vec::new();
    collect(kind, object, "", &mut sites);

    sites.retain(|site| match focus {
        Focus::Any => true,
        Focus::Set => site.is_set,
        Focus::Number => site.is_numeric(),
        Focus::Collection => site.is_collection(),
    });

    let mut object = object.clone();
    if !sites.is_empty() {
        let Site { parent, field, .. } = rng.pick(&sites);
        let value = &mut object.pointer_mut(parent).expect("the struct was found there")[field.name];
        *value = values::of_field(field, value, rng);
    }
    object
}

fn collect(ty: &'static Type, value: &Value, pointer: &str, sites: &mut Vec<Site>) {
    // The loops' types lack the fields of later releases.
    for field in ty.json_fields().into_iter().filter(|field| field_since(ty, field) == Release::OLDEST) {
        if pointer == "/metadata" && !METADATA.contains(&field.name) {
            continue;
        }
        let child = &value[field.name];
        if !(pointer.is_empty() && matches!(field.name, "apiVersion" | "kind" | "metadata")) {
            sites.push(Site { parent: pointer.to_owned(), field, is_set: !child.is_null() });
        }

        let Some(below) = field.element_type().filter(|below| below.special.is_none()) else { continue };
        match (field.container, child) {
            (Container::One | Container::Pointer, Value::Object(_)) => {
                collect(below, child, &format!("{pointer}/{}", field.name), sites)
            }
            (Container::List, Value::Array(items)) => {
                for (index, item) in items.iter().take(ITEMS_MAX).enumerate() {
                    collect(below, item, &format!("{pointer}/{}/{index}", field.name), sites);
                }
            }
            _ => {}
        }
    }
}
