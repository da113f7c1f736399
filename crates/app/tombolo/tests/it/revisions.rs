//! One history for commands, other edits, Sources and Rollouts.

use e2e::cli::{eventually, expect, run};
use e2e::{Up, wait_for};
use fleet_api::kubernetes::CONFIG_MAPS;
use fleet_client::{Hub, HubLocation, Namespaces};
use machinery::ApiResource;
use serde_json::{Value, json};

use super::{PATIENCE, git, start_fleet};

pub(super) fn settings(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"v": value}})
}

pub(super) fn own(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

pub(super) fn write(up: &Up, file: &str, objects: &[Value]) {
    let (path, documents) = (
        up.folder.path().join(file),
        objects.iter().map(|it| format!("--- {it}\n")),
    );
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, String::from_iter(documents)).unwrap();
}

/// Waits until the two members have these values in a ConfigMap.
pub(super) fn await_value(up: &Up, name: &str, values: [&str; 2]) {
    await_value_in(up, "default", name, values);
}

fn await_value_in(up: &Up, namespace: &str, name: &str, values: [&str; 2]) {
    for (member, value) in ["member-1", "member-2"].into_iter().zip(values) {
        await_object(up, member, &CONFIG_MAPS, (namespace, name), |it| {
            it["data"]["v"] == value
        });
    }
}

/// Waits until an object in a member, which is null while it is absent, meets a condition.
pub(super) fn await_object(
    up: &Up,
    member: &str,
    resource: &ApiResource,
    (namespace, name): (&str, &str),
    condition: impl Fn(&Value) -> bool,
) -> Value {
    let (runtime, path) = (
        tokio::runtime::Runtime::new().unwrap(),
        up.folder.path().join(member),
    );
    let location = HubLocation {
        kubeconfig: Some(path.clone()),
        ..HubLocation::default()
    };
    wait_for(&format!("{} {name} in {member}", resource.kind), PATIENCE, || {
        std::fs::write(&path, up.try_ours(&["kubeconfig", member])?).unwrap();
        let client = runtime
            .block_on(Hub::connect(&location, Namespaces::FromContext))
            .unwrap()
            .client;
        let found = runtime.block_on(client.get_opt(resource, Some(namespace), name));
        let found = found.map_err(|it| it.to_string())?.unwrap_or_default();
        if condition(&found) {
            Ok(found)
        } else {
            Err(found.to_string())
        }
    })
}

fn history(up: &Up, arguments: &str) -> Result<Vec<Value>, String> {
    let (_, text) = run(up, &format!("rollout history {arguments} -o json"));
    let listed = serde_json::from_str::<Value>(&text)
        .ok()
        .and_then(|it| it["items"].as_array().cloned());
    listed.ok_or(text)
}

/// Waits until a history has these numbers, and its newest revision is the Subscription's current one.
pub(super) fn await_history(up: &Up, name: &str, numbers: &[u64]) -> Vec<Value> {
    let current = format!("current-revision: \"{}\"", numbers.last().unwrap());
    eventually(up, &format!("get subscription {name} -o yaml"), 0, &[&current]);
    let all = history(up, name).unwrap();
    assert_eq!(
        Vec::from_iter(all.iter().filter_map(|it| it["revision"].as_u64())),
        numbers
    );
    all
}

fn override_of(subscription: &str, value: &str) -> Value {
    let target = json!({"kind": "ConfigMap", "name": "app"});
    own(
        "Override",
        "by-hand",
        &json!({"subscription": subscription, "target": target, "patch": {"data": {"v": value}}}),
    )
}

#[test]
fn every_change_is_a_revision_and_nothing_else_is() {
    let mut up = start_fleet("2", &[]);
    for (number, value) in [(1, "one"), (2, "two"), (2, "two")] {
        write(
            &up,
            "app.yaml",
            &[settings("app", value), settings("other", value)],
        );
        expect(&up, "apply -f app.yaml --subscription web --to-all", 0, &[]);
        assert_eq!(
            history(&up, "web").unwrap().len(),
            number,
            "it exists when the apply returns"
        );
    }
    await_value(&up, "app", ["two", "two"]);
    expect(&up, "label configmap app note=edited", 0, &[]);
    let all = await_history(&up, "web", &[1, 2, 3]);
    assert_eq!(all[2]["changes"], json!(["changed ConfigMap default/app"]));
    assert!(
        all[0]["author"].is_string() && all.iter().all(|it| it["author"] == all[0]["author"]),
        "{all:?}"
    );

    write(&up, "override.yaml", &[override_of("web", "broken")]);
    expect(&up, "apply -f override.yaml", 0, &[]);
    assert_eq!(history(&up, "web").unwrap()[3]["author"], all[0]["author"]);
    await_value(&up, "app", ["broken", "broken"]);
    expect(
        &up,
        "rollout undo web",
        0,
        &["removed Override default/by-hand", "to revision 3"],
    );
    await_value(&up, "app", ["two", "two"]);
    // The Override comes back as it was, and an apply does not take it for its own.
    expect(
        &up,
        "rollout undo web",
        0,
        &["added Override default/by-hand", "to revision 4"],
    );
    expect(&up, "apply -f app.yaml --subscription web", 0, &[]);
    await_value(&up, "app", ["broken", "broken"]);

    let before = await_history(&up, "web", &[1, 2, 3, 4, 5, 6]);
    up.restart();
    expect(&up, "clusters label member-1 note=new", 0, &[]);
    expect(&up, "rollout undo web --to-revision 6", 0, &[]);
    assert_eq!(history(&up, "web").unwrap(), before);
    expect(
        &up,
        "annotate subscription web apps.tombolo.io/revision-author=somebody",
        1,
        &["only the user who writes it"],
    );

    expect(&up, "delete --subscription web", 0, &[]);
    eventually(&up, "get subscriptionrevisions", 0, &["No resources found"]);
}

#[test]
fn sources_and_teams_have_histories() {
    let up = start_fleet("2", &[]);
    a_source_is_ready_with_its_revision_and_names_the_commits_that_touched_it(&up);
    a_teams_member_undoes_its_own_copy_and_its_viewer_reads_only_the_history(&up);
}

fn a_source_is_ready_with_its_revision_and_names_the_commits_that_touched_it(up: &Up) {
    let commit = |file: &str, objects: &[Value], subject: &str| {
        write(up, &format!("deploy/{file}"), objects);
        git(up, "-C deploy add .");
        git(up, &format!("-C deploy commit -m {subject}"));
    };
    let commit_app = |value: &str| {
        commit(
            "web/app.yaml",
            &[settings("app", value), settings("new", "")],
            "Change",
        )
    };
    let ready = "get source web -o jsonpath=[{.status.conditions[?(@.type=='Ready')].status}]";
    git(up, "init -b main deploy");
    commit("web/app.yaml", &[settings("app", "one")], "Add");
    let url = up.folder.path().join("deploy");
    expect(
        up,
        &format!(
            "source add web --path web --to-all --interval 1h --url {}",
            url.display()
        ),
        0,
        &[],
    );
    eventually(up, ready, 0, &["[True]"]);

    let waves = json!([{"name": "first", "count": 1}, {"name": "second", "count": 1, "approval": true}]);
    commit(
        "web/rollout.yaml",
        &[own(
            "Rollout",
            "web",
            &json!({"subscription": "web", "waves": waves}),
        )],
        "Waves",
    );
    commit("README.md", &[], "Explain");
    commit_app("two");
    commit("web/notes.txt", &[], "Typo");
    expect(up, "source sync web", 0, &["Typo"]);
    let newest = history(up, "web").unwrap().remove(1);
    let subjects = Vec::from_iter(
        newest["commits"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| &it["subject"]),
    );
    assert_eq!(subjects, ["Change", "Waves"]);
    let (commit, subject) = newest["commit"].as_str().unwrap().split_once(": ").unwrap();
    assert_eq!(subject, "Change (Tester)");

    let (name, version) = (format!("2 ({commit})"), &newest["version"].as_str().unwrap()[..8]);
    await_value(up, "app", ["two", "one"]);
    eventually(
        up,
        "status web",
        0,
        &[
            &format!("revision {name} is in wave second"),
            version,
            "Change (Tester); the Source is at",
        ],
    );
    expect(up, "explain web", 0, &[&name, "1 (main@"]);
    expect(up, ready, 0, &["[False]"]);
    expect(
        up,
        &format!("rollout approve web --version {version}"),
        0,
        &[&name],
    );
    eventually(up, ready, 0, &["[True]"]);
    expect(up, "render web --cluster member-2", 0, &["v: two"]);

    // Restoring the repository's content blames no commit that has not touched it.
    write(up, "edit.yaml", &[settings("app", "edited")]);
    expect(up, "apply -f edit.yaml", 0, &[]);
    expect(up, "source sync web --force", 0, &[]);
    assert_eq!(
        await_history(up, "web", &[1, 2, 3, 4])[3]["commit"],
        newest["commit"]
    );

    // After a rollback the clusters are healthy, and do not run the Source's commit.
    expect(up, "delete rollout web", 0, &[]);
    write(up, "deploy/web/rollout.yaml", &[]);
    commit_app("three");
    expect(up, "source sync web", 0, &[]);
    eventually(up, ready, 0, &["[True]"]);
    expect(up, "rollout undo web", 0, &[&format!("revision 4 ({commit})")]);
    eventually(
        up,
        "get subscription web -o jsonpath=[{.status.observedRevision}]",
        0,
        &["[6]"],
    );
    eventually(up, "source list", 0, &["Modified"]);
    expect(up, ready, 0, &["[False]"]);
}

fn a_teams_member_undoes_its_own_copy_and_its_viewer_reads_only_the_history(up: &Up) {
    let [members, viewers] = ["developer", "viewer"].map(|name| json!([{"kind": "User", "name": name}]));
    let team = json!({"namespaces": ["shop"], "clusterSelector": {}, "members": members, "viewers": viewers});
    write(up, "team.yaml", &[own("Team", "shop", &team)]);
    expect(up, "create -f team.yaml", 0, &[]);
    let admin = std::fs::read_to_string(up.data().join("kubeconfig")).unwrap();
    let user = |name: &str| {
        let mut kubeconfig = codec::yaml::parse_one(&admin).unwrap();
        kubeconfig["users"][0]["user"]["as"] = json!(name);
        std::fs::write(up.folder.path().join(name), kubeconfig.to_string()).unwrap();
        format!("-n shop --kubeconfig {name}")
    };
    let [developer, viewer, stranger] = ["developer", "viewer", "stranger"].map(user);
    for (name, member, value) in [("prod", 1, "prod"), ("staging", 2, "one"), ("staging", 2, "two")] {
        write(up, "app.yaml", &[settings("app", value)]);
        let to = format!("--to clusters.clusternet.io/cluster-name=member-{member}");
        eventually(
            up,
            &format!("apply -f app.yaml --subscription shop/{name} {to} {developer}"),
            0,
            &[],
        );
    }
    await_value_in(up, "shop", "app", ["prod", "two"]);
    let seen = wait_for("the viewer's role", PATIENCE, || {
        history(up, &format!("staging {viewer}"))
    });
    assert_eq!(
        (&seen[1]["author"], &seen[1]["changes"]),
        (&json!("developer"), &json!(["changed ConfigMap shop/app"]))
    );
    expect(
        up,
        &format!("rollout undo staging {viewer}"),
        1,
        &["cannot read revision 2", "secrets"],
    );
    expect(
        up,
        &format!("rollout history staging {stranger}"),
        1,
        &["forbidden"],
    );
    expect(
        up,
        &format!("rollout undo staging {developer}"),
        0,
        &["to revision 1"],
    );
    await_value_in(up, "shop", "app", ["prod", "one"]);

    let mut policy = settings("app", "platform");
    policy["metadata"]["namespace"] = json!("shop");
    write(up, "app.yaml", &[policy]);
    expect(
        up,
        "apply -f app.yaml --subscription platform --to clusters.clusternet.io/cluster-name=member-2",
        0,
        &[],
    );
    await_value_in(up, "shop", "app", ["prod", "platform"]);
    eventually(
        up,
        "status shop/staging",
        1,
        &["ConfigMap shop/app", "member-2", "platform"],
    );
}
