//! The syntax tree. The parser bounds its depth, so every pass over it may recurse.

use super::library::Function;

#[derive(Debug)]
pub(crate) struct Expr {
    pub(crate) kind: Kind,
    /// Position in the source, in bytes.
    pub(super) offset: u32,
    pub(super) depth: u32,
}

#[derive(Debug)]
pub(crate) enum Kind {
    Literal(Literal),
    /// A variable of the environment, or the name of a type.
    Global(Box<str>),
    /// A comprehension variable, by its position among those in scope, outermost first.
    Local(usize),
    Select(Box<Expr>, Box<str>, Selection),
    /// `operand[key]`, or `operand[?key]` if the flag is set.
    Index(Box<[Expr; 2]>, bool),
    /// A function or an operator that evaluates all its arguments.
    Call(Box<Call>),
    /// A chain of `||` if the flag is set, else of `&&`.
    Logical(Vec<Expr>, bool),
    Conditional(Box<[Expr; 3]>),
    List(Vec<Element>),
    /// A map literal, or with a type name an object: `Object.spec{replicas: 1}`.
    Map(Option<Box<str>>, Box<[(Expr, Element)]>),
    Comprehension(Box<Comprehension>),
    /// `cel.bind(name, value, body)`: the value and the body.
    Bind(Box<[Expr; 2]>),
}

#[derive(Debug)]
pub(crate) enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Box<str>),
    Bytes(Box<[u8]>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    /// `a.b`
    Required,
    /// `a.?b`
    Optional,
    /// `has(a.b)`
    Presence,
}

#[derive(Debug)]
pub(crate) struct Call {
    pub(super) name: Box<str>,
    /// `None` if there is no function of this name.
    pub(super) function: Option<&'static Function>,
    /// Whether the first argument was written as the receiver.
    pub(super) has_receiver: bool,
    pub(super) args: Vec<Expr>,
}

/// An item of a list literal or a value of a map literal.
#[derive(Debug)]
pub(crate) struct Element {
    pub(super) value: Expr,
    /// Written with `?`: the value is an optional, and is left out if empty.
    pub(super) is_optional: bool,
}

impl Element {
    pub(super) fn is_constant(&self) -> bool {
        !self.is_optional && matches!(self.value.kind, Kind::Literal(_))
    }
}

/// A macro that binds variables.
#[derive(Debug)]
pub(crate) struct Comprehension {
    pub(super) form: Form,
    pub(crate) range: Expr,
    /// Binds the index or key and then the value; otherwise only a list's item or a map's key.
    pub(crate) has_two_variables: bool,
    pub(crate) filter: Option<Expr>,
    pub(crate) body: Expr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    All,
    Exists,
    ExistsOne,
    Filter,
    /// `map` and `transformList`.
    Map,
    TransformMap,
    TransformMapEntry,
    SortBy,
    OptMap,
    OptFlatMap,
}

impl Expr {
    pub(crate) fn children(&self) -> Vec<&Self> {
        match &self.kind {
            Kind::Literal(_) | Kind::Global(_) | Kind::Local(_) => Vec::new(),
            Kind::Select(operand, ..) => vec![operand],
            Kind::Index(parts, _) | Kind::Bind(parts) => parts.iter().collect(),
            Kind::Call(call) => call.args.iter().collect(),
            Kind::Logical(terms, _) => terms.iter().collect(),
            Kind::Conditional(parts) => parts.iter().collect(),
            Kind::List(items) => items.iter().map(|item| &item.value).collect(),
            Kind::Map(_, entries) => entries.iter().flat_map(|(key, element)| [key, &element.value]).collect(),
            Kind::Comprehension(inner) => [&inner.range, &inner.body].into_iter().chain(&inner.filter).collect(),
        }
    }

    /// Whether this expression or one of its parts satisfies `test`.
    pub(super) fn any(&self, test: &impl Fn(&Kind) -> bool) -> bool {
        let mut pending = vec![self];
        while let Some(next) = pending.pop() {
            if test(&next.kind) {
                return true;
            }
            pending.extend(next.children());
        }
        false
    }
}
