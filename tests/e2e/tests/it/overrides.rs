//! Overrides on the embedded hub, through the commands.

use std::time::Duration;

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
    let Some(bench) = Bench::find("each_cluster_gets_its_own_value") else {
        return;
    };
    let up = Up::start(&bench, &["--members", "2", "--without", "search,pools"]);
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
        contains(&run("apply", &text), &["Override default/host", expected]);
    }
    assert_eq!(up.kubectl().run("get subscriptions,overrides -o name"), "");

    up.ours(&["clusters", "label", "member-1", "region=eu"]);
    contains(&run("apply", &application(HOST)), &["host created"]);
    let first = r#"{"debug":"on","host":"member-1.eu.example.com"}"#;
    has("member-1", first);
    lacks_region("member-2");
    up.ours(&["clusters", "label", "member-2", "region=us"]);
    has("member-2", r#"{"debug":"on","host":"member-2.us.example.com"}"#);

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
    has("member-1", first);
    contains(
        &run("apply", SETTINGS),
        &["Override default/host is not in the files"],
    );
    has("member-1", r#"{"debug":"on"}"#);
}
