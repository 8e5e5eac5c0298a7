//! Mutation of text inputs that keeps most of them well-formed, so that they reach the code behind the parser.

use serde_json::{Value, json};
use xebec_store_rng::SeededRng;

use crate::{
    generate::NUMBERS,
    input::{INPUT_BYTES_MAX, Input},
};

/// Mutations of one step, at most.
const MUTATIONS_MAX: usize = 3;
/// Levels that one mutation may nest a value: beyond every depth limit of the API server.
const NESTING_LEVELS_MAX: usize = 150;
/// The most often that a token or list element is repeated, as a power of two.
const REPETITIONS_LOG_MAX: usize = 13;
/// The walk to a random node stops at each level with a chance of one in this many.
const STOP_ONE_IN: usize = 6;

/// Mutates parts of `input`: JSON objects and arrays as trees, other text by tokens. Subtrees may be taken from `others`.
pub fn mutate(input: &mut Input, others: &[Input], words: &[&[u8]], rng: &mut SeededRng) {
    for _ in 0..=rng.below(MUTATIONS_MAX) {
        let index = rng.below(input.parts.len().max(1));
        let Some(part) = input.parts.get_mut(index) else { return };
        match tree(&part.bytes) {
            Some(mut root) => {
                mutate_node(random_node(&mut root, rng), others, words, rng);
                part.bytes = root.to_string().into_bytes();
            }
            None => mutate_tokens(&mut part.bytes, words, rng),
        }
    }
    input.limit();
}

fn tree(bytes: &[u8]) -> Option<Value> {
    serde_json::from_slice(bytes).ok().filter(|value: &Value| value.is_object() || value.is_array())
}

fn random_node<'a>(node: &'a mut Value, rng: &mut SeededRng) -> &'a mut Value {
    let children = node.as_array().map(Vec::len).or(node.as_object().map(serde_json::Map::len)).unwrap_or(0);
    if children == 0 || rng.one_in(STOP_ONE_IN) {
        return node;
    }
    let index = rng.below(children);
    let child = match node {
        Value::Array(items) => items.get_mut(index),
        Value::Object(fields) => fields.values_mut().nth(index),
        _ => None,
    };
    random_node(child.expect("the index is below the number of children"), rng)
}

fn mutate_node(node: &mut Value, others: &[Input], words: &[&[u8]], rng: &mut SeededRng) {
    match (rng.below(8), &mut *node) {
        (0, _) => *node = random_value(others, words, rng),
        (1, _) if rng.one_in(4) => nest(node, words, rng),
        (2..=3, Value::Object(fields)) if !fields.is_empty() => {
            let key = fields.keys().nth(rng.below(fields.len())).cloned().unwrap_or_default();
            fields.remove(&key);
        }
        (_, Value::Object(fields)) => drop(fields.insert(word(words, rng), random_value(others, words, rng))),
        (2, Value::Array(items)) if !items.is_empty() => drop(items.remove(rng.below(items.len()))),
        (3..=5, Value::Array(items)) if !items.is_empty() => {
            let item = rng.pick(items).clone();
            let count = repetitions(item.to_string().len(), rng);
            items.extend(std::iter::repeat_n(item, count));
        }
        (_, Value::Array(items)) => items.push(random_value(others, words, rng)),
        (_, Value::String(text)) => {
            let mut bytes = std::mem::take(text).into_bytes();
            mutate_tokens(&mut bytes, words, rng);
            *text = String::from_utf8_lossy(&bytes).into_owned();
        }
        (_, Value::Number(_)) => *node = json!(rng.pick(&NUMBERS)),
        _ => *node = random_value(others, words, rng),
    }
}

fn nest(node: &mut Value, words: &[&[u8]], rng: &mut SeededRng) {
    let key = rng.one_in(2).then(|| word(words, rng));
    for _ in 0..=rng.below(NESTING_LEVELS_MAX) {
        *node = match &key {
            Some(key) => Value::Object([(key.clone(), node.take())].into_iter().collect()),
            None => Value::Array(vec![node.take()]),
        };
    }
}

/// A boundary value, a word, or a subtree of another input.
fn random_value(others: &[Input], words: &[&[u8]], rng: &mut SeededRng) -> Value {
    match rng.below(5) {
        0 => rng.pick(&[json!(null), json!(true), json!(""), json!([]), json!({}), json!(-0.5), json!(1e308)]).clone(),
        1 => json!(rng.pick(&NUMBERS)),
        2 => word(words, rng).into(),
        _ => {
            let parts = others.get(rng.below(others.len().max(1))).map_or(&[][..], |other| &other.parts);
            let donor = parts.get(rng.below(parts.len().max(1))).and_then(|part| tree(&part.bytes));
            random_node(&mut donor.unwrap_or_default(), rng).take()
        }
    }
}

fn word(words: &[&[u8]], rng: &mut SeededRng) -> String {
    if words.is_empty() { String::new() } else { String::from_utf8_lossy(rng.word(words)).into_owned() }
}

/// Inserts, replaces, removes or repeats a few tokens. A token is a run of letters and digits, or any other byte.
fn mutate_tokens(bytes: &mut Vec<u8>, words: &[&[u8]], rng: &mut SeededRng) {
    let in_token = |at: usize| bytes.get(at).is_some_and(u8::is_ascii_alphanumeric);
    let boundaries: Vec<usize> =
        (0..=bytes.len()).filter(|at| *at == 0 || !(in_token(at - 1) && in_token(*at))).collect();
    let first = rng.below(boundaries.len());
    let last = (first + rng.below(4)).min(boundaries.len() - 1);
    let range = boundaries[first]..boundaries[last];

    let replacement = match rng.below(6) {
        0 => Vec::new(),
        1 => bytes[range.clone()].repeat(1 + repetitions(range.len(), rng)),
        2 => rng.pick(&NUMBERS).to_string().into_bytes(),
        _ => word(words, rng).into_bytes(),
    };
    bytes.splice(range, replacement);
}

/// Usually a few; occasionally as many as fit into an input.
fn repetitions(bytes_each: usize, rng: &mut SeededRng) -> usize {
    let count = if rng.one_in(16) { 1 << rng.below(REPETITIONS_LOG_MAX) } else { 1 + rng.below(3) };
    count.min(INPUT_BYTES_MAX / bytes_each.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_mutations_of_json_are_different_json() {
        let seed = Input::one(0, json!({"a": [1, {"b": "some text"}], "c": {"d": null}}).to_string());
        let mut rng = SeededRng::new(1);
        let is_new_json = |_: &u32| {
            let mut input = seed.clone();
            mutate(&mut input, std::slice::from_ref(&seed), &[b"word"], &mut rng);
            input != seed && tree(&input.parts[0].bytes).is_some()
        };
        assert!((0..200).filter(is_new_json).count() > 150);
    }
}
