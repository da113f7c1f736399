//! Commits that change several Sources.

use e2e::Up;
use e2e::cli::{eventually, expect};
use serde_json::json;

use super::revisions::{await_value, own, settings, write};
use super::{bench, git};

#[test]
fn an_object_moves_with_an_edit_while_its_old_application_is_rolled_back() {
    let up = Up::start(&bench(), &["--members", "2", "--allow-local-sources"]);
    git(&up, "init -b main deploy");
    let commit = || {
        git(&up, "-C deploy add .");
        git(&up, "-C deploy commit -m change");
    };
    let waves = json!({"subscription": "a", "waves": [{"name": "all", "count": 2, "approval": true}]});
    write(
        &up,
        "deploy/a/a.yaml",
        &[settings("a", "1"), own("Rollout", "a", &waves)],
    );
    write(&up, "deploy/b/b.yaml", &[settings("b", "1")]);
    write(&up, "deploy/a/more.yaml", &[settings("moved", "one")]);
    commit();
    let url = up.folder.path().join("deploy");
    for name in ["a", "b"] {
        expect(
            &up,
            &format!("source add {name} --path {name} --to-all --url {}", url.display()),
            0,
            &[],
        );
    }
    eventually(&up, "rollout approve a", 0, &[]);
    eventually(&up, "get rollout a", 0, &["Complete"]);

    write(&up, "deploy/b/more.yaml", &[settings("moved", "two")]);
    let plan =
        |name: &str, parts: &[&str]| expect(&up, &format!("plan -f deploy --subscription {name}"), 1, parts);
    plan(
        "b",
        &["default/moved has different content in Subscription default/a"],
    );
    let failing = json!({"apiVersion": "batch/v1", "kind": "Job",
        "metadata": {"name": "check", "annotations": {"apps.tombolo.io/run": "after"}},
        "spec": {"backoffLimit": 0, "template": {
            "metadata": {"annotations": {"members.tombolo.io/fail": "Error"}},
            "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "check"}]},
        }},
    });
    write(&up, "deploy/a/more.yaml", &[failing]);
    plan("a", &["default/moved moves to default/b"]);
    let shown = plan("b", &["one -> two"]);
    assert!(!shown.contains("different content"), "{shown}");

    commit();
    expect(&up, "source sync a --wait=false", 0, &[]);
    expect(&up, "source sync b --wait=false", 0, &[]);
    await_value(&up, "moved", ["two", "two"]);
    eventually(&up, "rollout approve a", 0, &[]);
    eventually(&up, "get rollout a", 0, &["RolledBack"]);
    eventually(&up, "status", 0, &["2/2 available"]);
    await_value(&up, "moved", ["two", "two"]);
}
