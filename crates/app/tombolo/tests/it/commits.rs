//! Commits that change several Sources.

use e2e::Up;
use e2e::cli::{eventually, expect};
use serde_json::{Value, json};

use super::revisions::{await_value, own, settings, write};
use super::{git, start_fleet};

fn commit(up: &Up) {
    git(up, "-C deploy add .");
    git(up, "-C deploy commit -m change");
}

fn deliver(up: &Up) {
    commit(up);
    expect(up, "source sync a --wait=false", 0, &[]);
    expect(up, "source sync b --wait=false", 0, &[]);
}

fn plan(up: &Up, name: &str, part: &str) -> String {
    expect(up, &format!("plan -f deploy --subscription {name}"), 1, &[part])
}

/// Delivers the Sources `a`, which needs approvals, and `b`. `owner` has the ConfigMap `moved` in `more.yaml`.
fn start(owner: &str) -> Up {
    let up = start_fleet("2", &[]);
    git(&up, "init -b main deploy");
    let waves = json!({"subscription": "a", "waves": [{"name": "all", "count": 2, "approval": true}]});
    let mut rollout = own("Rollout", "a", &waves);
    rollout["metadata"]["annotations"] = json!({"apps.tombolo.io/fail-fast": "true"});
    write(&up, "deploy/a/a.yaml", &[settings("a", "1"), rollout]);
    write(&up, "deploy/b/b.yaml", &[settings("b", "1")]);
    write(
        &up,
        &format!("deploy/{owner}/more.yaml"),
        &[settings("moved", "one")],
    );
    commit(&up);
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
    await_value(&up, "moved", ["one", "one"]);
    up
}

fn failing_job() -> Value {
    json!({"apiVersion": "batch/v1", "kind": "Job",
        "metadata": {"name": "check", "annotations": {"apps.tombolo.io/run": "after"}},
        "spec": {"backoffLimit": 0, "template": {
            "metadata": {"annotations": {"members.tombolo.io/exit-after": "200ms", "members.tombolo.io/exit-code": "1"}},
            "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "check"}]},
        }},
    })
}

#[test]
fn an_object_moves_with_an_edit_while_its_old_application_is_rolled_back() {
    let up = start("a");
    write(&up, "deploy/b/more.yaml", &[settings("moved", "two")]);
    plan(
        &up,
        "b",
        "default/moved has different content in Subscription default/a",
    );
    write(&up, "deploy/a/more.yaml", &[failing_job()]);
    plan(&up, "a", "default/moved moves to default/b");
    let shown = plan(&up, "b", "one -> two");
    assert!(!shown.contains("different content"), "{shown}");

    deliver(&up);
    await_value(&up, "moved", ["two", "two"]);
    eventually(&up, "rollout approve a", 0, &[]);
    eventually(&up, "get rollout a", 0, &["RolledBack"]);
    eventually(&up, "status", 0, &["2/2 available"]);
    await_value(&up, "moved", ["two", "two"]);
}

#[test]
fn commits_wait_for_approvals() {
    let up = start("b");
    a_drop_waits_for_an_application_that_the_commit_only_edits(&up);
    eventually(&up, "get rollout a", 0, &["Complete"]);
    a_failed_job_that_is_not_deleted_yet_does_not_fail_the_fix(&up);
}

fn a_drop_waits_for_an_application_that_the_commit_only_edits(up: &Up) {
    std::fs::remove_file(up.folder.path().join("deploy/b/more.yaml")).unwrap();
    let path = up.folder.path().join("deploy/a/a.yaml");
    std::fs::write(
        &path,
        std::fs::read_to_string(&path)
            .unwrap()
            .replace(r#""v":"1""#, r#""v":"2""#),
    )
    .unwrap();
    plan(up, "b", "default/moved, after default/a");

    deliver(up);
    eventually(
        up,
        "status",
        0,
        &["member-1, member-2: ConfigMap default/moved stays until default/a"],
    );
    eventually(up, "rollout approve a", 0, &[]);
    await_value(up, "a", ["2", "2"]);
    eventually(up, "status", 0, &["No problems"]);
}

fn a_failed_job_that_is_not_deleted_yet_does_not_fail_the_fix(up: &Up) {
    let mut job = failing_job();
    job["metadata"]["finalizers"] = json!(["example.com/slow"]);
    for (object, phase) in [(job, "RolledBack"), (settings("fix", "1"), "Complete")] {
        write(up, "deploy/a/more.yaml", &[object]);
        deliver(up);
        eventually(up, "rollout approve a", 0, &[]);
        eventually(up, "get rollout a", 0, &[phase]);
    }
}

#[test]
fn fail_fast_applies_to_a_job_that_has_failed_already() {
    let up = start_fleet("1", &[]);
    let mut rollout = own(
        "Rollout",
        "a",
        &json!({"subscription": "a", "waves": [{"name": "all", "count": 1}]}),
    );
    write(&up, "a.yaml", &[rollout.clone(), failing_job()]);
    expect(&up, "apply -f a.yaml --subscription a --to-all", 0, &[]);
    eventually(&up, "status a", 1, &["BackoffLimitExceeded"]);
    rollout["metadata"]["annotations"] = json!({"apps.tombolo.io/fail-fast": "true"});
    write(&up, "a.yaml", &[rollout]);
    expect(&up, "apply -f a.yaml", 0, &[]);
    eventually(&up, "get rollout a", 0, &["Failed"]);
}
