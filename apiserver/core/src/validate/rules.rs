//! The rules of `api/schema/kubernetes.rules`, whose header explains the format.

use std::sync::LazyLock;

use foldhash::{HashMap, HashMapExt as _};
use xebec_api::schema::{Field, Type, built_in_schema};
use xebec_api::{Features, Release};

use super::{Check, named_check};

/// A rule on one value.
#[derive(Clone)]
pub(super) enum ValueRule {
    Enum(Vec<&'static str>),
    Bounds { min: i64, max: i64, message: String },
    MaxBytes(usize),
    Check(Check),
}

/// Who validates what is below a field.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Descent {
    #[default]
    Rules,
    Code,
    Free,
}

/// What a field is behind.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Gate {
    #[default]
    None,
    /// A feature that is off in every release.
    Disabled,
    Named(&'static str),
}

/// The rules of one field.
#[derive(Clone, Default)]
pub(super) struct FieldRules {
    /// The message for an absent value.
    pub required: Option<String>,
    pub always: bool,
    pub values: Vec<ValueRule>,
    pub items_max: Option<usize>,
    /// The field that tells items apart; empty for the items themselves.
    pub unique: Option<&'static str>,
    pub immutable: bool,
    /// Whether the error for a changed value quotes `null`, as upstream's declarative validation does.
    pub hides_change: bool,
    pub gate: Gate,
    pub flat: bool,
    pub alias: Option<&'static str>,
    pub descent: Descent,
    /// What replaces these rules from a release on, the oldest first. The gate is never replaced.
    pub later: Vec<(Release, FieldRules)>,
}

impl FieldRules {
    pub fn in_release(&self, release: Release) -> &Self {
        self.later.iter().rfind(|(since, _)| *since <= release).map_or(self, |(_, rules)| rules)
    }
}

/// Fields of which exactly one is set.
pub(super) struct Union {
    /// Names, each with its alias in errors.
    pub members: Vec<(&'static str, &'static str)>,
    pub noun: &'static str,
}

/// The rules of one type.
#[derive(Default)]
pub(super) struct TypeRules {
    pub fields: HashMap<&'static str, FieldRules>,
    /// Checks by operation; the empty one runs on every value.
    pub checks: Vec<(&'static str, Check)>,
    pub union: Option<Union>,
}

type Rules = HashMap<&'static str, TypeRules>;

static RULES: LazyLock<Rules> = LazyLock::new(|| {
    parse(xebec_api::version::validation_rules()).expect("the embedded rules are well-formed, as a test shows")
});

pub(super) fn rules_of(ty: &Type) -> Option<&'static TypeRules> {
    RULES.get(ty.name)
}

/// A mistake in one line of the rules.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum RuleError {
    #[error("unknown type {0}")]
    UnknownType(&'static str),
    #[error("{owner} has no field {name}")]
    UnknownField { owner: &'static str, name: &'static str },
    #[error("unknown check {0}")]
    UnknownCheck(&'static str),
    #[error("several checks are named {0}")]
    AmbiguousCheck(&'static str),
    #[error("unknown feature gate {0}")]
    UnknownGate(&'static str),
    #[error("malformed argument of {0}")]
    MalformedArgument(&'static str),
    #[error("since={minor} is no served release after {previous}")]
    Since { minor: &'static str, previous: Release },
    #[error("a field without rules")]
    NoRules,
    #[error("the schema has no values for this enum")]
    NoEnumValues,
}

#[derive(Debug, thiserror::Error)]
#[error("line {line}: {source}")]
struct LineError {
    line: usize,
    source: RuleError,
}

/// `name=argument"message"`.
struct Word {
    name: &'static str,
    argument: &'static str,
    message: &'static str,
}

fn words(mut line: &'static str) -> Vec<Word> {
    let mut words = Vec::new();
    while !line.is_empty() {
        let (head, rest) = line.split_at(line.find([' ', '"']).unwrap_or(line.len()));
        let (message, rest) = rest.strip_prefix('"').and_then(|rest| rest.split_once('"')).unwrap_or(("", rest));
        let (name, argument) = head.split_once('=').unwrap_or((head, ""));
        words.push(Word { name, argument, message });
        line = rest.trim_start_matches([' ', '"']);
    }
    words
}

fn parse(text: &'static str) -> Result<Rules, LineError> {
    let mut rules = Rules::new();
    let mut packages = Vec::new();
    let mut types = Vec::new();
    for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        let result = if let Some(names) = line.strip_prefix('[') {
            packages = names.trim_end_matches(']').split(' ').collect();
            Ok(())
        } else if let Some(line) = line.strip_prefix("  ") {
            field_line(&mut rules, &types, line)
        } else {
            type_line(&mut rules, &packages, line).map(|named| types = named)
        };
        result.map_err(|source| LineError { line: index + 1, source })?;
    }
    Ok(rules)
}

fn type_line(rules: &mut Rules, packages: &[&str], line: &'static str) -> Result<Vec<&'static Type>, RuleError> {
    let (names, directives) = line.split_once(' ').unwrap_or((line, ""));
    let mut types = Vec::new();
    for name in names.split(',') {
        let before = types.len();
        types.extend(packages.iter().filter_map(|package| built_in_schema().by_name(&format!("{package}.{name}"))));
        if types.len() == before {
            return Err(RuleError::UnknownType(name));
        }
    }

    for ty in &types {
        let rules = rules.entry(ty.name).or_default();
        for word in words(directives) {
            match (word.name, word.argument) {
                ("union", members) => {
                    let members = members.split('|').map(|member| member.split_once('>').unwrap_or((member, member)));
                    rules.union = Some(Union { members: members.collect(), noun: word.message });
                }
                (check, "") => rules.checks.push(("", named_check(check)?)),
                (operation, check) => rules.checks.push((operation, named_check(check)?)),
            }
        }
    }
    Ok(types)
}

fn field_line(rules: &mut Rules, types: &[&'static Type], line: &'static str) -> Result<(), RuleError> {
    let (names, line) = line.split_once(' ').ok_or(RuleError::NoRules)?;
    for (ty, name) in types.iter().flat_map(|ty| names.split(',').map(move |name| (ty, name))) {
        let field = ty.fields.iter().find(|field| field.name == name);
        let field = field.ok_or(RuleError::UnknownField { owner: ty.name, name })?;
        let rules = rules.entry(ty.name).or_default().fields.entry(name).or_default();
        match words(line).as_slice() {
            [first, rest @ ..] if first.name == "since" => add_later_rules(rules, field, first.argument, rest)?,
            all => all.iter().try_for_each(|word| add_rule(rules, field, word))?,
        }
    }
    Ok(())
}

fn add_later_rules(
    rules: &mut FieldRules,
    field: &Field,
    minor: &'static str,
    words: &[Word],
) -> Result<(), RuleError> {
    let previous = rules.later.last().map_or(Release::OLDEST, |(since, _)| *since);
    let since = minor.parse().ok().and_then(Release::of_minor).filter(|since| *since > previous);
    let since = since.ok_or(RuleError::Since { minor, previous })?;

    let mut later = FieldRules::default();
    words.iter().try_for_each(|word| add_rule(&mut later, field, word))?;
    rules.later.push((since, later));
    Ok(())
}

fn add_rule(rules: &mut FieldRules, field: &Field, word: &Word) -> Result<(), RuleError> {
    let Word { name, argument, message } = *word;
    let malformed = || RuleError::MalformedArgument(name);
    let number = |text: &str| text.parse::<i64>().map_err(|_| malformed());
    let length = || argument.parse::<usize>().map_err(|_| malformed());
    let bounds = |min: i64, max: i64, default: String| ValueRule::Bounds {
        min,
        max,
        message: if message.is_empty() { default } else { message.to_owned() },
    };

    match name {
        "required" => rules.required = Some(message.replace('\'', "\"")),
        "always" => rules.always = true,
        "enum" if argument.is_empty() => {
            let values = field.named.and_then(|named| built_in_schema().enum_values(named));
            let values = values.filter(|values| values.len() > 1).ok_or(RuleError::NoEnumValues)?;
            rules.values.push(ValueRule::Enum(values.to_vec()));
        }
        "enum" => rules.values.push(ValueRule::Enum(argument.split('|').collect())),
        "min" => {
            let default = format!("must be greater than or equal to {argument}");
            rules.values.push(bounds(number(argument)?, i64::MAX, default));
        }
        "max" => {
            let default = format!("must be less than or equal to {argument}");
            rules.values.push(bounds(i64::MIN, number(argument)?, default));
        }
        "range" => {
            let (min, max) = argument.split_once("..").ok_or_else(malformed)?;
            rules.values.push(bounds(
                number(min)?,
                number(max)?,
                format!("must be between {min} and {max}, inclusive"),
            ));
        }
        "max-bytes" => rules.values.push(ValueRule::MaxBytes(length()?)),
        "max-items" => rules.items_max = Some(length()?),
        "unique" => rules.unique = Some(argument),
        "immutable" if matches!(argument, "" | "null") => {
            rules.immutable = true;
            rules.hides_change = argument == "null";
        }
        "disabled" => rules.gate = Gate::Disabled,
        "gate" if Features::gates().any(|gate| gate == argument) => rules.gate = Gate::Named(argument),
        "gate" => return Err(RuleError::UnknownGate(argument)),
        "flat" => rules.flat = true,
        "at" => rules.alias = Some(argument),
        "code" => rules.descent = Descent::Code,
        "free" => rules.descent = Descent::Free,
        check => rules.values.push(ValueRule::Check(named_check(check)?)),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use xebec_api::resource::releases::resources_of;
    use xebec_api::schema::releases::field_since;
    use xebec_api::schema::{Element, Scalar};

    use super::*;

    /// The fields below `ty` that have no line. A boolean has no invalid value, and a struct has the rules of its type.
    fn unruled(ty: &'static Type, seen: &mut BTreeSet<&'static str>, found: &mut Vec<String>) {
        for field in ty.fields.iter().filter(|field| field.number != 0 && field.name != "metadata") {
            let rules = rules_of(ty).and_then(|rules| rules.fields.get(field.name));
            match field.element_type().filter(|below| below.special.is_none()) {
                // Whether it is served must have been decided.
                _ if rules.is_none() && field_since(ty, field) > Release::OLDEST => {
                    found.push(format!("{} {}", ty.name, field.name));
                }
                Some(_) if rules.is_some_and(|rules| rules.descent == Descent::Free) => {}
                Some(below) if below.name.starts_with("apiextensions.") || !seen.insert(below.name) => {}
                Some(below) => unruled(below, seen, found),
                None if rules.is_some() || field.element == Element::Scalar(Scalar::Bool) => {}
                None => found.push(format!("{} {}", ty.name, field.name)),
            }
        }
    }

    #[test]
    fn every_field_of_a_served_kind_has_a_rule_or_is_declared_free() {
        let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
        for resource in resources_of(Release::NEWEST) {
            unruled(built_in_schema().kind(&resource.gvk()).unwrap(), &mut seen, &mut found);
        }
        assert!(seen.len() > 300, "only {} types were visited", seen.len());
        assert!(found.is_empty(), "fields without a line in kubernetes.rules:\n{}", found.join("\n"));
    }

    #[test]
    fn mistakes_in_the_rules_are_named() {
        let error = |text| parse(text).err().unwrap().to_string();
        assert_eq!(error("[core.v1]\nPodd"), "line 2: unknown type Podd");
        assert_eq!(error("[core.v1]\nPod\n  size min=0"), "line 3: core.v1.Pod has no field size");
        assert_eq!(error("[core.v1]\nSecret\n  type shiny"), "line 3: unknown check shiny");
        assert_eq!(
            error("[core.v1]\nSecret\n  type since=35 free"),
            "line 3: since=35 is no served release after 1.35"
        );
    }
}
