//! No release is ready before the hooks of its install have run, however that install has ended.

use e2e::Site;

use super::Terminal;
use super::charts::{helm_chart, write};

/// A `port` of 0 is invalid.
const TEMPLATES: &str = r#"
{apiVersion: v1, kind: Secret, metadata: {name: '{{ .Release.Name }}', annotations: {helm.sh/hook: pre-install}}, stringData: {v: '{{ randAlpha 9 }}'}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: '{{ .Release.Name }}', annotations: {helm.sh/hook: pre-install}},
  spec: {suspend: {{ .Values.suspend }}, template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: '{{ .Release.Name }}'}, spec: {ports: [{port: {{ .Values.port }} }]}}
---
{apiVersion: v1, kind: Service, metadata: {name: '{{ .Release.Name }}-seed', annotations: {helm.sh/hook: post-install}},
  spec: {ports: [{port: {{ .Values.hookPort }} }]}}
"#;

fn deliver(terminal: &mut Terminal, release: &str, ports: [u8; 2]) {
    let values = format!("{{suspend: false, port: {}, hookPort: {}}}", ports[0], ports[1]);
    let chart = helm_chart(
        release,
        "chart: ../chart, targetNamespace: default, timeoutSeconds: 10",
    );
    write(
        terminal,
        &[
            ("deploy/chart/values.yaml", &values),
            (&format!("deploy/{release}/chart.yaml"), &chart),
        ],
    );
    terminal.run(&format!(
        "commit edit && if kubectl get subscription {release}; then tombolo source sync {release}; \
         else tombolo source add {release} --url $PWD/deploy --path {release} --to-all; fi"
    ));
}

#[test]
fn the_hooks_of_a_failed_or_interrupted_install_are_run() {
    let test = "first_hour::gitops::install_hooks::the_hooks_of_a_failed_or_interrupted_install_are_run";
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let terminal = &mut super::open(&site);
    terminal.run("ln -sf $TOMBOLO_REALKUBE/bin/helm4 bin/helm && git init -qb main deploy");
    terminal.until(
        "tombolo up --members 1 --without search,pools,console --allow-local-sources 2>hub.log &",
        &["1 clusters, all ready"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig");
    write(
        terminal,
        &[
            (
                "deploy/chart/Chart.yaml",
                "{apiVersion: v2, name: chart, version: 1.0.0}",
            ),
            ("deploy/chart/templates/all.yaml", TEMPLATES),
        ],
    );

    deliver(terminal, "failed", [0, 0]);
    terminal.until("! tombolo status failed", &["Service \"failed\" is invalid"]);
    let state = "member 1 get secret/failed job/failed -o jsonpath={..uid}";
    let before = terminal.run(state);
    deliver(terminal, "failed", [80, 0]);
    terminal.until("! tombolo status failed", &["failed post-install", "failed-seed"]);
    deliver(terminal, "failed", [80, 80]);
    terminal.run("kubectl wait subscription failed --for=condition=Available --timeout=2m");
    assert_eq!(terminal.run(state), before, "the pre-install hooks ran once");
    let seed = "member 1 get service failed-seed -o jsonpath={..uid}";
    let before = terminal.run(seed);
    deliver(terminal, "failed", [81, 80]);
    terminal.until("member 1 get service failed", &["81/TCP"]);
    terminal.run("kubectl wait subscription failed --for=condition=Available --timeout=2m");
    assert_eq!(terminal.run(seed), before, "the post-install hook ran once");

    terminal.run("tombolo kubeconfig member-1 >direct");
    terminal.run("helm --kubeconfig direct install killed deploy/chart --set suspend=true --labels apps.tombolo.io/origin=created & HELM=$!");
    terminal.until("member 1 get job killed", &[]);
    terminal.run("kill -9 $HELM");
    deliver(terminal, "killed", [80, 80]);
    terminal.run("kubectl wait subscription killed --for=condition=Available --timeout=2m");
    terminal.run(
        "member 1 get service killed-seed && member 1 wait job killed --for=condition=Complete --timeout=0",
    );
}
