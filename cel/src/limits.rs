//! Limits on expressions and regular expressions. The cost limits are upstream's (apiserver `pkg/apis/cel/config.go`).
//!
//! The depth limits keep an unoptimised build within a 2 MiB thread stack, which a test checks.

/// Length of an expression, in characters.
pub const EXPRESSION_CHARS_MAX: usize = 100_000;
/// Nesting of parentheses, brackets, braces and conditionals.
pub const NESTING_MAX: usize = 100;
/// Depth of the syntax tree. Each link of a chain such as `a + b + c` or `a.b.c` is a level; `&&` and `||` chains are
/// one level.
pub const TREE_DEPTH_MAX: usize = 250;
/// Depth of an evaluation, including the policy variables that it reads.
pub const EVALUATION_DEPTH_MAX: usize = 300;
/// Nesting of the lists, maps and optionals that an evaluation builds.
pub const VALUE_DEPTH_MAX: usize = 64;
/// Cost of one evaluation of one expression. A unit is one step, or ten bytes read or allocated.
pub const EXPRESSION_COST_MAX: u64 = 1_000_000;
/// Cost of all rules on one custom resource, or of one policy binding on one request.
pub const OBJECT_COST_MAX: u64 = 10_000_000;
/// Cost of all match conditions of one webhook or policy on one request.
pub const MATCH_CONDITIONS_COST_MAX: u64 = 2_500_000;
/// Length of the result of a `messageExpression`, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 5 * 1024;
/// Length of a regular expression, in bytes.
pub const PATTERN_BYTES_MAX: usize = 16 * 1024;
/// Nesting of groups and repetitions in a regular expression.
pub const PATTERN_NESTING_MAX: u32 = 100;
/// Size of a compiled regular expression, in bytes.
pub const PATTERN_COMPILED_BYTES_MAX: usize = 10 * 1024 * 1024;
/// Items of a list or map that declares no bound, in a cost estimate: about what fits into a request.
pub const ITEMS_UNBOUNDED: f64 = 1e6;
