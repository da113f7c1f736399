//! A chart that moves between Sources and chart modes, or from Flux to a root, with the real Helm.

use e2e::Site;
use e2e::helm::Registry;

use super::charts::{CLAIM, has, helm_chart, write};

const REST: &str = "
---
{apiVersion: v1, kind: Secret, metadata: {name: password}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: hook, annotations: {helm.sh/hook: pre-install}}}";
const UIDS: &str = "member 1 get pvc/db-data secret/password cm/hook -o jsonpath={..uid}";

fn job(name: &str, hook: &str) -> String {
    format!(
        "\n---\napiVersion: batch/v1\nkind: Job\n\
         metadata: {{name: {name}, annotations: {{helm.sh/hook: '{hook}', helm.sh/hook-delete-policy: hook-succeeded}}}}\n\
         spec: {{template: {{spec: {{restartPolicy: Never, containers: [{{name: c, image: job}}]}}}}}}"
    )
}

#[test]
fn a_chart_moves_in_place_and_is_installed_once() {
    let Some(site) = Site::enter(
        "first_hour::gitops::chart_moves::a_chart_moves_in_place_and_is_installed_once",
        &[],
    ) else {
        return;
    };
    let terminal = &mut super::open(&site);
    terminal.run("ln -sf $TOMBOLO_REALKUBE/bin/helm4 bin/helm && git init -qb main deploy");
    terminal.until(
        "tombolo up --demo --without search,pools --allow-local-sources 2>hub.log &",
        &["Ctrl-C stops everything"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig");
    let templates = [
        CLAIM,
        REST,
        &job("seed", "post-install"),
        &job("migrate", "pre-install,pre-upgrade"),
    ];
    write(
        terminal,
        &[
            ("deploy/db/Chart.yaml", "apiVersion: v2\nname: db\nversion: 1.0.0"),
            ("deploy/db/templates/a.yaml", &templates.concat()),
            (
                "deploy/a/db.yaml",
                &helm_chart("db", "chart: ../db, targetNamespace: default"),
            ),
            (
                "deploy/a/a.yaml",
                "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}",
            ),
            (
                "deploy/b/b.yaml",
                "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: b}",
            ),
        ],
    );
    terminal
        .run("commit chart && tombolo source add a --url $PWD/deploy --path a --to-all --chart-mode objects");
    terminal.run("tombolo source add b --url $PWD/deploy --path b --to-all");
    let ready = "kubectl wait source a b --for=condition=Ready --timeout=60s";
    terminal.run(ready);
    let uids = terminal.run(UIDS);
    for (change, is_release) in [
        ("mv deploy/a/db.yaml deploy/b && commit move", true),
        ("mv deploy/b/db.yaml deploy/a && commit back", false),
        ("tombolo source set a --chart-mode release", true),
        ("tombolo source set a --chart-mode objects", false),
    ] {
        terminal.run(change);
        terminal.until(
            "tombolo source sync a && tombolo source sync b; echo code=$?",
            &["code=0"],
        );
        terminal.run(ready);
        // A second revision is an upgrade, which runs no install hook.
        terminal.until(
            "echo revisions=$(member 1 get secrets -l owner=helm -o name | wc -l)",
            &[if is_release { "revisions=2" } else { "revisions=0" }],
        );
        assert_eq!(terminal.run(UIDS), uids, "{change}");
        assert!(!terminal.run("member 1 get jobs").contains("seed"), "{change}");
        has(terminal, 1, "pvc db-data", "origin: created");
    }
}

#[test]
fn a_claim_moves_into_the_release_of_another_source() {
    let Some(site) = Site::enter(
        "first_hour::gitops::chart_moves::a_claim_moves_into_the_release_of_another_source",
        &[],
    ) else {
        return;
    };
    let terminal = &mut super::open(&site);
    terminal.run("ln -sf $TOMBOLO_REALKUBE/bin/helm4 bin/helm && git init -qb main deploy");
    terminal.until(
        "tombolo up --demo --without search,pools --allow-local-sources 2>hub.log &",
        &["Ctrl-C stops everything"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig");
    let claim = |name: &str| {
        format!(
            "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: {name}, namespace: default}}\n\
                 spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}"
        )
    };
    let map = |name: &str| format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}");
    write(
        terminal,
        &[
            (
                "deploy/old/Chart.yaml",
                "apiVersion: v2\nname: old\nversion: 1.0.0",
            ),
            ("deploy/old/templates/release.yaml", &claim("release")),
            (
                "deploy/new/Chart.yaml",
                "apiVersion: v2\nname: new\nversion: 1.0.0",
            ),
            ("deploy/new/templates/map.yaml", &map("new")),
            (
                "deploy/a/member-1/old.yaml",
                &helm_chart("old", "chart: ../../old, targetNamespace: default"),
            ),
            ("deploy/a/member-1/map.yaml", &map("a")),
            ("deploy/a/member-1/partial.yaml", &claim("partial")),
            ("deploy/a/member-1/deleted.yaml", &claim("deleted")),
            ("deploy/a/other/partial.yaml", &claim("partial")),
            (
                "deploy/b/new.yaml",
                &helm_chart("new", "chart: ../new, targetNamespace: kube-public"),
            ),
        ],
    );
    terminal.run("commit charts && kubectl label managedclusters -A -l clusters.clusternet.io/cluster-name=member-1 site=one");
    terminal.run("tombolo source add a --url $PWD/deploy --path 'a/{{ .cluster.name }}' --to site=one");
    terminal.run("tombolo source add b --url $PWD/deploy --path b --to site=one");
    terminal.run("kubectl wait source a b --for=condition=Ready --timeout=60s");
    let read = "member 1 get pvc partial release deleted -o jsonpath={..uid}{..deletionTimestamp}";
    let uids = terminal.run(read);
    // The Source that loses a claim reads the commit first.
    for (name, change) in [
        ("partial", "mv a/member-1/partial.yaml new/templates"),
        (
            "release",
            "mv old/templates/* new/templates; rm a/member-1/old.yaml",
        ),
    ] {
        terminal.run(&format!(
            "tombolo source suspend b && (cd deploy; {change}) && commit move"
        ));
        terminal.until(
            "tombolo source sync a 2>&1; tombolo status; true",
            &["waits for default/b"],
        );
        terminal.run("tombolo source resume b");
        has(terminal, 1, &format!("pvc {name}"), "release-name: new");
        terminal.run("kubectl wait source a b --for=condition=Ready --timeout=60s");
    }
    terminal.until(
        "echo old=$(member 1 get secrets -l owner=helm -o name | wc -l)",
        &["old=0"],
    );
    terminal.run("mv deploy/a/member-1/deleted.yaml deploy/new/templates && rm -r deploy/a && commit merge");
    terminal.run("tombolo source sync b && kubectl delete source a --timeout=60s");
    has(terminal, 1, "pvc deleted", "release-name: new");
    assert_eq!(terminal.run(read), uids);
}

#[test]
fn an_object_that_moves_between_releases_has_only_the_fields_of_the_last() {
    let Some(site) = Site::enter(
        "first_hour::gitops::chart_moves::an_object_that_moves_between_releases_has_only_the_fields_of_the_last",
        &[],
    ) else {
        return;
    };
    let terminal = &mut super::open(&site);
    terminal.run("ln -sf $TOMBOLO_REALKUBE/bin/helm4 bin/helm && git init -qb main deploy");
    terminal.until(
        "tombolo up --members 1 --without search,pools --allow-local-sources 2>hub.log &",
        &["all ready"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig");
    write(
        terminal,
        &[
            (
                "deploy/web/Chart.yaml",
                "apiVersion: v2\nname: web\nversion: 1.0.0",
            ),
            (
                "deploy/web/templates/map.yaml",
                "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: web}\ndata:\n  {{ .Release.Name }}: set",
            ),
            (
                "deploy/a/web.yaml",
                &helm_chart("first", "chart: ../web, targetNamespace: default"),
            ),
        ],
    );
    terminal.run("commit chart && tombolo source add a --url $PWD/deploy --path a --to-all");
    terminal.run("kubectl wait source a --for=condition=Ready --timeout=60s");
    let uid = "member 1 get cm web -o jsonpath={..uid}";
    let before = terminal.run(uid);
    for (from, to) in [("first", "second"), ("second", "first")] {
        terminal.run(&format!(
            "sed -i s/{from}/{to}/ deploy/a/web.yaml && commit rename && tombolo source sync a"
        ));
        terminal.until(
            "member 1 get cm web -o jsonpath={.data}",
            &[&format!("{{\"{to}\":\"set\"}}")],
        );
        terminal.run("kubectl wait source a --for=condition=Ready --timeout=60s");
        assert_eq!(terminal.run(uid), before);
    }

    // A manifest, and another release, that would have the object too.
    let manifest = "{apiVersion: v1, kind: ConfigMap, metadata: {name: web}, data: {first: other}}";
    for other in [
        manifest,
        &helm_chart("third", "chart: ../web, targetNamespace: default"),
    ] {
        write(terminal, &[("deploy/b/web.yaml", other)]);
        let shown = terminal
            .run("commit conflict && tombolo source add b --url $PWD/deploy --path b --to-all --dry-run");
        assert!(
            shown.contains("ConfigMap default/web has different content in Subscription default/a"),
            "{shown}"
        );
    }
}

#[test]
fn an_object_that_is_taken_during_the_upgrade_that_drops_it_keeps_its_origin() {
    const MAP: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: moved}}";
    const HOOK: &str = "{apiVersion: batch/v1, kind: Job, metadata: {name: hook, annotations: {helm.sh/hook: pre-upgrade}}, \
        spec: {suspend: true, template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}}";
    let test = "first_hour::gitops::chart_moves::an_object_that_is_taken_during_the_upgrade_that_drops_it_keeps_its_origin";
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let terminal = &mut super::releases::start(&site, "helm4", 1);
    for name in ["a", "b"] {
        let metadata = format!("{{apiVersion: v2, name: {name}, version: 1.0.0}}");
        let chart = helm_chart(
            name,
            &format!("chart: ../charts/{name}, targetNamespace: default"),
        );
        write(
            terminal,
            &[
                (&format!("deploy/charts/{name}/Chart.yaml"), &metadata),
                (
                    &format!("deploy/charts/{name}/templates/own.yaml"),
                    &MAP.replace("moved", name),
                ),
                (&format!("deploy/{name}/chart.yaml"), &chart),
            ],
        );
    }
    write(
        terminal,
        &[
            ("deploy/charts/a/templates/map.yaml", MAP),
            ("deploy/charts/a/templates/hook.yaml", HOOK),
        ],
    );
    terminal.run(
        "commit both && for it in a b; do tombolo source add $it --url $PWD/deploy --path $it --to-all; done",
    );
    terminal.run("kubectl wait source a b --for=condition=Ready --timeout=2m");
    let sync = "commit edit && tombolo source sync a && tombolo source sync b";
    terminal.run(&format!("mv deploy/charts/{{a,b}}/templates/map.yaml && {sync}"));
    terminal.until("member 1 get cm moved -o yaml", &["release-name: b"]);
    has(terminal, 1, "cm moved", "origin: created");
    terminal.run("member 1 patch job hook -p '{\"spec\": {\"suspend\": false}}'");
    terminal.run(&format!("rm deploy/charts/b/templates/map.yaml && {sync}"));
    terminal.until("! member 1 get cm moved", &["not found"]);
}

#[test]
fn a_release_that_returns_after_an_undo_takes_its_objects_again() {
    const MAP: &str =
        "{apiVersion: v1, kind: ConfigMap, metadata: {name: web}, data: {v: '{{ .Release.Name }}'}}";
    let test =
        "first_hour::gitops::chart_moves::a_release_that_returns_after_an_undo_takes_its_objects_again";
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let terminal = &mut super::releases::start(&site, "helm4", 1);
    let chart = helm_chart("first", "chart: ../web, targetNamespace: default");
    // The first release stays until the second is stable, and the second outlives the undo because of its claim.
    let rollout = "{apiVersion: apps.tombolo.io/v1alpha1, kind: Rollout, metadata: {name: a}, \
        spec: {subscription: a, waves: [{count: 1, successTime: 1h}]}}";
    write(
        terminal,
        &[
            (
                "deploy/web/Chart.yaml",
                "{apiVersion: v2, name: web, version: 1.0.0}",
            ),
            ("deploy/web/templates/map.yaml", MAP),
            ("deploy/web/templates/claim.yaml", CLAIM),
            ("deploy/a/web.yaml", &chart),
        ],
    );
    terminal.run("commit chart && tombolo source add a --url $PWD/deploy --path a --to-all");
    terminal.run("kubectl wait source a --for=condition=Ready --timeout=2m");
    terminal.run(&format!(
        "kubectl apply -f - <<<'{rollout}' && tombolo rollout status a -w"
    ));
    let uid = "member 1 get cm web -o jsonpath={..uid}";
    let before = terminal.run(uid);
    let (rename, undo) = (
        "sed -i s/first/second/ deploy/a/web.yaml && commit rename && tombolo source sync a",
        "tombolo rollout undo a",
    );
    let forward = "sed s/web/more/ deploy/web/templates/map.yaml >deploy/a/more.yaml && commit more && tombolo source sync a";
    for (command, owner) in [(rename, "second"), (undo, "first"), (forward, "second")] {
        terminal.run(command);
        has(terminal, 1, "cm web", &format!("v: {owner}"));
        terminal.until(
            "! member 1 get secrets -l status=pending-upgrade -o name | grep .",
            &[],
        );
        assert_eq!(terminal.run(uid), before, "{command}");
    }
}

#[test]
fn a_root_takes_over_and_manages_releases() {
    let Some(site) = Site::enter(
        "first_hour::gitops::chart_moves::a_root_takes_over_and_manages_releases",
        &[],
    ) else {
        return;
    };
    let (terminal, registry) = (&mut super::open(&site), Registry::public(&site.bench));
    terminal.run("ln -sf $TOMBOLO_REALKUBE/bin/helm4 bin/helm");
    terminal.until(
        "tombolo up --members 2 --without search,pools --allow-local-sources 2>hub.log &",
        &["2 clusters, all ready"],
    );
    super::expect(
        terminal,
        &format!("flux-releases.sh {}", registry.url),
        "all steps passed",
    );
}
