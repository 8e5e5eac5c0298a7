//! What the interpreter and the cost estimate need to know of a JSON value's schema.

/// A node of an OpenAPI schema.
pub trait Schema: std::fmt::Debug {
    /// `object`, `number` and so on; empty for any type.
    fn type_name(&self) -> &str {
        ""
    }

    /// The format of a string, such as `date-time`; empty if it has none.
    fn format(&self) -> &str {
        ""
    }

    /// The schema of a list's items.
    fn items(&self) -> Option<&dyn Schema> {
        None
    }

    /// Whether the value is a list whose items are distinct, and whose order has no meaning.
    fn is_unordered(&self) -> bool {
        false
    }

    /// The fields that identify an item of an [unordered](Self::is_unordered) list; none if the list is a set.
    fn list_map_keys(&self) -> &[String] {
        &[]
    }

    /// The schema of a property, or else that of a map's values.
    fn field(&self, name: &str) -> Option<&dyn Schema>;

    /// The schema of a map's values.
    fn values(&self) -> Option<&dyn Schema>;

    /// Whether the keys are property names, not data.
    fn is_object(&self) -> bool;

    /// The bound on a list's items, a map's entries or a string's bytes.
    fn length_max(&self) -> Option<u64>;
}
