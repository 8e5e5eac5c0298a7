//! Templates: JSON values with choices, from which objects and patches are drawn.
//!
//! | in a template | in what is drawn |
//! |---|---|
//! | `"key?"` | the key, half of the time |
//! | `{$one: [..]}` | one of the items |
//! | `{$usually: [..]}` | the first item, and now and then another, which may be invalid |
//! | `{$fixed: [..]}` | nearly always the same item within a sequence: for immutable fields |
//! | `{$some: [..]}` | a list of at least one of the items, sometimes shuffled |

use serde_json::{Map, Value};
use xebec_store_rng::SeededRng;

/// How often `$usually` and `$fixed` choose freely, in percent.
const UNUSUAL_PERCENT: u64 = 8;

/// How much of a template is drawn.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// The first of each choice, without optional keys.
    Least,
    Whole,
    /// Outside lists, any key may be left out.
    Part,
    /// A part in which some values are null, which removes them in a merge patch.
    PartWithNulls,
}

pub struct Drawer<'a> {
    pub rng: &'a mut SeededRng,
    /// Selects the items of `$fixed`.
    pub variant: usize,
}

impl Drawer<'_> {
    /// The template's depth bounds the recursion.
    pub fn draw(&mut self, template: &Value, extent: Extent) -> Value {
        let inside_lists = if extent == Extent::Least { extent } else { Extent::Whole };
        let fields = match template {
            Value::Object(fields) => fields,
            Value::Array(items) => return items.iter().map(|item| self.draw(item, inside_lists)).collect(),
            scalar => return scalar.clone(),
        };

        match fields.iter().next() {
            Some((choice, Value::Array(items))) if choice == "$some" => {
                self.some(items, extent).into_iter().map(|item| self.draw(item, inside_lists)).collect()
            }
            Some((choice, Value::Array(items))) if choice.starts_with('$') => {
                let item = self.one(choice, items, extent);
                self.draw(item, extent)
            }
            _ => self.fields(fields, extent),
        }
    }

    fn one<'t>(&mut self, choice: &str, items: &'t [Value], extent: Extent) -> &'t Value {
        if extent == Extent::Least {
            return &items[0];
        }
        if choice == "$one" || self.rng.percent(UNUSUAL_PERCENT) {
            return self.rng.pick(items);
        }
        &items[if choice == "$fixed" { self.variant % items.len() } else { 0 }]
    }

    fn some<'t>(&mut self, items: &'t [Value], extent: Extent) -> Vec<&'t Value> {
        if extent == Extent::Least {
            return vec![&items[0]];
        }

        let mut chosen: Vec<&Value> = items.iter().filter(|_| self.rng.percent(55)).collect();
        if chosen.is_empty() {
            chosen.push(self.rng.pick(items));
        }
        if self.rng.one_in(4) {
            self.rng.shuffle(&mut chosen);
        }
        chosen
    }

    fn fields(&mut self, fields: &Map<String, Value>, extent: Extent) -> Value {
        let mut drawn = Map::new();
        for (key, template) in fields {
            let is_optional = key.ends_with('?');
            let percent = match (extent, is_optional) {
                (Extent::Least, true) => 0,
                (Extent::Least | Extent::Whole, false) => 100,
                (Extent::Whole, true) => 50,
                (_, true) => 35,
                (_, false) => 60,
            };
            if !self.rng.percent(percent) {
                continue;
            }

            let is_null = extent == Extent::PartWithNulls && self.rng.one_in(if is_optional { 4 } else { 30 });
            let value = if is_null { Value::Null } else { self.draw(template, extent) };
            drawn.insert(key.trim_end_matches('?').to_owned(), value);
        }
        drawn.into()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_least_object_has_first_choices_and_no_optional_keys() {
        let template = json!({"a": {"$one": [1, 2]}, "b?": 1, "c": {"$some": [{"d": {"$fixed": [3, 4]}}, {}]}});
        let mut drawer = Drawer { rng: &mut SeededRng::new(1), variant: 1 };

        assert_eq!(drawer.draw(&template, Extent::Least), json!({"a": 1, "c": [{"d": 3}]}));
    }
}
