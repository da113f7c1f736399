//! Only a step forward deletes data, and with a retention period not at once.

use e2e::Up;
use e2e::cli::{eventually, expect};
use fleet_api::kubernetes::PERSISTENT_VOLUME_CLAIMS;
use fleet_api::retention;
use machinery::meta;
use serde_json::{Value, json};

use super::revisions::{await_object, own, settings, write};
use super::{git, start_fleet};

fn claim() -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
}

fn apply(up: &Up, objects: &[Value]) {
    write(up, "app.yaml", objects);
    expect(up, "apply -f app.yaml --subscription web --to-all", 0, &[]);
}

fn await_claim(up: &Up, condition: impl Fn(&Value) -> bool) -> String {
    let live = await_object(
        up,
        "member-1",
        &PERSISTENT_VOLUME_CLAIMS,
        ("default", "data"),
        condition,
    );
    meta::uid(&live).to_owned()
}

const LEFT: &str = "PersistentVolumeClaim default/data stays until a later revision drops it";

#[test]
fn a_hub_without_a_retention_period_guards_data() {
    let up = start_fleet("1", &[]);
    an_undo_deletes_data_only_if_that_is_confirmed(&up);
    status_and_plan_name_the_user_of_a_dropped_claim_and_a_purge_leaves_it(&up);
    the_period_of_a_source_needs_no_commit(&up);
    // It leaves `web` with an error.
    an_undo_does_not_recreate_a_claim(&up);
}

fn an_undo_deletes_data_only_if_that_is_confirmed(up: &Up) {
    let versions = [vec![settings("app", "1")], vec![settings("app", "2"), claim()]];
    versions.iter().for_each(|it| apply(up, it));
    let uid = await_claim(up, Value::is_object);
    expect(up, "rollout undo web", 0, &["stays in the clusters"]);
    eventually(up, "status web", 0, &[LEFT]);

    apply(up, &versions[1]);
    eventually(up, "status web", 0, &["No problems"]);
    expect(up, "rollout undo web", 0, &[]);
    eventually(up, "status web", 0, &[LEFT]);
    assert_eq!(await_claim(up, Value::is_object), uid);
    // These files change nothing, and yet they are a step forward.
    apply(up, &versions[0]);
    await_claim(up, Value::is_null);

    apply(up, &versions[1]);
    await_claim(up, Value::is_object);
    expect(up, "rollout undo web --yes", 0, &[]);
    await_claim(up, Value::is_null);
}

#[test]
fn a_rollback_leaves_data_and_the_next_step_retains_it_until_it_is_purged() {
    let up = start_fleet("1", &["--retain-data", "7d"]);
    let rollout = own(
        "Rollout",
        "web",
        &json!({"subscription": "web", "waves": [{"name": "all", "count": "100%"}]}),
    );
    let stable = [rollout, settings("app", "1")];
    for (objects, revision) in [
        (stable.to_vec(), "Complete   1"),
        ([&stable[..], &[claim()]].concat(), "Complete   2"),
    ] {
        apply(&up, &objects);
        eventually(&up, "status web", 0, &[revision]);
    }
    let uid = await_claim(&up, |it| retention::period(it) == Some("7d"));
    expect(&up, "rollout undo web --yes", 0, &[]);
    eventually(&up, "status web", 0, &[LEFT, "RolledBack"]);

    apply(&up, &stable);
    eventually(
        &up,
        "status web",
        0,
        &["default/data is retained until", "Complete"],
    );
    expect(&up, "delete -f app.yaml --subscription web", 0, &[]);
    expect(
        &up,
        "status",
        0,
        &[
            "default/data is retained until",
            "clusters purge --subscription default/web",
        ],
    );
    assert_eq!(await_claim(&up, |it| retention::deadline(it).is_some()), uid);
    expect(
        &up,
        "clusters purge --subscription other",
        1,
        &["no retained data matches"],
    );
    expect(
        &up,
        "clusters purge --subscription web",
        0,
        &["default/data (in member-1) will be deleted"],
    );
    await_claim(&up, Value::is_null);
    eventually(&up, "status", 0, &["No problems"]);
}

fn an_undo_does_not_recreate_a_claim(up: &Up) {
    let mut uid = String::new();
    for mode in ["ReadWriteOnce", "ReadWriteMany"] {
        let mut claim = claim();
        claim["spec"]["accessModes"] = json!([mode]);
        meta::set_annotation(&mut claim, fleet_api::annotations::RECREATE, "true");
        apply(up, &[claim]);
        uid = await_claim(up, |it| it["spec"]["accessModes"][0] == mode);
    }
    expect(up, "rollout undo web --yes", 0, &[]);
    eventually(up, "status web", 1, &["which a rollback does not delete"]);
    assert_eq!(await_claim(up, Value::is_object), uid);
}

fn the_period_of_a_source_needs_no_commit(up: &Up) {
    let mut archive = claim();
    meta::set_text(&mut archive, "name", "archive");
    write(up, "deploy/app.yaml", &[archive]);
    for line in [
        "init -b main deploy",
        "-C deploy add .",
        "-C deploy commit -m data",
    ] {
        git(up, line);
    }
    let url = up.folder.path().join("deploy");
    expect(
        up,
        &format!("source add db --to-all --url {}", url.display()),
        0,
        &[],
    );
    for (period, next) in [("7d", "suspend"), ("12h", "resume")] {
        expect(
            up,
            &format!("annotate source db {}={period} --overwrite", retention::PERIOD),
            0,
            &[],
        );
        await_object(
            up,
            "member-1",
            &PERSISTENT_VOLUME_CLAIMS,
            ("default", "archive"),
            |it| retention::period(it) == Some(period),
        );
        expect(up, &format!("source {next} db"), 0, &[]);
    }
}

fn status_and_plan_name_the_user_of_a_dropped_claim_and_a_purge_leaves_it(up: &Up) {
    let pod = json!({"containers": [{"name": "a", "image": "a"}], "volumes": [{"name": "a", "persistentVolumeClaim": {"claimName": "data"}}]});
    let user = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db"}, "spec": pod});
    apply(up, &[claim(), user.clone()]);
    let uid = await_claim(up, Value::is_object);
    apply(up, std::slice::from_ref(&user));
    let reason = "stays: Pod default/db uses it";
    eventually(up, "status web", 0, &[reason]);
    expect(up, "clusters purge --subscription web --yes", 1, &[reason]);
    write(up, "next.yaml", &[user, settings("app", "1")]);
    expect(up, "plan -f next.yaml --subscription web", 1, &[reason]);
    assert_eq!(
        await_claim(up, |it| it.is_object() && !meta::is_deleting(it)),
        uid
    );
    apply(up, &[settings("app", "1")]);
    await_claim(up, Value::is_null);
    eventually(up, "status web", 0, &["No problems"]);
}
