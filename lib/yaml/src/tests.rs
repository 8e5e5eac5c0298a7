use serde_json::{Value, json};

use super::*;

fn value(text: &str) -> Value {
    read(text.as_bytes()).unwrap().value
}

#[test]
fn scalars_resolve_as_in_go_yaml() {
    assert_eq!(value("[0644, 0o17, 0x1F, -0b11, 1_000, 08, +5]"), json!([420, 15, 31, -3, 1000, 8, 5]));
    assert_eq!(value("[30.0, 1e3, 8.589934592e+09, .5, -1.5]"), json!([30, 1000, 8_589_934_592_u64, 0.5, -1.5]));
    assert_eq!(value("[on, No, y, ~, 'on', \"0644\", !!str 1]"), json!([true, false, true, null, "on", "0644", "1"]));
    assert_eq!(
        value("[1.2.3, 2001-01-01, 12:30, -a, 0x, +inf]").as_array().unwrap().iter().find(|v| !v.is_string()),
        None
    );
    assert_eq!(value("{on: 1, 2: a, e: , b: !!binary aGk=}"), json!({"true": 1, "2": "a", "e": null, "b": "hi"}));
    assert!(read(b"a: .inf").is_err() && read(b"~: 1").is_err() && read(b"a: !!int x").is_err());
}

#[test]
fn only_the_first_document_counts() {
    assert_eq!(value("a: 1\n---\n# the end\n"), json!({"a": 1}));
    assert_eq!(value("---\na: 1\n---\na: [\n"), json!({"a": 1}));
    assert_eq!(value("# nothing\n"), Value::Null);
}

#[test]
fn byte_order_marks_choose_the_encoding() {
    let units = || "\u{feff}a: ä\r\n".encode_utf16();
    let (little, big): (Vec<u8>, Vec<u8>) =
        (units().flat_map(u16::to_le_bytes).collect(), units().flat_map(u16::to_be_bytes).collect());
    for bytes in [&little[..], &big, "\u{feff}a: ä".as_bytes()] {
        assert_eq!(read(bytes).unwrap().value, json!({"a": "ä"}));
    }
    assert_eq!(read(b"a: \xff"), Err(Error::Encoding));
}

#[test]
fn merges_and_duplicate_keys() {
    let document = read(b"a: &a {x: 1, z: 1}\nb: {<<: [*a, {x: 2, w: 2}], z: 3}\nc: 1\nc: 2\n").unwrap();
    assert_eq!((&document.value["b"], &document.value["c"]), (&json!({"x": 1, "w": 2, "z": 3}), &json!(2)));
    assert_eq!(document.duplicate_keys, ["line 4: key \"c\" already set in map"]);
}

#[test]
fn an_anchor_may_be_used_often_but_not_exponentially() {
    let often = format!("a: &a {{name: x}}\nb: [{}]", "*a, ".repeat(5000));
    assert_eq!(value(&often)["b"][4999], json!({"name": "x"}));
    let levels = (1..30).map(|level| format!("a{level}: &a{level} [*a{0}, *a{0}, *a{0}]\n", level - 1));
    let exponential = format!("a0: &a0 x\n{}", levels.collect::<String>());
    assert_eq!(read(exponential.as_bytes()), Err(Error::ExcessiveAliasing));
    assert!(read(b"a: &a [*a]").is_err());
}

#[test]
fn depth_is_limited_with_aliases_expanded() {
    let nested = |depth: usize, inner: &str| format!("{}{inner}{}", "[".repeat(depth), "]".repeat(depth));
    assert!(read(nested(DEPTH_MAX, "").as_bytes()).is_ok());
    assert_eq!(read(nested(DEPTH_MAX + 1, "").as_bytes()), Err(Error::TooDeep));
    assert!(read(nested(100_000, "").as_bytes()).is_err());
    let doubled = format!("a: &a {}\nb: {}", nested(100, ""), nested(100, "*a"));
    assert_eq!(read(doubled.as_bytes()), Err(Error::TooDeep));
}

#[test]
fn maps_and_values_are_limited() {
    assert!(read("- a: 0\n".repeat(1000).as_bytes()).is_ok());
    assert_eq!(read("- a: 0\n".repeat(crate::MAPS_MAX + 1).as_bytes()), Err(Error::TooLarge));
    assert_eq!(read("- 0\n".repeat(crate::VALUES_MAX + 1).as_bytes()), Err(Error::TooLarge));
}

#[test]
fn spaces_that_go_yaml_does_without_may_be_missing() {
    for (text, expected) in [
        ("ä:\n  b: \"one\n  two\n\nthree\"\n  c: 1\n", json!({"ä": {"b": "one two\nthree", "c": 1}})),
        ("- - a: 'one\r\n\ttwo'\r\n", json!([[{"a": "one two"}]])),
        ("a: \"ä\"#note\nb: 'x'#note\nc: [1]#note\nd: e#f", json!({"a": "ä", "b": "x", "c": [1], "d": "e#f"})),
        ("a: |#note\n  \"b\"#c\n", json!({"a": "\"b\"#c\n"})),
        ("a: [#note\n1,\n2]\nb:\t1\n", json!({"a": [1, 2], "b": 1})),
    ] {
        assert_eq!(read(text.as_bytes()).map(|document| document.value), Ok(expected), "{text}");
    }

    assert!(read(b"a:\n\tb: 1\n").is_err() && read(b"a: \"open\nb: 1\n").is_err());
    assert!(read("- 'a'#\n".repeat(100_000).as_bytes()).is_err(), "repairs are bounded");
}

#[test]
fn a_block_scalar_gains_no_newline_at_the_end_of_the_input() {
    for (text, expected) in [
        ("a: |\n  end", "end"),
        ("a: >+\n  the\n  end", "the end"),
        ("a: |\n  end\n", "end\n"),
        ("a: |\n  end\n  ", "end\n"),
        ("a: |\n  end\n# note", "end\n"),
        ("a: |\n  end\nb: 1", "end\n"),
    ] {
        assert_eq!(value(text)["a"], expected, "{text}");
    }
}
