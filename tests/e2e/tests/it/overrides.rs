//! Overrides on the embedded hub, through the commands.

use std::time::Duration;

use e2e::helm::Charts;
use e2e::{Bench, Up, contains, wait_for};

const LIMIT: Duration = Duration::from_secs(120);
const HOST: &str = "host: '{{ .cluster.name }}.{{ .cluster.labels.region }}.example.com'";
const SETTINGS: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: web}\ndata: {debug: 'on'}\n";

fn application(data: &str) -> String {
    format!(
        "{SETTINGS}---\napiVersion: apps.tombolo.io/v1alpha1\nkind: Override\nmetadata: {{name: host}}\n\
         spec: {{subscription: app, target: {{kind: ConfigMap, name: web}}, template: true, patch: {{data: {{{data}}}}}}}\n"
    )
}

#[test]
fn each_cluster_gets_its_own_value() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let charts = Charts::start(&bench, "helm3");
    let up = Up::start(
        &bench,
        &["--members=2", "--without=search,pools,console", &charts.flag()],
    );
    let file = up.folder.path().join("app.yaml");
    let run = |verb: &str, text: &str| {
        std::fs::write(&file, text).unwrap();
        let mut command = e2e::tombolo(&bench, &Vec::from_iter(verb.split(' ')));
        if !text.is_empty() {
            command.args(["--subscription=app", "--to-all", "-f"]).arg(&file);
        }
        let output = command.arg("--data-dir").arg(up.data()).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let has = |member: &str, expected: &str| {
        let member = up.member(member);
        wait_for(expected, LIMIT, || {
            let data = member.try_run("get configmap web -o jsonpath={.data}")?;
            (data == expected).then_some(()).ok_or(data)
        });
    };
    let lacks_region = |cluster: &str| {
        let status = wait_for("the status names the key", LIMIT, || {
            let status = run("status", "");
            if status.contains("the key \"region\" is missing") {
                Ok(status)
            } else {
                Err(status)
            }
        });
        contains(&status, &["Override host: spec.patch.data.host", cluster]);
    };

    for (text, expected) in [
        (
            application("a: '{{ nope }}'"),
            "spec.patch.data.a: line 1, column 4",
        ),
        (
            application(HOST).replace("ConfigMap, name: web", "ConfigMap, name: typo"),
            "ConfigMap typo is not a feed",
        ),
        (
            application(HOST).replace("subscription: app", "subscription: typo"),
            "spec.subscription",
        ),
    ] {
        contains(&run("apply", &text), &["Override ", "host", expected]);
    }
    assert_eq!(up.kubectl().run("get subscriptions,overrides -o name"), "");
    check_admission(&up.kubectl());

    up.ours(&["clusters", "label", "member-1", "region=eu"]);
    contains(&run("apply", &application(HOST)), &["host created"]);
    let first = r#"{"debug":"on","host":"member-1.eu.example.com"}"#;
    has("member-1", first);
    lacks_region("member-2");
    up.ours(&["clusters", "label", "member-2", "region=us"]);
    has("member-2", r#"{"debug":"on","host":"member-2.us.example.com"}"#);
    // What runs there is healthy, but gets no updates.
    up.ours(&["clusters", "label", "member-2", "region-"]);
    lacks_region("member-2");
    contains(
        &run("status --cluster member-2", ""),
        &["the key \"region\" is missing"],
    );
    up.ours(&["clusters", "label", "member-2", "region=us"]);

    contains(
        &run("render app --cluster member-2", ""),
        &["kind: ConfigMap", "host: member-2.us.example.com"],
    );

    // A merge patch of the Override would drop this null.
    let edited = application(&format!("{HOST}, debug: null"));
    contains(&run("plan", &edited), &["data.debug"]);
    run("apply", &edited);
    has("member-1", r#"{"host":"member-1.eu.example.com"}"#);
    contains(&run("apply", &edited), &["host unchanged"]);
    run("rollout undo app", "");
    has("member-1", first);

    up.ours(&["clusters", "label", "member-1", "region-"]);
    lacks_region("member-1");
    contains(
        &run("render app --cluster member-1", ""),
        &["member-1.eu", "the latest edit is not rendered"],
    );
    has("member-1", first);
    contains(
        &run("apply", SETTINGS),
        &["Override default/host is not in the files"],
    );
    has("member-1", r#"{"debug":"on"}"#);

    applies_a_chart_and_a_kustomization(&up, &charts);
}

fn applies_a_chart_and_a_kustomization(up: &Up, charts: &Charts) {
    charts.publish("web", "1.0.0", None);
    charts.publish("web", "1.1.0", None);
    let write = |name: &str, text: &str| std::fs::write(up.folder.path().join(name), text).unwrap();
    let run = |line: &str| {
        let mut command = e2e::tombolo(&up.bench, &Vec::from_iter(line.split(' ')));
        command
            .env("TOMBOLO_KUBECTL", up.bench.realkube.join("bin/kubectl"))
            .current_dir(up.folder.path());
        let output = command.arg("--data-dir").arg(up.data()).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let rendered = |name: &str, expected: &str| {
        wait_for(expected, LIMIT, || {
            let text = run(&format!("render {name} --cluster member-1"));
            if text.contains(expected) {
                Ok(text)
            } else {
                Err(text)
            }
        })
    };

    write("a.yaml", "\u{feff}greeting: first\r\nreplicas: 2\r\n");
    write("b.yaml", "greeting: last");
    write("empty.yaml", "# nothing\n");
    write("list.yaml", "- a\n");
    let chart = format!(
        "--chart {}/web --subscription web --to clusters.clusternet.io/cluster-name=member-1 --version",
        charts.url
    );
    contains(
        &run(&format!("apply {chart} 1.0.0 --values list.yaml")),
        &["list.yaml: values must be a map"],
    );
    let applied = run(&format!(
        "apply {chart} 1.0.0 -n shop --values a.yaml --values b.yaml --values empty.yaml"
    ));
    contains(&applied, &["web created"]);
    let member = up.member("member-1");
    let greeting = wait_for("the release", LIMIT, || {
        member.try_run("-n shop get configmap web -o jsonpath={.data.greeting}")
    });
    assert_eq!(greeting, "last");
    contains(&run(&format!("apply {chart} 1.1.0")), &["pass -n shop"]);
    contains(&run(&format!("plan {chart} 1.1.0 -n shop")), &["spec.version"]);
    run(&format!("apply {chart} 1.1.0 -n shop"));
    contains(&rendered("web", "1.1.0"), &["greeting: last", "replicas: 2"]);
    contains(
        &run(&format!("apply {chart} 1.0.0 -n shop --values empty.yaml")),
        &["configured"],
    );
    assert!(!rendered("web", "1.0.0").contains("greeting"));

    write("large", &"0123456789\n".repeat(10_000));
    write(
        "kustomization.yaml",
        "secretGenerator: [{name: s, literals: [password=x]}]\nconfigMapGenerator: [{name: c, files: [large]}]\n",
    );
    contains(
        &run("apply -k . --subscription files --to-all"),
        &["files created"],
    );
    let text = rendered("files", "0123456789");
    assert!(text.contains("(masked)") && !text.contains("password"));
}

/// Checks the admission of Overrides and Rollouts with kubectl, on either kind of hub.
pub(crate) fn check_admission(admin: &e2e::Kubectl) {
    admin.run("create namespace gates");
    admin.run("-n gates create role writer --verb=get,create,patch,delete --resource=rollouts,overrides");
    admin.run("-n gates create rolebinding writer --role=writer --user=writer");
    admin.run("-n gates create rolebinding approver --clusterrole=tombolo:approver --user=approver");
    let object = |kind: &str, spec: &str| {
        format!(
            "apiVersion: apps.tombolo.io/v1alpha1\nkind: {kind}\nmetadata: {{name: web}}\nspec: {{subscription: web, {spec}}}"
        )
    };
    let gated = object("Rollout", "waves: [{count: 1, approval: true}]");
    wait_for("the role", LIMIT, || {
        admin.try_with_input("-n gates --as=writer apply -f -", &gated)
    });
    let approve = "annotate rollout web apps.tombolo.io/approve=1/wave-1";
    for (line, input, expected) in [
        (
            "apply -f -",
            object("Override", "template: true, values: {a: '{{ nope }}'}"),
            "spec.values.a: line 1, column 4",
        ),
        (
            "apply -f -",
            object("Override", "patch: [{op: put}]"),
            "unsupported op",
        ),
        (
            "apply -f -",
            object("Override", "valuesFrom: [{secretKeyRef: {name: a, key: b}}]"),
            "permission to get secrets",
        ),
        (
            "apply -f -",
            object("Rollout", "windows: [{schedule: daily, duration: 1h}]")
                .replace("name: web", "name: other"),
            "spec.windows[0].schedule",
        ),
        (
            "apply -f -",
            object("Rollout", "waves: [{count: 1}]"),
            "the verb `approve`",
        ),
        (
            "apply -f -",
            gated.replace("[{", "[{count: 100%}, {"),
            "the verb `approve`",
        ),
        (
            "apply -f -",
            gated.replace("subscription: web", "subscription: other"),
            "the verb `approve`",
        ),
        ("delete rollout web", String::new(), "the verb `approve`"),
        (approve, String::new(), "approving needs"),
    ] {
        let refusal = wait_for(expected, LIMIT, || {
            let result =
                admin.try_with_input(&format!("-n gates --as=writer {line} --dry-run=server"), &input);
            result.map_or_else(Ok, Err)
        });
        contains(&refusal, &[expected]);
    }
    admin.run(&format!("-n gates --as=approver {approve}"));
    admin.with_input(
        "-n gates --as=writer apply -f -",
        &gated.replace("waves:", "paused: true, waves:"),
    );
    admin.run("delete namespace gates --timeout=2m");
}
