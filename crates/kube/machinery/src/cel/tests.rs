use serde_json::json;

use super::*;

fn run(text: &str) -> Result<Value, CelError> {
    run_on(text, &sample(), &json!({"n": 2}))
}

fn run_on(text: &str, this: &Value, old: &Value) -> Result<Value, CelError> {
    let variables = [("self", Binding::Value(this)), ("oldSelf", Binding::Value(old))];
    Program::parse(text)?.evaluate(&variables, None, &mut Budget::default())
}

fn sample() -> Value {
    json!({
        "n": 3, "f": 1.5, "name": "web-1", "list": [1, 2, 3], "empty": [], "map": {"a": 1, "b": 2},
        "items": [{"k": "a", "v": 1}, {"k": "b"}], "x-y": 1, "namespace": "ns"
    })
}

#[test]
fn reports_errors() {
    for text in [
        "",
        "1 +",
        "has(1)",
        "self.",
        "a b",
        "'x",
        "self.list.all(1, true)",
        "#",
        "[1",
        "{1}",
    ] {
        assert!(matches!(run(text), Err(CelError::Syntax(_))), "{text}");
    }
    for (text, want) in [
        ("[1, 'a'].sort()", "list elements must have the same type"),
        ("[[1]].sort()", "list elements must be comparable"),
        (
            "[1].slice(-1, 0)",
            "cannot slice(-1, 0), negative indexes not supported",
        ),
        (
            "[1].slice(1, 0)",
            "cannot slice(1, 0), start index must be less than or equal to end index",
        ),
        ("[1].slice(0, 2)", "cannot slice(0, 2), list is length 1"),
        ("[1].flatten(-1)", "level must be non-negative"),
        (
            "timestamp(0).getHours('99999999:00')",
            "unknown time zone 99999999:00",
        ),
        (
            "timestamp(0).getHours('00:2000000000')",
            "unknown time zone 00:2000000000",
        ),
    ] {
        assert_eq!(
            run(text).map_err(|error| error.to_string()),
            Err(want.to_owned()),
            "{text}"
        );
    }
    let deep = format!("{}1{}", "(".repeat(100), ")".repeat(100));
    assert!(Program::parse(&deep).is_err());
    let slow = "self.list.map(a, self.list.map(b, self.list.map(c, self.list.map(d, self.list.map(e, self.list.map(f, self.list.map(g, self.list.map(h, self.list.map(i, self.list.map(j, self.list.map(k, self.list.map(l, self.list.map(m, 1)))))))))))))";
    assert_eq!(run(slow), Err(CelError::TooExpensive));
}

#[test]
fn supports_kubernetes_functions() {
    for text in [
        "duration('1h30m') > duration('5399s')",
        "duration('90m').getHours() == 1 && duration('90m').getMinutes() == 90",
        "duration('1s5ms').getMilliseconds() == 1005 && int(duration('1s')) == 1000000000",
        "timestamp('2024-02-29T12:30:05.25Z').getFullYear() == 2024",
        "timestamp('2024-02-29T12:30:05.25Z').getMonth() == 1 && timestamp('2024-02-29T00:00:00Z').getDate() == 29",
        "timestamp('2024-02-29T12:30:05.25Z').getDayOfWeek() == 4 && timestamp('2024-02-29T00:00:00Z').getDayOfYear() == 59",
        "timestamp('2024-02-29T12:30:05.25Z').getMilliseconds() == 250",
        "timestamp('2024-02-29T12:30:05Z').getHours('-08:00') == 4 && timestamp(0) < timestamp(1)",
        "timestamp('2024-01-02T00:00:00Z') - timestamp('2024-01-01T00:00:00Z') == duration('24h')",
        "timestamp('2024-01-01T00:00:00Z') + duration('24h') == timestamp('2024-01-02T00:00:00Z')",
        "string(duration('90m')) == '5400s' && string(timestamp('2024-01-01T00:00:00Z')) == '2024-01-01T00:00:00Z'",
        "quantity('1Gi').isGreaterThan(quantity('1G')) && quantity('500m').add(quantity('0.5')) == quantity('1')",
        "quantity('50k').asInteger() == 50000 && !quantity('50m').isInteger() && sign(quantity('-1')) == -1",
        "quantity('1').compareTo(quantity('2')) == -1 && quantity('3').sub(1).asApproximateFloat() == 2.0",
        "isQuantity('1Ki') && !isQuantity('1 Ki')",
        "semver('1.2.3').isLessThan(semver('1.10.0')) && semver('1.2.3').minor() == 2 && !isSemver('v1')",
        "url('https://example.com:80/a%20b?k=1&k=2').getHost() == 'example.com:80'",
        "url('https://[::1]:80/').getHostname() == '::1' && url('https://[::1]:80/').getPort() == '80'",
        "url('https://a/b?k=1&k=x%20y').getQuery()['k'] == ['1', 'x y'] && url('/p?q').getEscapedPath() == '/p'",
        "isURL('https://a') && !isURL('../a') && url('https://a').getScheme() == 'https'",
        "ip('127.0.0.1').isLoopback() && ip('::1').family() == 6 && !isIP('1.2.3.04') && !isIP('::ffff:1.2.3.4')",
        "ip('169.254.1.1').isLinkLocalUnicast() && ip('8.8.8.8').isGlobalUnicast() && ip.isCanonical('::1')",
        "cidr('10.0.0.0/8').containsIP('10.1.2.3') && !cidr('10.0.0.0/8').containsIP(ip('11.0.0.1'))",
        "cidr('10.0.0.0/8').containsCIDR('10.1.0.0/16') && !cidr('10.1.0.0/16').containsCIDR(cidr('10.0.0.0/8'))",
        "cidr('10.1.2.3/8').masked() == cidr('10.0.0.0/8') && cidr('::/0').prefixLength() == 0 && isCIDR('::/128')",
        "cidr('10.1.2.3/8').ip() == ip('10.1.2.3') && !isCIDR('10.0.0.0/33') && string(ip('::1')) == '::1'",
        "sets.contains([1, 2], [2]) && sets.equivalent([1, 1, 2], [2, 1]) && !sets.intersects([1], [2])",
        "'abc 123 d4'.find('[0-9]+') == '123' && 'a1b22'.findAll('[0-9]+') == ['1', '22']",
        "'a1b22'.findAll('[0-9]', 2) == ['1', '2'] && 'none'.find('[0-9]') == ''",
        "[3, 1, 2].max() == 3 && ['b', 'a'].min() == 'a' && [1.5, 2.5].sum() == 4.0 && ![2, 1].isSorted()",
        "[duration('1s'), duration('2s')].sum() == duration('3s') && [1, 2, 1].lastIndexOf(1) == 2",
        "'a,b,c'.split(',', 2) == ['a', 'b,c'] && 'abc'.charAt(1) == 'b' && 'aXbX'.replace('X', 'y', 1) == 'aybX'",
        "'hello'.indexOf('l', 3) == 3 && 'hello'.lastIndexOf('l', 2) == 2 && 'a'.upperAscii() == 'A'",
        "'%s is %d or %.1f'.format(['x', 7, 2.25]) == 'x is 7 or 2.2' && '100%%'.format([]) == '100%'",
        "format.dns1123Label().validate('a_b').hasValue()",
        "format.named('uuid').value().validate('x').hasValue()",
        "!format.dns1123Label().validate('ok').hasValue() && !format.named('nope').hasValue()",
        "optional.of(1).orValue(2) == 1 && optional.none().orValue(2) == 2 && self.?nope.orValue('d') == 'd'",
        "self.?n.optMap(v, v + 1) == optional.of(4) && !self.map[?'zz'].hasValue() && self.?map.?a.orValue(0) == 1",
        "self.list.all(i, v, v == i + 1) && self.map.exists(k, v, k == 'b' && v == 2)",
        "type(1) == int && type('x') == string && int('7') + int(2.9) == 9 && double('1.5') == 1.5 && uint(3) == 3",
        "'a' < 'b' && [1, 2] == [1, 2] && {'a': 1} == {'a': 1.0} && bool('true')",
        "[3, 1, 2].sort() == [1, 2, 3] && ['b', 'a'].sort() == ['a', 'b'] && [].sort() == []",
        "[2.5, -1.0].sort() == [-1.0, 2.5] && [duration('2s'), duration('1s')].sort()[0] == duration('1s')",
        "self.items.sortBy(i, i.k == 'a').map(i, i.k) == ['b', 'a'] && [3, -2].sortBy(i, i * i) == [-2, 3]",
        "[1, 2, 2, 1, 3].distinct() == [1, 2, 3] && ['b', 'b', 'a'].distinct() == ['b', 'a']",
        "[1, 2, 3, 4].slice(1, 3) == [2, 3] && [1].slice(1, 1) == [] && [5, 3].reverse() == [3, 5]",
        "lists.range(3) == [0, 1, 2] && lists.range(-1) == [] && lists.range(0) == []",
        "[1, [2, [3, [4]]]].flatten() == [1, 2, [3, [4]]] && [1, [2, [3, [4]]]].flatten(2) == [1, 2, 3, [4]]",
        "[[1]].flatten(0) == [[1]] && [1, 2].first().value() == 1 && [1, 2].last().value() == 2",
        "!self.empty.first().hasValue() && optional.unwrap([optional.of(1), optional.none()]) == [1]",
        "[optional.none(), optional.of(2)].unwrapOpt() == [2]",
        "semver('v1.0', true) == semver('1.0.0') && semver('01.01.01', true).minor() == 1 && isSemver('v1', true)",
        "!isSemver('v1.0.0') && !isSemver('v1.0.0', false) && !isSemver('1.0-a', true) && isSemver('1.0.0-a', true)",
        "semver('1.00.0', true) == semver('1.0.0') && isSemver('1.2.03-rc.1', true)",
    ] {
        assert_eq!(run(text), Ok(json!(true)), "{text}");
    }
}

fn sample_schema() -> Schema {
    Schema::from_openapi(&json!({"type": "object", "properties": {
        "n": {"type": "integer"}, "f": {"type": "number"}, "name": {"type": "string"}, "b": {"type": "boolean"},
        "at": {"type": "string", "format": "date-time"}, "every": {"type": "string", "format": "duration"},
        "list": {"type": "array", "items": {"type": "object", "properties": {"k": {"type": "string"}}}},
        "words": {"type": "array", "items": {"type": "string"}},
        "map": {"type": "object", "additionalProperties": {"type": "integer"}},
        "any": {"x-kubernetes-preserve-unknown-fields": true}, "port": {"x-kubernetes-int-or-string": true},
        "inner": {"type": "object", "properties": {"a": {"type": "string"}}}}}))
    .expect("a schema")
}

#[test]
fn converts_formatted_strings() {
    let schema = sample_schema();
    let this = json!({"at": "2024-01-01T00:00:00Z", "every": "90s", "f": 1, "n": 2});
    for text in [
        "self.at < timestamp('2024-01-02T00:00:00Z') && self.at.getFullYear() == 2024",
        "self.every == duration('1m30s') && type(self.f) == double && type(self.n) == int",
    ] {
        let variables = [("self", Binding::Value(&this))];
        let result = Program::parse(text)
            .and_then(|program| program.evaluate(&variables, Some(&schema), &mut Budget::default()));
        assert_eq!(result, Ok(json!(true)), "{text}");
    }
}

/// Returns an expression for each kind of nesting, `extra_levels` levels deeper than the limit.
fn deep_expressions(extra_levels: usize) -> Vec<String> {
    let depth = 249 + extra_levels;
    let chain = |suffix: &str| format!("[1]{}", suffix.repeat(depth));
    // Brackets have a lower nesting limit.
    let calls = (0..23).fold("1".to_owned(), |inner, _| {
        format!("size([{inner}]{})", " + [2]".repeat(8))
    });
    let loops = format!("{}true{}", "[1].all(a, ".repeat(47), ")".repeat(47));
    vec![
        format!("1{}", " + 1".repeat(depth)),
        format!("1{}", " - 1 * 2".repeat(depth - 1)),
        format!("1{}", " == 1".repeat(depth)),
        format!("{}1", "false ? 1 : ".repeat(depth)),
        format!("self{}", ".n".repeat(depth)),
        format!("self{}", ".?n".repeat(depth)),
        format!("self.list{}", "[0]".repeat(depth - 1)),
        chain(".map(a, a)").replacen(".map(a, a)", "", 1),
        chain(".filter(a, true)").replacen(".filter(a, true)", "", 1),
        chain(".reverse()").replacen(".reverse()", "", 1),
        chain(".map(a, [a])").replacen(".map(a, [a])", "", 2),
        calls,
        loops,
    ]
}

/// Runs every pass that recurses over an expression.
fn run_all_passes(text: &str) {
    let schema = sample_schema();
    let scope = Scope {
        schema: &schema,
        is_root: true,
        variables: &["self"],
        optional: &[],
    };
    let Ok(program) = Program::parse(text) else { return };
    let copy = program.clone();
    drop(program.compile(&scope));
    assert!(!program.references_variable("nobody"));
    drop(run(text));
    drop((format!("{program:?}"), program, copy));
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "the test needs a thread to set its stack size"
)]
fn trees_of_any_depth_fit_a_small_stack() {
    let nested_sums = |levels: usize, chain: usize| {
        (0..levels).fold("1".to_owned(), |inner, _| {
            format!("({inner}{})", "+1".repeat(chain))
        })
    };
    // Half the stack size of a server thread.
    let builder = std::thread::Builder::new().stack_size(1 << 20);
    let handle = builder.spawn(move || {
        for text in deep_expressions(0) {
            assert!(Program::parse(&text).is_ok(), "{text}");
            run_all_passes(&text);
        }
        for text in deep_expressions(1).into_iter().take(10) {
            assert!(Program::parse(&text).is_err(), "{text}");
        }
        for text in [nested_sums(46, 250), nested_sums(20, 150), nested_sums(20, 12)] {
            run_all_passes(&text);
        }
        let error = Program::parse(&nested_sums(46, 250)).unwrap_err().to_string();
        assert!(
            error.ends_with("expression recursion limit exceeded: 250"),
            "{error}"
        );
    });
    handle.expect("a thread").join().expect("no overflow");
}

#[test]
fn long_logical_chains_stay_shallow() {
    for (operator, last, want) in [
        ("||", "self.n == 3", true),
        ("&&", "self.n == 3", false),
        ("||", "false", false),
    ] {
        let chain = format!("self.n == 0 {operator} ").repeat(1_000) + last;
        assert_eq!(run(&chain), Ok(json!(want)), "{operator} {last}");
    }
    // An operand that determines the result suppresses errors before and after it.
    assert_eq!(
        run("self.x || self.y || true || self.z || self.a"),
        Ok(json!(true))
    );
    assert_eq!(
        run("self.x && self.y && true && self.z && false"),
        Ok(json!(false))
    );
    assert_eq!(
        run("self.x || self.y || false").map_err(|error| error.to_string()),
        Err("no such key: x".to_owned())
    );
}

#[test]
fn charges_before_allocating() {
    let wide = "x".repeat(1_500_000);
    let empties = vec![""; 400_000];
    let this = json!({"wide": wide, "empties": empties, "verbs": "%f%f".repeat(20_000), "query": format!("/?{}", "a&".repeat(400_000))});
    let too_long = || CelError::Evaluate("a string may not be longer than 4194304 bytes".to_owned());
    let doubled = format!("[[1]]{}", ".map(a, [a, a])".repeat(60));
    for (text, want) in [
        ("self.empties.join(self.wide)", CelError::TooExpensive),
        ("self.wide.replace('', self.wide)", too_long()),
        ("self.wide.replace('x', self.wide, 1000000)", too_long()),
        ("'%s%s%s'.format([self.wide, self.wide, self.wide])", too_long()),
        ("self.verbs.format(lists.range(40000).map(e, 1e300))", too_long()),
        ("self.wide + self.wide + self.wide", too_long()),
        ("'%s'.format([self.empties])", too_long()),
        ("strings.quote(self.wide.replace('x', '\\n\\n'))", too_long()),
        ("self.wide.split('')", CelError::TooExpensive),
        ("self.wide.findAll('x')", CelError::TooExpensive),
        ("lists.range(1000000000000)", CelError::TooExpensive),
        ("self.empties.distinct()", CelError::TooExpensive),
        (
            "[self.empties].map(a, a + a).map(a, a + a)",
            CelError::TooExpensive,
        ),
        ("url(self.query).getQuery()", CelError::TooExpensive),
        (
            "self.empties.all(a, self.empties.all(b, true))",
            CelError::TooExpensive,
        ),
        (&format!("{doubled} == [1]"), CelError::TooExpensive),
        (&doubled, CelError::TooExpensive),
        (&format!("'%s'.format([{doubled}])"), CelError::TooExpensive),
        (&format!("{{'a': 1}}[{doubled}] == 1"), CelError::TooExpensive),
        (
            &format!("optional.of({doubled}) == optional.of(1)"),
            CelError::TooExpensive,
        ),
        (&format!("{{{doubled}: 1}} == {{1: 1}}"), CelError::TooExpensive),
        (
            "self.empties.exists(a, self.empties.exists(b, a != b)) || true",
            CelError::TooExpensive,
        ),
    ] {
        assert_eq!(run_on(text, &this, &this), Err(want), "{text:.99}");
    }
    for (text, want) in [
        ("self.empties.join(',').size()", json!(399_999)),
        ("self.wide.replace('x', 'yz').size()", json!(3_000_000)),
        ("(self.wide + self.wide).size()", json!(3_000_000)),
        (
            "self.empties.size() + self.empties.slice(0, 1000).sort().size()",
            json!(401_000),
        ),
        ("self.wide.split('y').size()", json!(1)),
    ] {
        assert_eq!(run_on(text, &this, &this), Ok(want), "{text}");
    }
}

#[test]
fn compares_large_maps_by_their_keys() {
    let large: serde_json::Map<String, Value> =
        (0..100_000).map(|key| (format!("k{key}"), json!(key))).collect();
    let large = Value::Object(large);
    assert_eq!(
        run_on("self == oldSelf && 'k1' in self", &large, &large),
        Ok(json!(true))
    );
}

#[test]
fn compiles_a_pattern_once() {
    let texts: Vec<String> = (0..500).map(|at| format!("a{at}")).collect();
    let this = json!({"texts": texts, "pattern": "^a[0-9]+$"});
    for (text, want) in [
        ("self.texts.all(t, t.matches('^a[0-9]+$'))", Ok(json!(true))),
        ("self.texts.all(t, matches(t, '^a[0-9]+$'))", Ok(json!(true))),
        (
            "self.texts.all(t, t.find('[0-9]+') == t.findAll('[0-9]+')[0])",
            Ok(json!(true)),
        ),
        ("self.texts.all(t, t.matches(self.pattern))", Ok(json!(true))),
        ("self.texts.all(t, t.matches(t))", Err(CelError::TooExpensive)),
    ] {
        assert_eq!(run_on(text, &this, &this), want, "{text}");
    }
    assert!(run("'a'.matches('(')").is_err_and(|error| error.to_string().starts_with("bad pattern: ")));
}

#[test]
fn evaluations_share_one_budget() {
    let this = json!({"wide": "x".repeat(3_000_000)});
    let program = Program::parse("self.wide == self.wide && self.wide == self.wide").unwrap();
    let variables = [("self", Binding::Value(&this))];
    let mut budget = Budget::default();
    let mut evaluate = || program.evaluate(&variables, None, &mut budget);
    let succeeded = (0..100).take_while(|_| evaluate() == Ok(json!(true))).count();
    assert!(succeeded == 16, "{succeeded}");
    assert_eq!(evaluate(), Err(CelError::OutOfBudget));
    assert!(budget.is_spent());
}

#[test]
fn checker_and_evaluator_agree_on_types() {
    let schema = sample_schema();
    let scope = Scope {
        schema: &schema,
        is_root: true,
        variables: &["self"],
        optional: &[],
    };
    for (value, name) in [
        ("true", "bool"),
        ("1", "int"),
        ("uint(1)", "uint"),
        ("1.5", "double"),
        ("'a'", "string"),
        ("[1]", "list"),
        ("{'a': 1}", "map"),
        ("null", "null_type"),
        ("int", "type"),
        ("duration('1s')", "google.protobuf.Duration"),
        ("timestamp(0)", "google.protobuf.Timestamp"),
        ("format.uuid()", "kubernetes.NamedFormat"),
        ("quantity('1')", "kubernetes.Quantity"),
        ("semver('1.0.0')", "kubernetes.Semver"),
        ("url('/a')", "kubernetes.URL"),
        ("cidr('::/0')", "net.CIDR"),
        ("ip('::1')", "net.IP"),
        ("optional.of(1)", "optional_type"),
    ] {
        for text in [
            format!("type({value}) == {name}"),
            format!("type({value}) != bytes"),
        ] {
            assert_eq!(
                Program::parse(&text).unwrap().compile(&scope).err(),
                None,
                "{text}"
            );
            assert_eq!(run(&text), Ok(json!(true)), "{text}");
        }
    }
}

#[test]
fn values_nest_no_deeper_than_expressions() {
    let wrapped = |inner: &str| format!("{}{inner}{}", "[".repeat(20), "]".repeat(20));
    let map_call = format!(".map(a, {})", wrapped("a"));
    assert!(run(&format!("[1]{}", map_call.repeat(2))).is_ok());
    assert!(Program::parse(&format!("[1]{}", map_call.repeat(200))).is_err());

    // Each variable references the previous one.
    let mut variables = vec![("v".to_owned(), Program::parse("1"))];
    variables.resize(20, ("v".to_owned(), Program::parse(&wrapped("variables.v"))));
    let program = Program::parse("size(variables.v)").unwrap();
    let error = Environment::new(&[], &variables, &|_| None)
        .evaluate(&program, &mut Budget::default())
        .unwrap_err();
    assert!(error.to_string().ends_with("deeper than 250 levels"), "{error}");
}

#[test]
fn a_long_key_is_charged_like_a_long_value() {
    let key = "k".repeat(1_000_000);
    let this = json!({key: 1});
    let copies = run_on("lists.range(100).map(n, self)", &this, &this);
    assert_eq!(copies.err(), Some(CelError::TooExpensive));
}

#[test]
fn charges_for_compiling_literal_patterns() {
    for (pattern, count, want) in [
        ("a", 190, Ok(json!(false))),
        ("a", 201, Err(CelError::TooExpensive)),
        (r"^[\p{L}\p{Z}\p{N}_.:/=+@-]{0,256}", 1, Ok(json!(false))),
        (r"\pL{110}", 10, Err(CelError::OutOfBudget)),
    ] {
        let searches: Vec<String> = (0..count)
            .map(|at| format!("''.matches(r'{pattern}{at}')"))
            .collect();
        assert_eq!(run(&searches.join(" || ")), want, "{count} of {pattern}");
    }
    let computed_pattern = run(r"''.matches(r'\pL' + '{110}')");
    assert!(computed_pattern.is_err_and(|error| error.to_string().contains("size limit")));
}

#[test]
fn caches_patterns_up_to_capacity() {
    static CAPACITY: std::sync::atomic::AtomicUsize = std::sync::atomic::AtomicUsize::new(40 << 10);
    let pattern = Arc::new(crate::schema::Pattern::new("a").unwrap());
    for _after_release in 0..2 {
        let cached = [(); 3].map(|()| meter::CachedPattern::try_reserve(&CAPACITY, pattern.clone()));
        assert_eq!(cached.map(|cached| cached.is_some()), [true, true, false]);
    }
}

#[test]
fn a_very_long_duration_stays_a_string() {
    let (schema, long) = (sample_schema(), Value::from("1s".repeat(100)));
    assert_eq!(
        value::Val::from_json(&long, schema.property("every")).type_name(),
        "string"
    );
}

#[test]
fn charges_once_for_work_before_a_lazy_variable() {
    let (authorizer, decision) = (json!({}), json!({"allowed": true}));
    let mut text = "authorizer.path('/').check('get').allowed()".to_owned();
    let mut variables = Vec::new();
    for at in 0..40 {
        text += &format!(" && variables.v{at}");
        variables.push((format!("v{at}"), Program::parse("true")));
    }
    let program = Program::parse(&text).unwrap();
    let values = [("authorizer", &authorizer)];
    let authorize = |_: &Value| Some(&decision);
    let outcome =
        Environment::new(&values, &variables, &authorize).evaluate(&program, &mut Budget::default());
    assert_eq!(outcome, Ok(json!(true)));
}
