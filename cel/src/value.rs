//! Run-time values. JSON is viewed in place, not copied; what an evaluation builds is charged to its budget and
//! bounded in depth.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::SignedDuration;
use serde_json::Value as Json;
use xebec_api::Quantity;

use super::budget::UNIT;
use super::library::{authorizer, delegated, time};
use super::limits::VALUE_DEPTH_MAX;
use super::{Budget, Error, Schema, types, unescape};

/// Ticks for one item of a list that is built: its size in memory.
pub(super) const ITEM_TICKS: usize = size_of::<Value<'_>>();
/// Ticks for one entry of a map that is built, or for one node of JSON that is produced.
pub(super) const ENTRY_TICKS: usize = 10 * UNIT;
/// Ticks for the allocation that holds a string, list or map.
const ALLOCATION_TICKS: usize = 2 * UNIT;
/// Ticks for the first node of a B-tree, which has room for eleven entries.
const TREE_NODE_TICKS: usize = 30 * UNIT;

pub(super) type Outcome<'a> = Result<Value<'a>, Error>;

/// A CEL value that may borrow from the program and its variables.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Value<'a> {
    /// `null`.
    Null,
    /// A `bool`.
    Bool(bool),
    /// An `int`.
    Int(i64),
    /// A `uint`.
    Uint(u64),
    /// A `double`.
    Double(f64),
    /// A `string`.
    String(Text<'a>),
    /// `bytes`.
    Bytes(Rc<[u8]>),
    /// A duration.
    Duration(SignedDuration),
    /// A timestamp, as the time since the Unix epoch.
    Timestamp(SignedDuration),
    /// A list.
    List(List<'a>),
    /// A map or an object.
    Map(Map<'a>),
    /// An optional.
    Optional(Option<Rc<Nested<Value<'a>>>>),
    /// A type, by its name.
    Type(&'static str),
    /// A resource quantity.
    Quantity(Rc<Quantity>),
    /// A named string format.
    Format(&'static str),
    /// A URL, IP address, CIDR or semantic version.
    Foreign(Rc<delegated::Foreign>),
    /// The authorizer, or a check that is being built on it.
    Authorizer(Rc<authorizer::Builder<'a>>),
    /// The result of an authorization check.
    Decision(&'a authorizer::AccessDecision),
    /// A policy's `variables`.
    Variables,
}

/// A string that is borrowed or shared.
#[derive(Clone, Debug)]
pub enum Text<'a> {
    Borrowed(&'a str),
    Shared(Rc<str>),
}

/// Built content with the depth of its nesting.
#[derive(Debug)]
pub struct Nested<T> {
    pub(super) content: T,
    depth: usize,
}

#[derive(Clone, Debug)]
pub enum List<'a> {
    /// With the schema of the list itself. Not a slice, which would make every value larger, and so dearer.
    Json(&'a Vec<Json>, Option<&'a dyn Schema>),
    Built(Rc<Nested<BuiltList<'a>>>),
}

#[derive(Debug)]
pub struct BuiltList<'a> {
    items: Vec<Value<'a>>,
    /// That of the set or map list to which items were added.
    schema: Option<&'a dyn Schema>,
}

#[derive(Clone, Debug)]
pub enum Map<'a> {
    Json(&'a serde_json::Map<String, Json>, Option<&'a dyn Schema>),
    Built(Rc<Nested<BTreeMap<Key<'a>, Value<'a>>>>),
    /// A device's attributes or capacities by domain: a missing key reads as an empty map, but is not `in` this one.
    Domains(Rc<Nested<BTreeMap<Key<'a>, Value<'a>>>>),
}

/// A map key. Equal numbers are the same key, whatever their type.
#[derive(Clone, Debug)]
pub enum Key<'a> {
    Bool(bool),
    Int(i64),
    Uint(u64),
    String(Text<'a>),
}

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Shared(text) => text,
        }
    }
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Self::String(Text::Borrowed(text))
    }
}

impl<'a> From<&'a Json> for Value<'a> {
    fn from(json: &'a Json) -> Self {
        match json {
            Json::Null => Self::Null,
            Json::Bool(flag) => Self::Bool(*flag),
            Json::Number(number) => {
                number.as_i64().map_or(Self::Double(number.as_f64().unwrap_or(f64::NAN)), Self::Int)
            }
            Json::String(text) => Self::from(text.as_str()),
            Json::Array(items) => Self::List(List::Json(items, None)),
            Json::Object(map) => Self::Map(Map::Json(map, None)),
        }
    }
}

fn nested<T>(content: T, inner_depth: Option<usize>) -> Result<Rc<Nested<T>>, Error> {
    let depth = inner_depth.unwrap_or(0) + 1;
    if depth > VALUE_DEPTH_MAX {
        return Err(Error::new(format!("value nesting exceeds the limit of {VALUE_DEPTH_MAX}")));
    }
    Ok(Rc::new(Nested { content, depth }))
}

impl<'a> Value<'a> {
    /// JSON with the types that its schema gives it (apiserver `pkg/cel/common/values.go`).
    pub fn typed(json: &'a Json, schema: Option<&'a dyn Schema>, budget: &Budget) -> Outcome<'a> {
        let Some(schema) = schema else { return Ok(json.into()) };
        Ok(match (json.into(), json) {
            (_, Json::Array(items)) => Self::List(List::Json(items, Some(schema))),
            (_, Json::Object(map)) => Self::Map(Map::Json(map, Some(schema))),
            (Self::Int(number), _) if schema.type_name() == "number" => Self::Double(number as f64),
            (Self::Double(number), _) if schema.type_name() == "integer" && number.fract() == 0.0 => {
                Self::Int(number as i64)
            }
            (plain, Json::String(text)) if matches!(schema.format(), "date-time" | "date" | "duration" | "byte") => {
                budget.charge(text.len())?;
                let converted = match schema.format() {
                    "date-time" => time::parse_timestamp(text).map(Self::Timestamp),
                    "date" => time::parse_timestamp(&format!("{text}T00:00:00Z")).map(Self::Timestamp),
                    "duration" => time::parse_duration(text).map(Self::Duration),
                    _ => STANDARD.decode(text).ok().map(|bytes| Self::Bytes(bytes.into())),
                };
                converted.unwrap_or(plain)
            }
            (plain, _) => plain,
        })
    }

    /// A copy of `text`.
    pub(super) fn string(text: &str, budget: &Budget) -> Outcome<'a> {
        budget.charge(ALLOCATION_TICKS + text.len())?;
        Ok(Self::String(Text::Shared(text.into())))
    }

    /// A string whose bytes were charged before it was built.
    pub(super) fn prepaid_string(text: String) -> Self {
        Self::String(Text::Shared(text.into()))
    }

    /// A list of the items, each charged as it is taken.
    pub(super) fn list(items: impl IntoIterator<Item = Outcome<'a>>, budget: &Budget) -> Outcome<'a> {
        let mut list = Vec::new();
        for item in items {
            budget.charge(ITEM_TICKS)?;
            list.push(item?);
        }
        Self::prepaid_list(list, budget)
    }

    /// A list whose items were charged [`ITEM_TICKS`] each.
    pub(super) fn prepaid_list(items: Vec<Self>, budget: &Budget) -> Outcome<'a> {
        Self::prepaid_list_of(items, None, budget)
    }

    /// The same, with the list type of `schema`.
    pub(super) fn prepaid_list_of(
        mut items: Vec<Self>,
        schema: Option<&'a dyn Schema>,
        budget: &Budget,
    ) -> Outcome<'a> {
        budget.charge(ALLOCATION_TICKS)?;
        items.shrink_to_fit();
        let depth = items.iter().map(Self::depth).max();
        Ok(Self::List(List::Built(nested(BuiltList { items, schema }, depth)?)))
    }

    /// A map whose entries were added with [`Key::insert`].
    pub(super) fn map(entries: BTreeMap<Key<'a>, Self>, budget: &Budget) -> Outcome<'a> {
        budget.charge(TREE_NODE_TICKS)?;
        let depth = entries.values().map(Self::depth).max();
        Ok(Self::Map(Map::Built(nested(entries, depth)?)))
    }

    /// See [`Map::Domains`].
    pub(super) fn domains(entries: BTreeMap<Key<'a>, Self>) -> Outcome<'a> {
        let depth = entries.values().map(Self::depth).max();
        Ok(Self::Map(Map::Domains(nested(entries, depth)?)))
    }

    /// An optional; an error if that nests the value too deeply.
    pub fn optional(value: Option<Self>) -> Outcome<'a> {
        let wrap = |value: Self| {
            let depth = value.depth();
            nested(value, Some(depth))
        };
        Ok(Self::Optional(value.map(wrap).transpose()?))
    }

    /// The content of an optional.
    pub(super) fn into_option(self) -> Result<Option<Self>, Error> {
        match self {
            Self::Optional(inner) => Ok(inner.map(|inner| inner.content.clone())),
            _ => Err(Error::NoSuchOverload),
        }
    }

    fn depth(&self) -> usize {
        match self {
            Self::List(List::Built(list)) => list.depth,
            Self::Map(Map::Built(map) | Map::Domains(map)) => map.depth,
            Self::Optional(Some(inner)) => inner.depth,
            _ => 0,
        }
    }

    /// The value of a `bool`.
    pub fn as_bool(&self) -> Option<bool> {
        if let Self::Bool(flag) = self { Some(*flag) } else { None }
    }

    /// The text of a `string`.
    pub fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    /// The name of the value's type, as `type()` gives it.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Duration(_) => types::DURATION,
            Self::Timestamp(_) => types::TIMESTAMP,
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Optional(_) => "optional_type",
            Self::Type(_) => "type",
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Format(_) => "kubernetes.NamedFormat",
            Self::Foreign(foreign) => foreign.type_name,
            Self::Authorizer(builder) => builder.type_name,
            Self::Decision(_) => "kubernetes.authorization.Decision",
            Self::Variables => "kubernetes.variables",
        }
    }

    /// The value as JSON. Bytes become base64; durations, timestamps and quantities become strings; an empty optional
    /// becomes null.
    ///
    /// # Errors
    /// Returns an error for a value that JSON cannot hold, or if the result exceeds the cost limit of one expression:
    /// lists that share their parts may stand for far more than they cost to build.
    pub fn to_json(&self, budget: &Budget) -> Result<Json, Error> {
        budget.limited(|| self.json(budget))
    }

    fn json(&self, budget: &Budget) -> Result<Json, Error> {
        budget.charge(ENTRY_TICKS)?;
        match self {
            Self::List(list) => {
                let mut items = Vec::new();
                for item in list.iter(budget) {
                    items.push(item?.json(budget)?);
                }
                Ok(Json::Array(items))
            }
            Self::Map(map) => {
                budget.charge(TREE_NODE_TICKS)?;
                let mut object = serde_json::Map::new();
                for entry in map.iter(budget) {
                    let (key, value) = entry?;
                    let key = key.as_str().ok_or_else(|| Error::new("JSON objects need string keys"))?;
                    budget.charge(key.len())?;
                    object.insert(key.to_owned(), value.json(budget)?);
                }
                Ok(Json::Object(object))
            }
            Self::Optional(Some(inner)) => inner.content.json(budget),
            scalar => scalar.scalar_json(budget),
        }
    }

    fn scalar_json(&self, budget: &Budget) -> Result<Json, Error> {
        Ok(match self {
            Self::Null | Self::Optional(None) => Json::Null,
            Self::Bool(flag) => (*flag).into(),
            Self::Int(number) => (*number).into(),
            Self::Uint(number) => (*number).into(),
            Self::Double(number) if number.is_finite() => (*number).into(),
            Self::String(text) => budget.charge(text.len()).map(|()| Json::from(&**text))?,
            Self::Bytes(bytes) => budget.charge(bytes.len()).map(|()| Json::from(STANDARD.encode(bytes)))?,
            Self::Duration(duration) => time::format_duration(*duration).into(),
            Self::Timestamp(since_epoch) => time::format_timestamp(*since_epoch).into(),
            Self::Quantity(quantity) => quantity.to_string().into(),
            other => return Err(Error::new(format!("this {} value has no JSON form", other.type_name()))),
        })
    }
}

impl<'a> List<'a> {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Json(items, _) => items.len(),
            Self::Built(list) => list.content.items.len(),
        }
    }

    /// The list's schema, if that makes it a set or a map list.
    pub(super) fn unordered_schema(&self) -> Option<&'a dyn Schema> {
        let schema = match self {
            Self::Json(_, schema) => *schema,
            Self::Built(list) => list.content.schema,
        };
        schema.filter(|schema| schema.is_unordered())
    }

    /// The item at an index below [`List::len`].
    pub(super) fn get(&self, index: usize, budget: &Budget) -> Outcome<'a> {
        match self {
            Self::Json(items, schema) => Value::typed(&items[index], schema.and_then(Schema::items), budget),
            Self::Built(list) => Ok(list.content.items[index].clone()),
        }
    }

    pub(super) fn iter(&self, budget: &Budget) -> impl DoubleEndedIterator<Item = Outcome<'a>> {
        (0..self.len()).map(move |index| self.get(index, budget))
    }
}

pub(super) type Entries<'s, 'a> = Box<dyn Iterator<Item = Result<(Value<'a>, Value<'a>), Error>> + 's>;

impl<'a> Map<'a> {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Json(map, _) => map.len(),
            Self::Built(map) | Self::Domains(map) => map.content.len(),
        }
    }

    /// Whether a schema says that the keys are property names, not data.
    pub(super) fn is_object(&self) -> bool {
        matches!(self, Self::Json(_, Some(schema)) if schema.is_object())
    }

    /// The value of a key. The properties of an object are also found by their escaped names.
    pub(super) fn get(&self, key: &Value<'a>, budget: &Budget) -> Result<Option<Value<'a>>, Error> {
        budget.charge(key.as_str().map_or(0, str::len) / 4)?;
        match (self, key) {
            (Self::Built(map) | Self::Domains(map), _) => {
                Ok(Key::new(key).and_then(|key| map.content.get(&key)).cloned())
            }
            (Self::Json(map, schema), Value::String(name)) => {
                let mut found = map.get_key_value(&**name);
                if found.is_none() && self.is_object() {
                    budget.charge(name.len())?;
                    found = unescape(name).and_then(|name| map.get_key_value(&name));
                }
                found.map(|(name, json)| Value::typed(json, schema.and_then(|s| s.field(name)), budget)).transpose()
            }
            (Self::Json(..), _) => Ok(None),
        }
    }

    pub(super) fn iter<'s>(&'s self, budget: &'s Budget) -> Entries<'s, 'a> {
        match self {
            Self::Built(map) | Self::Domains(map) => {
                Box::new(map.content.iter().map(|(key, value)| Ok((key.value(), value.clone()))))
            }
            Self::Json(map, schema) => Box::new(map.iter().map(move |(key, json)| {
                Ok((key.as_str().into(), Value::typed(json, schema.and_then(|s| s.field(key)), budget)?))
            })),
        }
    }
}

impl<'a> Key<'a> {
    pub(super) fn new(value: &Value<'a>) -> Option<Self> {
        Some(match value {
            Value::Bool(flag) => Self::Bool(*flag),
            Value::Int(number) => Self::Int(*number),
            Value::Uint(number) => Self::Uint(*number),
            Value::Double(number) if *number as i64 as f64 == *number => Self::Int(*number as i64),
            Value::String(text) => Self::String(text.clone()),
            _ => return None,
        })
    }

    fn value(&self) -> Value<'a> {
        match self {
            Self::Bool(flag) => Value::Bool(*flag),
            Self::Int(number) => Value::Int(*number),
            Self::Uint(number) => Value::Uint(*number),
            Self::String(text) => Value::String(text.clone()),
        }
    }

    /// Adds an entry to a map that is being built, and tells whether the key is new.
    pub(super) fn insert(
        entries: &mut BTreeMap<Self, Value<'a>>,
        key: &Value<'a>,
        value: Value<'a>,
        budget: &Budget,
    ) -> Result<bool, Error> {
        budget.charge(ENTRY_TICKS + key.as_str().map_or(0, str::len))?;
        let key = Self::new(key).ok_or_else(|| Error::new(format!("unsupported key type: {}", key.type_name())))?;
        Ok(entries.insert(key, value).is_none())
    }

    fn rank(&self) -> (u8, i128, &str) {
        match self {
            Self::Bool(flag) => (0, i128::from(*flag), ""),
            Self::Int(number) => (1, i128::from(*number), ""),
            Self::Uint(number) => (1, i128::from(*number), ""),
            Self::String(text) => (2, 0, text),
        }
    }
}

impl Ord for Key<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.rank().cmp(&other.rank())
    }
}

impl PartialOrd for Key<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.rank() == other.rank()
    }
}

impl Eq for Key<'_> {}
