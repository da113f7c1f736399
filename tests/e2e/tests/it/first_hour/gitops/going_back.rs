//! The claims of charts keep their UIDs through hooks, renames and every way of going back, with the real Helm.

use e2e::Site;

use super::Terminal;
use super::charts::{helm_chart, write};

const ROLLOUT: &str = "apiVersion: apps.tombolo.io/v1alpha1\nkind: Rollout\nmetadata: {name: app}\n\
                       spec: {subscription: app, waves: [{name: all, count: 100%}]}";

fn claim(name: &str, annotations: &str) -> String {
    format!(
        "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: {name}, annotations: {{{annotations}}}}}\n\
         spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}"
    )
}

/// Commits the chart under another release name, or with another value.
fn deliver(terminal: &mut Terminal, release: &str, value: &str) {
    let map = format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: web}}\ndata: {{v: {value}}}");
    let chart = helm_chart(release, "chart: ../chart, targetNamespace: default");
    write(
        terminal,
        &[
            ("deploy/chart/templates/map.yaml", &map),
            ("deploy/app/chart.yaml", &chart),
        ],
    );
    terminal.run(&format!("commit {value}"));
}

/// Waits until only this release is installed, and has its value and its claim.
fn await_release(terminal: &mut Terminal, release: &str, value: &str) {
    terminal.until("member 1 get configmap web -o yaml", &[&format!("v: {value}")]);
    terminal.until(
        "member 1 get pvc data -o yaml",
        &[&format!("release-name: {release}")],
    );
    terminal.until(
        &format!("test -z \"$(member 1 get secrets -l owner=helm,name!={release} -o name)\""),
        &[],
    );
    terminal.run("kubectl wait subscription app --for=condition=Available --timeout=2m");
}

#[test]
fn the_claims_of_charts_survive_going_back() {
    let Some(site) = Site::enter(
        "first_hour::gitops::going_back::the_claims_of_charts_survive_going_back",
        &[],
    ) else {
        return;
    };
    let terminal = &mut super::open(&site);
    terminal.run("ln -sf $TOMBOLO_REALKUBE/bin/helm4 bin/helm && git init -qb main deploy");
    terminal.until(
        "tombolo up --members 1 --without search,pools,console --allow-local-sources 2>hub.log &",
        &["1 clusters, all ready"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig");
    let metadata = "apiVersion: v2\nname: chart\nversion: 1.0.0";
    write(
        terminal,
        &[
            ("deploy/chart/Chart.yaml", metadata),
            ("deploy/chart/templates/data.yaml", &claim("data", "")),
            (
                "deploy/chart/templates/hook.yaml",
                &claim("hook", "helm.sh/hook: 'pre-install,pre-upgrade'"),
            ),
        ],
    );
    deliver(terminal, "one", "first");
    terminal.run("tombolo source add app --url $PWD/deploy --path app --to-all");
    await_release(terminal, "one", "first");
    let uids = "member 1 get pvc data hook -o jsonpath={..uid}";
    let before = terminal.run(uids);

    deliver(terminal, "two", "renamed");
    terminal.run("tombolo source sync app");
    await_release(terminal, "two", "renamed");
    terminal.run("tombolo rollout undo app");
    await_release(terminal, "one", "first");

    write(terminal, &[("deploy/app/rollout.yaml", ROLLOUT)]);
    for (release, value) in [("one", "stable"), ("three", "waves")] {
        deliver(terminal, release, value);
        terminal.run("tombolo source sync app --force");
        await_release(terminal, release, value);
        terminal.until("tombolo rollout status app", &["Complete"]);
    }
    terminal.run("tombolo rollout undo app");
    await_release(terminal, "one", "stable");
    assert_eq!(terminal.run(uids), before);

    // Helm as a client of the hub.
    write(
        terminal,
        &[
            ("direct/Chart.yaml", metadata),
            ("direct/templates/a.yaml", &claim("first", "")),
        ],
    );
    terminal.run("tombolo kubeconfig --templates --subscription direct --to-all > templates");
    terminal.run("helm --kubeconfig templates install direct ./direct");
    write(terminal, &[("direct/templates/b.yaml", &claim("second", ""))]);
    terminal.run("helm --kubeconfig templates upgrade direct ./direct");
    terminal.until("member 1 get pvc second", &["second"]);
    terminal.run("helm --kubeconfig templates rollback direct 1");
    terminal.until(
        "tombolo status direct",
        &["default/second stays until a later revision drops it"],
    );
    terminal.run("rm direct/templates/b.yaml && helm --kubeconfig templates upgrade direct ./direct");
    terminal.until("! member 1 get pvc second", &["not found"]);
}

/// The upgrade spares the ConfigMap of the old pods, and its rollback then finds one that it expects to create.
#[test]
fn an_atomic_rollback_gets_back_what_the_old_pods_mount() {
    let test = "first_hour::gitops::going_back::an_atomic_rollback_gets_back_what_the_old_pods_mount";
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let terminal = &mut super::open(&site);
    terminal.run("ln -sf $TOMBOLO_REALKUBE/bin/helm3 bin/helm && git init -qb main deploy");
    terminal.until(
        "tombolo up --members 1 --without search,pools,console --allow-local-sources 2>hub.log &",
        &["1 clusters, all ready"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig");
    let chart = helm_chart(
        "web",
        "chart: ../chart, targetNamespace: default, upgradeAtomic: true, timeoutSeconds: 5",
    );
    write(
        terminal,
        &[
            (
                "deploy/chart/Chart.yaml",
                "{apiVersion: v2, name: chart, version: 1.0.0}",
            ),
            ("deploy/app/chart.yaml", &chart),
        ],
    );
    let commit = |terminal: &mut Terminal, map: &str, annotations: &str| {
        let objects = format!(
            "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {map} }} }}\n---\n\
             {{apiVersion: apps/v1, kind: Deployment, metadata: {{name: web}}, spec: {{selector: {{matchLabels: {{app: web}} }}, template: {{\n\
             metadata: {{labels: {{app: web}}, annotations: {{ {annotations} }} }},\n\
             spec: {{containers: [{{name: a, image: a}}], volumes: [{{name: a, configMap: {{name: {map} }} }}] }} }} }} }}"
        );
        write(terminal, &[("deploy/chart/templates/all.yaml", &objects)]);
        terminal.run(&format!("commit {map}"));
    };
    commit(terminal, "first", "");
    terminal.run("tombolo source add app --url $PWD/deploy --path app --to-all && kubectl wait source app --for=condition=Ready --timeout=2m");
    let uid = "member 1 get configmap first -o jsonpath={.metadata.uid}";
    let before = terminal.run(uid);

    commit(terminal, "broken", "members.tombolo.io/fail: ImagePullBackOff");
    terminal.run("tombolo source sync app");
    terminal.until("! tombolo status app", &["has been rolled back"]);
    assert_eq!(terminal.run(uid), before);

    commit(terminal, "second", "");
    terminal.run("tombolo source sync app");
    terminal.until("member 1 get configmap second && test -z \"$(member 1 get configmap first broken --ignore-not-found -o name)\"", &[]);
    terminal.until("tombolo status app", &["No problems"]);
}
