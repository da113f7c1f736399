//! A chart that moves between Sources and chart modes, with the real Helm.

use e2e::Site;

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
