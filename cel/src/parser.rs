//! A recursive-descent parser (CEL language definition, "Syntax") that expands macros and resolves comprehension
//! variables and function names.

use super::ast::{Call, Comprehension, Element, Expr, Form, Kind, Literal, Selection};
use super::error::{Issue, excerpt};
use super::escaping::RESERVED;
use super::lexer::{Lexeme, Token, tokenize};
use super::library;
use super::limits::{EXPRESSION_CHARS_MAX, NESTING_MAX, TREE_DEPTH_MAX};

type Parsed<T = Expr> = Result<T, Issue>;

/// Binary operators other than `&&` and `||`: symbol, function name and precedence.
const OPERATORS: [(&str, &str, u8); 12] = [
    ("==", "_==_", 1),
    ("!=", "_!=_", 1),
    ("<", "_<_", 1),
    ("<=", "_<=_", 1),
    (">", "_>_", 1),
    (">=", "_>=_", 1),
    ("in", "@in", 1),
    ("+", "_+_", 2),
    ("-", "_-_", 2),
    ("*", "_*_", 3),
    ("/", "_/_", 3),
    ("%", "_%_", 3),
];

pub(super) fn parse(source: &str) -> Parsed {
    let length = source.chars().count();
    if length > EXPRESSION_CHARS_MAX {
        let message = format!("expression code point size exceeds limit: size: {length}, limit {EXPRESSION_CHARS_MAX}");
        return Err(Issue { offset: 0, message });
    }

    let mut parser = Parser { lexemes: tokenize(source)?, position: 0, nesting: 0, locals: Vec::new() };
    let expr = parser.expression()?;
    if *parser.peek(0) == Token::End { Ok(expr) } else { Err(parser.unexpected("<EOF>")) }
}

fn too_deep(offset: usize, limit: usize) -> Issue {
    Issue { offset, message: format!("expression recursion limit exceeded: {limit}") }
}

/// Builds a node. All nodes are built here, which bounds the depth of the tree.
fn node(offset: usize, kind: Kind) -> Parsed {
    let mut expr = Expr { kind, offset: offset as u32, depth: 0 };
    expr.depth = 1 + expr.children().iter().map(|child| child.depth).max().unwrap_or(0);
    if expr.depth as usize > TREE_DEPTH_MAX { Err(too_deep(offset, TREE_DEPTH_MAX)) } else { Ok(expr) }
}

fn call(offset: usize, name: &str, has_receiver: bool, args: Vec<Expr>) -> Parsed {
    node(offset, Kind::Call(Box::new(Call { name: name.into(), function: library::find(name), has_receiver, args })))
}

/// `has(a.b)`.
fn presence_test(offset: usize, argument: Expr) -> Parsed {
    match argument.kind {
        Kind::Select(operand, field, Selection::Required) => {
            node(offset, Kind::Select(operand, field, Selection::Presence))
        }
        _ => Err(Issue { offset: argument.offset as usize, message: "invalid argument to has() macro".into() }),
    }
}

/// The macro of this name: its form, how many variables it may bind, and whether it takes a filter.
fn macro_named(name: &str) -> Option<(Form, &'static [usize], bool)> {
    Some(match name {
        "all" => (Form::All, &[1, 2], false),
        "exists" => (Form::Exists, &[1, 2], false),
        "exists_one" | "existsOne" => (Form::ExistsOne, &[1, 2], false),
        "filter" => (Form::Filter, &[1], false),
        "map" => (Form::Map, &[1], true),
        "transformList" => (Form::Map, &[2], true),
        "transformMap" => (Form::TransformMap, &[2], true),
        "transformMapEntry" => (Form::TransformMapEntry, &[2], true),
        "sortBy" => (Form::SortBy, &[1], false),
        "optMap" => (Form::OptMap, &[1], false),
        "optFlatMap" => (Form::OptFlatMap, &[1], false),
        _ => return None,
    })
}

struct Parser<'s> {
    lexemes: Vec<Lexeme<'s>>,
    position: usize,
    nesting: usize,
    /// Comprehension variables in scope, outermost first.
    locals: Vec<&'s str>,
}

impl<'s> Parser<'s> {
    fn lexeme(&self, ahead: usize) -> &Lexeme<'s> {
        &self.lexemes[(self.position + ahead).min(self.lexemes.len() - 1)]
    }

    fn peek(&self, ahead: usize) -> &Token<'s> {
        &self.lexeme(ahead).token
    }

    fn offset(&self) -> usize {
        self.lexeme(0).offset
    }

    fn is_at(&self, ahead: usize, symbol: &'static str) -> bool {
        *self.peek(ahead) == Token::Symbol(symbol)
    }

    fn accept(&mut self, symbol: &'static str) -> bool {
        let is_there = self.is_at(0, symbol);
        self.position += usize::from(is_there);
        is_there
    }

    fn expect(&mut self, symbol: &'static str) -> Parsed<()> {
        if self.accept(symbol) { Ok(()) } else { Err(self.unexpected(&format!("'{symbol}'"))) }
    }

    fn unexpected(&self, expected: &str) -> Issue {
        let found = excerpt(self.lexeme(0).text);
        Issue::syntax(self.offset(), format_args!("mismatched input '{found}' expecting {expected}"))
    }

    fn word(&mut self) -> Parsed<&'s str> {
        let Token::Word(word) = *self.peek(0) else { return Err(self.unexpected("IDENTIFIER")) };
        self.position += 1;
        Ok(word)
    }

    /// Every recursion of the parser passes through here, but for the three precedence levels of `binary`.
    fn expression(&mut self) -> Parsed {
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err(too_deep(self.offset(), NESTING_MAX));
        }

        let mut expr = self.logical(true)?;
        if self.is_at(0, "?") {
            expr = self.conditional(expr)?;
        }
        self.nesting -= 1;
        Ok(expr)
    }

    fn conditional(&mut self, condition: Expr) -> Parsed {
        let offset = self.offset();
        self.position += 1;
        let then = self.expression()?;
        self.expect(":")?;
        node(offset, Kind::Conditional(Box::new([condition, then, self.expression()?])))
    }

    fn logical(&mut self, is_or: bool) -> Parsed {
        let mut terms = Vec::new();
        let mut offset = 0;
        loop {
            terms.push(if is_or { self.logical(false) } else { self.binary(1) }?);
            if terms.len() == 1 {
                offset = self.offset();
            }
            if !self.accept(if is_or { "||" } else { "&&" }) {
                break;
            }
        }
        if terms.len() == 1 { Ok(terms.remove(0)) } else { node(offset, Kind::Logical(terms, is_or)) }
    }

    fn binary(&mut self, precedence_min: u8) -> Parsed {
        let mut left = self.unary()?;
        while let Some((_, name, precedence)) = OPERATORS
            .iter()
            .find(|(symbol, _, precedence)| *symbol == self.lexeme(0).text && *precedence >= precedence_min)
        {
            let offset = self.offset();
            self.position += 1;
            left = call(offset, name, false, vec![left, self.binary(precedence + 1)?])?;
        }
        Ok(left)
    }

    fn unary(&mut self) -> Parsed {
        let offset = self.offset();
        let (symbol, name) = if self.is_at(0, "!") { ("!", "!_") } else { ("-", "-_") };
        let mut is_negated = false;
        // The last minus before a number belongs to the literal: the smallest int has no positive counterpart.
        while !self.is_at_negative_number() && self.accept(symbol) {
            is_negated = !is_negated;
        }

        let mut expr = self.primary()?;
        while self.is_at(0, ".") || self.is_at(0, "[") {
            expr = if self.is_at(0, ".") { self.member(expr) } else { self.index(expr) }?;
        }
        if is_negated { call(offset, name, false, vec![expr]) } else { Ok(expr) }
    }

    fn is_at_negative_number(&self) -> bool {
        self.is_at(0, "-") && matches!(self.peek(1), Token::Int(_) | Token::Double(_))
    }

    fn index(&mut self, operand: Expr) -> Parsed {
        let offset = self.offset();
        self.position += 1;
        let is_optional = self.accept("?");
        let key = self.expression()?;
        self.expect("]")?;
        node(offset, Kind::Index(Box::new([operand, key]), is_optional))
    }

    fn member(&mut self, operand: Expr) -> Parsed {
        let offset = self.offset();
        self.position += 1;
        let selection = if self.accept("?") { Selection::Optional } else { Selection::Required };
        let name = self.word()?;
        if selection == Selection::Optional || !self.is_at(0, "(") {
            return node(offset, Kind::Select(Box::new(operand), name.into(), selection));
        }

        match macro_named(name) {
            Some(shape) => self.comprehension(operand, shape),
            None if name == "bind" && matches!(&operand.kind, Kind::Global(name) if &**name == "cel") => self.bind(),
            None => self.method_call(operand, name),
        }
    }

    /// The arguments of `cel.bind`. The name is in scope in the body only.
    fn bind(&mut self) -> Parsed {
        let offset = self.offset();
        self.expect("(")?;
        let name = self.word()?;
        self.expect(",")?;
        let value = self.expression()?;
        self.expect(",")?;

        self.locals.push(name);
        let body = self.expression()?;
        self.locals.pop();

        self.expect(")")?;
        node(offset, Kind::Bind(Box::new([value, body])))
    }

    fn method_call(&mut self, receiver: Expr, name: &str) -> Parsed {
        let offset = self.offset();
        let mut args = self.arguments()?;

        if let Kind::Global(namespace) = &receiver.kind {
            let qualified = format!("{namespace}.{name}");
            if library::find(&qualified).is_some() {
                return call(offset, &qualified, false, args);
            }
        }

        args.insert(0, receiver);
        call(offset, name, true, args)
    }

    fn arguments(&mut self) -> Parsed<Vec<Expr>> {
        self.expect("(")?;
        let mut args = Vec::new();
        while !self.accept(")") {
            if !args.is_empty() && !self.accept(",") {
                return Err(self.unexpected("')'"));
            }
            args.push(self.expression()?);
        }
        Ok(args)
    }

    fn comprehension(&mut self, range: Expr, (form, counts, takes_filter): (Form, &[usize], bool)) -> Parsed {
        let offset = self.offset();
        self.position += 1;

        let outer = self.locals.len();
        let count = self.bind_variables(counts)?;

        let mut body = self.expression()?;
        let mut filter = None;
        if takes_filter && self.accept(",") {
            filter = Some(std::mem::replace(&mut body, self.expression()?));
        }
        self.expect(")")?;
        self.locals.truncate(outer);

        let comprehension = Comprehension { form, range, has_two_variables: count == 2, filter, body };
        node(offset, Kind::Comprehension(Box::new(comprehension)))
    }

    /// Reads a macro's variables into the scope and returns their number.
    fn bind_variables(&mut self, counts: &[usize]) -> Parsed<usize> {
        let mut count = 0;
        while counts.last() > Some(&count) && matches!(self.peek(0), Token::Word(_)) && self.is_at(1, ",") {
            let name = self.word()?;
            self.locals.push(name);
            self.position += 1;
            count += 1;
        }

        let issue = || Issue { offset: self.offset(), message: "argument must be a simple name".into() };
        if counts.contains(&count) { Ok(count) } else { Err(issue()) }
    }

    fn primary(&mut self) -> Parsed {
        match self.peek(0) {
            Token::Symbol("(") => {
                self.position += 1;
                let expr = self.expression()?;
                self.expect(")").map(|()| expr)
            }
            Token::Symbol("[") => self.list(),
            Token::Symbol("{") => self.map(None),
            Token::Word("true" | "false" | "null") => self.literal(),
            Token::Word(_) | Token::Symbol(".") => self.name(),
            _ => self.literal(),
        }
    }

    fn literal(&mut self) -> Parsed {
        let offset = self.offset();
        let is_negative = self.is_at_negative_number() && self.accept("-");
        let literal = match self.peek(0) {
            Token::Int(magnitude) => {
                let value = if is_negative { -i128::from(*magnitude) } else { i128::from(*magnitude) };
                Literal::Int(value.try_into().map_err(|_| Issue { offset, message: "invalid int literal".into() })?)
            }
            Token::Double(value) => Literal::Double(if is_negative { -value } else { *value }),
            Token::Uint(value) => Literal::Uint(*value),
            Token::String(text) => Literal::String(text.as_str().into()),
            Token::Bytes(bytes) => Literal::Bytes(bytes.as_slice().into()),
            Token::Word("null") => Literal::Null,
            Token::Word(word) => Literal::Bool(*word == "true"),
            Token::Symbol(_) | Token::End => return Err(self.unexpected("an expression")),
        };
        self.position += 1;
        node(offset, Kind::Literal(literal))
    }

    /// A variable, a global call, or the construction of an object.
    fn name(&mut self) -> Parsed {
        let start = self.offset();
        let is_absolute = self.accept(".");
        let name = self.word()?;
        if let Some(qualified) = self.type_name(name) {
            return if self.is_at(0, "{") { self.map(Some(qualified)) } else { node(start, Kind::Global(qualified)) };
        }

        if RESERVED.contains(&name) {
            return Err(Issue { offset: start, message: format!("reserved identifier: {name}") });
        }
        if !self.is_at(0, "(") {
            let local = self.locals.iter().rposition(|local| *local == name && !is_absolute);
            return node(start, local.map_or_else(|| Kind::Global(name.into()), Kind::Local));
        }

        let offset = self.offset();
        let mut args = self.arguments()?;
        if name == "has" && args.len() == 1 {
            presence_test(offset, args.remove(0))
        } else {
            call(offset, name, false, args)
        }
    }

    /// Reads the rest of a dotted name that begins with `first`, if it is that of a type.
    fn type_name(&mut self, first: &str) -> Option<Box<str>> {
        let mut name = first.to_owned();
        let mut ahead = 0;
        while let (Token::Symbol("."), Token::Word(part)) = (self.peek(ahead), self.peek(ahead + 1)) {
            name.extend([".", part]);
            ahead += 2;
        }

        let is_type = self.is_at(ahead, "{") || ahead > 0 && super::types::named(&name).is_some();
        if !is_type {
            return None;
        }
        self.position += ahead;
        Some(name.into())
    }

    /// Whether another element follows in a literal that ends with `close`; a trailing comma is allowed.
    fn has_element(&mut self, is_first: bool, close: &'static str) -> Parsed<bool> {
        if is_first || self.accept(",") { Ok(!self.accept(close)) } else { self.expect(close).map(|()| false) }
    }

    fn list(&mut self) -> Parsed {
        let offset = self.offset();
        self.position += 1;

        let mut items = Vec::new();
        while self.has_element(items.is_empty(), "]")? {
            let is_optional = self.accept("?");
            items.push(Element { value: self.expression()?, is_optional });
        }
        node(offset, Kind::List(items))
    }

    fn map(&mut self, type_name: Option<Box<str>>) -> Parsed {
        let offset = self.offset();
        self.position += 1;

        let mut entries = Vec::new();
        while self.has_element(entries.is_empty(), "}")? {
            let is_optional = self.accept("?");
            let key = if type_name.is_some() { self.field_name() } else { self.expression() }?;
            self.expect(":")?;
            entries.push((key, Element { value: self.expression()?, is_optional }));
        }
        node(offset, Kind::Map(type_name, entries.into()))
    }

    fn field_name(&mut self) -> Parsed {
        let offset = self.offset();
        let field = self.word()?;
        let name = super::unescape(field).map_or_else(|| field.into(), Into::into);
        node(offset, Kind::Literal(Literal::String(name)))
    }
}
