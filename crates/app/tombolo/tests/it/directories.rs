//! Sources with a directory for each cluster, and Sources from Git.

use e2e::Up;
use e2e::cli::{eventually, expect};
use fleet_api::kubernetes::{CONFIG_MAPS, SECRETS};
use machinery::meta;
use serde_json::{Value, json};

use super::revisions::{await_history, await_object, await_value, own, settings, write};
use super::{git, start_fleet};

/// A hub with one member for staging and one for production, and an empty repository.
fn start() -> Up {
    let up = start_fleet("2", &[]);
    eventually(&up, "clusters label member-1 env=staging", 0, &[]);
    eventually(&up, "clusters label member-2 env=prod", 0, &[]);
    git(&up, "init -b main deploy");
    up
}

fn commit(up: &Up, directories: &[(&str, Vec<Value>)]) {
    for (name, objects) in directories {
        write(up, &format!("deploy/{name}/app.yaml"), objects);
    }
    git(up, "-C deploy add -A");
    git(up, "-C deploy commit -m change");
}

fn add(up: &Up, flags: &str) {
    let url = up.folder.path().join("deploy");
    expect(
        up,
        &format!("source add shop --url {} {flags}", url.display()),
        0,
        &[],
    );
}

fn add_overlays(up: &Up) {
    add(up, "--to-all --path overlays/{{.cluster.labels.env}}");
}

fn password(value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"}, "stringData": {"password": value}})
}

fn live(up: &Up, member: &str, name: &str, exists: bool) -> Value {
    await_object(up, member, &CONFIG_MAPS, ("default", name), |it| {
        it.is_object() == exists
    })
}

fn await_healthy(up: &Up) {
    eventually(up, "get source shop", 0, &["True"]);
    eventually(up, "status", 0, &["No problems", "1/1 available"]);
}

#[test]
fn each_cluster_gets_only_its_directory() {
    let mut up = start();
    let staging = vec![settings("db", "staging"), settings("debug", "1"), password("a")];
    let invalid = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "db"}, "date": {}});
    commit(
        &up,
        &[
            ("overlays/staging", staging.clone()),
            ("overlays/prod", vec![settings("db", "prod"), password("b")]),
            ("overlays/eu", vec![settings("db", "eu")]),
            ("overlays/draft", vec![invalid.clone()]),
        ],
    );
    add_overlays(&up);
    await_value(&up, "db", ["staging", "prod"]);
    await_healthy(&up);
    live(&up, "member-1", "debug", true);
    live(&up, "member-2", "debug", false);
    let secret = await_object(&up, "member-2", &SECRETS, ("default", "db"), Value::is_object);
    assert_eq!(fleet_api::secret::text(&secret, "password").as_deref(), Some("b"));
    let rendered = expect(&up, "render shop --cluster member-2", 0, &["v: prod"]);
    assert!(
        !rendered.contains("staging") && !rendered.contains("attachment"),
        "{rendered}"
    );
    expect(&up, "label configmap db a=b", 1, &["change the repository"]);

    // A directory that a cluster selects stops the whole commit.
    commit(
        &up,
        &[
            ("overlays/staging", vec![settings("db", "new")]),
            ("overlays/prod", vec![invalid]),
        ],
    );
    expect(
        &up,
        "plan -f deploy --subscription shop",
        2,
        &["overlays/prod", "date"],
    );
    expect(&up, "source sync shop", 1, &["directory overlays/prod", "date"]);
    git(&up, "-C deploy revert --no-edit HEAD");
    expect(&up, "source sync shop", 0, &[]);

    git(&up, "-C deploy mv overlays/prod overlays/live");
    expect(
        &up,
        "plan -f deploy --subscription shop",
        1,
        &["overlays/prod does not exist", "would not be updated"],
    );
    git(&up, "-C deploy reset --hard");

    // A relabel needs neither the repository nor a revision.
    let (uid, folder) = (
        meta::uid(&live(&up, "member-2", "db", true)).to_owned(),
        up.folder.path().to_owned(),
    );
    std::fs::rename(folder.join("deploy"), folder.join("away")).unwrap();
    up.restart();
    for (label, message) in [
        ("env=draft", "overlays/draft cannot be delivered"),
        ("env=none", "overlays/none does not exist"),
        ("env-", "names no directory"),
    ] {
        expect(
            &up,
            &format!("clusters label member-2 {label} --overwrite"),
            0,
            &[],
        );
        eventually(&up, "status shop", 1, &[message, "member-2"]);
        await_value(&up, "db", ["staging", "prod"]);
    }
    expect(&up, "clusters label member-2 env=eu", 0, &[]);
    await_value(&up, "db", ["staging", "eu"]);
    await_object(&up, "member-2", &SECRETS, ("default", "db"), Value::is_null);
    assert_eq!(meta::uid(&live(&up, "member-2", "db", true)), uid);
    await_history(&up, "shop", &[1]);
    std::fs::rename(folder.join("away"), folder.join("deploy")).unwrap();

    edits_reach_only_their_directory(&up, &uid);
}

/// member-2 has the directory `eu`, whose ConfigMap has this UID.
fn edits_reach_only_their_directory(up: &Up, uid: &str) {
    let with_shared = |db, shared| vec![settings("db", db), settings("shared", shared), password("a")];
    let both = |shared| {
        [
            ("overlays/staging", with_shared("staging", shared)),
            ("overlays/eu", with_shared("eu", "1")),
            ("overlays/prod", with_shared("prod", "1")),
        ]
    };
    commit(up, &both("1"));
    expect(up, "source sync shop", 0, &[]);
    await_value(up, "shared", ["1", "1"]);
    let before = live(up, "member-2", "shared", true);
    let mut next = both("2");
    next[0].1[2] = password("c");
    commit(up, &next);
    let plan = expect(up, "plan -f deploy --subscription shop", 1, &["(member-1)"]);
    assert!(!plan.contains("member-2"), "{plan}");
    expect(up, "source sync shop", 0, &[]);
    await_value(up, "shared", ["2", "1"]);
    await_healthy(up);
    assert_eq!(live(up, "member-2", "shared", true), before);

    // What leaves one directory is deleted there, although another still has it.
    commit(up, &[("overlays/staging", vec![settings("db", "staging")])]);
    expect(up, "source sync shop", 0, &[]);
    live(up, "member-1", "shared", false);
    await_healthy(up);
    assert_eq!(live(up, "member-2", "shared", true), before);

    // What one directory now skips is released there.
    let mut skipped = settings("db", "eu");
    meta::set_annotation(&mut skipped, "argocd.argoproj.io/hook", "Skip");
    commit(up, &[("overlays/eu", vec![skipped, settings("other", "1")])]);
    expect(
        up,
        "plan -f deploy --subscription shop -o markdown",
        1,
        &["(member-2)", "\n+ ConfigMap default/other"],
    );
    expect(up, "source sync shop", 0, &[]);
    await_healthy(up);
    let is_released =
        |it: &Value| meta::annotation(it, fleet_api::annotations::OWNED_BY_DESCRIPTION).is_none();
    assert_eq!(
        meta::uid(&await_object(
            up,
            "member-2",
            &CONFIG_MAPS,
            ("default", "db"),
            is_released
        )),
        uid
    );
    expect(up, "rollout history shop", 0, &["the directories overlays/eu"]);
    expect(up, "rollout undo shop", 0, &[]);
    live(up, "member-2", "other", false);
}

fn a_new_kind_may_differ_between_directories(up: &Up) {
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"size": {"type": "integer"}}}});
    let crd = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "pools.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"kind": "Pool", "plural": "pools"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
    let overlay = |size: u8| {
        vec![
            crd.clone(),
            json!({"apiVersion": "example.com/v1", "kind": "Pool", "metadata": {"name": "db"}, "size": size}),
        ]
    };
    commit(
        up,
        &[("overlays/staging", overlay(1)), ("overlays/prod", overlay(3))],
    );
    add_overlays(up);
    eventually(up, "render shop --cluster member-1", 0, &["size: 1"]);
    eventually(up, "render shop --cluster member-2", 0, &["size: 3"]);
}

#[test]
fn a_commit_goes_from_staging_to_production_and_rolls_back() {
    let up = start();
    let wave = |env: &str, approval| json!({"name": env, "clusterSelector": {"matchLabels": {"env": env}}, "approval": approval});
    let spec = json!({"subscription": "shop", "progressDeadline": "10s", "waves": [wave("staging", false), wave("prod", true)]});
    let overlay = |value: &str| vec![settings("db", value), own("Rollout", "shop", &spec)];
    let push = |directories: &[(&str, Vec<Value>)]| {
        commit(&up, directories);
        expect(&up, "source sync shop", 0, &[]);
    };
    let approve = || {
        eventually(&up, "get rollout shop -o yaml", 0, &["WaitingForApproval"]);
        expect(&up, "rollout approve shop", 0, &[]);
    };
    commit(
        &up,
        &[
            ("overlays/staging", overlay("s1")),
            ("overlays/prod", overlay("p1")),
        ],
    );
    add_overlays(&up);
    approve();
    await_healthy(&up);

    push(&[
        ("overlays/staging", overlay("s2")),
        ("overlays/prod", overlay("p2")),
    ]);
    await_value(&up, "db", ["s2", "p1"]);
    approve();
    await_value(&up, "db", ["s2", "p2"]);
    await_healthy(&up);

    let pod = json!({"metadata": {"labels": {"a": "b"}, "annotations": {"members.tombolo.io/fail": "CrashLoopBackOff"}},
        "spec": {"containers": [{"name": "main", "image": "web"}]}});
    let crashing = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": pod}});
    push(&[
        ("overlays/staging", overlay("s3")),
        ("overlays/prod", [overlay("p3"), vec![crashing]].concat()),
    ]);
    approve();
    eventually(&up, "get rollout shop", 0, &["RolledBack"]);
    await_value(&up, "db", ["s2", "p2"]);

    commit(&up, &[("overlays/prod", vec![settings("db", "p4")])]);
    expect(
        &up,
        "source sync shop",
        1,
        &["Rollout default/shop is missing in overlays/prod"],
    );

    // A wave without a directory has tested nothing, and holds the next one.
    git(&up, "-C deploy mv overlays/staging overlays/test");
    push(&[("overlays/prod", overlay("p4"))]);
    eventually(
        &up,
        "get rollout shop -o yaml",
        0,
        &["no cluster of wave staging is available"],
    );
    eventually(&up, "status shop", 1, &["overlays/staging does not exist"]);
    await_value(&up, "db", ["s2", "p2"]);
}

#[test]
fn a_hub_gets_its_teams_and_sources_from_one_url() {
    let up = start();
    let url = up.folder.path().join("deploy");
    let source = |name: &str, path: &str| {
        own(
            "Source",
            name,
            &json!({"url": url, "path": path, "clusterSelector": {}}),
        )
    };
    let team = own(
        "Team",
        "store",
        &json!({"namespaces": ["store"], "clusterSelector": {}}),
    );
    let mut of_team = source("till", "a");
    meta::set_text(&mut of_team, "namespace", "store");
    let entries = vec![of_team, team, source("a", "a"), source("b", "b")];
    commit(
        &up,
        &[
            ("a", vec![settings("a", "1")]),
            ("b", vec![settings("b", "1")]),
            ("hub", entries.clone()),
        ],
    );
    add(&up, "--to-hub --path hub --wait=false");
    await_value(&up, "b", ["1", "1"]);
    eventually(&up, "get source shop", 0, &["True"]);
    expect(&up, "get source till -n store", 0, &[]);

    expect(
        &up,
        &format!("source add mine --url {} --path b --to-all", url.display()),
        0,
        &[],
    );
    for (entry, message) in [
        (source("mine", "a"), "did not create it"),
        (password("a"), "credentials do not come from Git"),
        (settings("c", "1"), "only Sources and Teams"),
        (
            own("Source", "more", &json!({"url": url, "target": "hub"})),
            "only one level",
        ),
        (source("a", "b"), "more than once"),
    ] {
        commit(
            &up,
            &[("hub", [entries.clone(), vec![source("new", "a"), entry]].concat())],
        );
        expect(&up, "source sync shop", 1, &[message]);
        expect(&up, "get source new", 1, &["not found"]);
    }

    commit(&up, &[("hub", entries[..3].to_vec())]);
    expect(
        &up,
        "source sync shop",
        0,
        &["Source default/b is no longer in the directory"],
    );
    expect(&up, "delete source b", 0, &[]);
    e2e::wait_for("the warning goes", super::PATIENCE, || {
        let text = expect(&up, "get source shop -o yaml", 0, &[]);
        if text.contains("no longer") {
            Err(text)
        } else {
            Ok(())
        }
    });
    expect(&up, "delete source shop", 0, &[]);
    expect(&up, "get source a", 0, &["True"]);

    eventually(&up, "get source shop", 1, &["not found"]);
    a_new_kind_may_differ_between_directories(&up);
}
