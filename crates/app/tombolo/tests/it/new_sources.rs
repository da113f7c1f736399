//! `source add`: its dry run, and what it reports.

use e2e::Up;
use e2e::cli::{eventually, expect};
use fleet_client::{Hub, HubLocation, Namespaces};
use k8s_client::Patch;
use machinery::ApiResource;
use serde_json::{Value, json};

use super::revisions::{settings, write};
use super::{git, start_fleet, write_app};

const CRDS: ApiResource = ApiResource::cluster(
    "apiextensions.k8s.io",
    "v1",
    "customresourcedefinitions",
    "CustomResourceDefinition",
);

/// Returns a hub with a repository, and the command that adds its Source.
fn start() -> (Up, String) {
    let up = start_fleet("1", &[]);
    git(&up, "init -b main deploy");
    let add = format!(
        "source add web --to-all --url {}/deploy",
        up.folder.path().display()
    );
    (up, add)
}

fn commit(up: &Up, objects: &[Value]) {
    write(up, "deploy/more.yaml", objects);
    git(up, "-C deploy add .");
    git(up, "-C deploy commit -m change");
}

fn object(api_version: &str, kind: &str) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "x", "namespace": "default"}})
}

#[test]
fn sources_are_previewed_and_added() {
    let (up, add) = start();
    a_dry_run_shows_only_what_differs_from_the_clusters(&up, &add);
    a_root_is_previewed_held_supplied_renamed_and_deleted(&up, &add);
    git(&up, "-C deploy rm -rq .");
    // It damages the hub's CRD.
    a_missing_flag_is_added_or_refused_but_never_dropped(&up, &add);
}

fn a_dry_run_shows_only_what_differs_from_the_clusters(up: &Up, add: &str) {
    let secret = |value: &str| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"}, "type": "example.com/key", "stringData": {"k": value}});
    write_app(up, "deploy/app.yaml", "nginx:1");
    commit(up, &[secret("hunter2")]);
    let dry_run = format!("{add} --dry-run");
    expect(
        up,
        &dry_run,
        0,
        &["1 Deployment", "+ Deployment shop/web", "created (dry run)"],
    );
    for stored in ["source web", "subscription web", "secret key"] {
        expect(up, &format!("get {stored}"), 1, &["not found"]);
    }

    expect(up, "apply -f deploy --subscription old --to-all", 0, &[]);
    eventually(up, "status", 0, &["1/1 available"]);
    let mut shown = expect(up, "render old --cluster member-1", 0, &["type: example.com/key"]);
    assert!(!shown.contains("last-applied"), "{shown}");
    expect(up, "delete -f deploy --subscription old --cascade=orphan", 0, &[]);
    eventually(up, &dry_run, 0, &["Nothing would change."]);

    write_app(up, "deploy/app.yaml", "nginx:2");
    commit(up, &[secret("hunter3"), settings("new", "1")]);
    shown += &expect(
        up,
        &dry_run,
        0,
        &["nginx:1 -> nginx:2", "data.k: changed", "1 added, 2 changed"],
    );
    shown += &expect(up, &format!("{dry_run} --build-only"), 0, &["image: nginx:2"]);
    expect(
        up,
        &format!("{dry_run} --build-only --show-secrets"),
        0,
        &["k: hunter3"],
    );
    assert!(
        !shown.contains("hunter") && !shown.contains("aHVudGVy"),
        "{shown}"
    );
}

#[test]
fn all_refusals_are_listed_with_their_lines() {
    let (up, add) = start();
    let crd = json!({"apiVersion": CRDS.api_version(), "kind": CRDS.kind, "metadata": {"name": "gadgets.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"kind": "Gadget", "plural": "gadgets"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}});
    let valid = [crd, object("example.com/v1", "Widget"), settings("a", "1")];
    let invalid = [
        settings("a", "22"),
        object("example.com/v2", "Gadget"),
        object("v1", "Servise"),
        object("apps/v1", "Deployment"),
        settings("B_", "1"),
    ];
    let refuses = |line: &str| {
        let text = expect(&up, line, 1, &[]);
        let lines = text
            .lines()
            .filter_map(|it| it.split_once("more.yaml: line ")?.1.get(..1));
        let mut lines = Vec::from_iter(lines);
        lines.sort_unstable();
        assert_eq!(lines.concat(), "45678", "{line}: {text}");
        e2e::contains(&text, &["more than once; see also more.yaml: line 3"]);
    };
    let broken = [&valid[..], &invalid].concat();
    commit(&up, &broken);
    for line in [&format!("{add} --dry-run"), &add, "status"] {
        refuses(line);
    }
    commit(&up, &valid);
    expect(&up, "source sync web", 0, &["applied"]);
    commit(&up, &broken);
    refuses("source sync web");

    // Both directories have the first object, and each has a variant of the second.
    let mut typo = settings("a", "1");
    typo["x"] = json!(1);
    write(&up, "deploy/per/member-1/a.yaml", &[settings("B_", "1"), typo]);
    write(
        &up,
        "deploy/per/other/a.yaml",
        &[settings("B_", "1"), settings("a", "a larger object")],
    );
    commit(&up, &valid);
    let line = add.replace("add web", "add per --dry-run --path per/{{.cluster.name}}");
    expect(
        &up,
        &line,
        1,
        &["per/member-1/a.yaml: line 1", "per/member-1/a.yaml: line 2"],
    );
}

fn a_missing_flag_is_added_or_refused_but_never_dropped(up: &Up, add: &str) {
    commit(up, &[settings("a", "1")]);
    expect(up, add, 0, &["created"]);
    expect(
        up,
        &format!("{add} --remote http://127.0.0.1:1/a"),
        0,
        &["configured"],
    );
    expect(
        up,
        "source set web --remote http://127.0.0.1:1/b",
        0,
        &["configured"],
    );
    expect(up, "get source web -o yaml", 0, &[":1/a", ":1/b"]);
    for line in [add, &format!("{add} --path other --chart-mode objects")] {
        expect(up, line, 1, &["already exists"]);
    }

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let location = HubLocation {
            data_dir: Some(up.data()),
            ..HubLocation::default()
        };
        let hub = Hub::connect(&location, Namespaces::FromContext).await.unwrap();
        let path = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/verify";
        let patch = json!([{"op": "remove", "path": path}]);
        hub.client
            .patch(&CRDS, None, "sources.apps.tombolo.io", None, Patch::Json, &patch)
            .await
            .unwrap();
    });
    let other = add.replace("add web", "add other");
    for line in [&format!("{other} --dry-run"), &other, "source set web"] {
        eventually(
            up,
            &format!("{line} --verify-secret keys"),
            1,
            &["would drop spec.verify"],
        );
    }
    expect(up, "get source other", 1, &["not found"]);
}

fn a_root_is_previewed_held_supplied_renamed_and_deleted(up: &Up, add: &str) {
    let add = format!("{add} --from flux --path top");
    let define = |name: &str| {
        let definition = json!({"apiVersion": "kustomize.toolkit.fluxcd.io/v1", "kind": "Kustomization",
            "metadata": {"namespace": "flux-system", "name": name},
            "spec": {"interval": "1m", "prune": true, "path": "app", "sourceRef": {"kind": "GitRepository", "name": "flux-system"},
                "postBuild": {"substituteFrom": [{"kind": "ConfigMap", "name": "x"}]}}});
        write(up, "deploy/top/all.yaml", &[definition]);
        commit(up, &[]);
    };
    for (file, value) in [
        ("deploy/app/map.yaml", "${WORD}"),
        ("deploy/top/all.yaml", ""),
        ("vars.yaml", "copied"),
    ] {
        let mut map = object("v1", "ConfigMap");
        map["data"] = json!({"WORD": value});
        std::fs::create_dir_all(up.folder.path().join(file).parent().unwrap()).unwrap();
        write(up, file, &[map]);
    }
    define("old");
    let copy = "source copy web configmap/flux-system/x";
    expect(up, &format!("{add} --dry-run"), 1, &["top/all.yaml: line", copy]);
    expect(up, &add, 1, &["web.old", copy]);
    expect(up, &format!("{copy} -f vars.yaml"), 0, &[]);
    eventually(up, "render web.old --cluster member-1", 0, &["WORD: copied"]);
    define("new");
    expect(up, "source sync web", 0, &[]);
    eventually(up, "get source web.old", 1, &["not found"]);
    eventually(up, "status web", 0, &["web.flux-system", "web.new"]);

    std::fs::write(
        up.folder.path().join("waves.yaml"),
        "waves: [{count: 1, approval: true}]",
    )
    .unwrap();
    expect(up, "source set web --rollout waves.yaml", 0, &[]);
    eventually(up, "get rollouts.apps.tombolo.io", 0, &["web.new"]);
    expect(up, "delete source web --yes", 0, &[]);
    eventually(up, "get source web", 1, &["not found"]);
}
