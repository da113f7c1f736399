//! The commands that write, against a hub: one command delivers an application and one removes it, and none stores,
//! prints or loses what it was not asked to.

use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use e2e::{Bench, Up, contains, joined_agent, tombolo, wait_for};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(30);

/// Runs a command line with `input` on standard input; checks the exit code and returns both outputs.
#[track_caller]
pub(crate) fn run(up: &Up, code: i32, line: &str, input: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let mut child = tombolo(&up.bench, &words)
        .env("TOMBOLO_DATA_DIR", up.data())
        .env("KUBECONFIG", "/another/hub")
        .env("TOMBOLO_KUBECTL", up.bench.realkube.join("bin/kubectl"))
        .env("KUBE_EDITOR", "sed -i s/matchLabels/matchLabel/")
        .env("TMPDIR", up.folder.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    // A command that is refused for its flags does not read.
    let _unread = child.stdin.take().expect("a pipe").write_all(input.as_bytes());
    let output = child.wait_with_output().expect("it ends");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    text
}

#[track_caller]
pub(crate) fn get(up: &Up, what: &str) -> Value {
    serde_json::from_str(&run(up, 0, &format!("get {what} -o json"), "")).expect("JSON")
}

/// Every Manifest, Subscription and Globalization, with its generation.
pub(crate) fn stored(up: &Up) -> String {
    up.kubectl().run(
        "get manifests,subs,glob -A -o jsonpath={.items[*].metadata.name}/{.items[*].metadata.generation}",
    )
}

fn config_map(name: &str) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}, namespace: shop}}, data: {{a: b}}}}\n"
    )
}

/// With a namespace that a cluster-scoped object does not have.
const NAMESPACE: &str = "---\n{apiVersion: v1, kind: Namespace, metadata: {name: shop, namespace: shop}}\n";

const MISSPELT_TEMPLATE: &str = "---\n{apiVersion: v1, kind: Secret, metadata: {name: typo}, stringData: {key: private}, imutable: true}\n";

const SUBSCRIPTION: &str = "
apiVersion: apps.clusternet.io/v1alpha1
kind: Subscription
metadata: {name: typo}
spec:
  subscribers: [{clusterAffinity: {matchLabels: {env: test}}}]
  feeds: [{apiVersion: v1, kind: Namespace, name: none}]
";

#[test]
fn commands_write_what_they_are_asked_to() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(&bench, &["--members=2", "--without=search,pools,console"]);
    the_everyday_flags_of_kubectl_work(&up);
    one_command_delivers_an_application_and_one_removes_it(&up);
    whatever_a_cluster_takes_can_be_applied(&up);
    // Last, because it leaves a Subscription that is being deleted.
    commands_do_no_harm(&up);
}

fn one_command_delivers_an_application_and_one_removes_it(up: &Up) {
    let members = ["member-1", "member-2"].map(|name| up.member(name));
    let has = |member: usize, expected: &str| {
        wait_for(expected, LIMIT, || {
            let names = members[member].try_run("get cm -n shop -o jsonpath={.items[*].metadata.name}")?;
            let names = names.replace("kube-root-ca.crt", "");
            if names.trim() == expected {
                Ok(())
            } else {
                Err(names)
            }
        });
    };
    let (one, two) = (
        NAMESPACE.to_owned() + &config_map("a"),
        NAMESPACE.to_owned() + &config_map("a") + &config_map("b"),
    );
    let (apply, before) = ("apply -f - --subscription shop", stored(up));
    contains(&run(up, 2, &format!("{apply} --to="), &two), &["--to-all"]);
    contains(&run(up, 2, apply, &two), &["does not exist yet"]);
    contains(
        &run(up, 1, "apply -f - --subscription none/shop --to-all", &two),
        &["\"none\" not found"],
    );
    for how in ["client", "server"] {
        contains(
            &run(up, 0, &format!("{apply} --to-all --dry-run={how}"), &two),
            &["/shop created ("],
        );
    }
    assert_eq!(stored(up), before);

    let first = format!("{apply} --to clusters.clusternet.io/cluster-name!=member-2");
    contains(
        &run(up, 0, &first, &two),
        &["subscription.apps.clusternet.io/shop created"],
    );
    has(0, "a b");
    has(1, "");
    assert_eq!(run(up, 0, &first, &two).matches("unchanged").count(), 4);
    up.kubectl()
        .run("patch subs shop --type merge -p '{\"spec\":{\"priority\":7}}'");
    let spec = get(up, "subscription shop")["spec"].take();
    assert_eq!(
        spec["feeds"][0],
        json!({"apiVersion": "v1", "kind": "Namespace", "name": "shop"})
    );
    contains(
        &run(up, 1, apply, &(one.clone() + MISSPELT_TEMPLATE)),
        &["nothing was changed"],
    );
    assert_eq!(get(up, "subscription shop")["spec"], spec);
    let mistyped = run(up, 0, &format!("{apply} --to env=nope --dry-run=server"), &one);
    contains(
        &mistyped,
        &[
            "no cluster matches the selector \"env=nope\"",
            "shop/b is not in the files",
        ],
    );
    contains(
        &run(up, 0, apply, &one),
        &["Warning: ConfigMap shop/b is not in the files"],
    );
    has(0, "a");
    assert_eq!(
        get(up, "subscription shop")["spec"]["subscribers"],
        spec["subscribers"]
    );
    run(up, 0, &format!("{apply} --to-all"), &one);
    has(1, "a");
    assert_eq!(get(up, "subscription shop")["spec"]["priority"], 7);

    let other = NAMESPACE.to_owned() + &config_map("c");
    run(up, 0, "apply -f - --subscription other --to-all", &other);
    has(0, "a c");
    contains(
        &run(up, 1, "delete -f - --subscription shpo", &two),
        &["no template was deleted"],
    );
    let deleted = run(up, 0, "delete -f - --subscription default/shop", &two);
    contains(
        &deleted,
        &["namespace/shop kept: subscription \"default/other\" uses it"],
    );
    has(0, "c");
    a_template_in_use_is_shown_as_terminating(up);
    run(up, 0, "delete subscription other", "");
    contains(&run(up, 1, "get subscription other", ""), &["not found"]);
    run(up, 0, "delete -f - --ignore-not-found", &other);
    assert_eq!(stored(up), before);
    contains(&run(up, 0, "apply -f -", &one), &["configmap/a created"]);
}

fn a_template_in_use_is_shown_as_terminating(up: &Up) {
    let file = config_map("c");
    contains(
        &run(up, 1, "delete -f - --wait=false", &file),
        &["\"default/other\" uses it", "nothing was deleted"],
    );
    up.kubectl()
        .run("delete configmaps.v1alpha1.shadow c -n shop --wait=false");
    contains(&run(up, 0, "get configmaps -n shop", ""), &["(Terminating)"]);
    for line in ["apply -f -", "apply -f - --server-side"] {
        contains(
            &run(up, 0, line, &file),
            &["Warning: configmap/c is being deleted"],
        );
    }
}

fn commands_do_no_harm(up: &Up) {
    dry_runs_store_nothing(up);
    unknown_fields_are_refused(up);
    diff_is_empty_after_apply_and_masks_secrets(up);
    let held = SUBSCRIPTION.replace("{name: typo}", "{name: held, finalizers: [example.com/hold]}");
    run(up, 0, "apply -f -", &held);
    contains(
        &run(up, 1, "delete -f - --timeout 1s", &held),
        &["example.com/hold"],
    );
}

fn dry_runs_store_nothing(up: &Up) {
    run(up, 0, "apply -f -", &config_map("old"));
    let (before, edited) = (
        stored(up),
        config_map("old").replace("a: b", "a: c") + &config_map("new"),
    );
    for how in ["--dry-run=client", "--dry-run=server", "--dry-run"] {
        for line in [
            format!("create configmap x --from-literal a=b {how} -o yaml"),
            format!("create {how} -o yaml configmap x --from-literal a=b"),
            format!("create job x --image busybox {how} -o yaml -- sleep 1"),
        ] {
            contains(&run(up, 0, &line, ""), &["  name: x\n"]);
        }
        contains(
            &run(up, 0, &format!("create -f - {how}"), &config_map("new")),
            &["dry run)"],
        );
        contains(
            &run(up, 0, &format!("apply -f - {how}"), &edited),
            &["old configured (", "new created ("],
        );
        run(
            up,
            0,
            &format!("apply -f - --server-side --force-conflicts {how}"),
            &edited,
        );
    }
    assert_eq!(stored(up), before);
}

fn unknown_fields_are_refused(up: &Up) {
    let globalization = "{apiVersion: apps.clusternet.io/v1alpha1, kind: Globalization, metadata: {name: typo}, spec: \
        {feed: {apiVersion: v1, kind: Namespace, name: none}, clusterAffinity: {matchLabels: {env: test}}}}";
    let template = "{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: typo}, spec: \
        {selector: {matchLabels: {env: test}}}}";
    for (kind, right) in [
        ("subscription", SUBSCRIPTION),
        ("globalization", globalization),
        ("pdb", template),
    ] {
        let wrong = right.replace("matchLabels", "matchLabel");
        let refuses = |lines: &[(i32, &str)]| {
            let before = stored(up);
            for (code, line) in lines {
                contains(&run(up, *code, line, &wrong), &["matchLabel"]);
            }
            assert_eq!(stored(up), before, "{kind}");
        };
        let always = [
            (1, "apply -f -"),
            (1, "apply -f - --server-side"),
            (2, "diff -f -"),
            (2, "plan -f -"),
        ];
        refuses(&always);
        refuses(&[(1, "create -f -"), (1, "create -f - --validate --dry-run=server")]);
        contains(
            &run(up, 0, "create -f - --validate=warn --dry-run=server", &wrong),
            &["Warning: unknown field"],
        );
        let silent = run(up, 0, "create -f - --validate=false --dry-run=server", &wrong);
        assert!(!silent.contains("Warning"), "{silent}");
        run(up, 0, "apply -f -", right);
        refuses(&always);
        refuses(&[(1, &format!("edit {kind} typo"))]);
    }
}

fn diff_is_empty_after_apply_and_masks_secrets(up: &Up) {
    let secret = "{apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {key: private}}";
    let quantities =
        "{apiVersion: v1, kind: ResourceQuota, metadata: {name: q}, spec: {hard: {cpu: 0.25, memory: 2e9}}}";
    for (apply, name) in [("apply -f -", "client"), ("apply -f - --server-side", "server")] {
        for file in [secret, quantities] {
            let file = file.replace("{name: ", &format!("{{name: {name}"));
            run(up, 0, apply, &file);
            assert_eq!(run(up, 0, "diff -f -", &file), "");
        }
    }
    let mut shown = run(up, 1, "diff -f -", secret);
    run(up, 0, "apply -f - --subscription key --to-all", secret);
    let edited = secret.replace("private", "private2");
    shown += &run(up, 1, "diff -f -", &edited);
    up.kubectl()
        .run("wait subscription key --for=condition=Applied --timeout=60s");
    let labelled = secret.replace("name: key", "name: key, labels: {a: b}");
    assert!(!run(up, 1, "plan -f -", &labelled).contains("data.key"));
    shown += &run(up, 1, "plan -f - -o json", &edited);
    shown += &run(up, 1, "plan -f -", &edited);
    shown += &run(up, 2, "diff -f -", &MISSPELT_TEMPLATE.replace("typo", "key"));
    contains(&shown, &["*** (after)", "data.key: changed"]);
    assert!(
        !shown.contains("private") && !shown.contains("cHJpdmF0"),
        "{shown}"
    );
}

fn whatever_a_cluster_takes_can_be_applied(up: &Up) {
    exported_objects(up);
    one_port_with_two_protocols(up);
    custom_objects_with_their_crds(up);
    let roles =
        "{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleList, items: [{metadata: {name: 'a:b'}}]}";
    let file = format!("{roles}\n{}", config_map("beside").replace("shop", "default"));
    run(up, 0, "apply -f - --subscription roles --to-all", &file);
    let edited = roles.replace("name: 'a:b'", "name: 'a:b', labels: {new: label}");
    let plan = run(up, 1, "plan -f -", &edited);
    contains(&plan, &["Role default/a:b"]);
    let explained = run(up, 0, "explain roles", "");
    assert!(!(plan + &explained).contains("does not exist"), "{explained}");
}

fn exported_objects(up: &Up) {
    let exported = up
        .kubectl()
        .run("get service kubernetes -o yaml --show-managed-fields");
    contains(&exported, &["resourceVersion", "uid"]);
    for line in ["create -f -", "apply -f -", "apply -f - --server-side"] {
        run(up, 0, line, &exported);
        assert_eq!(run(up, 0, "diff -f -", &exported), "");
        run(up, 0, "apply -f - --server-side", &exported);
        run(up, 0, "apply -f -", &exported);
        contains(&run(up, 0, "apply -f -", &exported), &["unchanged"]);
        run(up, 0, "delete -f -", &exported);
    }
}

fn one_port_with_two_protocols(up: &Up) {
    let (udp, tcp) = (
        json!({"name": "udp", "port": 514, "protocol": "UDP"}),
        json!({"name": "tcp", "port": 514}),
    );
    for (name, line) in [("client", "apply -f -"), ("server", "apply -f - --server-side")] {
        for ports in [
            json!([udp]),
            json!([udp, tcp]),
            json!([tcp]),
            json!([udp, tcp]),
            json!([udp]),
        ] {
            let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {"ports": ports}});
            run(up, 0, line, &service.to_string());
            assert_eq!(
                get(up, &format!("service {name}"))["spec"]["ports"],
                ports,
                "{line}"
            );
        }
    }
}

/// Two kinds of one plural, each before its CRD, which is too large for the last-applied annotation.
fn custom_objects_with_their_crds(up: &Up) {
    let file = |field: &str| {
        let documents = ["a.example.com", "b.example.com"].map(|group| {
            let object = json!({"apiVersion": format!("{group}/v1"), "kind": "Route", "metadata": {"name": "main"},
                "spec": {field: group}});
            let schema = json!({"type": "object", "description": "x".repeat(300_000),
                "properties": {"spec": {"type": "object", "properties": {field: {"type": "string"}}}}});
            let crd = json!({
                "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
                "metadata": {"name": format!("routes.{group}")},
                "spec": {"group": group, "scope": "Namespaced", "names": {"kind": "Route", "plural": "routes"},
                    "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]},
            });
            format!("---\n{object}\n---\n{crd}\n")
        });
        documents.concat()
    };
    let unserved = stored(up);
    for (field, verdict) in [("host", "main created"), ("target", "main configured")] {
        let (file, before) = (file(field), stored(up));
        contains(&run(up, 1, "diff -f -", &file), &["route.b.example.com/main"]);
        contains(&run(up, 0, "plan -f -", &file), &["route.b.example.com/main"]);
        for how in ["client", "server"] {
            contains(
                &run(up, 0, &format!("apply -f - --dry-run={how}"), &file),
                &[verdict],
            );
        }
        let misspelt = file.replace(&format!("{{\"{field}\":\"a."), "{\"typo\":\"a.");
        contains(
            &run(up, 2, "diff -f -", &misspelt),
            &["unknown field \"spec.typo\""],
        );
        assert_eq!(stored(up), before);
        assert_eq!(run(up, 0, "apply -f -", &file).matches(verdict).count(), 2);
        assert_eq!(run(up, 0, "diff -f -", &file), "");
        for group in ["a.example.com", "b.example.com"] {
            assert_eq!(
                get(up, &format!("routes.{group} main"))["spec"],
                json!({field: group})
            );
        }
    }
    run(up, 0, "delete -f -", &file("target"));
    run(up, 0, "delete -f - --ignore-not-found", &file("target"));
    assert_eq!(stored(up), unserved);
}

#[test]
fn a_cluster_joins_with_full_permissions_shows_its_lost_tunnel_and_leaves() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let [hub, child] = [(); 2].map(|()| Up::start(&bench, &["--without=search,pools,console"]));
    a_cluster_that_never_registered_leaves_no_token_behind(&hub, &child);
    let url = hub
        .kubectl()
        .run("config view -o jsonpath={.clusters[0].cluster.server}");
    let kubectl = child.kubectl();
    for (flag, allowed) in [("", false), (" --allow-all", true)] {
        let line = format!("join --name edge --parent-url {url}{flag}");
        let manifests = hub.ours(&line.split(' ').collect::<Vec<_>>());
        kubectl.with_input("apply --server-side --force-conflicts -f -", &manifests);
        for request in ["escalate clusterroles", "bind clusterroles", "get /metrics"] {
            let line =
                format!("auth can-i {request} --as system:serviceaccount:clusternet-system:clusternet-agent");
            wait_for(&line, LIMIT, || match kubectl.try_run(&line) {
                answer if answer.is_ok() == allowed => Ok(()),
                answer => Err(format!("{answer:?}")),
            });
        }
    }
    let shows = |ready: &str, tunnel: &str, limit: Duration| {
        wait_for(tunnel, limit, || {
            let table = run(&hub, 0, "clusters", "");
            if table.contains(ready) && table.contains(tunnel) {
                Ok(())
            } else {
                Err(table)
            }
        });
    };
    let mut agent = joined_agent(&child);
    shows("True", "Connected", LIMIT);
    agent.held(|| shows("Unknown", "Lost", Duration::from_secs(40)));
    shows("True", "Connected", LIMIT);
    agent.kill();
    shows("Unknown", "Lost", Duration::from_secs(5));
    run(
        &hub,
        0,
        &format!(
            "leave --child-kubeconfig {}",
            child.data().join("kubeconfig").display()
        ),
        "",
    );
    let left = kubectl.run("get clusterroles,clusterrolebindings -o name");
    assert!(
        !left.contains("clusternet:app-deployer") && !left.contains("-deploys"),
        "{left}"
    );
}

/// Its agent never ran, so that nothing in the hub knows it but its tokens.
fn a_cluster_that_never_registered_leaves_no_token_behind(hub: &Up, child: &Up) {
    let tokens = || hub.kubectl().run("-n kube-system get secrets -o name");
    let join = |name: &str| hub.ours(&["join", "--name", name, "--parent-url", "https://127.0.0.1:1"]);
    join("edge-2");
    let kept = tokens();
    let kubeconfig = child.data().join("kubeconfig").display().to_string();
    for agent_is_there in [true, false] {
        child
            .kubectl()
            .with_input("apply --server-side --force-conflicts -f -", &join("edge-1"));
        if !agent_is_there {
            child
                .kubectl()
                .run("-n clusternet-system delete deployment clusternet-agent");
        }
        hub.ours(&["leave", "--child-kubeconfig", &kubeconfig]);
        assert_eq!(tokens(), kept, "its token went, and no other");
        let secrets = child.kubectl().run("-n clusternet-system get secrets -o name");
        assert!(!secrets.contains("bootstrap"), "{secrets}");
    }
}

fn the_everyday_flags_of_kubectl_work(up: &Up) {
    let folder = up.folder.path().join("app");
    std::fs::create_dir_all(folder.join("web")).unwrap();
    let mut web = e2e::deployment("web", 1, 1);
    web["metadata"] = json!({"name": "web", "labels": {"tier": "front"}});
    // As Windows PowerShell saves it.
    let text = format!("\u{feff}{web:#}").replace('\n', "\r\n");
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(folder.join("web/web.json"), utf16).unwrap();
    std::fs::write(folder.join("web/notes.yaml"), config_map("notes")).unwrap();
    let run = |code, line: &str| {
        run(
            up,
            code,
            &format!("-n shop {line}").replace("DIR", folder.to_str().unwrap()),
            "",
        )
    };

    contains(&run(2, "apply -f DIR"), &["-R"]);
    contains(&run(1, "apply -Rf DIR -l tier=back"), &["no object", "tier=back"]);
    assert_eq!(
        run(0, "create -Rf DIR -l tier=front -o name"),
        "deployment.apps/web\n"
    );
    assert_eq!(run(0, "diff -Rf DIR -l tier"), "");
    contains(&run(1, "diff -Rf DIR"), &["configmap/notes"]);
    contains(&run(0, "apply -Rf DIR"), &["configmap/notes created"]);
    run(0, "plan -Rf DIR");
    assert_eq!(
        run(0, "scale deploy web --replicas 4 -o jsonpath={.spec.replicas}"),
        "4"
    );
    assert_eq!(
        run(0, "label deploy web a=b -o jsonpath={.metadata.labels.a}"),
        "b"
    );
    contains(
        &run(0, "get deploy --show-labels"),
        &["LABELS", "a=b,", ",tier=front"],
    );
    assert_eq!(
        run(0, "delete -Rf DIR -l tier -o name --timeout 1m"),
        "deployment.apps/web\n"
    );
    assert_eq!(run(0, "get cm,deploy -o name"), "configmap/notes\n");
}
