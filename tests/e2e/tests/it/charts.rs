//! Helm charts, through the real Helm: on a real member in both sync modes, and on simulated members for what takes
//! several clusters.

use std::process::Command;
use std::time::Duration;

use e2e::helm::{Charts, Member, PASSWORD, Registry, USER, chart, subscription, values};
use e2e::{Bench, Kubectl, Up, contains, wait_for};
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(180);
/// One release from an HTTP repository, one from an OCI registry.
const BOTH: [&str; 2] = ["http", "oci"];

/// Waits until what kubectl prints has all these texts.
fn until(kubectl: &Kubectl, line: &str, wanted: &[&str]) {
    wait_for(&format!("{line} shows {wanted:?}"), LIMIT, || {
        let shown = kubectl.try_run(line)?;
        if wanted.iter().all(|text| shown.contains(text)) {
            Ok(())
        } else {
            Err(shown)
        }
    });
}

fn until_condition(hub: &Kubectl, subscription: &str, kind: &str, wanted: &[&str]) {
    let path = format!(
        "{{range .status.conditions[?(@.type==\"{kind}\")]}}{{.type}}={{.status}} {{.message}}{{end}}"
    );
    until(
        hub,
        &format!("get subscription {subscription} -o 'jsonpath={path}'"),
        wanted,
    );
}

/// Prints `NAME PHASE REVISION CHART-VERSION;` of each HelmRelease.
const RELEASES: &str = "get hr -A -o 'jsonpath={range .items[*]}{.spec.releaseName} {.status.phase} {.status.version} {.status.chartVersion};{end}'";

fn until_both(hub: &Kubectl, state: &str) {
    until(
        hub,
        RELEASES,
        &[&format!("http {state};"), &format!("oci {state};")],
    );
}

fn apply(hub: &Kubectl, objects: &[String]) {
    hub.with_input("apply -f -", &objects.concat());
}

fn edit_both(hub: &Kubectl, spec: &str) {
    hub.run(&format!(
        "patch helmchart http oci --type=merge -p '{{\"spec\": {spec}}}'"
    ));
}

/// Install, override, upgrade, failed upgrades, a kill, a restart and uninstall. `restart` stops whoever runs Helm, calls
/// its argument and starts that again.
#[expect(clippy::too_many_lines, reason = "one scenario, in its order")]
fn life_cycle(
    member: &mut Member,
    charts: &Charts,
    registry: &Registry,
    restart: fn(&mut Member, &dyn Fn()),
) {
    let (hub, cluster) = (member.hub.kubectl(), member.plane.kubectl());
    charts.publish("web", "1.0.0", Some(registry));
    let mut login = format!("--from-literal=username={USER} --from-literal=password={PASSWORD}");
    let mut oci = json!({"version": "^1", "plainHTTP": true});
    if registry.ca.exists() {
        login += &format!(" --from-file=ca.crt={}", registry.ca.display());
        oci = json!({"version": "^1", "chartPullSecret": {"name": "login"}});
    }
    hub.run(&format!("create secret generic login {login}"));
    let private = json!({"version": "^1", "chartPullSecret": {"name": "login"}});
    let http = chart("http", &format!("{}/private", charts.url), &private);
    apply(
        &hub,
        &[
            http,
            chart("oci", &registry.url, &oci),
            subscription("app", &BOTH),
        ],
    );
    until_condition(&hub, "app", "Available", &["=True"]);
    until_both(&hub, "deployed 1 1.0.0");
    assert_eq!(
        hub.run("get charts -o 'jsonpath={.items[*].status.phase} {.items[*].status.version}'"),
        "Found Found 1.0.0 1.0.0"
    );
    let uids = || cluster.run("-n web get deployments http oci -o jsonpath={.items[*].metadata.uid}");
    let (first_uids, downloads) = (uids(), charts.downloads("web-1.0.0.tgz"));

    // New values neither pull again nor move the range on.
    charts.publish("web", "1.1.0", Some(registry));
    apply(
        &hub,
        &BOTH.map(|it| values("", it, &json!({"replicas": 2, "greeting": "private-value"}))),
    );
    until_both(&hub, "deployed 2 1.0.0");
    assert_eq!(charts.downloads("web-1.0.0.tgz"), downloads);
    edit_both(&hub, r#"{"version": "1.1.0"}"#);
    until_both(&hub, "deployed 3 1.1.0");
    let running = "-n web get deployments -o 'jsonpath={range .items[*]}{.metadata.labels.version}:{.status.readyReplicas} {end}'";
    until(&cluster, running, &["1.1.0:2 1.1.0:2"]);

    edit_both(&hub, r#"{"version": "9.9.9"}"#);
    until_both(&hub, "failed 3 1.1.0");
    until(
        &hub,
        "get charts -o jsonpath={.items[*].status.phase}",
        &["NotFound NotFound"],
    );
    until_condition(
        &hub,
        "app",
        "Applied",
        &["=False", "HelmChart default/http: cannot pull web", "9.9.9"],
    );
    edit_both(&hub, r#"{"version": "1.1.0", "wait": true}"#);
    until_both(&hub, "deployed 3 1.1.0");
    let local = |content| BOTH.map(|it| values(&member.namespace, it, &content));
    let (broken, stuck) = (
        local(json!({"fail": "the chart objects"})),
        local(json!({"nodeSelector": {"room": "made"}})),
    );
    apply(&hub, &broken);
    until_both(&hub, "failed 3 1.1.0");
    until_condition(&hub, "app", "Available", &["=False", "the chart objects"]);
    until(&cluster, running, &["1.1.0:2 1.1.0:2"]);

    // Helm waits for pods that fit on no node, and is killed with its parent, as in a container.
    apply(&hub, &stuck);
    until(
        &cluster,
        "-n web get secrets -l status=pending-upgrade -o name",
        &["http.v4", "oci.v4"],
    );
    until(&hub, "get descriptions -A", &["Upgrading"]);
    restart(member, &|| {
        for run in charts
            .runs()
            .iter()
            .rev()
            .filter(|it| it.contains(" upgrade "))
            .take(2)
        {
            let pid = run.split(' ').next().unwrap();
            // One that was not yet waiting has failed by itself.
            let command = Command::new("ps")
                .args(["-o", "args=", "-p", pid])
                .output()
                .unwrap()
                .stdout;
            if command.starts_with(charts.program.as_os_str().as_encoded_bytes()) {
                Command::new("kill").args(["-KILL", pid]).output().unwrap();
            }
        }
        cluster.run("label nodes --all room=made");
    });
    until_both(&hub, "deployed 5 1.1.0");
    until_condition(&hub, "app", "Available", &["=True"]);
    assert_eq!(uids(), first_uids);
    contains(
        &charts.helm(Some(&member.plane.kubeconfig()), "history http -n web"),
        &["Interrupted in pending-upgrade"],
    );

    // After a restart, `Available` follows the workloads again, and Helm has not run.
    let runs = charts.runs();
    restart(member, &|| drop(cluster.run("-n web delete deployment oci")));
    until_condition(
        &hub,
        "app",
        "Available",
        &[
            "=False",
            "HelmChart default/oci is not ready: Deployment web/oci is missing",
        ],
    );
    assert_eq!(charts.runs(), runs);
    let visible = [runs.concat(), member.agent.output(), member.hub.process.output()].concat();
    assert!(!visible.contains(PASSWORD) && !visible.contains("private-value"));

    hub.run("delete subscription app --timeout=3m");
    assert_eq!(cluster.run("-n web get deployments,secrets -o name"), "");
    wait_for("the copies of the pull secret are gone", LIMIT, || {
        let secrets = hub.run("get secrets -A -o name");
        if secrets.contains("-pull") {
            Err(secrets)
        } else {
            Ok(())
        }
    });
}

#[test]
fn the_agent_runs_helm_4_in_pull_mode() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let charts = Charts::start(&bench, "helm4");
    let flag = charts.flag();
    let mut member = Member::start(
        &bench,
        "charts-pull",
        [&[&flag, "--without=search,pools,console"], &[], &[&flag]],
    );
    life_cycle(
        &mut member,
        &charts,
        &Registry::private(&bench),
        |member, meanwhile| {
            member.agent.kill();
            meanwhile();
            member.start_agent();
        },
    );
    options(&member, &charts);
    crate::secret_values::no_secret_is_shown(&member, &charts, 0);
}

#[test]
fn the_controllers_run_helm_3_in_push_mode() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let charts = Charts::start(&bench, "helm3");
    let agent = [
        "--cluster-sync-mode=Push",
        "--feature-gates=AppPusher=true",
        "--helm-binary=/nonexistent/helm",
    ];
    let mut member = Member::start(
        &bench,
        "charts-push",
        [&[&charts.flag(), "--without=search,pools,console"], &[], &agent],
    );
    life_cycle(
        &mut member,
        &charts,
        &Registry::public(&bench),
        |member, meanwhile| member.hub.kill_and(|_| meanwhile()),
    );
    // Through the tunnel, a hook is waited for with a watch.
    let hub = member.hub.kubectl();
    apply(
        &hub,
        &[
            chart("hooked", &charts.url, &json!({})),
            values("", "hooked", &json!({"hook": true})),
        ],
    );
    apply(&hub, &[subscription("hooked", &["hooked"])]);
    until_condition(&hub, "hooked", "Available", &["=True"]);
    member.kubectl.run("-n web get job hooked-hook");
    crate::secret_values::no_secret_is_shown(&member, &charts, 100);
}

/// Taking over, permissions, CRDs, the schema, hooks and an atomic upgrade.
fn options(member: &Member, charts: &Charts) {
    let (hub, cluster, kubeconfig) = (member.hub.kubectl(), &member.kubectl, member.plane.kubeconfig());
    charts.publish("operator", "1.0.0", None);
    for name in ["theirs", "other"] {
        charts.helm(
            Some(&kubeconfig),
            &format!("install {name} web-1.0.0.tgz -n web --set replicas=2"),
        );
    }
    let operator = json!({"chart": "operator", "replaceCRDs": true});
    let atomic = json!({"upgradeAtomic": true, "timeoutSeconds": 300});
    apply(
        &hub,
        &[
            chart("theirs", &charts.url, &json!({})),
            values("", "theirs", &json!({"replicas": 2})),
            chart("other", &charts.url, &json!({"chart": "operator"})),
            chart("operator", &charts.url, &operator),
            values("", "operator", &json!({"size": "large"})),
            chart("atomic", &charts.url, &atomic),
            values("", "atomic", &json!({"hook": true})),
        ],
    );
    apply(
        &hub,
        &[subscription(
            "options",
            &["theirs", "other", "operator", "atomic"],
        )],
    );
    until(
        &hub,
        RELEASES,
        &[
            "theirs deployed 1 1.0.0;",
            "other failed  ;",
            "operator failed",
            "atomic deployed 1 ",
        ],
    );
    assert!(!charts.runs().concat().contains("theirs"));
    cluster.run("-n web get job atomic-hook");
    let hint = "--allow apiextensions.k8s.io/customresourcedefinitions";
    until_condition(
        &hub,
        "options",
        "Applied",
        &["already exists with the chart \"web\"", hint],
    );

    // The CRD is there in an older form, which Helm alone would leave.
    let crd = include_str!("../../data/charts/operator/crds/widgets.yaml");
    cluster.with_input("apply -f -", &crd.replace("[wg]", "[old]"));
    cluster.with_input(
        "apply -f -",
        &member.hub.ours(&["join", "--print-rights", "--allow-all"]),
    );
    hub.run("annotate hr -A --all retry=now");
    until(
        &hub,
        "get hr -A -o jsonpath={.items[*].status.notes}",
        &["schema"],
    );
    apply(&hub, &[values("", "operator", &json!({"size": 1}))]);
    until(&hub, RELEASES, &["operator deployed 1 "]);
    assert_eq!(
        cluster.run("get crd widgets.example.com -o jsonpath={.spec.names.shortNames[*]}"),
        "wg"
    );

    hub.run("patch helmchart atomic --type=merge -p '{\"spec\": {\"timeoutSeconds\": 3}}'");
    until(
        &hub,
        "get hr -A -o 'jsonpath={range .items[*]}{.spec.timeoutSeconds};{end}'",
        &["3;"],
    );
    apply(
        &hub,
        &[values("", "atomic", &json!({"nodeSelector": {"room": "none"}}))],
    );
    until(&hub, RELEASES, &["atomic failed"]);
    until(
        cluster,
        "-n web get deployment atomic -o jsonpath=[{.spec.template.spec.nodeSelector}]",
        &["[]"],
    );

    hub.run("delete subscription options --timeout=3m");
    // Both existed before.
    let left = charts.helm(Some(&kubeconfig), "list -n web --short");
    assert_eq!(left, "other\ntheirs\n");
}

#[test]
fn a_chart_rolls_out_in_waves_and_bad_ones_hold_up_nothing() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let charts = Charts::start(&bench, "helm4");
    let up = Up::start(
        &bench,
        &[
            "--members=2",
            "--without=search,pools,console",
            "--helm-memory-limit=256Mi",
            &charts.flag(),
        ],
    );
    let hub = up.kubectl();
    charts.publish("web", "1.0.0", None);
    apply(
        &hub,
        &[
            chart("web", &charts.url, &json!({"version": ""})),
            subscription("app", &["web"]),
        ],
    );
    until_condition(&hub, "app", "Available", &["=True"]);
    // The hub resolves the range, and each member has a cache of its own.
    assert_eq!(charts.downloads("web-1.0.0.tgz"), 3);
    waves(&up, &charts);

    let private = format!("{}/private", charts.url);
    hub.run(&format!("-n kube-system create secret generic login --from-literal=username={USER} --from-literal=password={PASSWORD}"));
    hub.run(&format!(
        "create secret generic login --from-literal=username={USER} --from-literal=password=wrong"
    ));
    apply(
        &hub,
        &[
            chart("flag", &charts.url, &json!({"chart": "--post-renderer=x"})),
            chart(
                "foreign",
                &private,
                &json!({"chartPullSecret": {"name": "login", "namespace": "kube-system"}}),
            ),
            chart(
                "refused",
                &private,
                &json!({"chartPullSecret": {"name": "login"}}),
            ),
            chart("greedy", &charts.url, &json!({})),
            values("", "greedy", &json!({"greedy": true})),
            chart("good", &charts.url, &json!({})),
        ],
    );
    apply(
        &hub,
        &[subscription(
            "mixed",
            &["flag", "foreign", "refused", "greedy", "good"],
        )],
    );
    let errors = [
        "spec.chart: \"--post-renderer=x\" must begin",
        "\"kube-system\" is not the HelmChart's namespace",
        "401 Unauthorized",
        "more than 256 MiB",
    ];
    until(&hub, "get hr -A -o jsonpath={.items[*].status.notes}", &errors);
    until(
        &hub,
        "get charts -o jsonpath={.items[*].status.reason}",
        &errors[..3],
    );
    until(&hub, RELEASES, &["good deployed 1"]);
    assert!(!charts.runs().concat().contains("post-renderer"));
    hub.run(&format!(
        "patch secret login -p '{{\"stringData\": {{\"password\": \"{PASSWORD}\"}}}}'"
    ));
    until(&hub, RELEASES, &["refused deployed 1"]);

    // A release follows its namespace, and stays for as long as one of two Subscriptions wants it.
    apply(&hub, &[subscription("twin", &["good"])]);
    until_condition(&hub, "twin", "Available", &["=True"]);
    hub.run("delete subscription mixed --timeout=3m");
    let cluster = up.member("member-1");
    assert_eq!(
        cluster.run("-n web get secrets -l name!=web -o name"),
        "secret/sh.helm.release.v1.good.v1\n"
    );
    apply(
        &hub,
        &[chart("good", &charts.url, &json!({"targetNamespace": "moved"}))],
    );
    until(&cluster, "-n moved get deployments -o name", &["good"]);
    assert_eq!(
        cluster.run("-n web get deployments -o name"),
        "deployment.apps/web\n"
    );
    an_edit_to_a_range_is_never_available_early(&hub);
}

/// While a range is resolved, and right after, the previous content must not count.
fn an_edit_to_a_range_is_never_available_early(hub: &Kubectl) {
    const AVAILABLE: &str = r#".status.conditions[?(@.type=="Available")]"#;
    let set = |version: &str| {
        let patch = json!({"spec": {"version": version}});
        hub.run(&format!("patch helmchart good --type=merge -p '{patch}'"));
    };
    for range in ["^7", "^8", "^9"] {
        until_condition(hub, "twin", "Available", &["=True"]);
        let columns = format!(r#"{{{AVAILABLE}.status}} {{{AVAILABLE}.message}}{{"\n"}}"#);
        let mut watch = hub.start(&format!(
            "get subscription twin --watch --request-timeout=3m -o 'jsonpath={columns}'"
        ));
        // Once it has printed the current state, it misses nothing.
        watch.line();
        set(range);
        let mut seen = Vec::new();
        loop {
            let line = watch.line();
            assert!(!line.is_empty(), "the watch ended: {seen:?}");
            if line.contains("cannot pull") {
                break;
            }
            seen.push(line);
        }
        let mut after_the_edit = seen.iter().skip_while(|line| line.starts_with("True"));
        assert!(!after_the_edit.any(|line| line.starts_with("True")), "{seen:?}");
        set("1.1.0");
    }
}

/// Values whose pods never become ready reach the canary alone and are rolled back; a new version reaches all.
fn waves(up: &Up, charts: &Charts) {
    let hub = up.kubectl();
    let canary = json!({"name": "canary", "clusterSelector": {"matchLabels": {fleet_api::labels::CLUSTER_NAME: "member-1"}}});
    let rollout = |deadline: &str| {
        let spec = json!({"subscription": "app", "waves": [canary], "progressDeadline": deadline, "onFailure": "RollBack"});
        let rollout = json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Rollout", "metadata": {"name": "app"}, "spec": spec});
        apply(&hub, &[rollout.to_string()]);
    };
    rollout("10m");
    until(&hub, "get rollout app", &["Complete"]);
    let crashing = json!({"podAnnotations": {"members.tombolo.io/fail": "CrashLoopBackOff"}});
    apply(&hub, &[values("", "web", &crashing)]);
    until(
        &hub,
        RELEASES,
        &["web deployed 2 1.0.0;", "web deployed 1 1.0.0;"],
    );
    until_condition(
        &hub,
        "app",
        "Available",
        &["=False", "is not ready: Deployment web/web"],
    );
    rollout("1s");
    until(&hub, "get rollout app", &["RolledBack"]);
    until(
        &hub,
        RELEASES,
        &["web deployed 3 1.0.0;", "web deployed 1 1.0.0;"],
    );

    rollout("10m");
    hub.run("delete globalization web");
    charts.publish("web", "1.1.0", None);
    apply(&hub, &[chart("web", &charts.url, &json!({"version": "1.x"}))]);
    until(
        &hub,
        RELEASES,
        &["web deployed 4 1.1.0;", "web deployed 2 1.1.0;"],
    );
    until(&hub, "get rollout app", &["Complete"]);
}

#[test]
fn a_rollback_by_hand_does_not_cost_another_release_its_object() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let charts = Charts::start(&bench, "helm4");
    let up = Up::start(
        &bench,
        &["--members=1", "--without=search,pools,console", &charts.flag()],
    );
    let (hub, member) = (up.kubectl(), up.member("member-1"));
    charts.publish("maps", "1.0.0", None);
    let apply_maps = |name: &str, names: &[&str]| {
        let maps = chart(name, &charts.url, &json!({"chart": "maps"}));
        apply(
            &hub,
            &[
                values("", name, &json!({"names": names})),
                maps,
                subscription(name, &[name]),
            ],
        );
    };
    let await_revision =
        |name: &str, revision: usize| until(&hub, RELEASES, &[&format!("{name} deployed {revision} ")]);
    for (name, names, revision) in [
        ("old", &["moved", "dropped"][..], 1),
        ("old", &[], 2),
        ("new", &["moved"], 1),
    ] {
        apply_maps(name, names);
        await_revision(name, revision);
    }

    let kubeconfig = up.folder.path().join("by-hand.kubeconfig");
    std::fs::write(&kubeconfig, up.ours(&["kubeconfig", "member-1"])).unwrap();
    let holder = r"-n web get configmap moved -o 'jsonpath={.metadata.annotations.meta\.helm\.sh/release-name} {.metadata.uid}'";
    let before = member.run(holder);
    // Any reconcile undoes a rollback by hand, so one may add a revision before the change arrives.
    let upgrade = || {
        apply_maps("old", &["added"]);
        until(&member, "-n web get configmap added -o name", &["added"]);
        let revisions = member.run("-n web get secrets -l owner=helm,name=old -o name");
        await_revision("old", revisions.lines().count());
    };
    let version = || member.run("-n web get configmap moved -o jsonpath={.metadata.resourceVersion}");
    let uninstall = || drop(hub.run("delete subscription old --timeout=2m"));
    for change in [&upgrade as &dyn Fn(), &uninstall] {
        let untouched = version();
        charts.helm(Some(&kubeconfig), "rollback old 1 -n web");
        assert_ne!(version(), untouched);
        change();
        wait_for("the dropped object is gone", LIMIT, || {
            member
                .try_run("-n web get configmap dropped")
                .err()
                .ok_or("it exists".into())
        });
        assert_eq!(member.run(holder), before);
    }
    hub.run("delete subscription new --timeout=2m");
    wait_for("it goes with its release", LIMIT, || {
        member.try_run(holder).err().ok_or("it exists".into())
    });

    crate::whole::a_chart_is_planned_and_rolled_back_with_its_values(&up, &charts);
}
