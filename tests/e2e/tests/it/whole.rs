//! An application changes whole or not at all, and a command that would delete data asks first.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use e2e::helm::{self, Charts};
use e2e::{Bench, Kubectl, Up, contains, tombolo, wait_for};

use crate::apply::{get, run, stored};

const LIMIT: Duration = Duration::from_secs(60);
const APPLY: &str = "apply -f - --subscription app --to-all";
const NAMESPACE: &str = "---\n{apiVersion: v1, kind: Namespace, metadata: {name: shop}}\n";
const CLAIM: &str = "---\n{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data, namespace: shop}, \
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}\n";

fn config_map(name: &str, value: &str) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}, namespace: shop}}, data: {{v: '{value}'}}}}\n"
    )
}

/// A ConfigMap that changes, and one that is renamed with it.
fn version(number: u32) -> String {
    config_map("main", &number.to_string()) + &config_map(&format!("v{number}"), "x") + NAMESPACE
}

/// An `ApplyLater` Globalization of the ConfigMap `main`.
fn patch(value: &str) -> String {
    format!(
        "---\n{{apiVersion: apps.clusternet.io/v1alpha1, kind: Globalization, metadata: {{name: patch}}, spec: {{feed: \
         {{apiVersion: v1, kind: ConfigMap, namespace: shop, name: main}}, overrides: [{{name: v, type: MergePatch, \
         value: 'data: {{v: {value}}}'}}]}}}}\n"
    )
}

fn maps(member: &Kubectl) -> Result<String, String> {
    member.try_run("get cm -n shop -l clusternet.io/created-by -o 'jsonpath={range .items[*]}{.metadata.name}={.data.v} {end}'")
}

#[track_caller]
fn await_maps(member: &Kubectl, expected: &str) {
    wait_for(expected, LIMIT, || {
        maps(member).and_then(|it| if it.trim() == expected { Ok(()) } else { Err(it) })
    });
}

/// Kills a command after its first write: it cannot report that, because its output is a full pipe.
fn kill_after_first_write(up: &Up, line: &str, input: &str, main: &str) {
    let (_reader, mut full) = std::io::pipe().unwrap();
    full.write_all(&vec![0; 64 << 10]).unwrap();
    let mut command = tombolo(&up.bench, &line.split(' ').collect::<Vec<_>>());
    command
        .env("TOMBOLO_DATA_DIR", up.data())
        .stdin(Stdio::piped())
        .stdout(full);
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    wait_for("the first write", LIMIT, || {
        let stored = get(up, "configmap main -n shop");
        if stored["data"]["v"] == main {
            Ok(())
        } else {
            Err(stored.to_string())
        }
    });
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn members_never_get_part_of_an_apply() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(&bench, &["--members", "1"]);
    let member = up.member("member-1");
    run(&up, 0, APPLY, &version(1));
    await_maps(&member, "main=1 v1=x");
    one_refused_object_stops_all(&up);

    up.kubectl()
        .run("annotate subscription app apps.tombolo.io/settle=0");
    kill_after_first_write(&up, APPLY, &version(2), "2");
    wait_for("status shows it", LIMIT, || match up.try_ours(&["status"]) {
        Ok(text) => Err(text),
        Err(_) => Ok(()),
    });
    contains(&run(&up, 1, "status", ""), &["has not finished"]);
    // Another command does not release the half, and a later Subscription overtakes it.
    contains(
        &run(&up, 0, "apply -f -", &config_map("v1", "y")),
        &["does not get this change yet"],
    );
    run(
        &up,
        0,
        "apply -f - --subscription later --to-all",
        &config_map("later", "x"),
    );
    await_maps(&member, "later=x main=1 v1=x");
    run(
        &up,
        0,
        "delete -f - --subscription later",
        &config_map("later", "x"),
    );
    run(&up, 0, APPLY, &version(2));
    await_maps(&member, "main=2 v2=x");

    kill_after_first_write(&up, APPLY, &version(3), "3");
    contains(&run(&up, 0, "rollout undo app", ""), &["revision 2"]);
    assert_eq!(get(&up, "configmap main -n shop")["data"]["v"], "2");
    let annotations = get(&up, "subscription app")["metadata"]["annotations"].take();
    assert!(
        annotations["apps.tombolo.io/change-set"].is_null(),
        "{annotations}"
    );

    // Also an ApplyLater override comes, changes, goes and returns with its application.
    for (line, input, expected) in [
        (APPLY, version(2) + &patch("one"), "main=one v2=x"),
        (APPLY, version(2) + &patch("two"), "main=two v2=x"),
        ("rollout undo app", String::new(), "main=one v2=x"),
        (
            &format!("{APPLY} --prune=false"),
            config_map("more", "x"),
            "main=one more=x v2=x",
        ),
        (APPLY, version(2), "main=2 v2=x"),
        ("rollout undo app", String::new(), "main=one more=x v2=x"),
        ("rollout undo app --to-revision 1", String::new(), "main=1 v1=x"),
        (APPLY, version(4) + &patch("one"), "main=one v4=x"),
    ] {
        run(&up, 0, line, &input);
        await_maps(&member, expected);
    }
    contains(
        &run(&up, 1, "plan -f - --subscription app", &version(4)),
        &["data.v: one -> \"4\""],
    );
    overrides_are_not_lost_or_misplanned(&up);

    // What came with it goes with it, whatever the files have now, unless another Subscription feeds it.
    run(
        &up,
        0,
        "apply -f - --subscription other --to-all",
        &(config_map("v1", "x") + NAMESPACE),
    );
    run(&up, 0, "delete -f - --subscription app", NAMESPACE);
    assert_eq!(
        run(&up, 0, "get cm,globalizations -n shop -o name", ""),
        "configmap/v1\n"
    );
    await_maps(&member, "v1=x");
}

/// The application is `version(4)` with `patch("one")`, before and after.
fn overrides_are_not_lost_or_misplanned(up: &Up) {
    let mistyped = patch("one").replace("name: main", "name: mian");
    for (line, file) in [
        (APPLY, version(4) + &mistyped),
        ("apply -f -", mistyped.clone()),
        (
            APPLY,
            version(4) + &patch("one").replace("kind: ConfigMap", "kind: Configmaps"),
        ),
        (APPLY, version(4) + &mistyped.replace("name: patch", "name: new")),
    ] {
        contains(
            &run(up, 1, line, &file),
            &["spec.feed names", "nothing was changed"],
        );
    }
    let early = mistyped.replace("name: patch", "name: early");
    contains(
        &run(up, 0, "apply -f - --dry-run=server", &early),
        &["neither in the files nor on the hub"],
    );
    let renamed = version(4).replace("name: main", "name: renamed") + &patch("one");
    contains(
        &run(up, 0, &format!("{APPLY} --dry-run=server"), &renamed),
        &["has no effect"],
    );

    // An edit that is waiting is part of a plan only if the planned change releases it.
    run(up, 0, "apply -f -", &patch("later"));
    e2e::cli::eventually(up, "status", 0, &["Globalization patch"]);
    let planned = run(up, 1, "plan -f -", &config_map("v4", "y"));
    assert!(
        planned.contains("x -> y") && !planned.contains("later"),
        "{planned}"
    );
    contains(
        &run(up, 1, "plan -f -", &config_map("main", "5")),
        &["one -> later"],
    );
    contains(
        &run(up, 1, "plan -f -", &patch("other")),
        &["one -> other", "ApplyLater"],
    );
    run(up, 0, APPLY, &(version(4) + &patch("one")));
}

fn one_refused_object_stops_all(up: &Up) {
    let own = |kind: &str, rest: &str| {
        format!("---\n{{apiVersion: apps.clusternet.io/v1alpha1, kind: {kind}, {rest}}}\n")
    };
    let crd = "---\n{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: vaults.example.com}, \
        spec: {group: example.com, scope: Cluster, names: {kind: Vault, plural: vaults}, versions: [{name: v1, served: true, \
        storage: true, schema: {openAPIV3Schema: {type: object, properties: {size: {type: integer, \
        x-kubernetes-validations: [{rule: self > 0, message: too small}]}}}}}]}}\n";
    let vault = |rest: &str| format!("{crd}---\n{{apiVersion: example.com/v1, kind: Vault, {rest}}}\n");
    let unset =
        "metadata: {name: e}, spec: {feeds: [], subscribers: [{clusterAffinity: {matchLabels: {env: }}}]}";
    let chart = "metadata: {name: c, namespace: shop}, spec: {repo: 'http://127.0.0.1:1', chart: c, targetNamespace: c}";
    let before = stored(up);
    for (bad, cause) in [
        (
            config_map("typo", "x").replace("data: {v", "date: {v"),
            "unknown field \"date\"",
        ),
        (
            config_map("x", "x").replace("ConfigMap", "ConfigMop"),
            "ConfigMop",
        ),
        (own("HelmChart", chart), "\"shop\" not found"),
        (patch("x").replace("overrides", "overides"), "overides"),
        (
            own("Rollout", "metadata: {name: r}, spec: {wavs: []}").replace("clusternet", "tombolo"),
            "wavs",
        ),
        (own("Subscription", unset), "matchLabels.env has no value"),
        (vault("metadata: {name: v}, size: 0"), "too small"),
        (vault("metadata: {name: Not_A_Name}"), "metadata.name"),
    ] {
        for line in [APPLY, "apply -f - --server-side --force-conflicts"] {
            contains(
                &run(up, 1, line, &(version(2) + &bad)),
                &[cause, "nothing was changed"],
            );
        }
    }
    contains(
        &run(up, 1, "create -f -", &own("Subscription", unset)),
        &["has no value"],
    );
    assert_eq!(stored(up), before);
    let free = config_map("free", "x");
    run(up, 0, "apply -f -", &free);
    let refused = run(up, 1, "delete -f -", &(version(1) + &free));
    contains(
        &refused,
        &["subscription \"default/app\" uses it", "nothing was deleted"],
    );
    run(up, 0, "delete -f -", &free);
    assert_eq!(stored(up), before);
}

/// Runs a command line on a pseudo-terminal, with `file` as `app.yaml`; returns whether it succeeded, and the screen.
fn on_terminal(up: &Up, line: &str, file: &str, answer: &str) -> (bool, String) {
    std::fs::write(up.folder.path().join("app.yaml"), file).unwrap();
    let line = line.replace("tombolo", up.bench.binary.to_str().unwrap());
    let mut command = Command::new("script");
    command
        .args(["-qec", &line, "/dev/null"])
        .current_dir(up.folder.path());
    command
        .env("TOMBOLO_DATA_DIR", up.data())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = command.spawn().expect("util-linux has script");
    let mut keyboard = child.stdin.take().unwrap();
    writeln!(keyboard, "{answer}").unwrap();
    let output = child.wait_with_output().unwrap();
    (
        output.status.success(),
        String::from_utf8_lossy(&output.stdout).into_owned(),
    )
}

#[test]
fn a_terminal_is_asked_before_data_is_deleted() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(&bench, &["--members", "2", "--without=search,pools,console"]);
    let (member, whole) = (up.member("member-1"), version(1) + CLAIM);
    run(&up, 0, APPLY, &version(1));
    run(&up, 0, "apply -f - --subscription app --to !retired", &whole);
    let claim =
        || member.try_run("get pvc data -n shop -o jsonpath={.metadata.uid}{.metadata.deletionTimestamp}");
    let uid = wait_for("the claim", LIMIT, claim);
    up.kubectl()
        .run("wait subscription app --for=condition=Applied --timeout=60s");
    let (apply, one, before) = (
        "tombolo apply -f app.yaml --subscription app",
        config_map("main", "2"),
        stored(&up),
    );
    let both = "PersistentVolumeClaim shop/data (in member-1, member-2)";
    for (line, file, listed) in [
        (apply, &one, both),
        (
            "cat app.yaml | tombolo apply -f - --subscription app",
            &one,
            "Namespace shop (in",
        ),
        (
            &format!("{apply} --to clusters.clusternet.io/cluster-name=member-2"),
            &whole,
            "shop/data (in member-1)",
        ),
        ("tombolo rollout undo app", &whole, both),
        ("tombolo delete -f app.yaml --subscription app", &whole, both),
        ("tombolo delete subscription app", &whole, both),
        (
            "tombolo clusters label member-2 retired=yes",
            &whole,
            "shop/data (in member-2)",
        ),
    ] {
        let (succeeded, screen) = on_terminal(&up, line, file, "n");
        contains(&screen, &[listed, "[y/N]", "nothing was changed"]);
        assert!(!succeeded && stored(&up) == before, "{line}: {screen}");
    }
    let passes = |line: &str, file: &str, answer: &str| {
        let (succeeded, screen) = on_terminal(&up, line, file, answer);
        assert!(
            succeeded && screen.contains("[y/N]") == (answer == "y"),
            "{line}: {screen}"
        );
    };
    passes("tombolo clusters label member-2 zone=b", &one, "n");
    passes(&format!("{apply} --prune=false"), &one, "n");
    await_maps(&member, "main=2 v1=x");
    contains(
        &run(&up, 2, "delete cm main -n shop --cascade=orphan", ""),
        &["needs a Subscription"],
    );
    passes(
        "tombolo delete -f app.yaml --subscription app --cascade=orphan",
        &whole,
        "n",
    );
    assert_eq!(
        (claim(), run(&up, 0, "get cm,pvc -n shop -o name", "")),
        (Ok(uid), String::new())
    );

    for (line, answer) in [(apply.to_owned(), "y"), (format!("{apply} --yes"), "n")] {
        run(&up, 0, APPLY, &whole);
        up.kubectl()
            .run("wait subscription app --for=condition=Applied --timeout=60s");
        passes(&line, &version(1), answer);
        assert!(!get(&up, "subscription app")["spec"].to_string().contains("Claim"));
    }
}

/// The hub must have no other release.
pub(crate) fn a_chart_is_planned_and_rolled_back_with_its_values(up: &Up, charts: &Charts) {
    for version in ["1.0.0", "1.1.0"] {
        charts.publish("web", version, None);
    }
    let chart = |version: &str| helm::chart("web", &charts.url, &serde_json::json!({"version": version}));
    let with = |version: &str, note: &str| {
        chart(version) + &helm::values("", "web", &serde_json::json!({"note": note}))
    };
    let await_release = |version: &str, note: &str| {
        // The values are base64 of their JSON.
        let wanted = format!("{version} {note}");
        wait_for(&wanted, LIMIT, || {
            let line = "get helmreleases.apps.clusternet.io -A -o 'go-template={{range .items}}{{.spec.version}} {{base64decode .spec.overrides}}{{end}}'";
            let found = up
                .kubectl()
                .try_run(line)?
                .replace("{\"note\":\"", "")
                .replace("\"}", "");
            if found.trim() == wanted {
                Ok(())
            } else {
                Err(found)
            }
        });
    };
    let plan = "plan -f - --subscription app --to-all";
    contains(&run(up, 1, plan, &chart("1.0.0")), &["+ HelmChart default/web"]);
    for (version, note) in [("1.0.0", "good"), ("1.1.0", "better"), ("1.1.0", "bad")] {
        run(up, 0, APPLY, &with(version, note));
        await_release(version, note);
    }
    contains(
        &run(up, 0, "rollout undo app", ""),
        &["changed Globalization web", "revision 2"],
    );
    await_release("1.1.0", "better");
    let planned = run(up, 1, plan, &with("1.0.0", "good"));
    contains(
        &planned,
        &["spec.version: 1.1.0 -> 1.0.0", "values.note: better -> good"],
    );
    // A range goes back to what it had resolved to.
    run(up, 0, APPLY, &with("^1.0", "range"));
    await_release("1.1.0", "range");
    charts.publish("web", "1.2.0", None);
    run(up, 0, APPLY, &with("^1.2", "bad"));
    await_release("1.2.0", "bad");
    run(up, 0, "rollout undo app", "");
    await_release("1.1.0", "range");
}
