//! Templates that would run forever, fill the memory or overflow the stack end with an error that states the limit.

use gotemplate::limits::*;
use gotemplate::{Error, Template};
use serde_json::{Value, json};

use crate::{INPUTS, render};

/// Renders on a thread with half the default stack size.
#[expect(
    clippy::disallowed_methods,
    reason = "only a new thread has a stack of known size"
)]
fn render_on_small_stack(source: &str, data: &Value) -> Result<String, Error> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(1 << 20);
        let running = thread.spawn_scoped(scope, || render(source, data));
        running
            .expect("the thread starts")
            .join()
            .expect("rendering does not panic")
    })
}

#[track_caller]
fn assert_exceeds_limit(limit: usize, source: &str) {
    let result = render_on_small_stack(source, &json!({})).map(|output| output.len());
    let mentions_limit = |error: &Error| error.message.contains(&format!("limit of {limit}"));
    assert!(
        result.as_ref().is_err_and(mentions_limit),
        "{source:.200}: {result:?}"
    );
}

#[test]
fn the_source_is_limited_in_size_and_nesting() {
    assert!(Template::parse(&"a".repeat(MAX_SOURCE_BYTES)).is_ok());
    assert!(Template::parse(&"a".repeat(MAX_SOURCE_BYTES + 1)).is_err());
    let parentheses = |depth| format!("{{{{{}1{}}}}}", "(print ".repeat(depth), ")".repeat(depth));
    let blocks = |depth| format!("{}1{}", "{{range 1}}".repeat(depth), "{{end}}".repeat(depth));
    for nested in [&parentheses as &dyn Fn(usize) -> String, &blocks] {
        assert_eq!(
            render_on_small_stack(&nested(MAX_NESTING), &json!({})).unwrap(),
            "1"
        );
        assert_exceeds_limit(MAX_NESTING, &nested(MAX_NESTING + 1));
    }
    let chain = format!(
        "{{{{if 0}}}}{}{{{{else}}}}1{{{{end}}}}",
        "{{else if 0}}".repeat(5_000)
    );
    assert_eq!(render_on_small_stack(&chain, &json!({})).unwrap(), "1");
}

#[test]
fn recursion_is_limited() {
    assert_exceeds_limit(
        MAX_CALL_DEPTH,
        "{{define `a`}}{{template `a`}}{{end}}{{template `a`}}",
    );
}

#[test]
fn recursive_functions_fit_the_stack_at_maximum_nesting() {
    let data = (0..MAX_VALUE_DEPTH).fold(json!(1), |inner, _| json!({"a": inner}));
    let pattern = format!(
        "regexMatch `{}a{}` `a`",
        "(".repeat(MAX_PATTERN_NESTING / 2),
        ")*".repeat(MAX_PATTERN_NESTING / 2)
    );
    let json = format!("mustFromJson `{}1{}`", r#"{"a":"#.repeat(127), "}".repeat(127));
    let parentheses = MAX_NESTING - 1;
    // The main template and the innermost template each use one nesting level.
    let calls = MAX_CALL_DEPTH - parentheses - 2;
    let chain = (0..calls).map(|n| format!("{{{{define `{n}`}}}}{{{{template `{}` .}}}}{{{{end}}}}", n + 1));
    let chain: String = chain.collect();
    for call in [
        "printf `%#v` .",
        "toPrettyJson .",
        "deepEqual . (deepCopy .)",
        "merge . .",
        &pattern,
        &json,
    ] {
        let depth = parentheses - usize::from(call.starts_with("deepEqual"));
        let nested = format!("{{{{{}{call}{}}}}}", "not (".repeat(depth), ")".repeat(depth));
        let source = format!("{chain}{{{{define `{calls}`}}}}{nested}{{{{end}}}}{{{{template `0` .}}}}");
        render_on_small_stack(&source, &data).unwrap();
    }
}

#[test]
fn values_that_are_cyclic_or_too_deep_cannot_be_walked() {
    let cyclic = "{{$a := dict}}{{$b := dict}}{{$_ := set $a `k` $a}}{{$_ := set $b `k` $b}}";
    let deep = "{{$a := dict}}{{$b := dict}}{{range 300}}{{$a = dict `k` $a}}{{$b = dict `k` $b}}{{end}}";
    for values in [cyclic, deep] {
        for traversal in [
            "$a",
            "toJson $a",
            "printf `%d` $a",
            "deepCopy $a",
            "deepEqual $a $b",
            "merge $a $b",
            "uniq (list $a $b)",
        ] {
            assert_exceeds_limit(MAX_VALUE_DEPTH, &format!("{values}{{{{{traversal}}}}}"));
        }
    }
    let data = (0..=MAX_VALUE_DEPTH).fold(json!(1), |inner, _| Value::Array(vec![inner]));
    assert!(render("", &data).unwrap_err().message.contains("nested deeper"));
}

#[test]
fn long_chains_of_values_are_freed_without_recursion() {
    for wrap in ["list $v", "dict `k` $v", "list (dict `k` $v)"] {
        let source =
            format!("{{{{$v := 1}}}}{{{{range 10000}}}}{{{{$v = {wrap}}}}}{{{{end}}}}{{{{len $v}}}}");
        assert_eq!(render_on_small_stack(&source, &json!({})).unwrap(), "1");
    }
}

#[test]
fn strings_and_the_output_are_limited() {
    for action in [
        "range 100}}{{$s}}{{end",
        "range 100}}{{$s = cat $s $s}}{{end",
        "repeat 9223372036854775807 `ab`",
        "indent 9223372036854775807 `a`",
        "replace `a` $s $s",
        "join $s (until 1000)",
        "wrapWith 1 $s $s",
        "regexReplaceAll `.+` $s (repeat 1000 `$0`)",
        "printf `%999999v` (until 100)",
        "randBytes 9223372036854775807",
    ] {
        assert_exceeds_limit(
            MAX_STRING_BYTES,
            &format!("{{{{$s := repeat 100000 `a`}}}}{{{{{action}}}}}"),
        );
    }
}

#[test]
fn memory_is_limited() {
    // Use up most of the budget first, with fast operations.
    let prelude = "{{range 16}}{{$_ := repeat 4000000 `a`}}{{end}}";
    for action in [
        "repeat 4000000 `a`",
        "until 9223372036854775807",
        "$l := list 1}}{{range 64}}{{$l = concat $l $l}}{{end",
        "$l := list 1}}{{range 64}}{{$l = list $l $l}}{{end}}{{deepCopy $l",
        "splitList `` (repeat 500000 `a`)",
        "fromJson (repeat 100000 `{`)",
    ] {
        assert_exceeds_limit(MAX_ALLOCATED_BYTES, &format!("{prelude}{{{{{action}}}}}"));
    }
}

#[test]
fn execution_steps_are_limited() {
    // Use up most of the budget first, with fast operations.
    let prelude = "{{$s := repeat 4000000 `a`}}{{range 15}}{{$_ := len $s}}{{end}}";
    for action in [
        "range 9223372036854775807}}{{end",
        "$l := list}}{{range 64}}{{$l = list $l $l}}{{end}}{{toJson $l",
        "uniq (until 10000)",
        "seq 9223372036854775807",
        "randAlpha 9223372036854775807",
        "regexFindAll `.*b|a` (repeat 10000 `a`) -1",
    ] {
        assert_exceeds_limit(MAX_STEPS, &format!("{prelude}{{{{{action}}}}}"));
    }
    assert_exceeds_limit(MAX_STEPS, &format!("{{{{mulf {}}}}}", "1e300 ".repeat(5_000)));
}

#[test]
fn patterns_and_messages_are_limited() {
    assert_exceeds_limit(MAX_PATTERN_BYTES, "{{regexMatch (repeat 10000 `a`) ``}}");
    assert_exceeds_limit(
        MAX_PATTERN_NESTING,
        "{{regexMatch (print (repeat 99 `(`) (repeat 99 `)`)) ``}}",
    );
    assert_exceeds_limit(MAX_REGEX_BYTES, "{{regexMatch `(a{1000}){1000}` ``}}");
    let error = render("{{fail (repeat 10000 `é`)}}", &json!({})).unwrap_err();
    assert!(error.message.len() <= MAX_MESSAGE_BYTES);
}

#[test]
fn the_largest_secret_is_within_the_limits() {
    let data =
        json!({"config": "YWFh".repeat((1 << 20) / 3), "items": vec![json!({"type": "Ready"}); 5_000]});
    let source =
        "{{range .items}}{{if eq .type `Failed`}}x{{end}}{{end}}{{.config | b64dec | trim | b64enc}}";
    assert_eq!(
        Template::parse(source).unwrap().render(&data, INPUTS).unwrap(),
        data["config"]
    );
}
