//! What a release can do beyond an install: tests, patches, remediation and values from its cluster, with the real Helm.

use e2e::Site;

use super::super::clusters;
use super::charts::{CLAIM, OWN, has, helm_chart, write};
use super::{Terminal, expect};

const METADATA: (&str, &str) = (
    "deploy/chart/Chart.yaml",
    "{apiVersion: v2, name: chart, version: 1.0.0}",
);
const MAP: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: '{{ .Release.Name }}'}, data: {v: '{{ .Values.v }}'}}";
const READY: &str = "kubectl wait source app --for=condition=Ready --timeout=2m";

pub(super) fn start(site: &Site, helm: &str, members: u8) -> Terminal {
    let mut terminal = super::open(site);
    terminal.run(&format!(
        "ln -sf $TOMBOLO_REALKUBE/bin/{helm} bin/helm && git init -qb main deploy"
    ));
    terminal.until(
        &format!(
            "tombolo up --members {members} --without search,pools,console --allow-local-sources 2>hub.log &"
        ),
        &["controllers running"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig");
    for member in 1..=members {
        terminal.until(&format!("member {member} get namespaces"), &[]);
    }
    terminal
}

/// Commits files, and creates or syncs the Source `app`.
fn deliver(terminal: &mut Terminal, files: &[(&str, &str)]) {
    write(terminal, files);
    terminal.run(
        "commit edit && if kubectl get source app; then tombolo source sync app; \
         else tombolo source add app --url $PWD/deploy --path app --to-all; fi",
    );
}

fn deliver_chart(terminal: &mut Terminal, options: &str, values: &str) {
    let chart = helm_chart(
        "web",
        &format!("chart: ../chart, targetNamespace: default, {options}"),
    );
    let files = [
        METADATA,
        ("deploy/chart/values.yaml", values),
        ("deploy/app/chart.yaml", &chart),
    ];
    deliver(terminal, &files);
}

fn patches_and_values(test: &str, helm: &str) {
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let terminal = &mut start(&site, helm, 2);
    let patch = |name: &str| {
        format!(
            "{OWN}\nmetadata: {{name: patch}}\nspec: {{subscription: app, chart: web, template: true, \
             target: {{kind: ConfigMap, name: {name}}}, patch: {{data: {{site: '{{{{ .cluster.name }}}}'}}}}}}"
        )
    };
    let values = format!(
        "{OWN}\nmetadata: {{name: values}}\nspec: {{subscription: app, valuesFrom: [{{inCluster: true, secretKeyRef: {{name: own, key: k}}}}]}}"
    );
    write(
        terminal,
        &[
            ("deploy/chart/templates/map.yaml", MAP),
            ("deploy/app/patch.yaml", &patch("web")),
            ("deploy/app/values.yaml", &values),
        ],
    );
    terminal.run(
        "own() { kubectl create secret generic own --from-literal=\"k=v: $2\" --dry-run=client -o yaml | member $1 apply -f -; }",
    );
    terminal.run("own 1 hunter-one");
    deliver_chart(terminal, "", "{}");
    terminal.until("member 1 get cm web -o yaml", &["site: member-1", "hunter-one"]);
    terminal.until("! tombolo status app", &["member-2", "valuesFrom[0]", "own"]);
    terminal.run("own 2 hunter-two && own 1 hunter-rotated");
    has(terminal, 1, "cm web", "hunter-rotated");
    terminal.until("member 2 get cm web -o yaml", &["site: member-2", "hunter-two"]);
    terminal.run(READY);
    terminal.run(
        "! grep -r hunter- .tombolo/*.* hub.log && ! kubectl get desc,hr,events -A -o yaml | grep hunter-",
    );
    expect(terminal, "tombolo render app --cluster member-2", "member-2");

    terminal.run("member 1 patch cm web -p '{\"data\": {\"site\": \"edited\"}}' && tombolo sync app");
    has(terminal, 1, "cm web", "site: member-1");

    deliver(terminal, &[("deploy/app/patch.yaml", &patch("wbe"))]);
    terminal.until(
        "! tombolo status app",
        &["web", "Override patch: spec.patch", "matches no object"],
    );
    has(terminal, 1, "cm web", "site: member-1");
    terminal.run("rm deploy/app/patch.yaml");
    let incomplete = "{kind: Secret, metadata: {name: incomplete}}";
    deliver(terminal, &[("deploy/chart/templates/bad.yaml", incomplete)]);
    terminal.until("! tombolo status app", &["\"incomplete\" has no apiVersion"]);
    has(terminal, 1, "cm web", "site: member-1");
    terminal.run("rm deploy/chart/templates/bad.yaml");
    deliver(terminal, &[]);
    terminal.until(
        "member 1 get cm web -o jsonpath={.data}",
        &["{\"v\":\"hunter-rotated\"}"],
    );
    terminal.run(READY);
}

#[test]
fn helm_3_gets_patches_and_values_from_the_cluster() {
    let test = "first_hour::gitops::releases::helm_3_gets_patches_and_values_from_the_cluster";
    patches_and_values(test, "helm3");
}

#[test]
fn helm_4_gets_patches_and_values_from_the_cluster() {
    let test = "first_hour::gitops::releases::helm_4_gets_patches_and_values_from_the_cluster";
    patches_and_values(test, "helm4");
}

#[test]
fn a_remediation_ends_and_keeps_data() {
    const OBJECTS: &str = r#"
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {selector: {matchLabels: {a: b}}, template: {
  metadata: {labels: {a: b}, annotations: { {{ .Values.fail }} }}, spec: {containers: [{name: a, image: 'a:{{ .Values.v }}'}]}}}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: 'hook-{{ randAlpha 8 | lower }}', annotations: {helm.sh/hook: 'post-install,post-upgrade'}},
  spec: {backoffLimit: 0, template: {metadata: {annotations: {members.tombolo.io/exit-code: '{{ .Values.code | default 0 }}'}},
  spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}}"#;
    let Some(site) = Site::enter(
        "first_hour::gitops::releases::a_remediation_ends_and_keeps_data",
        &[],
    ) else {
        return;
    };
    let terminal = &mut start(&site, "helm4", 1);
    write(
        terminal,
        &[
            ("deploy/chart/templates/all.yaml", OBJECTS),
            ("deploy/chart/templates/data.yaml", CLAIM),
        ],
    );
    let (uid, hooks) = (
        "member 1 get pvc web-data -o jsonpath={.metadata.uid}",
        "echo hooks=$(member 1 get jobs -o name | wc -l)",
    );
    deliver_chart(terminal, "", "v: 1");
    terminal.run(READY);
    let before = terminal.run(uid);

    let policy = "upgradeRemediation: {retries: 1, remediateLastFailure: true}";
    deliver_chart(terminal, policy, "{v: 2, code: 1}");
    terminal.until(
        "! tombolo status app",
        &["after 2 attempt(s)", "rolled back to revision"],
    );
    has(terminal, 1, "deployment web", "image: a:1");
    expect(terminal, hooks, "hooks=3");

    let policy =
        "installRemediation: {}, upgradeRemediation: {strategy: Uninstall, remediateLastFailure: true}";
    deliver_chart(terminal, policy, "{v: 3, code: 1}");
    terminal.until("! tombolo status app", &["it was uninstalled"]);
    terminal.until("! member 1 get deployment web", &["not found"]);
    assert_eq!(terminal.run(uid), before);

    // The fix does not wait for an hour.
    let waits = "wait: true, timeoutSeconds: 3600";
    deliver_chart(
        terminal,
        waits,
        "{v: 4, fail: 'members.tombolo.io/fail: NotReady'}",
    );
    has(terminal, 1, "deployment web", "image: a:4");
    deliver_chart(terminal, "", "v: 5");
    has(terminal, 1, "deployment web", "image: a:5");
    terminal.run(READY);
    assert_eq!(terminal.run(uid), before);
}

#[test]
fn a_failed_test_rolls_its_wave_back() {
    const TEST: &str = "{apiVersion: v1, kind: Pod, metadata: {name: smoke, annotations: {helm.sh/hook: test}}, spec: {restartPolicy: Never, \
        hostNetwork: true, containers: [{name: a, image: 'busybox:1.37', envFrom: [{configMapRef: {name: web}}], \
        command: [sh, -c, 'echo it serves $v; test $v != broken']}]}}";
    const ROLLOUT: &str = "{apiVersion: apps.tombolo.io/v1alpha1, kind: Rollout, metadata: {name: app}, \
        spec: {subscription: app, progressDeadline: 1h, waves: [{name: all, count: 100%}]}}";
    let Some(site) = Site::enter(
        "first_hour::gitops::releases::a_failed_test_rolls_its_wave_back",
        &[],
    ) else {
        return;
    };
    let terminal = &mut start(&site, "helm4", 0);
    let _west = clusters(&site, terminal, ["west"], &[]);
    terminal.run("west() { kubectl --kubeconfig .kube/west \"$@\"; }");
    terminal.run("tombolo join --name west --allow-all --parent-url https://127.0.0.1:8443 > west.yaml");
    terminal.run("tombolo agent --join-file west.yaml --kubeconfig .kube/west --secure-port 0 2>agent.log &");
    write(
        terminal,
        &[
            ("deploy/chart/templates/map.yaml", MAP),
            ("deploy/chart/templates/test.yaml", TEST),
            ("deploy/app/rollout.yaml", ROLLOUT),
        ],
    );
    let options = "test: {enable: true}";
    deliver_chart(terminal, options, "v: good");
    terminal.run(READY);
    expect(terminal, "west logs smoke", "it serves good");

    deliver_chart(terminal, options, "v: broken");
    terminal.until("! tombolo status app", &["the test Pod default/smoke"]);
    terminal.until("tombolo logs --subscription app", &["it serves broken"]);
    terminal.run("kubectl annotate rollouts.apps.tombolo.io app apps.tombolo.io/fail-fast=true");
    terminal.until("! tombolo rollout status app", &["RolledBack"]);
    terminal.until("west logs smoke", &["it serves good"]);
    terminal.run("kubectl wait subscription app --for=condition=Available --timeout=2m");
}

fn definition(api: &str, kind: &str, name: &str, spec: &str) -> String {
    format!(
        "--- {{apiVersion: {api}, kind: {kind}, metadata: {{name: {name}, namespace: default}}, spec: {{interval: 1h, {spec}}}}}\n"
    )
}

const GIT: &str = "sourceRef: {kind: GitRepository, name: flux-system, namespace: flux-system}";
const ADD_ROOT: &str = "tombolo source add app --url $PWD/deploy --from flux --path cluster --to-all";

fn kustomization(spec: &str) -> String {
    let spec = format!("path: ./app, prune: true, {GIT}, {spec}");
    definition("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "app", &spec)
}

fn release(name: &str, spec: &str) -> String {
    let spec = format!("chart: {{spec: {{chart: ./chart, {GIT}}}}}, {spec}");
    definition("helm.toolkit.fluxcd.io/v2", "HelmRelease", name, &spec)
}

#[test]
fn each_cluster_has_its_own_variables_and_a_hold_stops_only_its_dependents() {
    let test = "first_hour::gitops::releases::each_cluster_has_its_own_variables_and_a_hold_stops_only_its_dependents";
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let terminal = &mut start(&site, "helm4", 2);
    let releases = |value: &str, first: &str| {
        let values = format!("values: {{v: '{value}-${{SITE}}'}}");
        [
            release("first", &format!("{values}, {first}")),
            release("second", &format!("{values}, dependsOn: [{{name: first}}]")),
            release("other", &values),
        ]
        .concat()
    };
    let root = kustomization("postBuild: {substituteFrom: [{kind: ConfigMap, name: vars}]}");
    write(
        terminal,
        &[
            METADATA,
            ("deploy/chart/templates/map.yaml", MAP),
            ("deploy/cluster/app.yaml", &root),
            ("deploy/app/all.yaml", &releases("one", "")),
        ],
    );
    let copy = "tombolo source copy app configmap/default/vars --path cluster";
    terminal.run(&format!(
        "for n in 1 2; do member $n create cm vars --from-literal=SITE=s$n; done; commit all && {copy} && {ADD_ROOT} && {READY}"
    ));
    has(terminal, 1, "cm second", "v: one-s1");
    has(terminal, 2, "cm second", "v: one-s2");
    terminal.run("member 2 patch cm vars -p '{\"data\": {\"SITE\": \"moved\"}}'");
    terminal.until(
        "tombolo status app",
        &["in member-2: ConfigMap default/vars differs from its copy on the hub in SITE"],
    );
    terminal.run(copy);
    has(terminal, 2, "cm second", "v: one-moved");

    let held = releases("two", "upgrade: {preserveValues: true}");
    write(terminal, &[("deploy/app/all.yaml", &held)]);
    expect(
        terminal,
        "commit held && ! tombolo source sync app",
        "preserveValues",
    );
    has(terminal, 1, "cm other", "v: two-s1");
    let values = "member 1 get cm first second -o jsonpath={..data.v}";
    expect(terminal, values, "one-s1 one-s1");
    deliver(terminal, &[("deploy/app/all.yaml", &releases("two", ""))]);
    terminal.until(values, &["two-s1 two-s1"]);
    terminal.run(READY);
}

#[test]
fn a_root_drops_and_suspends_releases() {
    let test = "first_hour::gitops::releases::a_root_drops_and_suspends_releases";
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let terminal = &mut start(&site, "helm4", 1);
    a_root_is_deleted_while_a_drop_waits(terminal);
    terminal.until("! kubectl get sources,subscriptions -o name | grep .", &[]);
    terminal.run("git -C deploy rm -rq .");
    a_suspended_release_stays_as_it_is(terminal);
}

fn a_suspended_release_stays_as_it_is(terminal: &mut Terminal) {
    const SERVICE: &str = "{apiVersion: v1, kind: Service, metadata: {name: '{{ .Release.Name }}'}, \
        spec: {type: '{{ .Values.type }}', ports: [{port: 80}]}}";
    let all = |value: &str, is_suspended: bool| {
        let own = "valuesFrom: [{kind: Secret, name: own, valuesKey: k, targetPath: type}]";
        let values = format!("values: {{v: {value}}}");
        [
            release("failed", &format!("suspend: {is_suspended}, {own}")),
            release("waiting", "dependsOn: [{name: failed}]"),
            release("healthy", &format!("suspend: {is_suspended}, {values}")),
            release("other", &values),
        ]
        .concat()
    };
    write(
        terminal,
        &[
            METADATA,
            ("deploy/chart/templates/map.yaml", MAP),
            ("deploy/chart/templates/service.yaml", SERVICE),
            ("deploy/cluster/app.yaml", &kustomization("")),
            ("deploy/app/all.yaml", &all("one", false)),
        ],
    );
    terminal.run(&format!(
        "member 1 create secret generic own --from-literal=k=hunter2 && commit all && {ADD_ROOT}"
    ));
    terminal.until(
        "! tombolo status app.default.app",
        &["Unsupported value: \"***\""],
    );
    has(terminal, 1, "cm healthy", "v: one");

    let unreleased = MAP.replace("data: {", "data: {edit: unreleased, ");
    deliver(
        terminal,
        &[
            ("deploy/app/all.yaml", &all("two", true)),
            ("deploy/chart/templates/map.yaml", &unreleased),
        ],
    );
    terminal.until(
        "! tombolo status app.default.app",
        &["ERROR", "it is suspended, and stays at its failed revision"],
    );
    has(terminal, 1, "cm other", "v: two");
    terminal.run("! kubectl get desc,hr,events -A -o yaml | grep hunter2 && ! member 1 get cm waiting");

    terminal.run("tombolo rollout undo app.default.app");
    has(terminal, 1, "cm other", "v: one");
    terminal.until("kubectl get desc -A -o yaml", &["suspended by a later revision"]);

    deliver(terminal, &[("deploy/app/all.yaml", &all("three", false))]);
    let data = "member 1 get cm healthy -o jsonpath={.data}";
    terminal.until(data, &["{\"v\":\"three\"}"]);

    // Nor does a move release the edit. The receivers apply the commit before and after the giver, as dependsOn orders them.
    let healthy = |value: &str| release("healthy", &format!("values: {{v: {value}}}"));
    let other = |spec: &str| kustomization(spec).replace("app,", "other,");
    let keep = "{apiVersion: v1, kind: ConfigMap, metadata: {name: keep, namespace: default}}\n";
    deliver(
        terminal,
        &[
            ("deploy/cluster/other.yaml", &other("dependsOn: [{name: app}]")),
            ("deploy/app/all.yaml", keep),
            ("deploy/other/all.yaml", &healthy("four")),
        ],
    );
    terminal.until(data, &["{\"v\":\"four\"}"]);
    deliver(
        terminal,
        &[
            ("deploy/app/all.yaml", &(keep.to_owned() + &healthy("five"))),
            ("deploy/other/all.yaml", &keep.replace("keep", "rest")),
        ],
    );
    terminal.until(data, &["{\"v\":\"five\"}"]);
}

fn a_root_is_deleted_while_a_drop_waits(terminal: &mut Terminal) {
    let root = kustomization("") + &kustomization("").replace("app,", "next,");
    let map = |name: &str| {
        format!("--- {{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}, namespace: default}}}}\n")
    };
    write(
        terminal,
        &[
            METADATA,
            ("deploy/chart/templates/map.yaml", MAP),
            ("deploy/cluster/all.yaml", &root),
            ("deploy/app/all.yaml", &(map("stays") + &release("dropped", ""))),
            ("deploy/next/all.yaml", &map("next")),
        ],
    );
    terminal.run(&format!("commit all && {ADD_ROOT} && {READY}"));
    let fails = release("fails", "valuesFrom: [{kind: Secret, name: missing}]");
    deliver(
        terminal,
        &[
            ("deploy/app/all.yaml", &map("stays")),
            ("deploy/next/all.yaml", &fails),
        ],
    );
    terminal.until("! tombolo status app", &["default/dropped stays until"]);
    terminal.run("kubectl delete source app --timeout=2m && ! member 1 get cm dropped");
}
