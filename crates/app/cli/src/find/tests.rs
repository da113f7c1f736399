//! Tests `find` against a server that returns pages of two items.

mod applications;

use std::sync::{Arc, Mutex};

use find::{CLUSTER_ANNOTATION, take_items};
use serde_json::{Value, json};

use super::*;
use fleet_client::{HubLocation, Namespaces};

const KUBECONFIG: &str = "{clusters: [{name: a, cluster: {server: 'http://127.0.0.1:1'}}], users: [{name: a, user: {}}], \
    contexts: [{name: a, context: {cluster: a, user: a}}], current-context: a}";

/// Runs `find` with flags such as `sort-by=name reverse`. `respond` maps a search's URL query, or another request's path, to
/// the unpaged response. Returns the output or the error, and the URL queries.
async fn run(
    flags: &str,
    respond: impl Fn(&str) -> Value + Clone + Send + Sync + 'static,
) -> (String, Vec<String>) {
    let mut options = FindOptions::default();
    for flag in flags.split_whitespace() {
        match flag.split_once('=').unwrap_or((flag, "")) {
            ("o", format) => options.output = format.parse().unwrap(),
            ("sort-by", field) => options.sort_by = Some(field.to_owned()),
            ("count-by", fields) => options.mode = Mode::Count(fields.to_owned()),
            ("limit", count) => options.limit = count.parse().ok(),
            ("changed-since", _) => options.mode = Mode::History(History::default()),
            ("compare", _) => options.mode = Mode::Compare,
            ("reverse", _) => options.reverse = true,
            ("no-headers", _) => options.no_headers = true,
            _ => options.terms.push(flag.to_owned()),
        }
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, KUBECONFIG).unwrap();
    let location = HubLocation {
        kubeconfig: Some(file.path().into()),
        ..HubLocation::default()
    };
    let mut hub = Hub::connect(&location, Namespaces::default()).await.unwrap();
    let queries = Arc::new(Mutex::new(Vec::new()));
    let seen = queries.clone();
    hub.client = k8s_client::Client::from_service(tower::service_fn(
        move |request: http::Request<http_body_util::Full<bytes::Bytes>>| {
            let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
            let is_search = path.starts_with(API);
            let query = if is_search { query } else { path };
            seen.lock().unwrap().push(query.to_owned());
            let start = query
                .split_once("continue=")
                .map_or(0, |(_, token)| token.parse().unwrap_or(0));
            let mut page = respond(query);
            if is_search {
                let items = take_items(&mut page);
                page["items"] = items.iter().skip(start).take(2).cloned().collect();
                page["continue"] = json!((start + 2 < items.len()).then(|| (start + 2).to_string()));
            }
            let code = u16::try_from(page["code"].as_u64().unwrap_or(200)).unwrap();
            let response = http::Response::builder()
                .status(code)
                .header("content-type", "application/json");
            std::future::ready(response.body(page.to_string()))
        },
    ));
    let mut out = Vec::new();
    let text = match find(&hub, &options, &Env::system(), &mut out).await {
        Ok(_) => String::from_utf8(out).unwrap(),
        Err(error) => format!("error: {error}"),
    };
    (text, queries.lock().unwrap().clone())
}

fn object(cluster: &str, kind: &str, name: &str, rest: &Value) -> Value {
    let metadata = json!({"name": name, "namespace": "web", "uid": format!("{cluster}-{name}"), "annotations": {CLUSTER_ANNOTATION: cluster}});
    let mut object = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata});
    machinery::patch::merge_patch(&mut object, rest);
    object
}

fn pods(_: &str) -> Value {
    let pod = |cluster, name, day: u8, memory: Option<&str>| {
        let rest = json!({
            "metadata": {"creationTimestamp": format!("2026-01-0{day}T00:00:00Z"), "labels": {"a.io/day": day.to_string()}},
            "spec": {"containers": [{"name": "app", "image": "nginx", "resources": {"limits": {"memory": memory}}}]},
        });
        object(cluster, "Pod", name, &rest)
    };
    json!({"items": [
        pod("a", "p1", 2, Some("1Gi")), pod("a", "p2", 5, Some("512Mi")), pod("b", "p3", 3, None),
        pod("b", "p4", 4, Some("1Gi")), pod("c", "p5", 1, Some("2G")),
    ]})
}

#[tokio::test]
async fn all_pages_are_sorted_before_the_limit_applies() {
    for (flags, expected) in [
        (
            "sort-by=spec.containers.resources.limits.memory",
            "p3 p2 p1 p4 p5",
        ),
        (
            "sort-by=spec.containers[name=app].resources.limits.memory reverse limit=3",
            "p5 p1 p4",
        ),
        (
            r#"sort-by={.spec.containers[?(@.name=="app")].resources.limits.memory} reverse"#,
            "p5 p1 p4 p2 p3",
        ),
        ("sort-by=.metadata.creationTimestamp limit=2", "p5 p1"),
        (r"sort-by=.metadata.labels.a\.io/day limit=2", "p5 p1"),
        ("sort-by=label:a.io/day limit=2", "p5 p1"),
        ("sort-by=age limit=2", "p2 p4"),
        ("sort-by=cluster reverse", "p5 p3 p4 p1 p2"),
        (
            "sort-by=.spec.typo",
            "error: --sort-by \".spec.typo\": no matching object has",
        ),
        (
            "sort-by=clustr",
            "error: --sort-by \"clustr\": unknown keyword \"clustr\": did you mean cluster?",
        ),
        (
            "sort-by=cluster,name",
            "error: --sort-by \"cluster,name\": it takes one field",
        ),
    ] {
        let (text, _) = run(&format!("{flags} o=jsonpath={{.items[*].metadata.name}}"), pods).await;
        assert!(
            text == expected || expected.starts_with("error") && text.starts_with(expected),
            "{flags}: {text}"
        );
    }
    assert!(run("sort-by=spec.priority", pods).await.1[0].contains("uses=spec.priority"));
}

#[tokio::test]
async fn a_limit_shows_the_start_of_the_whole_list_without_reading_it_all() {
    let objects = |_: &str| {
        let all = ["a Service a", "a Service b", "a Pod c", "b Pod d", "b Pod e"].map(|text| {
            let words: Vec<&str> = text.split(' ').collect();
            object(words[0], words[1], words[2], &json!({}))
        });
        json!({"items": all})
    };
    let (text, queries) = run("limit=1 o=name", objects).await;
    assert_eq!((&*text, queries.len()), ("a/web/pod/c\n", 2));
}

#[tokio::test]
async fn control_characters_do_not_break_table_rows() {
    let unsafe_text = |_: &str| {
        let rest = json!({"metadata": {"namespace": null}, "status": {"phase": "=1,\u{1b}[2J\nb"}});
        json!({"items": [object("a", "Widget", "w", &rest)]})
    };
    for (flags, expected) in [
        ("no-headers", "a   -   Widget   w   =1,^[[2J...   <unknown>\n"),
        (
            "o=csv",
            "CLUSTER,NAMESPACE,KIND,NAME,STATUS,CREATED,IMAGES,READY,RESTARTS,NODE,APP\r\na,,Widget,w,\"'=1,^[[2J\\nb\",,,,,,\r\n",
        ),
        ("o=custom-columns=PHASE:.status.phase", "PHASE\n=1,^[[2J...\n"),
        ("o=custom-columns=NAME:.metadata.name no-headers", "w\n"),
    ] {
        assert_eq!(run(flags, unsafe_text).await.0, expected, "{flags}");
    }
    assert_eq!(
        run("o=csv no-headers limit=1", pods).await.0,
        "a,web,Pod,p1,,2026-01-02T00:00:00Z,nginx,0/1,0,,\r\n"
    );
    assert_eq!(run("o=csv", |_| json!({})).await.0.lines().count(), 1);
}

#[tokio::test]
async fn counts_are_ordered_and_printed_in_every_format() {
    let counts = |_: &str| {
        json!({"counts": [
            {"values": ["b", "v1.30"], "count": 9}, {"values": ["a", null], "count": 9}, {"values": ["a", "v1.9"], "count": 10},
        ]})
    };
    for (flags, expected) in [
        (
            "",
            "CLUSTER   LABEL:V   COUNT\na         v1.9      10\na         <none>    9\nb         v1.30     9\n",
        ),
        (
            "o=csv sort-by=label:v",
            "CLUSTER,LABEL:V,COUNT\r\na,,9\r\na,v1.9,10\r\nb,v1.30,9\r\n",
        ),
        ("o=name sort-by=count limit=1", "a/<none>\n"),
        ("o=name sort-by=cluster reverse limit=1", "b/v1.30\n"),
        (
            "o=jsonpath={.items[0]}",
            r#"{"count":10,"values":{"cluster":"a","label:v":"v1.9"}}"#,
        ),
        ("o=custom-columns=N:.count no-headers", "10\n9\n9\n"),
        (
            "sort-by=name",
            "error: --sort-by \"name\": with --count-by it takes cluster, label:v or count",
        ),
    ] {
        assert_eq!(
            run(&format!("count-by=cluster,label:v {flags}"), counts).await.0,
            expected,
            "{flags}"
        );
    }
    for flag in ["count-by=image", "compare"] {
        assert!(run(flag, pods).await.0.contains("too old"), "{flag}");
    }
}

/// Returns a responder for a comparison. The query itself matches only the first object.
fn copies(objects: Vec<Value>) -> impl Fn(&str) -> Value + Clone {
    move |query| {
        let count = if query.contains("onlyMetadata") {
            1
        } else {
            objects.len()
        };
        json!({
            "items": objects[..count], "clusters": {"complete": ["a", "b", "c", "d"], "incomplete": ["e"]},
            "resourceTypes": [{"group": "", "version": "v1", "kind": objects[0]["kind"], "resource": "things"}],
        })
    }
}

#[tokio::test]
async fn a_comparison_groups_equal_copies_and_separates_missing_from_unknown() {
    let service = |cluster: &str, number: u16, app: &str| {
        let address = format!("10.0.0.{number}");
        let mut service = object(
            cluster,
            "Service",
            "s",
            &json!({
                "metadata": {"resourceVersion": number.to_string(), "generation": number, "managedFields": [{"time": number}]},
                "spec": {"clusterIP": address, "ports": [{"port": 80, "nodePort": 30_000 + number}], "selector": {"app": app}},
                "status": {"loadBalancer": {"ingress": [{"ip": address}]}},
            }),
        );
        service["spec"]["template"] = json!({"metadata": {}});
        if cluster == "b" {
            service["spec"]["template"]["metadata"]["creationTimestamp"] = Value::Null;
        }
        service
    };
    let all = copies(vec![
        service("a", 1, "new\u{9b}"),
        service("b", 2, "old"),
        service("c", 3, "old"),
    ]);
    let (text, queries) = run("compare label:x cluster:*", all.clone()).await;
    assert_eq!(
        text,
        "Service web/s\nBaseline: b, c\nDiffers in: a\n  spec.selector.app: old -> \"new\u{fffd}\"\nMissing in: d\nNot searched completely: e\n"
    );
    let by_identity = queries[1].replace("%2F", "/").replace("%2C", ",");
    assert!(
        by_identity.starts_with("resources=/v1/things&names=s&namespaces=web&")
            && by_identity.contains("clusters=a,b,c,d,e"),
        "{by_identity}"
    );
    let template =
        "o=jsonpath={.variants[*].clusters}{.variants[1].differences[0].old}{.missing}{.incomplete}";
    assert_eq!(
        run(&format!("compare {template}"), all.clone()).await.0,
        r#"["b","c"] ["a"]old["d"]["e"]"#
    );
    assert!(
        run("compare o=csv", all)
            .await
            .0
            .starts_with("error: --compare takes")
    );
}

#[tokio::test]
async fn a_comparison_never_shows_or_guesses_the_values_of_a_secret() {
    let secret = |cluster, value: &str| object(cluster, "Secret", "s", &json!({"data": {"key": value}}));
    for (other, expected) in [
        ("b2xk", "data.key: changed, its value is not shown"),
        ("", "Identical in: a, b"),
    ] {
        let (text, _) = run(
            "compare o=wide",
            copies(vec![secret("a", "bmV3"), secret("b", other)]),
        )
        .await;
        assert!(text.contains(expected) && !text.contains("bmV3"), "{text}");
    }
}

#[tokio::test]
async fn a_comparison_ignores_a_default_that_only_newer_servers_write_but_no_other_value() {
    let service = |cluster, spec| object(cluster, "Service", "s", &json!({"spec": spec}));
    for (policy, expected) in [
        ("Cluster", "Identical in: a, b"),
        ("Local", "spec.internalTrafficPolicy"),
    ] {
        let new = json!({"ipFamilies": ["IPv4"], "internalTrafficPolicy": policy});
        let (text, _) = run(
            "compare",
            copies(vec![service("a", json!({})), service("b", new)]),
        )
        .await;
        assert!(text.contains(expected) && !text.contains("ipFamilies"), "{text}");
    }
}

#[tokio::test]
async fn a_comparison_needs_exactly_one_object() {
    for (names, expected) in [
        (
            &["x", "x", "y"][..],
            "the query matches Pod web/x, Pod web/y: narrow it",
        ),
        (&[], "no object matches"),
    ] {
        let items: Value = names
            .iter()
            .map(|name| object("a", "Pod", name, &json!({})))
            .collect();
        let (text, _) = run("compare", move |_| json!({"items": items, "clusters": {}})).await;
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test]
async fn a_kind_has_its_group_only_where_groups_collide() {
    let objects = |_: &str| {
        let all = [
            ("v1", "Service"),
            ("serving.knative.dev/v1", "Service"),
            ("a.io/v1", "Widget"),
            ("a.io/v2", "Widget"),
        ];
        json!({"items": all.map(|(version, kind)| object("a", kind, "x", &json!({"apiVersion": version, "metadata": {"uid": version}})))})
    };
    for (format, separator) in [("name", '/'), ("csv", ','), ("table", ' ')] {
        let text = run(&format!("no-headers o={format}"), objects)
            .await
            .0
            .to_lowercase();
        let kinds = text
            .lines()
            .filter_map(|line| line.split(separator).filter(|it| !it.is_empty()).nth(2));
        assert_eq!(
            Vec::from_iter(kinds),
            ["service", "service.serving.knative.dev", "widget", "widget"],
            "{format}"
        );
    }
}

#[tokio::test]
async fn a_pod_has_its_readiness_restarts_and_node() {
    let pod = |_: &str| {
        let running = |name, ready, restarts| json!([{"name": name, "ready": ready, "started": true, "restartCount": restarts, "state": {"running": {}}}]);
        let rest = json!({
            "spec": {"nodeName": "n", "containers": [{"name": "app"}], "initContainers": [{"name": "side", "restartPolicy": "Always"}]},
            "status": {
                "phase": "Running", "conditions": [{"type": "Ready", "status": "False"}],
                "containerStatuses": running("app", false, 1), "initContainerStatuses": running("side", true, 90),
            },
        });
        json!({"items": [object("a", "Pod", "p", &rest)]})
    };
    assert_eq!(
        run("o=csv no-headers", pod).await.0,
        "a,web,Pod,p,Running (not ready),,,1/2,91,n,\r\n"
    );
}
