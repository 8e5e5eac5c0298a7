//! Compilation: an [`Environment`] declares what an expression may name, and compiles it into a [`Program`].

use std::collections::HashMap;

use serde_json::Value as Json;

use super::ast::{Expr, Kind, Literal};
use super::{Activation, Budget, CompileError, Error, Type, Value, checker, interpreter, library, parser};

/// The variables and object types that expressions may name. All functions are always available.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    pub(super) globals: HashMap<String, Type>,
    /// The fields of `variables`.
    pub(super) variables: HashMap<String, Type>,
    constructible: HashMap<String, Type>,
    /// Whether `cel.bind` exists. Kubernetes has it in device selectors only.
    pub(super) has_bindings: bool,
}

impl Environment {
    /// Declares a variable.
    #[must_use]
    pub fn variable(mut self, name: &str, of_type: Type) -> Self {
        self.globals.insert(name.to_owned(), of_type);
        self
    }

    /// Declares `variables.<name>`, a policy variable; see [`Activation::with_variables`].
    pub fn declare_policy_variable(&mut self, name: &str, of_type: Type) {
        self.globals.insert("variables".to_owned(), Type::VARIABLES);
        self.variables.insert(name.to_owned(), of_type);
    }

    /// Lets expressions construct an object type: `name{field: value}`. The types of its fields are named by their
    /// path, `name.field{...}`, and may have any field.
    #[must_use]
    pub fn constructor(mut self, name: &str, object: Type) -> Self {
        self.constructible.insert(name.to_owned(), object);
        self
    }

    /// The type of `name{...}`, if expressions may construct it.
    pub fn constructible(&self, name: &str) -> Option<Type> {
        match name.split_once('.') {
            None => self.constructible.get(name).cloned(),
            Some((root, _)) => self.constructible.contains_key(root).then(|| Type::open_object(name)),
        }
    }

    /// Parses and type-checks an expression. Its type must be one of `results`, or `dyn`; an empty slice takes any
    /// type. The caller still has to check the value of a `dyn` expression.
    ///
    /// # Errors
    /// Returns the syntax and type errors, or the limit that the expression exceeds.
    pub fn compile(&self, source: &str, results: &[Type]) -> Result<Program, CompileError> {
        let Program { root, .. } = Program::parse(source)?;
        let result = checker::check(&root, self).map_err(|issues| CompileError::from_issues(source, &issues))?;
        if results.is_empty() || results.iter().any(|expected| expected.accepts(&result)) {
            return Ok(Program { root, result });
        }

        let names: Vec<String> = results.iter().map(Type::to_string).collect();
        let expected = if let [only] = &names[..] { only.clone() } else { format!("one of [{}]", names.join(" ")) };
        Err(CompileError::ResultType { expected, actual: result.to_string() })
    }
}

/// A compiled expression.
#[derive(Debug)]
pub struct Program {
    pub(crate) root: Expr,
    result: Type,
}

impl Program {
    /// Parses an expression without checking types, which are then checked at run time only.
    pub fn parse(source: &str) -> Result<Self, CompileError> {
        let root = parser::parse(source).map_err(|issue| CompileError::from_issues(source, &[issue]))?;
        Ok(Self { root, result: Type::Dyn })
    }

    /// The type that the checker inferred.
    pub fn result_type(&self) -> &Type {
        &self.result
    }

    /// Whether the expression names a variable.
    pub fn references(&self, variable: &str) -> bool {
        self.root.any(&|kind| matches!(kind, Kind::Global(name) if **name == *variable))
    }

    /// Whether the expression reads `variable.field`, `variable.?field` or `variable['field']`.
    pub fn selects(&self, variable: &str, field: &str) -> bool {
        let is_variable = |operand: &Expr| matches!(&operand.kind, Kind::Global(name) if **name == *variable);
        let is_field = |key: &Expr| matches!(&key.kind, Kind::Literal(Literal::String(name)) if **name == *field);
        self.root.any(&|kind| match kind {
            Kind::Select(operand, name, _) => is_variable(operand) && **name == *field,
            Kind::Index(parts, _) => is_variable(&parts[0]) && is_field(&parts[1]),
            _ => false,
        })
    }

    /// A function that the expression calls and Kubernetes `1.minor` lacks, with `Y` of the `1.Y` that added it.
    #[doc(hidden)]
    pub fn later_function(&self, minor: u32) -> Option<(&'static str, u32)> {
        let calls = |name: &str| self.root.any(&|kind| matches!(kind, Kind::Call(call) if *call.name == *name));
        library::LATER_FUNCTIONS.into_iter().find(|(name, since)| *since > minor && calls(name))
    }

    /// Evaluates the expression and charges its cost to `budget`.
    ///
    /// # Errors
    /// Returns the error that the expression evaluates to, or the cost limit that it exceeds.
    pub fn evaluate<'a>(&'a self, activation: &Activation<'a>, budget: &Budget) -> Result<Value<'a>, Error> {
        interpreter::evaluate(&self.root, activation, budget, 0)
    }

    /// Evaluates the expression over JSON variables, with a budget of its own; see [`Value::to_json`] for the result.
    ///
    /// # Errors
    /// As [`Program::evaluate`].
    pub fn evaluate_json(&self, variables: &[(&str, &Json)]) -> Result<Json, Error> {
        let budget = Budget::default();
        let mut activation = Activation::default();
        for (name, value) in variables {
            activation = activation.with(name, Value::from(*value));
        }
        self.evaluate(&activation, &budget)?.to_json(&budget)
    }
}
