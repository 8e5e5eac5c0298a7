//! Compile errors, in cel-go's layout, and evaluation errors.

use std::fmt::Write as _;

use super::AccessCheck;

/// Longest source line that is quoted under a compile error, in bytes.
const SNIPPET_BYTES_MAX: usize = 2000;
/// Longest part of a client's value that an error quotes, in characters.
const EXCERPT_CHARS_MAX: usize = 200;

/// One syntax or type error.
#[derive(Debug)]
pub(super) struct Issue {
    /// Position in the source, in bytes.
    pub(super) offset: usize,
    pub(super) message: String,
}

impl Issue {
    pub(super) fn syntax(offset: usize, message: impl std::fmt::Display) -> Self {
        Self { offset, message: format!("Syntax error: {message}") }
    }
}

/// Why an expression does not compile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(clippy::exhaustive_enums, reason = "released")]
pub enum CompileError {
    /// Syntax or type errors, each with its line and column.
    #[error("compilation failed: {0}")]
    Invalid(String),
    /// The expression has a type that its field does not take.
    #[error("must evaluate to {expected} but got {actual}")]
    ResultType {
        /// The types that the field takes.
        expected: String,
        /// The type of the expression.
        actual: String,
    },
}

impl CompileError {
    pub(super) fn from_issues(source: &str, issues: &[Issue]) -> Self {
        let mut text = String::new();
        for Issue { offset, message } in issues {
            let (before, after) = source.split_at_checked(*offset).unwrap_or((source, ""));
            let line = before.matches('\n').count() + 1;
            let head = before.rsplit('\n').next().unwrap_or("");
            let tail = after.split('\n').next().unwrap_or("");
            let column = head.chars().count();

            let mut issue = format!("ERROR: <input>:{line}:{}: {message}", column + 1);
            if head.len() + tail.len() <= SNIPPET_BYTES_MAX {
                write!(issue, "\n | {head}{tail}\n | {}^", ".".repeat(column)).expect("a String takes any write");
            }
            if !text.is_empty() {
                text.push('\n');
            }
            text.push_str(&issue);
        }
        Self::Invalid(text)
    }
}

/// Why an evaluation has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(clippy::exhaustive_enums, reason = "released")]
pub enum Error {
    /// An error value in CEL's sense, such as a missing key. `&&`, `||`, `all` and `exists` may absorb it.
    #[error("{0}")]
    Evaluation(String),
    /// No overload of a function takes these arguments. Absorbed like [`Error::Evaluation`].
    #[error("no such overload")]
    NoSuchOverload,
    /// The expression exceeded [`EXPRESSION_COST_MAX`](super::limits::EXPRESSION_COST_MAX).
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// The [`Budget`](super::Budget) that several expressions share is used up.
    #[error("validation failed due to running out of cost budget, no further validation rules will be run")]
    BudgetExhausted,
    /// The expression needs an authorization decision. The caller obtains it and evaluates again.
    #[error("an authorization decision is pending")]
    AuthorizationPending(Box<AccessCheck>),
}

impl Error {
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self::Evaluation(message.into())
    }

    /// Whether the error ends the evaluation, whatever the other operands are.
    pub(super) fn is_fatal(&self) -> bool {
        !matches!(self, Self::Evaluation(_) | Self::NoSuchOverload)
    }
}

/// The beginning of a client's text, for an error message.
pub(super) fn excerpt(text: &str) -> &str {
    text.char_indices().nth(EXCERPT_CHARS_MAX).map_or(text, |(end, _)| &text[..end])
}
