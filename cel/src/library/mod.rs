//! The functions and operators. Each library declares its signatures once; the checker and the run-time dispatch both
//! read them.
//!
//! A declaration is `name [name ...](parameter, ...) result`. A receiver is the first parameter, `A` and `B` are type
//! parameters, and `...` repeats the last parameter.

pub(super) mod authorizer;
mod conversions;
pub(super) mod delegated;
mod format;
mod kubernetes;
mod lists;
mod operators;
mod strings;
pub(super) mod time;

use std::collections::HashMap;
use std::sync::LazyLock;

use super::value::Outcome;
use super::{Budget, Error, Type, Value};

/// Runs the function of a name, with arguments that fit one of the library's declarations.
type Implementation = for<'a> fn(&str, &[Value<'a>], &Budget) -> Outcome<'a>;

const LIBRARIES: [(&str, Implementation); 9] = [
    (operators::DECLARATIONS, operators::call),
    (conversions::DECLARATIONS, conversions::call),
    (strings::DECLARATIONS, strings::call),
    (format::DECLARATIONS, format::call),
    (lists::DECLARATIONS, lists::call),
    (time::DECLARATIONS, time::call),
    (kubernetes::DECLARATIONS, kubernetes::call),
    (authorizer::DECLARATIONS, authorizer::call),
    (delegated::DECLARATIONS, delegated::call),
];

/// The functions that Kubernetes has added since 1.34, each with `Y` of its first `1.Y`.
pub(super) const LATER_FUNCTIONS: [(&str, u32); 1] = [("includes", 37)];

pub(super) static FUNCTIONS: LazyLock<HashMap<&'static str, Function>> = LazyLock::new(|| {
    let mut functions: HashMap<&str, Function> = HashMap::new();
    for (declarations, implementation) in LIBRARIES {
        for line in declarations.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (names, overload) = declaration(line, implementation).expect("declarations are well-formed");
            for name in names.split(' ') {
                let function = functions.entry(name).or_insert_with(|| Function { name, overloads: Vec::new() });
                function.overloads.push(overload.clone());
            }
        }
    }
    functions
});

/// All overloads of one name.
#[derive(Debug)]
pub(crate) struct Function {
    name: &'static str,
    overloads: Vec<Overload>,
}

#[derive(Clone, Debug)]
struct Overload {
    parameters: Vec<Type>,
    is_variadic: bool,
    result: Type,
    implementation: Implementation,
}

pub(super) fn find(name: &str) -> Option<&'static Function> {
    FUNCTIONS.get(name)
}

fn declaration(line: &'static str, implementation: Implementation) -> Option<(&'static str, Overload)> {
    let (names, rest) = line.split_once('(')?;
    let (parameters, result) = rest.split_once(") ")?;
    let is_variadic = parameters.ends_with("...");
    let parameters = parameters.trim_end_matches("...").split(", ").filter(|parameter| !parameter.is_empty());
    let parameters = parameters.map(declared_type).collect::<Option<_>>()?;
    Some((names, Overload { parameters, is_variadic, result: declared_type(result)?, implementation }))
}

/// A type in a declaration: `int`, `list<A>`, `map<A,B>`, `optional<A>`, or the name of an opaque type.
fn declared_type(text: &'static str) -> Option<Type> {
    Some(match text.strip_suffix('>').and_then(|text| text.split_once('<')) {
        Some(("list", item)) => Type::list(declared_type(item)?),
        Some(("optional", value)) => Type::optional(declared_type(value)?),
        Some((_, both)) => {
            let (key, value) = both.split_once(',')?;
            Type::map(declared_type(key)?, declared_type(value)?)
        }
        None => match text {
            "A" => Type::Parameter(0),
            "B" => Type::Parameter(1),
            "dyn" => Type::Dyn,
            "bool" => Type::Bool,
            "int" => Type::Int,
            "uint" => Type::Uint,
            "double" => Type::Double,
            "number" => Type::Number,
            "string" => Type::String,
            "bytes" => Type::Bytes,
            "duration" => Type::DURATION,
            "timestamp" => Type::TIMESTAMP,
            _ if text == "type" || text.contains('.') => Type::Opaque(text),
            _ => return None,
        },
    })
}

impl Function {
    /// The type of a call with these argument types; `None` if no overload takes them.
    pub(super) fn result_type(&self, args: &[Type]) -> Option<Type> {
        let results = self.overloads.iter().filter_map(|overload| {
            let mut bound = [None, None];
            let fits = overload.takes(args, |parameter, arg| bind(parameter, arg, &mut bound));
            fits.then(|| substitute(&overload.result, &bound))
        });
        results.reduce(|first, other| if first == other { first } else { Type::Dyn })
    }

    pub(super) fn call<'a>(&self, args: &[Value<'a>], budget: &Budget) -> Outcome<'a> {
        let overload = self.overloads.iter().find(|overload| overload.takes(args, is_instance));
        (overload.ok_or(Error::NoSuchOverload)?.implementation)(self.name, args, budget)
    }
}

impl Overload {
    fn takes<T>(&self, args: &[T], mut fits: impl FnMut(&Type, &T) -> bool) -> bool {
        let count = self.parameters.len();
        (args.len() == count || self.is_variadic && args.len() > count)
            && args.iter().enumerate().all(|(index, arg)| fits(&self.parameters[index.min(count - 1)], arg))
    }
}

/// Whether a value is of a declared type. Items of lists and maps are checked by the function that reads them.
fn is_instance(declared: &Type, value: &Value<'_>) -> bool {
    match declared {
        Type::Dyn | Type::Parameter(_) => true,
        Type::Number => matches!(value, Value::Int(_) | Value::Uint(_) | Value::Double(_)),
        Type::Null => matches!(value, Value::Null),
        Type::Bool => matches!(value, Value::Bool(_)),
        Type::Int => matches!(value, Value::Int(_)),
        Type::Uint => matches!(value, Value::Uint(_)),
        Type::Double => matches!(value, Value::Double(_)),
        Type::String => matches!(value, Value::String(_)),
        Type::Bytes => matches!(value, Value::Bytes(_)),
        Type::List(_) => matches!(value, Value::List(_)),
        Type::Map(..) | Type::Object(_) => matches!(value, Value::Map(_)),
        Type::Optional(_) => matches!(value, Value::Optional(_)),
        Type::Opaque(name) => value.type_name() == *name,
    }
}

/// Whether an argument fits a parameter; binds the type parameters that it determines.
fn bind(parameter: &Type, arg: &Type, bound: &mut [Option<Type>; 2]) -> bool {
    match (parameter, arg) {
        (Type::Parameter(index), _) => {
            bound[*index] = bound[*index].as_ref().map_or_else(|| Some(arg.clone()), |earlier| earlier.join(arg));
            bound[*index].is_some()
        }
        (Type::List(inner) | Type::Optional(inner), Type::Dyn) => bind(inner, arg, bound),
        (Type::List(inner), Type::List(actual)) | (Type::Optional(inner), Type::Optional(actual)) => {
            bind(inner, actual, bound)
        }
        (Type::Map(key, value), Type::Map(k, v)) => bind(key, k, bound) && bind(value, v, bound),
        (Type::Map(key, value), Type::Object(_)) => bind(key, &Type::String, bound) && bind(value, &Type::Dyn, bound),
        (Type::Number, _) => arg.is_number() || *arg == Type::Dyn,
        _ => parameter.accepts(arg),
    }
}

fn substitute(result: &Type, bound: &[Option<Type>; 2]) -> Type {
    match result {
        Type::Parameter(index) => bound[*index].clone().unwrap_or(Type::Dyn),
        Type::List(item) => Type::list(substitute(item, bound)),
        Type::Optional(value) => Type::optional(substitute(value, bound)),
        other => other.clone(),
    }
}
