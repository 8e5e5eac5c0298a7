//! The types that the checker knows.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::unescape;

/// Nodes of a list, map or optional type. Larger types become `dyn`: `{x: x}` in a chain of macros would otherwise
/// double the type at each link.
const TYPE_NODES_MAX: usize = 32;

pub(super) const DURATION: &str = "google.protobuf.Duration";
pub(super) const TIMESTAMP: &str = "google.protobuf.Timestamp";

/// The type of a variable or an expression.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Type {
    /// Any value; checked at run time.
    Dyn,
    /// The type of `null`.
    Null,
    /// `bool`.
    Bool,
    /// `int`.
    Int,
    /// `uint`.
    Uint,
    /// `double`.
    Double,
    /// `string`.
    String,
    /// `bytes`.
    Bytes,
    /// `list(T)`; see [`Type::list`].
    List(Arc<Type>),
    /// `map(K, V)`; see [`Type::map`].
    Map(Arc<Type>, Arc<Type>),
    /// `optional_type(T)`; see [`Type::optional`].
    Optional(Arc<Type>),
    /// An object with named fields; see [`Type::object`].
    Object(Arc<ObjectType>),
    /// A type without fields that functions work on, such as `kubernetes.Quantity`.
    Opaque(&'static str),
    /// In signatures: `int`, `uint` or `double`.
    #[doc(hidden)]
    Number,
    /// In signatures: a type parameter.
    #[doc(hidden)]
    Parameter(usize),
}

/// The name and fields of an object type.
#[derive(Debug)]
pub struct ObjectType {
    name: String,
    /// `None`: any field, of type `dyn`.
    fields: Option<BTreeMap<String, Type>>,
}

/// By identity or name: comparing fields would take time in proportion to a whole schema.
impl PartialEq for ObjectType {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other) || self.fields.is_none() && other.fields.is_none() && self.name == other.name
    }
}

impl ObjectType {
    pub(super) fn field(&self, name: &str) -> Option<Type> {
        let Some(fields) = &self.fields else { return Some(Type::Dyn) };
        fields.get(name).or_else(|| fields.get(&unescape(name)?)).cloned()
    }
}

/// The type that an identifier such as `int` denotes, by the name that `type()` gives.
pub(super) fn named(identifier: &str) -> Option<&'static str> {
    let simple =
        ["bool", "bytes", "double", "int", "list", "map", "null_type", "optional_type", "string", "type", "uint"];
    simple.into_iter().chain([DURATION, TIMESTAMP, "net.IP", "net.CIDR"]).find(|name| *name == identifier)
}

impl Type {
    /// The type of `duration(...)`.
    pub const DURATION: Self = Self::Opaque(DURATION);
    /// The type of `timestamp(...)`.
    pub const TIMESTAMP: Self = Self::Opaque(TIMESTAMP);
    /// The type of the variable `authorizer`.
    pub const AUTHORIZER: Self = Self::Opaque("kubernetes.authorization.Authorizer");
    /// The type of `authorizer.requestResource`.
    pub const RESOURCE_CHECK: Self = Self::Opaque("kubernetes.authorization.ResourceCheck");
    /// The type of a policy's `variables`.
    pub(super) const VARIABLES: Self = Self::Opaque("kubernetes.variables");

    /// A list of `item`.
    pub fn list(item: Self) -> Self {
        Self::List(item.bounded())
    }

    /// A map from `key` to `value`.
    pub fn map(key: Self, value: Self) -> Self {
        Self::Map(key.bounded(), value.bounded())
    }

    /// An optional `value`.
    pub fn optional(value: Self) -> Self {
        Self::Optional(value.bounded())
    }

    /// An object with exactly these fields, by their unescaped names.
    pub fn object<N: Into<String>>(name: &str, fields: impl IntoIterator<Item = (N, Self)>) -> Self {
        let fields = fields.into_iter().map(|(name, field)| (name.into(), field)).collect();
        Self::Object(Arc::new(ObjectType { name: name.to_owned(), fields: Some(fields) }))
    }

    /// An object that may have any field.
    pub fn open_object(name: &str) -> Self {
        Self::Object(Arc::new(ObjectType { name: name.to_owned(), fields: None }))
    }

    fn bounded(self) -> Arc<Self> {
        Arc::new(if self.nodes() < TYPE_NODES_MAX { self } else { Self::Dyn })
    }

    fn nodes(&self) -> usize {
        match self {
            Self::List(inner) | Self::Optional(inner) => 1 + inner.nodes(),
            Self::Map(key, value) => 1 + key.nodes() + value.nodes(),
            _ => 1,
        }
    }

    pub(super) fn is_number(&self) -> bool {
        matches!(self, Self::Int | Self::Uint | Self::Double)
    }

    /// The type that covers both, or `None` if their values can never be equal.
    pub(super) fn join(&self, other: &Self) -> Option<Self> {
        Some(match (self, other) {
            _ if self == other => self.clone(),
            (Self::List(a), Self::List(b)) => Self::list(a.join(b)?),
            (Self::Optional(a), Self::Optional(b)) => Self::optional(a.join(b)?),
            (Self::Map(k1, v1), Self::Map(k2, v2)) => Self::map(k1.join(k2)?, v1.join(v2)?),
            (Self::Dyn | Self::Null, _) | (_, Self::Dyn | Self::Null) => Self::Dyn,
            (Self::Object(_) | Self::Map(..), Self::Object(_) | Self::Map(..)) => Self::Dyn,
            _ if self.is_number() && other.is_number() => Self::Dyn,
            _ => return None,
        })
    }

    /// Whether an expression of type `actual` may have a value of this type.
    pub(super) fn accepts(&self, actual: &Self) -> bool {
        match (self, actual) {
            (Self::Dyn, _) | (_, Self::Dyn) => true,
            (Self::List(a), Self::List(b)) | (Self::Optional(a), Self::Optional(b)) => a.accepts(b),
            (Self::Map(k1, v1), Self::Map(k2, v2)) => k1.accepts(k2) && v1.accepts(v2),
            _ => self == actual,
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::List(item) => return write!(f, "list({item})"),
            Self::Map(key, value) => return write!(f, "map({key}, {value})"),
            Self::Optional(value) => return write!(f, "optional_type({value})"),
            Self::Dyn | Self::Number | Self::Parameter(_) => "dyn",
            Self::Null => "null",
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Uint => "uint",
            Self::Double => "double",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Object(object) => super::error::excerpt(&object.name),
            Self::Opaque(DURATION) => "duration",
            Self::Opaque(TIMESTAMP) => "timestamp",
            Self::Opaque(name) => name,
        })
    }
}
