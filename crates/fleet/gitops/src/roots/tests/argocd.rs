//! A root of Argo CD deletes and delivers only what Argo CD would. It is central and reads `top`, unless a test says otherwise.

use super::*;

const MANUAL: &str = "spec: {syncPolicy: null}";
const NO_PRUNE: &str = "spec: {syncPolicy: {automated: {prune: false}}}";
const NO_FINALIZER: &str = "metadata: {finalizers: null}";
const BROKEN: &str = "kind: [";

fn patched(mut value: Value, patch: &str) -> Value {
    merge_patch(
        &mut value,
        &codec::yaml::parse_one(&format!("{{{patch}}}")).unwrap(),
    );
    value
}

fn definition(kind: &str, name: &str, fields: Value) -> String {
    object("argoproj.io/v1alpha1", kind, &format!("argocd/{name}"), fields)
}

fn spec(path: &str, cluster: &str) -> Value {
    json!({"project": "default", "source": {"repoURL": "https://git.test/r", "path": path},
        "destination": {"name": cluster, "namespace": "shop"}, "syncPolicy": {"automated": {"prune": true}}})
}

/// Returns an Application that prunes and has the finalizer, unless `patch` says otherwise.
pub(super) fn app(name: &str, path: &str, cluster: &str, patch: &str) -> String {
    let fields = json!({"metadata": {"finalizers": ["resources-finalizer.argocd.argoproj.io"]}, "spec": spec(path, cluster)});
    definition("Application", name, patched(fields, patch))
}

pub(super) fn parent(patch: &str) -> String {
    app("parent", "nested", "in-cluster", patch)
}

pub(super) fn set(generators: &str, patch: &str) -> String {
    let own = json!({"template": {"metadata": {"name": "x-{{name}}"}, "spec": spec("map", "{{name}}")}});
    definition(
        "ApplicationSet",
        "x",
        json!({"spec": patched(own, &format!("generators: [{generators}], {patch}"))}),
    )
}

pub(super) fn list(clusters: &str) -> String {
    json!({"list": {"elements": Value::from_iter(clusters.split_whitespace().map(|it| json!({"name": it})))}})
        .to_string()
}

/// Returns a set of the Applications `NAME@CLUSTER`.
fn named(all: &str) -> String {
    let elements = all
        .split(' ')
        .filter_map(|it| it.split_once('@'))
        .map(|it| json!({"app": it.0, "name": it.1}));
    set(
        &json!({"list": {"elements": Value::from_iter(elements)}}).to_string(),
        "template: {metadata: {name: '{{app}}'}}",
    )
}

pub(super) fn project(name: &str, patch: &str) -> String {
    let open = json!({"sourceRepos": ["*"], "destinations": [{"name": "*", "namespace": "*"}]});
    definition("AppProject", name, json!({"spec": patched(open, patch)}))
}

pub(super) fn fields(text: &str) -> serde_json::Map<String, Value> {
    serde_json::from_value(patched(json!({}), text)).unwrap()
}

pub(super) fn hub() -> Hub {
    Hub {
        spec: fields("format: argocd, path: top, argocd: {prune: true, inCluster: a}"),
        ..Hub::default()
    }
}

/// Neither directory is ever empty.
pub(super) fn files(top: &str, nested: &str) -> [(&'static str, String); 2] {
    [
        ("top", project("unused", "") + top),
        ("nested", map("shop/own", "") + "---\n" + nested),
    ]
}

/// Returns what becomes of the ConfigMap that `r.x` has delivered, in each of its clusters.
pub(super) fn outcome(all: &Applications) -> String {
    let stored = json!({"path": "", "directories": {"a": {"objects": [0]}, "b": {"objects": [0]}},
        "objects": [{"feed": {"apiVersion": "v1", "kind": "ConfigMap", "namespace": "shop", "name": "map"}}]});
    assert!(
        all.planned.contains_key("r.x"),
        "{:?} {}",
        all.problems,
        sources(all)
    );
    if !all.planned["r.x"].holds.is_empty() {
        return "held".to_owned();
    }
    let built = all
        .build("r.x", &serde_json::from_value(stored).unwrap(), &[])
        .directory;
    let describe = |cluster: &String| {
        let own = built.per_cluster.as_ref().unwrap()[cluster].as_ref().unwrap();
        if own.hold.is_some() {
            return format!("{cluster} is held");
        }
        let runs = own
            .objects
            .iter()
            .any(|it| meta::name(&built.objects[*it]) == "map");
        let mut gates = built
            .objects
            .iter()
            .flat_map(|it| machinery::json::items(&it["spec"]["clusterGates"]));
        let gate = gates.find(|it| machinery::json::strings(&it["clusters"]).any(|it| it == cluster));
        let gate = gate.map_or("", |it| {
            if it["approval"] == true {
                " if approved"
            } else {
                " in a window"
            }
        });
        format!(
            "{cluster} {}{gate}",
            if runs {
                "runs"
            } else {
                ["deletes", "keeps"][own.skipped.len()]
            }
        )
    };
    Vec::from_iter(all.planned["r.x"].directories.iter().map(describe)).join(", ")
}

/// Returns the Sources below the top one, with their clusters.
fn sources(all: &Applications) -> String {
    let own = all
        .planned
        .iter()
        .filter(|it| it.0 != "r.root")
        .map(|(name, planned)| {
            let clusters = String::from_iter(planned.directories.iter().cloned());
            format!(
                "{}@{}",
                &name[2..],
                if planned.holds.is_empty() {
                    &clusters
                } else {
                    "held"
                }
            )
        });
    Vec::from_iter(own).join(" ")
}

async fn check(before: &[(&str, String)], after: &[(&str, String)], expected: &str) {
    let mut hub = hub();
    let first = hub.deliver(before).await;
    assert_eq!(first.planned.values().find_map(|it| it.holds.first()), None);
    assert_eq!(outcome(&hub.plan(after).await), expected, "{after:?}");
    // The decision must survive the write of the Source.
    hub.live.get_mut("r.x").unwrap().source = hub.plan(after).await.planned["r.x"].source.clone().into();
    assert_eq!(outcome(&hub.deliver(after).await), expected, "again: {after:?}");
}

#[tokio::test]
async fn a_removed_application_is_deleted_only_with_its_finalizer_and_a_parent_that_prunes() {
    let guarded = "metadata: {annotations: {argocd.argoproj.io/sync-options: Prune=false}}";
    for (own, above, top, nested, expected) in [
        ("", "", parent(""), "", "b deletes"),
        (NO_FINALIZER, "", parent(""), "", "b keeps"),
        (guarded, "", parent(""), "", "b keeps"),
        (
            "spec: {syncPolicy: {syncOptions: [Delete=false]}}",
            "",
            parent(""),
            "",
            "b keeps",
        ),
        ("", NO_PRUNE, parent(NO_PRUNE), "", "b keeps"),
        ("", "", parent(NO_PRUNE), "", "b keeps"),
        ("", MANUAL, parent(MANUAL), "", "b keeps if approved"),
        ("", NO_FINALIZER, parent(NO_FINALIZER), "", "b deletes"),
        ("", NO_FINALIZER, String::new(), "", "b keeps"),
        ("", "", String::new(), "", "b deletes"),
        ("", "", parent(""), BROKEN, "held"),
        (
            "",
            "",
            parent(""),
            &app("x", "map", "b", "").replace("Application", "Aplication"),
            "held",
        ),
        ("", "", parent("spec: {project: missing}"), "", "held"),
        ("", "", parent("spec: {destination: {name: missing}}"), "", "held"),
        (
            "",
            "",
            parent("spec: {source: {directory: {exclude: '*'}}}"),
            "",
            "held",
        ),
        ("", "", BROKEN.to_owned(), "", "held"),
    ] {
        check(
            &files(&parent(above), &app("x", "map", "b", own)),
            &files(&top, nested),
            expected,
        )
        .await;
    }
    check(
        &files(&app("x", "top", "a", NO_FINALIZER), ""),
        &files("", ""),
        "a keeps",
    )
    .await;
}

#[tokio::test]
async fn a_set_deletes_only_what_its_policy_allows_and_a_working_generator_has_dropped() {
    for (policy, generators, expected) in [
        ("", list("a"), "a runs, b deletes"),
        (
            "syncPolicy: {preserveResourcesOnDeletion: true}",
            list("a"),
            "a runs, b keeps",
        ),
        (
            "syncPolicy: {applicationsSync: create-update}",
            list("a"),
            "a runs, b keeps",
        ),
        ("", list(""), "held"),
        ("", list("") + "," + &list("a"), "a runs, b is held"),
        ("", String::new(), "held"),
        ("", list("a a"), "held"),
        ("", list("a") + ", {list: {elementsYaml: '['}}", "held"),
        (
            "",
            "{git: {repoURL: 'https://git.test/r', revision: HEAD, directories: [{path: 'missing/*'}]}}"
                .to_owned(),
            "held",
        ),
    ] {
        check(
            &files(&set(&list("a b"), policy), ""),
            &files(&set(&generators, policy), ""),
            expected,
        )
        .await;
    }
    for (above, policy, expected) in [
        ("", "", "b deletes"),
        (NO_PRUNE, "", "b keeps"),
        ("", "syncPolicy: {preserveResourcesOnDeletion: true}", "b keeps"),
    ] {
        check(
            &files(&parent(above), &set(&list("b"), policy)),
            &files(&parent(above), ""),
            expected,
        )
        .await;
    }
}

#[tokio::test]
async fn a_removal_waits_for_the_windows_of_its_parent() {
    let frozen = parent("")
        + &project(
            "default",
            "syncWindows: [{kind: deny, schedule: '0 0 * * *', duration: 1h, applications: [parent]}]",
        );
    let (both, one, plain) = (
        set(&list("a b"), ""),
        set(&list("a"), ""),
        app("x", "map", "b", ""),
    );
    for (top, before, after, expected) in [
        (&frozen, &both, &*one, "a runs, b deletes in a window"),
        (&frozen, &plain, "", "b deletes in a window"),
    ] {
        check(&files(top, before), &files(top, after), expected).await;
    }
    let mut hub = hub();
    hub.deliver(&files(&frozen, &plain)).await;
    let (waiting, lifted) = (
        hub.plan(&files(&frozen, "")).await,
        hub.plan(&files(&parent(""), "")).await,
    );
    assert_ne!(waiting.planned["r.x"].digest, lifted.planned["r.x"].digest);
}

#[tokio::test]
async fn an_object_is_pruned_only_if_the_policy_says_so_and_another_remains() {
    let hook = object(
        "v1",
        "ConfigMap",
        "shop/hook",
        patched(
            json!({}),
            "metadata: {annotations: {argocd.argoproj.io/hook: PreSync}}",
        ),
    );
    for (policy, rest, expected) in [
        ("", map("shop/other", ""), "b deletes"),
        (NO_PRUNE, map("shop/other", ""), "b keeps"),
        (MANUAL, map("shop/other", ""), "b keeps if approved"),
        ("", String::new(), "b keeps"),
        ("", hook, "b keeps"),
        (
            "spec: {syncPolicy: {syncOptions: [CreateNamespace=true]}}",
            String::new(),
            "b keeps",
        ),
        (
            "spec: {syncPolicy: {automated: {allowEmpty: true}}}",
            String::new(),
            "b deletes",
        ),
    ] {
        let top = ("top", app("x", "own", "b", policy));
        check(
            &[top.clone(), ("own", map("shop/map", ""))],
            &[top, ("own", rest)],
            expected,
        )
        .await;
    }
}

#[tokio::test]
async fn an_upgrade_neither_suspends_the_children_of_a_manual_parent_nor_counts_as_its_sync() {
    let earlier = json!({"metadata": {"annotations": {fleet_api::roots::FIRST_TRANSLATION: null}}});
    let corrected =
        json!({"status": {"revision": {"correction": {"appliedDigest": "a", "message": "waits"}}}});
    let directories = files(&parent(MANUAL), &app("x", "map", "b", ""));
    for (patches, is_child_suspended, is_synced) in [
        (&[][..], true, true),
        (&[&earlier][..], false, true),
        (&[&earlier, &corrected][..], false, false),
    ] {
        let mut hub = hub();
        hub.deliver(&directories).await;
        let source = Arc::make_mut(&mut hub.live.get_mut("r.parent").unwrap().source);
        patches.iter().for_each(|it| merge_patch(source, it));
        let all = hub.plan(&directories).await;
        let record = meta::annotation(
            &all.planned["r.parent"].source,
            "apps.tombolo.io/applied-definitions",
        );
        assert_eq!(
            (all.planned["r.x"].suspended_by.is_some(), record.is_some()),
            (is_child_suspended, is_synced),
            "{patches:?}"
        );
    }
}

#[tokio::test]
async fn an_application_that_changes_its_destination_leaves_its_objects_behind() {
    for (before, after, expected) in [
        (
            app("x", "map", "a", ""),
            app("x", "map", "b", ""),
            "a keeps, b runs",
        ),
        (app("x", "map", "a", ""), app("x", "map", "missing", ""), "held"),
        (named("x@a"), named("x@b"), "a keeps, b runs"),
        (named("x-a@a"), named("x-a@b"), "a keeps"),
        (named("x-a@a"), named("x-b@b"), "a deletes, b runs"),
        (
            named("one@a two@b"),
            named("one@a two@missing"),
            "a runs, b keeps",
        ),
    ] {
        check(&files(&before, ""), &files(&after, ""), expected).await;
    }
}

#[tokio::test]
async fn a_set_follows_the_clusters_and_other_applications_do_not_change() {
    let files = files(
        &(set("{clusters: {selector: {matchLabels: {env: prod}}}}", "") + &app("z", "map", "a", "")),
        "",
    );
    // Argo CD has a Secret for its own cluster.
    let own = json!({"labels": {"env": "prod"}, "annotations": {fleet_api::argocd::SERVER: "https://kubernetes.default.svc"}});
    let prod = json!({"labels": {"env": "prod"}});
    for (clusters, expected) in [
        (json!({"a": own, "b": prod, "c": prod}), "a runs, b runs, c runs"),
        (json!({"a": own, "b": null}), "a runs"),
        (json!({"a": own}), "a runs, b deletes"),
        (json!({}), "held"),
    ] {
        let mut hub = Hub {
            clusters: fields(&format!("a: {own}, b: {prod}")),
            ..hub()
        };
        let before = hub.deliver(&files).await;
        hub.clusters = serde_json::from_value(clusters).unwrap();
        let after = hub.plan(&files).await;
        assert_eq!(outcome(&after), expected);
        assert_eq!(before.planned["r.z"].digest, after.planned["r.z"].digest);
    }
}

#[tokio::test]
async fn a_root_for_each_cluster_sees_only_that_cluster() {
    for (path, own, expected) in [
        ("of/a", set("{clusters: {}}", ""), "x@ab"),
        ("of/a", app("x", "map", "in-cluster", ""), "x@held"),
        ("of/a", app("x", "map", "b", ""), "x@b"),
        ("of/{{ .cluster.name }}", set("{clusters: {}}", ""), "x@a z@b"),
        (
            "of/{{ .cluster.name }}",
            app("z", "map", "in-cluster", ""),
            "z@ab",
        ),
        ("of/{{ .cluster.name }}", app("x", "map", "b", ""), "x@held z@b"),
        ("of/{{ .cluster.name }}", BROKEN.to_owned(), "z@b"),
    ] {
        let mut hub = Hub {
            spec: fields(&format!("format: argocd, path: '{path}'")),
            ..hub()
        };
        let all = hub
            .plan(&[("of/a", own), ("of/b", app("z", "map", "in-cluster", ""))])
            .await;
        assert_eq!(sources(&all), expected, "{path}");
    }
}

#[tokio::test]
async fn applications_that_differ_only_by_their_cluster_share_a_source() {
    for (top, expected) in [
        (named("a@a b@b"), "x@ab"),
        (named("dev@a prod@b"), "x@ab"),
        (named("a-web@a b-web@b db-a@a"), "x.db@a x.web@ab"),
        (named("web@a db@a"), "x.db@a x.web@a"),
        (named("x-a@a x-b@b x-c@c"), "x@ab x.x-c@held"),
        (named("a@a b@b") + &app("x", "map", "a", ""), "x@a x.all@ab"),
    ] {
        assert_eq!(sources(&hub().plan(&files(&top, "")).await), expected);
    }
}

#[tokio::test]
async fn a_bad_definition_holds_only_itself_and_names_its_file() {
    for (top, expected, message) in [
        (
            app("x", "map", "a", "spec: {source: {plugin: {name: p}}}"),
            "x",
            "spec.source.plugin",
        ),
        (app("x", "missing", "a", ""), "x", "missing"),
        (app("x", "map", "c", ""), "x", "no cluster \"c\""),
        (
            app("x", "map", "a", "spec: {project: p}"),
            "x",
            "no application defines AppProject p",
        ),
        (
            app("x", "map", "a", "spec: {project: p}") + &project("p", "sourceRepos: []"),
            "x",
            "sourceRepos",
        ),
        (app("x", "nested", "b", ""), "x", "own cluster"),
        (set("{typo: {}}", ""), "applicationset.x", "typo"),
    ] {
        let all = hub()
            .plan(&files(
                &(top + &app("good", "map", "a", "")),
                &app("child", "map", "a", ""),
            ))
            .await;
        let holds = all.planned[&format!("r.{expected}")].holds.to_string();
        assert_eq!(held(&all), expected, "{holds}");
        assert!(
            holds.contains(message) && holds.contains("top/all.yaml: line "),
            "{holds}"
        );
    }
}

#[tokio::test]
async fn a_member_cannot_choose_its_content() {
    let label = format!("{}path", fleet_api::labels::NODE_PREFIX);
    let reading = |key: &str| {
        set(
            "{clusters: {}}",
            &"template: {spec: {source: {path: '{{metadata.KEY}}'}}}".replace("KEY", key),
        )
    };
    for (top, expected) in [
        (reading("annotations.safe"), "x@ab"),
        (reading("annotations.own"), "applicationset.x@held"),
        (reading(&format!("labels.{label}")), "applicationset.x@held"),
        (
            set(
                &json!({"clusters": {"selector": {"matchLabels": {&label: "map"}}}}).to_string(),
                "",
            ),
            "applicationset.x@held",
        ),
    ] {
        let metadata = json!({"labels": {&label: "map"}, "annotations": {"own": "map", "safe": "map", fleet_api::argocd::PROTECTED: "safe"}});
        let mut hub = Hub {
            clusters: fields(&format!("a: {metadata}, b: {metadata}")),
            ..hub()
        };
        assert_eq!(sources(&hub.plan(&files(&top, "")).await), expected, "{top}");
    }
}

#[tokio::test]
async fn a_failed_build_does_not_lift_the_limits_of_the_default_project() {
    let top = parent("spec: {project: unused}")
        + &app("x", "tenant", "a", "")
        + &app("user", "map", "a", "spec: {project: forged}");
    let (closed, mut hub) = (project("default", "sourceRepos: []"), hub());
    for (nested, expected) in [
        (&*closed, "user x"),
        (BROKEN, "parent root user x"),
        (BROKEN, "parent root user x"),
        ("", ""),
        (BROKEN, "parent"),
    ] {
        let [top, nested] = files(&top, nested);
        assert_eq!(
            held(
                &hub.deliver(&[top, nested, ("tenant", project("forged", ""))])
                    .await
            ),
            expected
        );
    }
}

#[tokio::test]
async fn the_cluster_generator_calls_its_own_cluster_in_cluster() {
    let remote = "selector: {matchLabels: {argocd.argoproj.io/secret-type: cluster}}";
    let registered = "annotations: {apps.tombolo.io/server: 'https://kubernetes.default.svc'}";
    for (metadata, selector, expected) in [
        ("", "", "x-in-cluster x-b"),
        ("", remote, "x-b"),
        (registered, remote, "x-a x-b"),
    ] {
        let mut hub = Hub {
            clusters: fields(&format!("a: {{{metadata}}}")),
            ..hub()
        };
        let all = hub
            .plan(&files(&set(&format!("{{clusters: {{{selector}}}}}"), ""), ""))
            .await;
        assert_eq!(
            Vec::from_iter(all.variants("r.x").map(|it| meta::name(&it.1.definition))).join(" "),
            expected
        );
    }
}

#[tokio::test]
async fn a_project_with_two_definitions_holds_its_applications() {
    let top = project("team", "") + &app("x", "map", "b", "spec: {project: team}") + &parent("");
    for (second, expected) in [("", "b runs"), ("sourceRepos: []", "held")] {
        check(&files(&top, ""), &files(&top, &project("team", second)), expected).await;
    }
}

#[tokio::test]
async fn a_definition_is_handed_back_to_its_current_parent() {
    let (own, generated) = (app("x-b", "map", "b", ""), set(&list("b"), ""));
    for (nested, live_set, parent_name, is_owned) in [
        (&own, "x", Some("parent"), false),
        (&generated, "x", None, true),
        (&generated, "earlier", None, false),
    ] {
        let live = json!({"kind": "Application", "operation": {}, "metadata": {
            "namespace": "argocd", "name": "x-b", "ownerReferences": [{"kind": "ApplicationSet", "name": live_set}], "labels": {"tracking": "earlier", "team": "a"},
            "annotations": {fleet_api::argocd::TRACKING_ID: "earlier:argoproj.io/Application:argocd/x-b"},
        }});
        let all = hub().plan(&files(&parent(""), nested)).await;
        let restored = all.expansion.instances[""]
            .restored(&live, Some("tracking"))
            .unwrap();
        assert_eq!(fleet_api::argocd::application_of(&restored), parent_name);
        assert_eq!(restored["metadata"]["ownerReferences"][0].is_object(), is_owned);
        assert_eq!(restored["metadata"]["labels"], json!({"team": "a"}));
        assert_eq!(
            (meta::finalizers(&restored).count(), restored.get("operation")),
            (1, None)
        );
    }
}
