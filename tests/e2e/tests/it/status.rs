//! `status`, `rollout undo` without a Rollout, `clusters` and `completion`, as a new user meets them on `tombolo up`.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use e2e::cli::{eventually, expect, run};
use e2e::{Bench, Process, Up, tombolo, wait_for};
use serde_json::Value;

const PATIENCE: Duration = Duration::from_secs(120);
const TEMPLATES: &str = include_str!("../../../../examples/rollout/templates.yaml");
const EXTRA: &str = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {namespace: shop, name: extra}}\n";

/// Writes `app.yaml` with an image, pods that fail in some way, and further objects.
fn write_app(up: &Up, image: &str, failure: &str, extra: &str) {
    let text = TEMPLATES.replace("nginx:1.28", image).replace(
        "        app: web\n    spec:",
        &format!("        app: web\n      annotations: {{members.tombolo.io/fail: '{failure}'}}\n    spec:"),
    );
    std::fs::write(up.folder.path().join("app.yaml"), text + extra).unwrap();
}

/// The command that `status` suggests for a purpose.
fn hint<'a>(text: &'a str, purpose: &str) -> &'a str {
    let found = text
        .lines()
        .find_map(|line| line.strip_prefix(&format!("  {purpose}: ")));
    found
        .unwrap_or_else(|| panic!("{text}"))
        .split_once(' ')
        .unwrap()
        .1
}

const IMAGE: &str = "-n shop get deployment web -o jsonpath={.spec.template.spec.containers[0].image}";

fn await_member(up: &Up, line: &str, wanted: &str) {
    let member = up.member("member-1");
    wait_for(line, PATIENCE, || {
        member
            .try_run(line)
            .and_then(|it| if it.trim() == wanted { Ok(()) } else { Err(it) })
    });
}

/// An apply without --subscription is a revision too, and so is an edit by other means.
fn other_edits_are_revisions(up: &Up) {
    write_app(up, "nginx:3", "", "");
    expect(up, "apply -f app.yaml", 0, &[]);
    expect(up, "scale deployment web -n shop --replicas 1", 0, &[]);
    write_app(up, "nginx:4", "CrashLoopBackOff", "");
    expect(up, "apply -f app.yaml", 0, &[]);
    eventually(
        up,
        "status",
        1,
        &[
            "CrashLoopBackOff",
            "Logs: tombolo logs --cluster member-1 -n shop web-",
        ],
    );
    expect(up, "rollout undo web", 0, &["revision 5"]);
    await_member(up, IMAGE, "nginx:3");
    await_member(up, "-n shop get deployment web -o jsonpath={.spec.replicas}", "1");
    expect(up, "rollout undo web --to-revision 99", 1, &["revisions 1 to 7"]);
    for revision in [1, 4, 1, 4] {
        expect(up, &format!("rollout undo web --to-revision {revision}"), 0, &[]);
    }
    expect(up, "rollout undo web --to-revision 1", 1, &["revisions 2 to 11"]);
}

#[test]
fn a_broken_version_is_explained_and_rolled_back() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(&bench, &["--members=2", "--without=pools,console"]);
    let kubectl = up.kubectl();
    write_app(&up, "nginx:1", "", "");
    expect(
        &up,
        "plan -f app.yaml --subscription web --to-all",
        1,
        &["default/web", "Deployment shop/web"],
    );
    expect(&up, "status web", 2, &["Subscription default/web not found"]);
    expect(&up, "apply -f app.yaml --subscription web --to-all", 0, &[]);
    eventually(
        &up,
        "status",
        0,
        &["No problems", "2/2 ready", "1/1 available", "2/2 in sync"],
    );
    expect(&up, "plan -f app.yaml --subscription web", 0, &[]);
    expect(
        &up,
        "plan -f app.yaml --subscription web --delete",
        1,
        &["4 removed"],
    );
    expect(&up, "rollout undo web", 1, &["no earlier revision"]);
    let columns = kubectl.run("get subs");
    let columns: Vec<&str> = columns.split_whitespace().take(9).collect();
    assert_eq!(
        columns.join(" "),
        "NAME CLUSTERS APPLIED AVAILABLE AGE web 2 True True"
    );

    let mut watch = tombolo(&bench, &["status", "web", "-w", "--data-dir"]);
    let watch = Process::start("watch", watch.arg(up.data()), up.folder.path());
    let await_watch = |wanted: &str| {
        wait_for(wanted, PATIENCE, || {
            Some(watch.output())
                .filter(|it| it.contains(wanted))
                .ok_or(watch.output())
        });
    };
    await_watch("No problems");
    write_app(&up, "nginx:2", "ImagePullBackOff", EXTRA);
    expect(&up, "apply -f app.yaml --subscription web", 0, &[]);
    let cause = "ImagePullBackOff in Deployment shop/web, container web (member-1, member-2)";
    let text = eventually(&up, "status", 1, &[cause]);
    await_watch(cause);
    drop(watch);
    let report: Value = serde_json::from_str(&expect(&up, "status default/web -o json", 1, &[])).unwrap();
    assert_eq!(report["problems"][0]["pods"][0]["reason"], "ImagePullBackOff");
    expect(
        &up,
        "rollout history web",
        0,
        &["changed Deployment shop/web (nginx:2), added ConfigMap shop/extra"],
    );
    expect(
        &up,
        hint(&text, "Roll back"),
        0,
        &["removed ConfigMap shop/extra", "rolled back to revision 1"],
    );
    let (_, text) = run(&up, "status");
    assert!(
        !text.contains("Roll back"),
        "it would restore the broken version: {text}"
    );
    await_member(&up, IMAGE, "nginx:1");
    await_member(&up, "-n shop get configmap extra --ignore-not-found -o name", "");
    eventually(&up, "status web", 0, &["No problems", "Deployment shop/web"]);

    other_edits_are_revisions(&up);
    overrides_without_effect_are_shown(&up);
    logs_span_clusters(&up);

    expect(&up, "delete -f app.yaml --subscription web", 0, &[]);
    wait_for("the history is deleted", PATIENCE, || {
        let secrets =
            kubectl.try_run("get subscriptionrevisions,secrets -A -l apps.clusternet.io/subs.uid -o name")?;
        if !secrets.trim().is_empty() {
            Err(secrets)
        } else {
            Ok(())
        }
    });
    await_member(&up, "get namespace shop --ignore-not-found -o name", "");
    let log = up.process.output();
    assert!(!log.contains("WARN members"), "{log}");

    clusters_are_labeled_and_selected(&up);
}

fn logs_span_clusters(up: &Up) {
    eventually(
        up,
        "logs --subscription web",
        0,
        &["[member-1/web-", "[member-2/web-"],
    );
    let one = eventually(
        up,
        "logs --tail -1 --subscription web deployment/web --cluster member-2",
        0,
        &["simulated"],
    );
    assert!(!one.contains("member-1"), "{one}");
    expect(up, "logs --subscription web other", 1, &["no pod matches"]);
    expect(up, "logs --subscription web --tail x", 2, &["--tail"]);
    expect(up, "logs web", 2, &["--cluster"]);
    expect(up, "find deployment/web", 0, &["member-1", "member-2"]);

    let mut command = tombolo(&up.bench, &["logs", "--subscription=web", "--data-dir"]);
    let follower = Process::start("logs", command.arg(up.data()).arg("-f"), up.folder.path());
    let await_pods = |count| {
        wait_for("a line of each pod", PATIENCE, || {
            let output = follower.output();
            (output.matches("simulated by").count() >= count)
                .then(|| output.clone())
                .ok_or(output)
        })
    };
    await_pods(6);
    expect(up, "scale deployment web -n shop --replicas 11", 0, &[]);
    let output = await_pods(20);
    let banners = Vec::from_iter(output.lines().filter(|it| it.contains("simulated by")));
    assert_eq!(BTreeSet::from_iter(&banners).len(), banners.len(), "{output}");
    let limited = eventually(
        up,
        "logs --subscription web",
        0,
        &["only 20 of the 22 containers"],
    );
    assert_eq!(
        limited.matches("[member-1/").count(),
        limited.matches("[member-2/").count()
    );
}

fn overrides_without_effect_are_shown(up: &Up) {
    let apply = |feed: &str, value: &str| {
        let globalization = format!(
            "{{apiVersion: apps.clusternet.io/v1alpha1, kind: Globalization, metadata: {{name: g}}, spec: {{
              feed: {{apiVersion: apps/v1, kind: Deployment, namespace: shop, name: {feed}}},
              overrides: [{{type: MergePatch, value: 'metadata: {{labels: {{a: {value}}}}}'}}]}}}}"
        );
        up.kubectl()
            .with_input("apply -f -", &format!("---\n{globalization}"));
    };
    eventually(up, "status", 0, &["No problems"]);
    apply("wep", "one");
    expect(
        up,
        "status web",
        0,
        &[
            "Globalization g matches no template",
            "did you mean Deployment shop/web",
        ],
    );
    apply("web", "one");
    eventually(
        up,
        "status",
        0,
        &["Globalization g is waiting", "(member-1, member-2)"],
    );
    expect(up, "scale deployment web -n shop --replicas 3", 0, &[]);
    eventually(up, "status web", 0, &["No problems", "6/6"]);
    apply("web", "two");
    let text = eventually(up, "status", 0, &["Globalization g is waiting"]);
    up.kubectl().run(&hint(&text, "Apply now").replace('\'', ""));
    eventually(up, "status", 0, &["No problems"]);
}

fn clusters_are_labeled_and_selected(up: &Up) {
    assert_eq!(up.process.output().matches("member cluster joined").count(), 2);
    expect(up, "clusters label member-1 nobody stage=a", 1, &["nobody"]);
    expect(up, "clusters -l stage", 0, &["No clusters match"]);
    expect(up, "clusters label member-1 stage=a", 0, &["member-1 labeled"]);
    expect(up, "clusters label member-1 stage=b", 1, &["--overwrite"]);
    expect(up, "clusters label member-2 stage=-", 1, &["member-2"]);
    expect(up, "clusters label stage=b", 2, &["--selector"]);
    expect(up, "clusters -l a=b=c", 2, &["--selector"]);
    up.ours(&["clusters", "label", "-l", "stage=a", "stage=b", "--overwrite"]);
    let selected = expect(
        up,
        "clusters -l stage=b --show-labels",
        0,
        &["member-1", "stage=b"],
    );
    assert!(!selected.contains("member-2"), "{selected}");
    expect(
        up,
        "clusters label member-1 stage- --kubeconfig data/kubeconfig",
        0,
        &["labeled"],
    );
    expect(up, "clusters -l stage", 0, &["No clusters match"]);

    let server = up
        .kubectl()
        .run("config view -o jsonpath={.clusters[0].cluster.server}");
    let join = format!(
        "join --name edge --parent-url {} --skip-checks --label",
        server.trim()
    );
    expect(
        up,
        &format!("{join} env=prod --label a/b=c"),
        0,
        &["--cluster-labels", "env=prod,a/b=c"],
    );
    expect(up, &format!("{join} env"), 2, &["KEY=VALUE"]);
}

#[test]
fn bash_completes_commands_and_flags() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let script = folder.path().join("completion");
    std::fs::write(
        &script,
        tombolo(&bench, &["completion", "bash"]).output().unwrap().stdout,
    )
    .unwrap();
    let complete = r#"source "$1"; shift; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
        _tombolo tombolo "${@: -1}" "${@: -2:1}"; echo "${COMPREPLY[@]}""#;
    for (line, expected) in [
        ("tombolo stat", "status"),
        ("tombolo clusters label --overw", "--overwrite"),
        ("tombolo port-forward --clu", "--cluster"),
    ] {
        let mut bash = Command::new("bash");
        let output = bash
            .args(["-c", complete, "bash"])
            .arg(&script)
            .args(line.split(' '))
            .output()
            .unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout).trim(),
            expected,
            "{line}: {output:?}"
        );
    }
}
