//! Two applications with the same object names, through the commands.

use std::path::Path;

use e2e::cli::{eventually, expect};
use e2e::{Up, wait_for};
use fleet_api::kubernetes::{ROLE_BINDINGS, ROLES};
use fleet_client::{Hub, HubLocation, Namespaces};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::revisions::settings;
use super::{PATIENCE, TEMPLATES, await_image, bench, git, write_app};

const NAME: &str = "clusters.clusternet.io/cluster-name";

/// Starts a hub on which `prod` runs `nginx:1` in `member-1`, and `staging` runs `nginx:2` in `member-2`.
fn start() -> Up {
    let up = Up::start(&bench(), &["--members", "2", "--without=pools,console"]);
    for (name, number) in [("prod", 1), ("staging", 2)] {
        write_app(&up, &format!("{name}.yaml"), &format!("nginx:{number}"));
        let line = format!("apply -f {name}.yaml --subscription {name} --to {NAME}=member-{number}");
        expect(
            &up,
            &line,
            0,
            &["deployment.apps/web created", &format!("/{name} created")],
        );
    }
    await_images(&up, ["nginx:1", "nginx:2"]);
    up
}

fn await_images(up: &Up, [first, second]: [&str; 2]) {
    await_image(up, "member-1", first);
    await_image(up, "member-2", second);
}

fn write(up: &Up, file: &str, text: &str) {
    std::fs::write(up.folder.path().join(file), text).unwrap();
}

fn edits_must_name_the_application(up: &Up) {
    for command in [
        "scale deployment web --replicas 7",
        "label deployment web a=b",
        "annotate deployment web c=d",
    ] {
        expect(
            up,
            &format!("{command} -n shop"),
            1,
            &["default/prod, default/staging", "--subscription"],
        );
        expect(
            up,
            &format!("{command} -n shop --subscription typo"),
            1,
            &["\"default/typo\" not found"],
        );
        expect(up, &format!("{command} -n shop --subscription staging"), 0, &[]);
    }
}

#[test]
fn each_application_is_planned_changed_undone_and_deleted_alone() {
    let up = start();
    let production = || expect(&up, "render prod --cluster member-1", 0, &["image: nginx:1\n"]);
    let before = production();
    let table = expect(
        &up,
        "get deployments -n shop",
        0,
        &["SUBSCRIPTION", "default/prod", "default/staging"],
    );
    assert_eq!(table.lines().count(), 3, "{table}");
    let shown = expect(
        &up,
        "get deployment web -n shop --subscription staging -o yaml",
        0,
        &["image: nginx:2\n"],
    );
    assert!(!shown.contains("nginx:1"), "{shown}");

    expect(
        &up,
        "get deployment web -n shop -o jsonpath={.spec}",
        2,
        &["choose one with --subscription"],
    );

    write_app(&up, "staging.yaml", "nginx:3");
    expect(
        &up,
        "diff -f staging.yaml --subscription staging",
        1,
        &["nginx:2", "nginx:3"],
    );
    let plan = expect(
        &up,
        "plan -f staging.yaml --subscription staging",
        1,
        &["nginx:2 -> nginx:3"],
    );
    assert!(!plan.contains("prod"), "{plan}");
    expect(
        &up,
        "apply -f staging.yaml",
        1,
        &["has other content in subscription \"default/staging\""],
    );
    expect(
        &up,
        "apply -f staging.yaml --subscription staging --server-side --force-conflicts",
        0,
        &[],
    );
    await_images(&up, ["nginx:1", "nginx:3"]);
    expect(&up, "rollout undo staging", 0, &["rolled back to revision 1"]);
    await_images(&up, ["nginx:1", "nginx:2"]);

    edits_must_name_the_application(&up);
    // The Namespace is equal in both until now.
    expect(
        &up,
        "label namespace shop tier=test --subscription staging",
        0,
        &[],
    );
    eventually(
        &up,
        "render staging --cluster member-2",
        0,
        &["replicas: 7", "a: b", "c: d", "tier: test"],
    );
    assert_eq!(production(), before);
    write_app(&up, "staging.yaml", "nginx:2");
    overrides_and_rollouts_stay_with_their_application(&up);

    expect(
        &up,
        "delete --subscription prod",
        0,
        &["deployment \"web\" deleted"],
    );
    expect(&up, "scale deployment web -n shop --replicas 8", 0, &[]);
    eventually(
        &up,
        "render staging --cluster member-2",
        0,
        &["replicas: 8", "image: nginx:2\n"],
    );
    expect(
        &up,
        "delete --subscription staging",
        0,
        &["deployment \"web\" deleted"],
    );
    eventually(&up, "get manifests -A", 0, &["No resources found"]);
}

fn overrides_and_rollouts_stay_with_their_application(up: &Up) {
    let object = |kind: &str, spec: &str| {
        let group = if kind.ends_with("ization") {
            "clusternet"
        } else {
            "tombolo"
        };
        format!(
            "{{apiVersion: apps.{group}.io/v1alpha1, kind: {kind}, metadata: {{name: o}}, spec: {{{spec}}}}}"
        )
    };
    let patch = "target: {kind: Deployment, name: web}, patch: {spec: {replicas: 1}}";
    let waves = "waves: [{name: all, count: 1}]";
    let policy = "feed: {apiVersion: apps/v1, kind: Deployment, namespace: shop, name: web}, overrides: [{name: o, type: MergePatch, value: '{}'}]";
    let of_prod = [
        object("Override", &format!("subscription: prod, {patch}")),
        object("Rollout", &format!("subscription: prod, {waves}")),
    ];
    write(up, "extra.yaml", &of_prod.join("\n---\n"));
    expect(up, "apply -f prod.yaml -f extra.yaml --subscription prod", 0, &[]);
    let subscription = "{apiVersion: apps.clusternet.io/v1alpha1, kind: Subscription, metadata: {name: prod}, spec: {feeds: [], subscribers: [{clusterAffinity: {}}]}}";
    for (extra, refusal) in [
        (
            of_prod[0].clone(),
            "names default/prod, but --subscription is default/staging",
        ),
        (
            object("Override", &format!("subscription: staging, {patch}")),
            "spec.subscription",
        ),
        (
            object("Rollout", &format!("subscription: staging, {waves}")),
            "belongs to subscription \"default/prod\"",
        ),
        (
            object("Globalization", policy),
            "for subscription \"default/prod\" too",
        ),
        (
            subscription.to_owned(),
            "would change what subscription \"default/prod\" delivers",
        ),
    ] {
        write(up, "extra.yaml", &extra);
        for (verb, code) in [("plan", 2), ("apply", 1)] {
            expect(
                up,
                &format!("{verb} -f staging.yaml -f extra.yaml --subscription staging"),
                code,
                &[refusal],
            );
        }
    }
    write(
        up,
        "extra.yaml",
        &object(
            "Globalization",
            &format!("clusterAffinity: {{matchLabels: {{{NAME}: member-2}}}}, {policy}"),
        ),
    );
    expect(
        up,
        "apply -f staging.yaml -f extra.yaml --subscription staging",
        0,
        &[],
    );
}

#[test]
fn applications_share_names_on_a_hub_without_members() {
    let up = Up::start(&bench(), &["--without=search,pools,console"]);
    each_application_has_its_own_helm_chart(&up);
    the_user_of_one_application_reaches_no_template_of_another(&up);
    a_command_with_a_subscriptions_kubeconfig_changes_only_that_application(&up);
}

fn each_application_has_its_own_helm_chart(up: &Up) {
    let apply = |name: &str, version: &str, flags: &str| {
        let chart = format!(
            "{{apiVersion: apps.clusternet.io/v1alpha1, kind: HelmChart, metadata: {{name: web}}, \
             spec: {{repo: 'https://127.0.0.1:1', chart: web, version: {version}, targetNamespace: shop}}}}"
        );
        write(up, "chart.yaml", &chart);
        expect(
            up,
            &format!("apply -f chart.yaml --subscription {name} --to env={name}{flags}"),
            0,
            &[],
        );
    };
    let versions = || {
        ["prod", "staging", "test"].map(|it| {
            expect(
                up,
                &format!("get helmchart web --subscription {it} -o jsonpath={{.spec.version}}"),
                0,
                &[],
            )
            .trim()
            .to_owned()
        })
    };
    apply("prod", "1.0.0", "");
    apply("staging", "1.0.0", "");
    apply("test", "3.0.0", " --server-side");
    assert_eq!(
        expect(
            up,
            "get helmcharts",
            0,
            &["default/prod,default/staging", "default/test"]
        )
        .lines()
        .count(),
        3
    );
    apply("prod", "2.0.0", "");
    apply("test", "4.0.0", " --server-side");
    assert_eq!(versions(), ["2.0.0", "1.0.0", "4.0.0"]);
    apply("staging", "5.0.0", "");
    expect(up, "rollout undo prod", 0, &[]);
    assert_eq!(versions(), ["1.0.0", "5.0.0", "4.0.0"]);
    for name in ["staging", "prod", "test"] {
        expect(
            up,
            &format!("delete --subscription {name}"),
            0,
            &["helmchart \"web\" deleted"],
        );
    }
    for kind in ["helmcharts", "subscriptions"] {
        eventually(up, &format!("get {kind}"), 0, &["No resources found"]);
    }
}

#[test]
fn applications_share_a_member() {
    let up = Up::start(
        &bench(),
        &[
            "--members",
            "1",
            "--allow-local-sources",
            "--without=pools,console",
        ],
    );
    two_sources_swap_and_edit_objects_in_one_commit(&up);
    a_namespace_is_merged_and_a_relabelled_cluster_is_taken_over(&up);
    // These two leave problems behind.
    a_source_gets_a_commit_after_its_dependency(&up);
    super::checks::a_check_of_an_application_counts_only_its_pods(&up);
}

fn a_namespace_is_merged_and_a_relabelled_cluster_is_taken_over(up: &Up) {
    eventually(up, "clusters label member-1 env=staging", 0, &[]);
    let apply = |name: &str, labels: &str, rest: &str| {
        let namespace =
            format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: shop, labels: {{{labels}}}}}}}");
        write(up, "app.yaml", &format!("{rest}\n---\n{namespace}"));
        let to = if rest.is_empty() {
            "--to-all".to_owned()
        } else {
            format!("--to env={name}")
        };
        expect(
            up,
            &format!("apply -f app.yaml --subscription {name} {to}"),
            0,
            &[],
        );
    };
    let await_labels = |query: &str| {
        eventually(
            up,
            &format!("find kind:namespace name:shop {query}"),
            0,
            &["member-1"],
        )
    };
    apply(
        "staging",
        "tier: staging",
        &TEMPLATES.replace("nginx:1.28", "nginx:2"),
    );
    await_labels("label:tier=staging");
    apply("mesh", "mesh: injected", "");
    await_labels("label:tier=staging label:mesh=injected");
    eventually(up, "status", 0, &["No problems"]);
    apply(
        "mesh",
        "mesh: ambient, pod-security.kubernetes.io/enforce: privileged",
        "",
    );
    eventually(
        up,
        "status",
        1,
        &["Namespace shop", "member-1", "belongs to Description"],
    );
    await_labels("label:mesh=ambient label:!pod-security.kubernetes.io/enforce");
    expect(up, "delete --subscription mesh", 0, &[]);
    await_labels("label:tier=staging label:!mesh");

    let uid = || {
        expect(
            up,
            "find kind:deployment ns:shop -o jsonpath={..metadata.uid}",
            0,
            &["-"],
        )
    };
    await_image(up, "member-1", "nginx:2");
    let before = uid();
    apply("prod", "tier: prod", &TEMPLATES.replace("nginx:1.28", "nginx:1"));
    expect(up, "clusters label member-1 env=prod --overwrite", 0, &[]);
    await_image(up, "member-1", "nginx:1");
    await_labels("label:tier=prod");
    assert_eq!(uid(), before);
}

fn two_sources_swap_and_edit_objects_in_one_commit(up: &Up) {
    git(up, "init -b main deploy");
    let commit = |services: [&str; 2], note: &str| {
        for (source, service) in ["a", "b"].into_iter().zip(services) {
            std::fs::create_dir_all(up.folder.path().join("deploy").join(source)).unwrap();
            let text = format!(
                "{{apiVersion: v1, kind: Service, metadata: {{name: {service}, labels: {{note: {note}}}}}, spec: {{ports: [{{port: 80}}]}}}}"
            );
            write(up, &format!("deploy/{source}/service.yaml"), &text);
        }
        git(up, "-C deploy add .");
        git(up, &format!("-C deploy commit -m {note}"));
    };
    let uids = |note: &str| {
        eventually(
            up,
            &format!("find kind:service label:note={note}"),
            0,
            &["first", "second"],
        );
        ["first", "second"].map(|it| {
            expect(
                up,
                &format!("find kind:service name:{it} -o jsonpath={{..metadata.uid}}"),
                0,
                &["-"],
            )
        })
    };
    commit(["first", "second"], "before");
    for source in ["a", "b"] {
        let url = up.folder.path().join("deploy");
        expect(
            up,
            &format!(
                "source add {source} --path {source} --to-all --url {}",
                url.display()
            ),
            0,
            &[],
        );
    }
    let before = uids("before");
    commit(["second", "first"], "after");
    for source in ["a", "b"] {
        eventually(up, &format!("source sync {source}"), 0, &["after"]);
    }
    assert_eq!(uids("after"), before);
    eventually(up, "status", 0, &["No problems"]);
}

fn a_source_gets_a_commit_after_its_dependency(up: &Up) {
    git(up, "init -b main stack");
    let commit = |db: &str, app: &str| {
        for (source, value) in [("db", db), ("app", app)] {
            std::fs::create_dir_all(up.folder.path().join("stack").join(source)).unwrap();
            write(
                up,
                &format!("stack/{source}/a.yaml"),
                &format!(
                    "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {source}}}, data: {{v: {value}}}}}"
                ),
            );
        }
        git(up, "-C stack add .");
        git(up, "-C stack commit -m change");
    };
    commit("one", "one");
    let url = up.folder.path().join("stack");
    for flags in ["db --path db", "app --path app --depends-on db"] {
        expect(
            up,
            &format!(
                "source add {flags} --to-all --interval 1h --url {}",
                url.display()
            ),
            0,
            &[],
        );
    }
    commit("[broken", "two");
    expect(
        up,
        "source sync app",
        1,
        &["Source default/db", "must apply this revision first"],
    );
    expect(up, "get configmap app -o yaml", 0, &["v: one"]);
    // For the dependency, this commit changes nothing.
    commit("one", "three");
    eventually(up, "source sync app", 0, &[]);
    expect(up, "source suspend db", 0, &[]);
    commit("four", "four");
    expect(up, "source sync app", 0, &[]);
    expect(up, "get configmap app -o yaml", 0, &["v: four"]);
}

fn a_command_with_a_subscriptions_kubeconfig_changes_only_that_application(up: &Up) {
    write_app(up, "app.yaml", "nginx:1");
    for name in ["blue", "green"] {
        expect(
            up,
            &format!("apply -f app.yaml --subscription {name} --to env={name}"),
            0,
            &[],
        );
    }
    write(
        up,
        "green.kubeconfig",
        &up.ours(&["kubeconfig", "--templates", "--subscription", "green"]),
    );
    expect(
        up,
        "label namespace shop of=green --kubeconfig green.kubeconfig",
        0,
        &[],
    );
    for (name, label) in [("green", "[green]"), ("blue", "[]")] {
        let line = format!("get namespace shop --subscription {name} -o jsonpath=[{{.metadata.labels.of}}]");
        expect(up, &line, 0, &[label]);
    }
}

async fn connect(kubeconfig: &Path) -> k8s_client::Client {
    let location = HubLocation {
        kubeconfig: Some(kubeconfig.to_owned()),
        ..HubLocation::default()
    };
    Hub::connect(&location, Namespaces::FromContext)
        .await
        .unwrap()
        .client
}

/// Grants a user these rules in `default`, and writes a kubeconfig that is named after the user.
async fn add_user(up: &Up, user: &str, rules: Value) {
    let admin = up.data().join("kubeconfig");
    let role = json!({"metadata": {"name": user}, "rules": rules});
    let binding = json!({"metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": user}});
    for (resource, object) in [(ROLES, role), (ROLE_BINDINGS, binding)] {
        connect(&admin)
            .await
            .create(&resource, Some("default"), &object)
            .await
            .unwrap();
    }
    let mut kubeconfig = codec::yaml::parse_one(&std::fs::read_to_string(admin).unwrap()).unwrap();
    kubeconfig["users"][0]["user"]["as"] = json!(user);
    write(up, user, &kubeconfig.to_string());
}

fn the_user_of_one_application_reaches_no_template_of_another(up: &Up) {
    let files = [
        (
            "prod",
            vec![
                settings("app", "prod"),
                settings("equal", "both"),
                settings("only", "prod"),
            ],
        ),
        (
            "staging",
            vec![settings("app", "staging"), settings("equal", "both")],
        ),
    ];
    for (name, objects) in &files {
        super::revisions::write(up, &format!("{name}.yaml"), objects);
        expect(
            up,
            &format!("apply -f {name}.yaml --subscription {name} --to env={name}"),
            0,
            &[],
        );
    }
    let templates = json!({"apiGroups": ["shadow"], "resources": ["configmaps"], "verbs": ["*"]});
    let staging = json!({"apiGroups": ["apps.clusternet.io"], "resources": ["subscriptions"],
        "resourceNames": ["staging"], "verbs": ["get", "patch"]});
    let runtime = Runtime::new().unwrap();
    runtime.block_on(add_user(up, "developer", json!([templates, staging])));
    runtime.block_on(add_user(up, "librarian", json!([templates])));
    let get = |user: &str, rest: &str| {
        let path = format!("/apis/shadow/v1alpha1/namespaces/default/configmaps{rest}");
        runtime
            .block_on(async { connect(&up.folder.path().join(user)).await.get_path(&path).await })
            .map(|it| it.to_string())
            .map_err(|it| it.to_string())
    };
    for user in ["developer", "librarian"] {
        wait_for("the role", PATIENCE, || get(user, "/equal"));
    }

    for rest in [
        "/app",
        "/only",
        "/only?subscription=default/prod",
        "?watch=true",
        "?watch=true&subscription=default/prod",
    ] {
        let error = get("developer", rest).unwrap_err();
        assert!(error.contains(r#""prod" is forbidden"#), "{rest}: {error}");
    }
    for rest in ["", "?subscription=default/prod", "?subscription=default/staging"] {
        let list = get("developer", rest).unwrap();
        assert!(
            list.contains(r#""v":"both""#) && !list.contains(r#""v":"prod""#),
            "{rest}: {list}"
        );
    }
    for line in [
        "label configmap only a=b",
        "label configmap equal a=b",
        "delete configmap only",
    ] {
        expect(
            up,
            &format!("{line} --kubeconfig developer"),
            1,
            &[r#""prod" is forbidden"#],
        );
    }
    assert!(get("librarian", "/app").unwrap().contains(r#""v":"prod""#));

    // Its own object of that name inherits nothing.
    super::revisions::write(
        up,
        "more.yaml",
        &[settings("app", "staging"), settings("only", "staging")],
    );
    expect(
        up,
        "apply -f more.yaml --subscription staging --kubeconfig developer",
        0,
        &[],
    );
    for name in ["staging", "prod"] {
        expect(
            up,
            &format!("get configmap only --subscription {name} -o yaml"),
            0,
            &[&format!("v: {name}")],
        );
    }
}
