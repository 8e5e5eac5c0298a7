//! Regular expressions in Go's syntax (RE2), for CEL and for a schema's `pattern`.
//!
//! They are translated for the `regex` crates, which differ in what a class may contain, in what `\d`, `\w` and `\s`
//! mean, and in where a brace is a literal.

use std::collections::HashMap;
use std::convert::Infallible;
use std::iter::Peekable;
use std::str::Chars;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use regex_automata::meta::{Config, Regex};
use regex_automata::nfa::thompson::WhichCaptures;
use regex_syntax::ast::{self, Ast, ClassSetItem};
use regex_syntax::hir::translate::Translator;
use regex_syntax::hir::{Hir, HirKind};

use super::budget::UNIT;
use super::limits::{PATTERN_BYTES_MAX, PATTERN_COMPILED_BYTES_MAX, PATTERN_NESTING_MAX};
use super::{Budget, Error};

/// Memory for the compiled patterns that the process keeps, in bytes.
const CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Memory for the lazy DFA that a pattern builds while it matches, in bytes.
const DFA_BYTES_MAX: usize = 128 * 1024;
/// What the cache assumes a pattern's lazy DFA to take, in bytes. Most take far less than the limit.
const DFA_BYTES_TYPICAL: usize = 16 * 1024;
/// Ticks for translating one Unicode class, which may have to be case-folded.
const UNICODE_CLASS_TICKS: usize = 1000 * UNIT;
/// Ticks for case-folding one code point of a class. The regex crates look each one up.
const FOLD_TICKS: usize = 2;
/// The code points of a negated class, and of a named one such as `\p{L}`.
const ALL_CODE_POINTS: usize = 0x11_0000;
const NAMED_CODE_POINTS: usize = 200_000;
/// Positions of a pattern that one tick pays for, for each byte of text. Matching is linear in both at worst.
const POSITIONS_PER_TICK: usize = 8;
/// `findAll` may scan the rest of the text for each match, but hardly ever does: it pays this fraction of that.
const RESCAN_DISCOUNT: usize = 8;

static CACHE: LazyLock<Mutex<Cache>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Cache {
    patterns: HashMap<String, Arc<Pattern>>,
    bytes: usize,
}

/// A compiled regular expression.
#[derive(Debug)]
pub struct Pattern {
    regex: Regex,
    ticks_per_byte: usize,
    work: usize,
}

/// Why a pattern does not compile.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct PatternError {
    pub(super) message: String,
    /// The ticks that it took to find out.
    pub(super) work: usize,
}

impl PatternError {
    fn new(problem: impl std::fmt::Display, work: usize) -> Self {
        Self { message: format!("error parsing regexp: {problem}"), work }
    }
}

impl Pattern {
    /// Compiles a pattern, or takes it from the cache of the process.
    pub fn cached(text: &str) -> Result<Arc<Self>, PatternError> {
        Self::cached_within(text, usize::MAX)
    }

    /// As [`Self::cached`], but it does not begin a compilation that would take more than `ticks_max`.
    pub(super) fn cached_within(text: &str, ticks_max: usize) -> Result<Arc<Self>, PatternError> {
        if let Some(known) = CACHE.lock().patterns.get(text) {
            return Ok(Arc::clone(known));
        }

        let pattern = Arc::new(Self::compile_within(text, ticks_max)?);
        let bytes = text.len() + pattern.regex.memory_usage() + DFA_BYTES_TYPICAL;

        let mut cache = CACHE.lock();
        if cache.bytes + bytes > CACHE_BYTES_MAX {
            *cache = Cache::default();
        }
        cache.bytes += bytes;
        cache.patterns.insert(text.to_owned(), Arc::clone(&pattern));
        Ok(pattern)
    }

    /// Checks the syntax only, in linear time.
    pub fn check_syntax(text: &str) -> Result<(), PatternError> {
        parse(text).map(drop)
    }

    fn compile_within(text: &str, ticks_max: usize) -> Result<Self, PatternError> {
        let (translated, ast) = parse(text)?;

        // With flags such as `(?i)`, any range may have to be case-folded.
        let has_flags = text.split("(?").skip(1).any(|group| !group.starts_with([':', 'P', '<']));
        let Ok(folded) = if has_flags { ast::visit(&ast, ClassWidths(0)) } else { Ok(0) };
        let work =
            (text.matches(r"\p").count() + text.matches(r"\P").count()) * UNICODE_CLASS_TICKS + folded * FOLD_TICKS;
        if work > ticks_max {
            return Err(PatternError::new("expression too large: its classes are too costly", work));
        }

        let hir =
            Translator::new().translate(&translated, &ast).map_err(|error| PatternError::new(error.kind(), work))?;
        let config = Config::new()
            .nfa_size_limit(Some(PATTERN_COMPILED_BYTES_MAX))
            .hybrid_cache_capacity(DFA_BYTES_MAX)
            .which_captures(WhichCaptures::Implicit);
        let regex = Regex::builder().configure(config).build_from_hir(&hir).map_err(|_| {
            let problem = format!("expression too large: exceeds {PATTERN_COMPILED_BYTES_MAX} bytes when compiled");
            PatternError::new(problem, work + PATTERN_COMPILED_BYTES_MAX)
        })?;

        let ticks_per_byte = positions(&hir).div_ceil(POSITIONS_PER_TICK);
        Ok(Self { work: work + regex.memory_usage(), regex, ticks_per_byte })
    }

    /// The ticks that compiling the pattern takes.
    pub(super) fn work(&self) -> usize {
        self.work
    }

    fn scan_ticks(&self, bytes: usize) -> usize {
        (bytes + 1).saturating_mul(self.ticks_per_byte)
    }

    /// Whether the pattern matches anywhere in `text`. The search is charged to `budget` before it runs.
    pub fn is_match(&self, text: &str, budget: &Budget) -> Result<bool, Error> {
        budget.charge(self.scan_ticks(text.len()))?;
        Ok(self.regex.is_match(text))
    }

    /// The first `limit` matches.
    pub(super) fn find_all<'t>(&self, text: &'t str, limit: usize, budget: &Budget) -> Result<Vec<&'t str>, Error> {
        budget.charge(self.scan_ticks(text.len()))?;
        let mut matches = Vec::new();
        for found in self.regex.find_iter(text).take(limit) {
            budget.charge(size_of::<&str>() + self.scan_ticks(text.len() - found.end()) / RESCAN_DISCOUNT)?;
            matches.extend(text.get(found.range()));
        }
        Ok(matches)
    }
}

/// Sums the code points of a pattern's classes.
struct ClassWidths(usize);

impl ast::Visitor for ClassWidths {
    type Output = usize;
    type Err = Infallible;

    fn finish(self) -> Result<usize, Infallible> {
        Ok(self.0)
    }

    fn visit_pre(&mut self, ast: &Ast) -> Result<(), Infallible> {
        if matches!(ast, Ast::ClassUnicode(_)) {
            self.0 += NAMED_CODE_POINTS;
        }
        Ok(())
    }

    /// A whole class is negated after it is folded, and a member of one before.
    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        self.0 += match item {
            ClassSetItem::Range(range) => (range.end.c as usize).saturating_sub(range.start.c as usize) + 1,
            ClassSetItem::Bracketed(class) if class.negated => ALL_CODE_POINTS,
            ClassSetItem::Ascii(class) if class.negated => ALL_CODE_POINTS,
            ClassSetItem::Unicode(class) if class.is_negated() => ALL_CODE_POINTS,
            ClassSetItem::Unicode(_) => NAMED_CODE_POINTS,
            _ => 0,
        };
        Ok(())
    }
}

fn parse(text: &str) -> Result<(String, Ast), PatternError> {
    if text.len() > PATTERN_BYTES_MAX {
        return Err(PatternError::new(format_args!("expression too large: exceeds {PATTERN_BYTES_MAX} bytes"), 0));
    }

    let translated = translated(text);
    let parsed = ast::parse::ParserBuilder::new().nest_limit(PATTERN_NESTING_MAX).build().parse(&translated);
    parsed.map(|ast| (translated, ast)).map_err(|error| PatternError::new(error.kind(), 0))
}

/// The characters and classes of a pattern, with counted repetitions written out.
fn positions(hir: &Hir) -> usize {
    let inner = hir.kind().subs().iter().map(positions).fold(0, usize::saturating_add);
    match hir.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Repetition(repetition) => {
            inner.saturating_mul(repetition.max.unwrap_or(repetition.min).max(1) as usize)
        }
        _ => inner.max(1),
    }
}

/// Perl's classes, which in Go are ASCII only.
fn perl_class(letter: char) -> Option<&'static str> {
    Some(match letter {
        'd' => "[0-9]",
        'D' => "[^0-9]",
        's' => r"[\t\n\f\r ]",
        'S' => r"[^\t\n\f\r ]",
        'w' => "[0-9A-Za-z_]",
        'W' => "[^0-9A-Za-z_]",
        _ => return None,
    })
}

fn literal(c: char) -> String {
    regex::escape(c.encode_utf8(&mut [0; 4]))
}

fn translated(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len() + 8);
    let mut rest = pattern.chars().peekable();
    while let Some(c) = rest.next() {
        match c {
            '\\' => escape(&mut rest, &mut out),
            '[' => class(&mut rest, &mut out),
            '{' if !is_repetition(rest.clone()) => out.push_str(r"\{"),
            c => out.push(c),
        }
    }
    out
}

/// Translates the escape sequence after a backslash.
fn escape(rest: &mut Peekable<Chars<'_>>, out: &mut String) {
    match rest.next() {
        Some('Q') => {
            while let Some(c) = rest.next() {
                if c == '\\' && rest.next_if_eq(&'E').is_some() {
                    break;
                }
                out.push_str(&literal(c));
            }
        }
        Some('b') => out.push_str(r"(?-u:\b)"),
        Some(c) => match perl_class(c) {
            Some(class) => out.push_str(class),
            None if c.is_ascii_alphanumeric() => named_escape(c, rest, out),
            None => out.push_str(&literal(c)),
        },
        // A trailing backslash, which the parser rejects.
        None => out.push('\\'),
    }
}

/// Copies an escape such as `\n`, `\p{Greek}` or `\x{10FFFF}`.
fn named_escape(letter: char, rest: &mut Peekable<Chars<'_>>, out: &mut String) {
    out.extend(['\\', letter]);
    if matches!(letter, 'p' | 'P' | 'x') && rest.peek() == Some(&'{') {
        out.extend(std::iter::from_fn(|| rest.next_if(|c| *c != '}')));
        out.extend(rest.next());
    }
}

/// Whether the brace that was just read begins a repetition: `{2}`, `{2,}`, `{2,3}`.
fn is_repetition(rest: Peekable<Chars<'_>>) -> bool {
    const REPETITION_CHARS_MAX: usize = 24;
    let inside: String = rest.take(REPETITION_CHARS_MAX).take_while(|c| *c != '}').collect();
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    match inside.split_once(',') {
        Some((least, most)) => digits(least) && (most.is_empty() || digits(most)),
        None => digits(&inside),
    }
}

/// Translates a character class, escaping everything that is a literal in Go.
fn class(rest: &mut Peekable<Chars<'_>>, out: &mut String) {
    out.push('[');
    if rest.next_if_eq(&'^').is_some() {
        out.push('^');
    }

    let mut is_first = true;
    // Whether the next member ends a range.
    let mut is_range = false;
    while let Some(c) = rest.next() {
        match c {
            ']' if !is_first => {
                out.push(']');
                return;
            }
            '[' if rest.peek() == Some(&':') => {
                // `[:alpha:]`
                out.push('[');
                for c in rest.by_ref() {
                    out.push(c);
                    if c == ']' {
                        break;
                    }
                }
            }
            '\\' => match rest.next() {
                Some(c) if perl_class(c).is_some() => out.push_str(perl_class(c).unwrap_or_default()),
                Some(c) if c.is_ascii_alphanumeric() => named_escape(c, rest, out),
                Some(c) => out.push_str(&literal(c)),
                None => out.push('\\'),
            },
            '-' if !is_first && !is_range && rest.peek().is_some_and(|next| *next != ']') => {
                out.push('-');
                is_range = true;
                continue;
            }
            c => out.push_str(&literal(c)),
        }
        is_first = false;
        is_range = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compile(text: &str) -> Result<Pattern, PatternError> {
        Pattern::compile_within(text, usize::MAX)
    }

    #[test]
    fn wide_ranges_that_ignore_case_are_charged_before_they_are_folded() {
        let wide = format!("(?i){}", "[ -\u{10ffff}]".repeat(300));
        assert_eq!(Budget::default().pattern(&wide).unwrap_err(), Error::BudgetExhausted);
        assert!(Budget::new(10_000).pattern("(?i)^[a-z0-9]+[^/]$").is_ok());
    }

    #[test]
    fn expressions_mean_what_they_mean_in_go() {
        for (pattern, good, bad) in [
            (r"^\d+$", "12", "١٢"),
            (r"^[\w.-]+$", "a_b.c-d", "ä"),
            (r"^[^[]+$", "a]", "a["),
            (r"^[a-z&&b]+$", "a&b", "B"),
            (r"^[--/]$", ".", "a"),
            (r"^[a-z-]+$", "a-b", "a_b"),
            (r"^[]a]+$", "]a", "b"),
            (r"^{{.*}}$", "{{x}}", "{x}"),
            (r"^a{2}$", "aa", "a"),
            (r"^a{,2}$", "a{,2}", "aa"),
            (r"^[[:alpha:]]\/$", "a/", "1/"),
            (r"^\Qa.b\E+$", "a.bb", "axb"),
            (r"^\p{Greek}[\p{L}\x{2d}]+$", "αa-", "aa"),
            (r"^\<b\>$", "<b>", "b"),
            (r"^(?:[-A-Za-z0-9/._~!$&'()*+,;=:]|[%][0-9a-fA-F]{2})+$", "/a%2F~b", "%zz"),
            (r"^(\d+|\*)(/\d+)?(\s+(\d+|\*)(/\d+)?){4}$", "* * * * */5", "* *"),
        ] {
            let compiled = compile(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
            assert!(compiled.regex.is_match(good), "{pattern} {good}");
            assert!(!compiled.regex.is_match(bad), "{pattern} {bad}");
        }

        assert!(compile("a(").is_err() && compile("[a").is_err());
    }

    #[test]
    fn patterns_past_a_limit_are_rejected() {
        let error = |pattern: &str| compile(pattern).unwrap_err().message;
        assert!(error(&r"\Q\E".repeat(100_000)).contains("exceeds 16384 bytes"));
        assert!(compile(&r"\Q\E".repeat(4000)).is_ok());
        assert!(error(&format!("{}a{}", "(".repeat(200), ")".repeat(200))).contains("nested"));
        assert!(error("((a{1000}){1000}){1000}").contains("when compiled"));
    }
}
