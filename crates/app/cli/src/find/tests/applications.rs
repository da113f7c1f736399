//! Tests the column APP, and the origins of counted applications.

use fleet_api::revisions::{CURRENT, CURRENT_COMMIT};
use fleet_api::roots::Outline;
use query::APPLICATION_ANNOTATION;
use serde_json::{Value, json};

use super::{object, run};

#[tokio::test]
async fn only_wide_tables_ask_for_applications() {
    let respond = |query: &str| {
        let application = query.contains("withApplications=true").then_some("a/shop");
        let rest =
            json!({"metadata": {"annotations": {APPLICATION_ANNOTATION: application}}, "spec": {"n": 2}});
        let (old, new) = (
            object("c", "Thing", "t", &json!({"spec": {"n": 1}})),
            object("c", "Thing", "t", &rest),
        );
        let change =
            json!({"time": "T", "action": "Changed", "cluster": "c", "oldObject": old, "object": new});
        json!({"kind": "ChangeList", "items": [if query.contains("history") { change } else { new }]})
    };
    for (flags, expected) in [
        ("o=csv", "c,web,Thing,t,,,,,,,a/shop\r\n"),
        (
            "history changed-since o=csv",
            "T,c,web,Thing,t,Changed,spec.n,a/shop\r\n",
        ),
    ] {
        assert_eq!(run(&format!("no-headers {flags}"), respond).await.0, expected);
    }
    for flags in [
        "",
        "o=json",
        "o=name",
        "history changed-since",
        "history changed-since o=yaml",
    ] {
        assert!(
            !run(flags, respond).await.1[0].contains("withApplications"),
            "{flags}"
        );
    }
}

fn source(name: &str, rest: &Value) -> Value {
    let mut source = json!({
        "metadata": {"namespace": "a", "name": name},
        "spec": {"url": "https://h/edited", "clusterSelector": {}},
        "status": {"revision": {"url": "https://h/own.git", "name": "main@11111111"}, "attemptedRevision": {"id": "22222222"}},
    });
    machinery::patch::merge_patch(&mut source, rest);
    source
}

/// Returns the Source of a root's application.
fn defined(definitions: Value, remotes: &[&str]) -> Value {
    let outline = json!({"definitions": definitions}).to_string();
    let rest = json!({
        "metadata": {"annotations": {Outline::ANNOTATION: outline}},
        "spec": {"path": "clusters/{{ .cluster.name }}", "definition": {"root": "root", "namespace": "flux-system"}},
        "status": {"revision": {"url": "root:a/root", "name": "main@33333333", "remotes": remotes}},
    });
    source("shop", &rest)
}

/// Returns the cells after the count, for the application `a/shop` in one cluster or in all.
async fn origin(shop: Value, cluster: Option<&'static str>) -> String {
    let respond = move |request: &str| match request.rsplit('/').next() {
        Some("sources") => json!({"items": [shop, source("root", &json!({"spec": {"format": "flux"}}))]}),
        Some("managedclusters") => json!({"items": (["x", "y"].map(|it| json!({"metadata": {"name": it}})))}),
        Some("rollouts") => {
            let revisions = json!([{"version": "a", "commit": "main@aaaaaaaa"}, {"version": "b", "commit": "main@11111111"}]);
            let phase = &shop["status"]["conditions"][0]["reason"];
            let status =
                json!({"phase": phase, "stableVersion": "a", "targetVersion": "b", "revisions": revisions});
            json!({"items": [{"metadata": {"namespace": "a", "name": "waves"}, "spec": {"subscription": "shop"}, "status": status}]})
        }
        Some("subscriptions") => {
            let annotations = json!({CURRENT: "3", CURRENT_COMMIT: "main@00000000: Undone (Ann)"});
            json!({"items": [{"metadata": {"namespace": "a", "name": "shop", "annotations": annotations}}]})
        }
        _ => json!({"items": [], "counts": [{"values": ["a/shop", cluster], "count": 7}]}),
    };
    let second = cluster.map_or("kind", |_| "cluster");
    let (text, _) = run(&format!("count-by=app,{second} o=csv no-headers"), respond).await;
    text.split_once(",7,").expect(&text).1.trim_end().to_owned()
}

#[tokio::test]
async fn a_source_gives_what_it_has_applied() {
    let templated = json!({"spec": {"path": "./env/{{ .cluster.name }}"}});
    let undone = json!({"status": {"conditions": [{"type": "Synced", "reason": "Modified"}]}});
    let unready = |reason: &str| json!({"status": {"conditions": [{"type": "Ready", "status": "False", "reason": reason}]}});
    for (rest, cluster, expected) in [
        (&unready("RolledBack"), None, "https://h/own.git,.,aaaaaaaa,"),
        (
            &unready("Progressing"),
            None,
            r#"https://h/own.git,.,"aaaaaaaa,11111111","#,
        ),
        (&json!({}), None, "https://h/own.git,.,11111111,"),
        (&templated, None, r#"https://h/own.git,"env/x,env/y",11111111,"#),
        (&templated, Some("y"), "https://h/own.git,env/y,11111111,"),
        (&undone, None, "https://h/own.git,.,00000000,"),
        (&json!({"status": {"revision": null}}), None, ",,,"),
        (&json!({"spec": {"format": "flux"}}), None, ",,,"),
    ] {
        assert_eq!(origin(source("shop", rest), cluster).await, expected, "{rest}");
    }
}

#[tokio::test]
async fn a_kustomization_gives_its_own_repository_path_and_releases() {
    let kustomization = |directory: &str, location: Value| {
        let object = json!({"kind": "Kustomization", "spec": {"path": "./written"}});
        json!({"object": object, "position": "ks.yaml: line 1", "directory": directory, "locations": [location]})
    };
    let variants = json!([
        kustomization("clusters/x", json!({"path": "x"})),
        kustomization("clusters/y", json!({"path": "y"})),
        {"object": {"kind": "HelmRelease"}, "position": "web.yaml: line 9"},
    ]);
    let at = |repository: &str, reference: &str| {
        json!([kustomization(
            "",
            json!({"repository": repository, "reference": reference, "path": "app"})
        )])
    };
    let remotes = [
        "https://h/team refs/heads/dev 4444444444",
        "https://h/team v1 55",
        "https://h/own v2 66",
    ];
    for (definitions, cluster, expected) in [
        (
            variants.clone(),
            None,
            r#"https://h/own.git,"x,y",33333333,web.yaml:9"#,
        ),
        (variants, Some("y"), "https://h/own.git,y,33333333,web.yaml:9"),
        (
            at("h/team", "refs/heads/dev"),
            None,
            "https://h/team,app,44444444,",
        ),
        (at("h/team", "v1"), None, "https://h/team,app,55,"),
        (at("", "v2"), None, "https://h/own,app,66,"),
        (at("h/new", ""), None, "h/new,app,<unknown>,"),
    ] {
        assert_eq!(origin(defined(definitions, &remotes), cluster).await, expected);
    }
}

#[tokio::test]
async fn a_held_commit_is_never_named() {
    for (held, expected) in [("main@99999999", "33333333"), ("main@33333333", "<unknown>")] {
        let mut shop = defined(
            json!([{"object": {"kind": "Kustomization"}, "locations": [{"path": "app"}]}]),
            &[],
        );
        let synced = json!({"type": "Synced", "status": "False", "reason": "Held", "message": format!("{held}: a typo")});
        shop["status"]["conditions"] = json!([synced]);
        assert_eq!(
            origin(shop, None).await,
            format!("https://h/own.git,app,{expected},")
        );
    }
}

#[tokio::test]
async fn an_argocd_application_gives_its_sources_without_credentials() {
    let remotes = [
        "https://h/team dev 44",
        "https://h/charts web:1.0.0 66",
        "https://h/own v1 77",
    ];
    for (source, expected) in [
        (
            json!({"repoURL": "git@h:own", "path": "a"}),
            "https://h/own.git,a,33333333",
        ),
        (
            json!({"repoURL": "https://h/own", "path": "a", "targetRevision": "v1"}),
            "https://h/own,a,77",
        ),
        (
            json!({"repoURL": "https://h/team.git", "path": "a", "targetRevision": "dev"}),
            "https://h/team,a,44",
        ),
        (
            json!({"repoURL": "https://h/charts", "chart": "web", "targetRevision": "1.0.0"}),
            "https://h/charts,web,1.0.0",
        ),
        (json!({"repoURL": "https://me:hunter2@h/new", "path": "a"}), ",a,"),
    ] {
        let written = json!({"object": {"kind": "Application", "spec": {"source": source}}, "position": "app.yaml: line 2"});
        assert_eq!(
            origin(defined(json!([written]), &remotes), None).await,
            format!("{expected},app.yaml:2")
        );
    }
}

#[tokio::test]
async fn sources_are_read_only_as_far_as_needed_and_allowed() {
    let respond = |request: &str| {
        if request.ends_with("/namespaces/a/sources") {
            return json!({"items": [source("shop", &json!({}))]});
        } else if request.ends_with("/sources") {
            return json!({"kind": "Status", "reason": "Forbidden", "code": 403});
        }
        let others = (0..100).map(|it| format!("n{it}/shop"));
        let names = ["<hidden>", "a/shop"]
            .map(str::to_owned)
            .into_iter()
            .chain(others);
        json!({"counts": Vec::from_iter(names.map(|it| json!({"values": [it], "count": 1})))})
    };
    let (text, requests) = run(
        "count-by=app o=jsonpath={.items[*].source.locations[*].commit}",
        respond,
    )
    .await;
    assert_eq!((&*text, requests.len()), ("11111111", 52));
    for (flags, expected) in [("", 1), ("o=name", 1), ("o=wide limit=2", 2)] {
        assert_eq!(
            run(&format!("count-by=app {flags}"), respond).await.1.len(),
            expected,
            "{flags}"
        );
    }
}
