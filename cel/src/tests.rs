use proptest::prelude::*;
use serde_json::{Value as Json, json};

use super::limits::{NESTING_MAX, TREE_DEPTH_MAX};
use super::*;

fn environment() -> Environment {
    let spec = Type::object("Spec", [("replicas", Type::Int), ("x-y", Type::String)]);
    Environment::default().variable("o", Type::Dyn).variable("spec", spec)
}

fn run(source: &str) -> Result<Json, String> {
    let object = json!({"n": 3, "s": "héllo", "list": [3, 1, 2], "map": {"a": 1, "b": 2}, "null": null,
        "long": "a".repeat(100_000)});
    let program = environment().compile(source, &[]).map_err(|error| error.to_string())?;
    program.evaluate_json(&[("o", &object)]).map_err(|error| error.to_string())
}

fn assert_all_true(lines: &str) {
    let lines = lines.lines().map(str::trim).filter(|line| !line.is_empty());
    let failed: Vec<_> = lines.map(|line| (line, run(line))).filter(|(_, result)| *result != Ok(json!(true))).collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

fn assert_errors(cases: &[(&str, &str)]) {
    for (source, expected) in cases {
        let result = run(source);
        let shown = error::excerpt(source);
        assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "{shown}: {result:?}");
    }
}

#[test]
fn the_language_follows_its_definition() {
    assert_all_true(
        r#"
        1 + 2 * 3 == 7 && 7 - 2 - 1 == 4 && 7 / 2 == 3 && -7 % 2 == -1 && 1 - -1 == 2 && 2-1 == 1 && !!true
        -9223372036854775808 < 0 && 0xffu == 255u && 1e3 == 1000.0 && .5 < 1 && 1u < 2 && o.n == 3.0 // comment
        'a\n\x41\u00e9\101' == "a\nAéA" && r'\d' == '\\d' && '''a'b''' == "a'b" && b'\xff'.size() == 1
        (true ? 1 : 2) == 1 && (false ? 1 : true ? 2 : 3) == 2 && 'in' != '==' && [1, 2,] + [3] == [1, 2, 3]
        (o.gone || true) && !(o.gone && false) && [0, 1].exists(x, 1 / x == 1) && ![0, 1].all(x, 1 / x == 2)
        has(o.n) && !has(o.gone) && has(o.null) && o.null == null && o.map == {'b': 2, 'a': 1} && o.n != 'x'
        'a' in o.map && 2 in o.list && !(5 in [1, 2]) && 'b' in ['a', 'b'] && {1: 'a'}[1u] == 'a' && o.list[0] == 3
        o.__null__ == null && !('__null__' in o)
        o.list.map(x, x * 2) == [6, 2, 4] && o.list.map(x, x > 1, -x) == [-3, -2] && o.map.filter(k, k > 'a') == ['b']
        o.list.exists_one(x, x == 1) && [[1]].all(x, x.all(x, x == 1)) && o.list.sortBy(x, -x) == [3, 2, 1]
        o.map.all(k, v, o.map[k] == v) && o.list.existsOne(i, v, i == v - 3) && o.list.transformList(i, v, i) == [0, 1, 2]
        o.map.transformMap(k, v, v > 1, v + 1) == {'b': 3} && o.map.transformMapEntry(k, v, {v: k}) == {1: 'a', 2: 'b'}
        o.?gone.deeper.orValue(1) == 1 && o.?map.a.value() == 1 && !o.list[?9].hasValue() && o.?n.orValue(o.gone) == 3
        [?o.?gone, ?o.?n] == [3] && {?'a': o.?gone} == {} && o.?n.optMap(n, n + 1) == optional.of(4) && !has(o.?gone.a)
        optional.ofNonZeroValue('').or(optional.of('a')).value() == 'a' && o.?map.optFlatMap(m, m.?z) == optional.none()
        type(1) == int && type('a') != int && type([1]) == list && type(duration('1s')) == google.protobuf.Duration
        int('12') == 12 && int(2.9) == 2 && uint(1) == 1u && double('1.5') == 1.5 && string(true) == 'true' && dyn(1) == 1
        "#,
    );
}

#[test]
fn the_libraries_give_upstreams_results() {
    assert_all_true(
        r#"
        size(o.s) == 5 && o.s.charAt(1) == 'é' && o.s.indexOf('l') == 2 && o.s.lastIndexOf('l', 2) == 2
        o.s.substring(1, 3) == 'él' && o.s.upperAscii() == 'HéLLO' && ' a '.trim() == 'a' && o.s.contains('ll')
        'a,b,c'.split(',', 2) == ['a', 'b,c'] && 'ab'.split('') == ['a', 'b'] && ['a', 'b'].join('-') == 'a-b'
        'aaa'.replace('a', 'b', 2) == 'bba' && strings.quote('a"\n') == r'"a\"\n"' && jsonpatch.escapeKey('a/~') == 'a~1~0'
        '%s %d %.2f %x %e%%'.format([[1, 'a'], -2, 1.0, 255, 1500.0]) == '[1, "a"] -2 1.00 ff 1.500000e+03%'
        !'١'.matches('^\\d$') && 'a12b3'.find('[0-9]+') == '12' && 'a12b3'.findAll('[0-9]+') == ['12', '3']
        !o.list.isSorted() && o.list.sum() == 6 && o.list.min() == 1 && max(1, 2) == 2 && o.list.indexOf(2) == 2
        o.list.sort() == [1, 2, 3] && o.list.slice(1, 2) == [1] && [[1], [2]].flatten() == [1, 2] && lists.range(2) == [0, 1]
        ['a', 'b', 'a'].distinct() == ['a', 'b'] && [1, 1].distinct() == [1] && o.list.reverse().first().value() == 2
        o.list.includes(2) && !o.list.includes(7) && o.n.includes(3) && !o.s.includes('l') && !o.n.includes('3')
        sets.contains(o.list, [1]) && sets.equivalent([1, 1], [1]) && !sets.intersects(o.list, [7])
        timestamp('2026-01-01T01:00:00+01:00') + duration('1h') == timestamp('2026-01-01T01:00:00Z')
        string(timestamp('9999-12-31T23:59:59Z')) == '9999-12-31T23:59:59Z' && string(duration('1m1.5s')) == '61.5s'
        timestamp(0).getDayOfWeek() == 4 && timestamp(0).getHours('Asia/Tokyo') == 9 && timestamp(0).getDate('-01:00') == 31
        duration('90m').getHours() == 1 && int(timestamp('1970-01-01T00:01:00.5Z')) == 60
        quantity('1Gi').isGreaterThan(quantity('1G')) && quantity('1k').add(1).asInteger() == 1001 && !isQuantity('x')
        quantity('1000m') == quantity('1') && !quantity('1m').isInteger() && quantity('1').compareTo(quantity('2')) == -1
        !format.dns1123Label().validate('a-b').hasValue() && format.named('uuid').value().validate('x').hasValue()
        !format.dns1123LabelPrefix().validate('a-').hasValue() && format.datetime().validate('2026-01-01T00:00:00+é:0').hasValue()
        url('https://a.example:80/x?k=1&k=2').getHostname() == 'a.example' && url('https://a/?k=1').getQuery() == {'k': ['1']}
        isURL('https://a') && isIP('::1') && ip('127.0.0.1').isLoopback() && ip.isCanonical('::1') && ip('::1') == ip('::1')
        cidr('10.0.0.0/8').containsIP('10.1.1.1') && cidr('10.0.0.0/8').containsIP(ip('10.0.0.1')) && isCIDR('10.0.0.0/8')
        string(cidr('10.0.0.1/8').masked()) == '10.0.0.0/8' && cidr('10.0.0.1/8').ip().family() == 4
        semver('1.2.3').isLessThan(semver('v1.10', true)) && isSemver('1.0.0') && semver('1.2.3').minor() == 2
        math.greatest(1, 2) == 2 && math.least(o.list) == 1 && math.abs(-1) == 1 && math.floor(1.5) == 1.0
        base64.encode(b'a') == 'YQ==' && base64.decode('YQ==') == b'a'
        "#,
    );
}

#[test]
fn errors_are_worded_as_upstream() {
    let expected = "compilation failed: ERROR: <input>:1:15: found no matching overload for '_>_' applied to \
                    '(int, string)'\n | spec.replicas > '1'\n | ..............^";
    assert_eq!(run("spec.replicas > '1'"), Err(expected.to_owned()));
    assert_errors(&[
        ("'got ' + spec.replicas", "found no matching overload for '_+_' applied to '(string, int)'"),
        ("spec.x__dash__y.startsWith(1)", "'startsWith' applied to 'string.(int)'"),
        ("spec.maxRetries < 10", "undefined field 'maxRetries'"),
        ("x", "undeclared reference to 'x' (in container '')"),
        ("Foo{a: 1}", "undeclared reference to 'Foo'"),
        ("[1].all(x, x)", "expected type 'bool' but found 'int'"),
        ("o.s.matches('(')", "invalid matches argument"),
        ("o = 1", "Syntax error: token recognition error"),
        ("o +", "Syntax error: mismatched input '<EOF>'"),
        ("has(o)", "invalid argument to has() macro"),
        ("o.gone || false", "no such key: gone"),
        ("o.list[3]", "index out of bounds: 3"),
        ("o.n + 'a'", "no such overload"),
        ("9223372036854775807 + 1", "integer overflow"),
        ("1 / 0", "division by zero"),
    ]);
    let error = environment().compile("spec.replicas", &[Type::Bool]).unwrap_err();
    assert_eq!(error.to_string(), "must evaluate to bool but got int");
}

#[test]
fn growth_and_loops_stop_at_the_cost_limit() {
    let doubled = |step: &str| format!("[o.list]{}", step.repeat(40));
    let cost = "actual cost limit exceeded";
    assert_errors(&[
        ("lists.range(1000000000000)", cost),
        ("o.long.replace('a', o.long)", cost),
        ("lists.range(1000).map(x, o.long).join()", cost),
        ("lists.range(1000).exists(x, o.long.matches('b' + string(x))) || true", cost),
        ("o.long.matches('(a{1,30}){1,900}b')", cost),
        (&format!("['ab']{}", ".map(x, x + x)".repeat(40)), cost),
        (&doubled(".map(x, x + x)"), cost),
        // These share their parts, so they are cheap to build and huge to visit.
        (&doubled(".map(x, [x, x])"), cost),
        (&format!("{0} == {0}", doubled(".map(x, [x, x])")), cost),
        (&format!("{}.flatten(99)", doubled(".map(x, [x, x])")), cost),
        (&format!("'%s'.format({})", doubled(".map(x, {1: x, 2: x})")), cost),
        (&format!("lists.range(2000).all(x, {})", ["true"; 2000].join(" && ")), cost),
        (&doubled(".map(x, [[x]])"), "value nesting exceeds the limit of 64"),
        ("'%.999999999f'.format([1.0])", "precision must be 0 to 100"),
    ]);
}

/// Runs `test` on a thread with half the stack of a tokio worker: the caller has frames of its own.
fn on_small_stack(test: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().stack_size(1024 * 1024).spawn(test).unwrap().join().unwrap();
}

#[test]
fn no_expression_overflows_the_stack() {
    on_small_stack(|| {
        let nested =
            |open: &str, core: &str, close: &str, n: usize| [open.repeat(n), core.into(), close.repeat(n)].concat();

        for (open, core, close, depth_max) in [
            ("", "1", "+1", TREE_DEPTH_MAX - 1),
            ("", "o", ".?a", TREE_DEPTH_MAX - 1),
            ("", "'a'", ".trim()", TREE_DEPTH_MAX - 1),
            ("", "[1]", ".map(x,x)", TREE_DEPTH_MAX - 2),
            ("(", "1", ")", NESTING_MAX - 1),
            ("dyn(", "1", ")", NESTING_MAX - 1),
            ("1+1*(", "1", ")", NESTING_MAX - 1),
            ("[", "1", "][0]", NESTING_MAX - 1),
            ("{1:", "1", "}[1]", NESTING_MAX - 1),
            ("o.n<0?1:", "1", "", NESTING_MAX - 1),
            ("o.list.exists(x,", "true", ")", NESTING_MAX - 1),
            ("true==o.list.exists(x,", "true", ")", NESTING_MAX - 1),
        ] {
            let deepest = run(&nested(open, core, close, depth_max));
            assert!(deepest.is_ok(), "{open}{core}{close}: {deepest:?}");
            assert_errors(&[(&nested(open, core, close, 4000), "recursion limit exceeded")]);
        }

        assert_errors(&[
            (&nested("", "1", "+1", 20_000), "recursion limit"),
            (&"1".repeat(100_001), "size exceeds limit"),
        ]);

        assert_eq!(run(&nested("!", "true", "", 50_000)), Ok(json!(true)));
        assert_eq!(run(&nested("false||", "true", "", 10_000)), Ok(json!(true)));
    });
}

#[test]
fn variables_are_lazy_cached_and_bounded_in_depth() {
    on_small_stack(|| {
        let mut environment = Environment::default();
        let mut variables = Variables::new();
        let mut declare = |name: String, source: &str| {
            variables.insert(name.clone(), environment.compile(source, &[]));
            environment.declare_policy_variable(&name, Type::Dyn);
        };
        declare("broken".into(), "1 / 0");
        declare("v0".into(), "1");
        (1..5000).for_each(|n| declare(format!("v{n}"), &format!("variables.v{0} + variables.v{0}", n - 1)));
        let run = |source: &str| {
            let program = environment.compile(source, &[]).unwrap();
            let budget = Budget::default();
            let result = program.evaluate(&Activation::default().with_variables(&variables), &budget);
            result.and_then(|value| value.to_json(&budget))
        };
        assert_eq!(run("variables.v50"), Ok(json!(1_i64 << 50)));
        assert!(run("variables.broken").unwrap_err().to_string().contains("\"broken\" fails to evaluate: division"));
        assert!(run("variables.v4999").is_err());
    });
}

#[test]
fn an_authorization_check_asks_the_caller() {
    let source =
        "authorizer.serviceAccount('ns', 'sa').group('apps').resource('deployments').check('get').allowed() || true";
    let program =
        Environment::default().variable("authorizer", Type::AUTHORIZER).compile(source, &[Type::Bool]).unwrap();
    let request = AccessCheck::default();
    let run = |decisions: &AccessDecisions| {
        let activation = Activation::default().with("authorizer", Value::authorizer(&request, decisions));
        program.evaluate(&activation, &Budget::default()).map(|value| value.as_bool())
    };
    let Err(Error::AuthorizationPending(check)) = run(&AccessDecisions::new()) else { panic!("no check") };
    assert_eq!((&*check.group, &*check.resource, &*check.verb), ("apps", "deployments", "get"));
    assert_eq!(check.service_account, Some(("ns".into(), "sa".into())));
    assert_eq!(run(&[(*check, AccessDecision::default())].into()), Ok(Some(true)));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn no_text_makes_the_compiler_panic(source in r#"([a-fxru0-9é \\'"().,:?!&|<=+*\[\]{}-]|has|\.all\(x,){0,12}"#) {
        drop(run(&source));
    }

    #[test]
    fn no_arguments_make_a_function_panic(
        args in prop::collection::vec(prop::sample::select(&[
            "''", "'é'", "o.s", "'%é'", "'+é:0'", "0", "-1", "2", "9223372036854775807", "-9223372036854775808", "1u",
            "0.0 / 0.0", "1e308", "[]", "o.list", "[1, 'a']", "o.map", "null", "b'\\xff'", "duration('-2562047h')",
            "timestamp('0001-01-01T00:00:00Z')", "quantity('9E')", "cidr('::/0')", "optional.none()",
        ][..]), 0..4),
    ) {
        let object = json!({"s": "héllo", "list": [3, 1, 2], "map": {"a": 1}});
        let programs = args.iter().map(|arg| Program::parse(arg).unwrap()).collect::<Vec<_>>();
        let budget = Budget::default();
        let activation = Activation::default().with("o", Value::from(&object));
        let values: Vec<_> = programs.iter().map(|program| program.evaluate(&activation, &budget).unwrap()).collect();
        for function in library::FUNCTIONS.values() {
            drop(function.call(&values, &Budget::new(1000)));
        }
    }
}
