//! Parameters, labels, gates and errors.

use machinery::ApiError;
use query::{Context, Grant, Gvr, PageKey, Query, ResourceFilter, any_collection, find_query};
use serde_json::json;

const ALL_GATES_ENABLED: Context<'static> = Context {
    now: jiff::Timestamp::UNIX_EPOCH,
    cluster: None,
    namespace: None,
    raw_sql: true,
    parameterized_sql: true,
    remaining_count_by_default: false,
    resolve_kind: &|word| {
        Vec::from_iter(
            ["pods", "nodes"]
                .contains(&word)
                .then(|| ResourceFilter::from(&gvr("", "v1", word))),
        )
    },
    cluster_labels: &[],
};

fn gvr(group: &str, version: &str, resource: &str) -> Gvr {
    Gvr {
        group: group.into(),
        version: version.into(),
        resource: resource.into(),
    }
}

/// `@` stands for the prefix of search labels.
fn pairs(url: &str) -> Vec<(String, String)> {
    let pairs = url.split('&').filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(name, value)| (name.into(), value.replace('@', "search.clusterpedia.io/")))
        .collect()
}

fn parse(url: &str) -> Result<Query, ApiError> {
    Query::parse(&pairs(url), &ALL_GATES_ENABLED)
}

#[test]
fn different_spellings_give_the_same_query() {
    for (one, other) in [
        ("clusters=a,b", "labelSelector=@clusters in (a, b)"),
        ("clusters=a&clusters=b", "clusters=a&labelSelector=@clusters=c"),
        ("clusters=&labelSelector=@clusters=c", "q=cluster:c"),
        (
            "namespaces=a&names=b",
            "fieldSelector=metadata.namespace=a,metadata.name==b",
        ),
        ("labelSelector=@namespaces notin (a,b)", "q=-ns:a,b"),
        ("since=2022-03-04", "labelSelector=@since=1646352000"),
        ("since=2022-03-04 00:00:00", "since=1646352000000"),
        (
            "before=2022-03-04T08:00:00+08:00",
            "labelSelector=@before=2022-03-04",
        ),
        (
            "orderby=name desc, created_at,kind asc",
            "labelSelector=@orderby in (name_desc,created_at,kind)",
        ),
        (
            "orderby=status.podIP",
            "orderby=JSON_EXTRACT(object,'$.status.podIP')",
        ),
        ("orderby=cluster,namespace", ""),
        (
            "q=status.phase:!=Running ns:!=a,b",
            "q=-status.phase:Running -ns:a,b",
        ),
        (
            "q=status.phase:=Running name:==a",
            "q=status.phase:Running name:a",
        ),
        ("limit=3&continue=2", "limit=0&labelSelector=@size=3,@offset=2"),
        ("limit=3&labelSelector=@limit=4", "labelSelector=@limit=3"),
        ("limit=-1&continue=-1", "limit=0&continue=abdfdf"),
        (
            "withContinue=&withRemainingCount=yes",
            "labelSelector=@with-continue=true,@with-remaining-count=1",
        ),
        (
            "withContinue=FALSE&onlyMetadata=0",
            "labelSelector=@with-continue,@unknown=1,x.clusterpedia.io/y",
        ),
        ("injectEvents=true", "labelSelector=@inject-events=true"),
        (
            "clusters=a&ownerUID=u&ownerName=n",
            "clusters=a&labelSelector=@owner-uid=u",
        ),
        (
            "clusters=a&ownerOfName=n&ownerOfGR=pods&ownerSeniority=1",
            "labelSelector=@clusters=a,@owner-of-name=n,@owner-of-gr=pods,@owner-seniority=1",
        ),
        ("ownerGR=pods&ownerSeniority=1", ""),
        (
            "labelSelector=a=b,c!=d,e,!f",
            "q=label:a=b label:c!=d label:e -label:f",
        ),
        (
            "labelSelector=internalstorage.clusterpedia.io/fuzzy-name in (a,b)",
            "q=a b",
        ),
        (
            "fieldSelector=spec.a in (x,y),spec.c,type=a",
            "q=spec.a:x,'y' spec.c:* type:\"a\"",
        ),
        ("q=age:>1d", "q=age:>23h60m"),
    ] {
        let normalized = |url| {
            let mut query = parse(url).unwrap();
            query.warnings.clear();
            query.fields_to_check.clear();
            format!("{query:?}")
        };
        assert_eq!(normalized(one), normalized(other), "{one}");
    }
}

#[test]
fn query_errors_name_the_parameter_and_the_cause() {
    for (url, expected_error) in [
        ("limit=ten", "expected an integer"),
        ("since=yesterday", "RFC 3339"),
        ("since=12345", "10 or 13 digits"),
        ("before=2020-01-01&since=2021-01-01", "earlier than since"),
        ("orderby=name desc please", "Invalid Query OrderBy"),
        ("orderby=nmae", "created_at"),
        ("orderby=random()", "Invalid Query OrderBy"),
        ("continue=v1.xx", "damaged"),
        ("names=a\0", "NUL"),
        ("ownerUID=u", "exactly one cluster"),
        ("ownerName=n&clusters=a,b", "exactly one cluster"),
        ("ownerOfUID=u&ownerUID=u&clusters=a", "cannot be combined"),
        ("ownerSeniority=11", "0 to 10"),
        ("labelSelector=a in (b", "at the end"),
        ("labelSelector=a=b,", "expected a key"),
        ("labelSelector=a=b:c", "Invalid value"),
        ("labelSelector=@since!=2020-01-01", "neither != nor notin"),
        ("labelSelector=@clusters>1", "neither > nor <"),
        (
            "fieldSelector=.metadata.annotations[test.io] in (value1, value2)",
            "quote a key",
        ),
        (
            "fieldSelector=.metadata.annotations['test'io'] in (value1, value2)",
            "expected ]",
        ),
        (
            "fieldSelector=spec.containers[]==something",
            "ends with a field name",
        ),
        ("fieldSelector=spec.replicas>many", "not a number"),
        ("q=image:nginx:1.26,1.9", "separates images, not tags"),
        ("q=imgae:nginx", "did you mean image:"),
        ("q=namespaces:a", "did you mean namespace:"),
        ("q=Kind:pods", "did you mean kind:"),
        ("q=nginx:1.27", "unknown keyword"),
        ("q=spec:Running", "name a field"),
        ("q=staus.phase:Running", "did you mean status"),
        ("q=app=web", "label:KEY=VALUE"),
        ("q=label:a=1,b=2", "two labels"),
        ("q=kind:pdo", "no synchronized resource"),
        ("q=kind:pods kind:nodes", "one kind"),
        ("q=age:1d", "age:<1d"),
        ("q=age:<99999999999999y", "duration"),
        ("q=name:", "value is missing"),
        ("q=name:'a", "not closed"),
        ("whereSQL=1", "expected a condition"),
        ("whereSQL=test_column = value1", "unknown column \"test_column\""),
        ("whereSQL=name IN (SELECT name FROM resources)", "subqueries"),
        ("whereSQL=pg_sleep(1) IS NULL", "function \"pg_sleep\""),
        ("whereSQL=true; DROP TABLE resources", "';' is not supported"),
        ("whereSQL=true) OR (true", "unexpected"),
        ("whereSQL=true -- comment", "comments"),
        ("whereSQL=created_at > name", "cannot be used as a time"),
        ("whereSQL=name LIKE 'a\\'", "escape character"),
        (
            "whereSQLStatement=name = ? OR name = ?&whereSQLParam=a",
            "more ? placeholders",
        ),
        ("whereSQLStatement=true&whereSQLParam=a", "more parameters"),
        (&format!("whereSQL={}true", "NOT (".repeat(500)), "nested"),
        (&format!("q={}", "a ".repeat(101)), "the limit is 100"),
    ] {
        let error = parse(url).expect_err(url);
        let parameter = url.split('=').next().unwrap();
        assert!(
            error.code == 400 && error.message.contains(parameter) && error.message.contains(expected_error),
            "{url}: {}",
            error.message
        );
    }
}

#[test]
fn malformed_sql_parameters_are_invalid_list_options() {
    let unmarshal = "failed to unmarshal decoded base64 string to JSON array: ";
    for (url, field, expected_error) in [
        (
            "whereSQLStatement=true&whereSQLJSONParams=A===",
            "whereSQLJSONParams",
            "failed to decode base64 string: ",
        ),
        (
            "whereSQLStatement=true&whereSQLJSONParams=aW52YWxpZC1qc29u",
            "whereSQLJSONParams",
            unmarshal,
        ),
        (
            "whereSQLStatement=true&whereSQLJSONParams=e30=",
            "whereSQLJSONParams",
            unmarshal,
        ),
        ("whereSQLParam=a", "whereSQLStatement", "required when either"),
        (
            "whereSQLJSONParams=WyJhIl0=",
            "whereSQLStatement",
            "required when either",
        ),
    ] {
        let error = parse(url).expect_err(url);
        assert_eq!(
            (error.code, &*error.group, &*error.kind, &*error.causes[0].field),
            (422, "clusterpedia.io", "ListOptions", field)
        );
        assert!(error.message.contains(expected_error), "{}", error.message);
    }
}

#[test]
fn feature_gates_control_the_sql_parameters() {
    let (raw, statement) = (
        "whereSQL=name = 'raw'",
        "whereSQLStatement=name = ?&whereSQLParam=bound",
    );
    let both = format!("{raw}&{statement}");
    for (raw_sql, parameterized_sql, url, expected) in [
        (false, false, both.as_str(), None),
        (false, false, "whereSQLJSONParams=A===", None),
        (false, true, raw, None),
        (false, true, statement, Some("bound")),
        (true, false, raw, Some("raw")),
        (true, false, both.as_str(), Some("bound")),
    ] {
        let query = Query::parse(
            &pairs(url),
            &Context {
                raw_sql,
                parameterized_sql,
                ..ALL_GATES_ENABLED
            },
        )
        .unwrap();
        assert_eq!(
            query.where_sql,
            expected.and_then(|name| parse(&format!("whereSQL=name = '{name}'")).unwrap().where_sql),
            "{url}"
        );
        assert_eq!(query.check_watchable().is_ok(), expected.is_none());
    }
    assert_eq!(
        parse("clusters=a&ownerUID=u")
            .unwrap()
            .check_watchable()
            .unwrap_err()
            .code,
        400
    );
}

#[test]
fn the_path_overrides_parameters_and_server_defaults_apply() {
    let context = Context {
        cluster: Some("a"),
        namespace: Some("n"),
        remaining_count_by_default: true,
        ..ALL_GATES_ENABLED
    };
    let query = Query::parse(&pairs("clusters=b&labelSelector=@namespaces=m"), &context).unwrap();
    assert_eq!(
        (query.named_clusters(), query.confined_namespaces()),
        (vec!["a"], Some(vec!["n"]))
    );
    assert!(query.with_remaining_count);
    assert!(
        !Query::parse(&pairs("withRemainingCount=false"), &context)
            .unwrap()
            .with_remaining_count
    );
}

#[test]
fn reports_the_included_clusters_and_resources() {
    let mut query = parse("q=cluster:hub,edge-* -cluster:edge-2 -kind:nodes ns:a*").unwrap();
    assert_eq!(
        (query.named_clusters(), query.confined_namespaces()),
        (vec!["hub"], None)
    );
    let included =
        |query: &Query| ["hub", "edge-1", "edge-2", "other"].map(|name| query.includes_cluster(name));
    assert_eq!(included(&query), [true, true, false, false]);
    assert!(
        query.includes_resource(&gvr("", "v1", "pods")) && !query.includes_resource(&gvr("", "v1", "nodes"))
    );
    query.grants = Some(vec![Grant {
        clusters: vec!["hub".into()],
        ..Grant::default()
    }]);
    assert_eq!(included(&query), [true, false, false, false]);
}

#[test]
fn alternatives_narrow_the_clusters_and_resources() {
    let included = |terms: &str| {
        let query = parse(&format!("q={terms}")).unwrap();
        let has = |resource| query.includes_resource(&gvr("", "v1", resource));
        [
            query.includes_cluster("a"),
            query.includes_cluster("b"),
            has("pods"),
            has("services"),
        ]
    };
    assert_eq!(
        included("(kind:pods cluster:a) OR (kind:nodes cluster:c x)"),
        [true, false, true, false]
    );
    assert_eq!(included("kind:pods OR cluster:a"), [true; 4]);
    assert_eq!(included("-(kind:pods OR cluster:a)"), [false, true, false, true]);
    assert_eq!(included("-(kind:pods cluster:a)"), [true; 4]);
}

#[test]
fn a_continue_token_is_bound_to_its_sort_order() {
    let last = PageKey {
        cluster: "a".into(),
        namespace: "n".into(),
        name: "x".into(),
        type_id: 1,
    };
    let mut query = parse("continue=4").unwrap();
    let token = query.continue_token(2, &last, 9);
    query.resume(&token).unwrap();
    assert_eq!(
        (
            query.position.offset,
            query.position.after,
            query.position.sequence
        ),
        (6, Some(last), Some(9))
    );
    assert_eq!(
        parse("orderby=name").unwrap().resume(&token).unwrap_err().code,
        400
    );
}

#[test]
fn command_line_words_keep_their_meaning() {
    let object = json!({"metadata": {"name": "web", "annotations": {"x.io/y": "a b"}}, "status": {"message": "it's \"down\" now"}});
    for (words, expected) in [
        (&["status.message:it's \"down\"*", "we"][..], true),
        (&["-status.message:*s \"d*"], false),
        (&["metadata.annotations['x.io/y']:a b,c"], true),
        (&["metadata.annotations['x.io/y']:'a b'"], true),
        (&["name:'w*'"], false),
        (&["kind:pods name:web"], true),
        (&["w b"], false),
        (&["(", "db", "OR", "web", ")"], true),
        (&["(db", "OR", "name:web)"], true),
        (&["db OR web"], true),
        (&["-(kind:pods web)"], false),
        (&["(", "-status.message:failed (exit 1)", ")"], true),
        (&["-status.message:f(x)"], true),
        (&["status[message=*:*].message:a b"], false),
    ] {
        let q = find_query(&words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>());
        assert_eq!(
            parse(&format!("q={q}"))
                .unwrap()
                .matches("a", &gvr("", "v1", "pods"), &object),
            expected,
            "{q}"
        );
    }
}

#[test]
fn the_any_collection_is_the_union_of_groups_and_resources() {
    let all = [
        gvr("", "v1", "pods"),
        gvr("apps", "v1", "deployments"),
        gvr("apps", "v2", "daemonsets"),
    ];
    for (url, expected) in [
        ("groups=*", [true, true, true]),
        ("groups=/", [true, false, false]),
        ("groups=apps", [false, true, true]),
        ("groups=/v1, apps/v2", [true, false, true]),
        ("resources=//pods,apps/v2/deployments", [true, false, false]),
        (
            "resources=/pods,apps//deployments&groups=batch",
            [true, true, false],
        ),
    ] {
        let filters = any_collection(&pairs(url)).unwrap();
        assert_eq!(
            all.each_ref()
                .map(|gvr| ResourceFilter::any_matches(&filters, gvr)),
            expected,
            "{url}"
        );
    }
    for url in [
        "",
        "groups=",
        "groups=a/b/c",
        "resources=pods",
        "resources=apps/v1/",
    ] {
        assert_eq!(any_collection(&pairs(url)).unwrap_err().code, 400, "{url}");
    }
}

#[test]
fn warns_about_ignored_and_mistyped_options() {
    let gates_disabled = Context {
        raw_sql: false,
        parameterized_sql: false,
        ..ALL_GATES_ENABLED
    };
    for (url, expected) in [
        (
            "labelSelector=@cluster=a",
            "clusterpedia.io/cluster\" is not a search label",
        ),
        (
            "labelSelector=@fuzzy-name=a",
            "fuzzy-name\" is not a search label",
        ),
        ("whereSQL=name = 'a'", "AllowRawSQLQuery"),
        ("whereSQLStatement=name = 'a'", "AllowParameterizedSQLQuery"),
    ] {
        let ignored = Query::parse(&pairs(url), &gates_disabled).unwrap().warnings;
        assert!(ignored.concat().contains(expected), "{url}: {ignored:?}");
    }
    let valid_options =
        "whereSQL=name = 'a'&labelSelector=@clusters=a,@with-remaining-count=true,@inject-events=1,a=b";
    assert_eq!(parse(valid_options).unwrap().warnings, [""; 0]);
}

#[test]
fn inclusive_bounds_include_the_bound() {
    let object = json!({"metadata": {"labels": {"n": "3"}}, "spec": {"n": 3}});
    for (terms, expected) in [
        ("spec.n:>=3 spec.n:<=3 label:n>=3", true),
        ("spec.n:>=3.5", false),
        ("spec.n:<=2", false),
    ] {
        let query = parse(&format!("q={terms}")).unwrap();
        assert_eq!(
            query.matches("a", &gvr("", "v1", "pods"), &object),
            expected,
            "{terms}"
        );
    }
}
