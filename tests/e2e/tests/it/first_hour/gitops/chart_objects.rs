//! Charts that the hub renders, with the real Helm.

use e2e::Site;

use super::charts::{CLAIM, OWN, has, helm_chart, write};
use super::{Terminal, expect};

const MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: web}\n\
                   data: {v: '{{ .Values.v }}', api: 'is-{{ .Capabilities.APIVersions.Has \"late.example.com/v1/Widget\" }}'}";
const SECRET: &str =
    "apiVersion: v1\nkind: Secret\nmetadata: {name: web}\nstringData: {key: '{{ randAlpha 20 }}'}";
const WORKLOAD: &str = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: web}\nspec:\n  selector: {matchLabels: {app: web}}\n  \
                        template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: web}]}}";
const ONLY_IN_CLUSTER: &str = "{{ if lookup \"v1\" \"Namespace\" \"\" \"default\" }}\napiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: looked-up}\n\
                               spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}\n{{ end }}";
const PASSWORD: &str = "member 1 get secret web -n store -o jsonpath={.data.key}";
const UIDS: &str = "member 1 get pvc/web-data pvc/looked-up crd/widgets.own.example.com ns/store -n store -o jsonpath={..uid}";

fn crd(name: &str) -> String {
    format!(
        "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nmetadata: {{name: widgets.{name}.example.com}}\n\
         spec: {{group: {name}.example.com, scope: Namespaced, names: {{kind: Widget, plural: widgets}}, \
         versions: [{{name: v1, served: true, storage: true, schema: {{openAPIV3Schema: {{type: object}}}}}}]}}\n"
    )
}

fn switch(terminal: &mut Terminal, mode: &str, releases: u8) {
    terminal.run(&format!(r#"kubectl patch source web --type merge -p '{{"spec": {{"chartMode": "{mode}"}}}}' && tombolo source sync web"#));
    terminal.until(
        "echo releases=$(member 1 get secrets -n store -l owner=helm -o name | head -1 | wc -l)",
        &[&format!("releases={releases}")],
    );
    terminal.run("kubectl wait source web --for=condition=Ready --timeout=90s");
}

#[test]
fn a_chart_is_delivered_as_objects() {
    let Some(site) = Site::enter(
        "first_hour::gitops::chart_objects::a_chart_is_delivered_as_objects",
        &[],
    ) else {
        return;
    };
    let terminal = &mut super::open(&site);
    terminal.run("ln -sf $TOMBOLO_REALKUBE/bin/helm4 bin/helm && git init -qb main deploy");
    // The demo's members accept CRDs.
    terminal.until(
        "tombolo up --demo --without search,pools --allow-local-sources 2>hub.log &",
        &["Ctrl-C stops everything"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig");
    let values = format!(
        "{OWN}\nmetadata: {{name: values}}\nspec: {{subscription: web, valuesFiles: ['{{{{ .cluster.labels.env }}}}/a.yaml']}}\n"
    );
    write(
        terminal,
        &[
            (
                "deploy/web/Chart.yaml",
                "apiVersion: v2\nname: web\nversion: 1.0.0",
            ),
            (
                "deploy/web/templates/a.yaml",
                &[MAP, SECRET, CLAIM, WORKLOAD, ONLY_IN_CLUSTER].join("\n---\n"),
            ),
            ("deploy/web/crds/a.yaml", &crd("own")),
            ("deploy/web/tombolo.yaml", &values),
            ("deploy/web/prod/a.yaml", "v: first"),
            ("deploy/web/test/a.yaml", "v: test"),
            ("deploy/web/dev/a.yaml", "v: dev"),
            ("deploy/web/large/a.yaml", &format!("v: {}", "x".repeat(300_000))),
            ("late.yaml", &crd("late")),
        ],
    );
    terminal.run("tombolo clusters label member-1 env=prod && commit chart");
    terminal.run("tombolo source add web --url $PWD/deploy --path web --default-namespace store --to env");
    has(terminal, 1, "cm web -n store", "v: first");
    expect(
        terminal,
        "kubectl get overrides.apps.tombolo.io values -o yaml",
        "stored with the Source",
    );
    has(terminal, 1, "deployment web -n store", "uid");
    let (uids, password) = (terminal.run(UIDS), terminal.run(PASSWORD));
    switch(terminal, "objects", 0);
    assert_eq!(terminal.run(UIDS), uids);
    assert_eq!(terminal.run(PASSWORD), password);

    let patch = format!(
        "{values}---\n{OWN}\nmetadata: {{name: patch}}\nspec: {{subscription: web, target: {{kind: ConfigMap, name: web}}, patch: {{data: {{by: patch}}}}}}"
    );
    write(terminal, &[("deploy/web/tombolo.yaml", &patch)]);
    terminal.run("commit patch && tombolo source sync web");
    has(terminal, 1, "cm web -n store", "by: patch");
    let revision = terminal.run("kubectl get subscriptionrevisions -o name | grep -c /web");

    // One cluster joins and another gains an API, without a commit.
    terminal.run("tombolo clusters label member-2 env=test && member 1 apply -f late.yaml");
    has(terminal, 2, "cm web -n store", "v: test");
    has(terminal, 1, "cm web -n store", "api: is-true");
    assert_eq!(terminal.run(PASSWORD), password);
    // It exits with 1 for a difference, such as a new password.
    terminal.until(
        "tombolo plan -f deploy --subscription web; echo code=$?",
        &["code=0"],
    );

    // An undo reaches the upgraded cluster, and a join does not end it.
    terminal.run(&format!(
        "tombolo rollout undo web --to-revision {} --yes",
        revision.trim()
    ));
    has(terminal, 1, "cm web -n store", "api: is-false");
    terminal.run("tombolo clusters label member-3 env=dev");
    terminal.until(
        "tombolo source sync web; tombolo status || true",
        &["are not rendered for the cluster", "rolled back on the hub"],
    );
    has(terminal, 2, "cm web -n store", "v: test");

    write(terminal, &[("deploy/web/tombolo.yaml", &values)]);
    terminal.run("commit unpatch && tombolo source sync web");
    has(terminal, 3, "cm web -n store", "v: dev");
    switch(terminal, "release", 1);
    assert_eq!(terminal.run(UIDS), uids);
    a_remote_chart_reaches_only_its_remote(terminal);
}

fn a_remote_chart_reaches_only_its_remote(terminal: &mut Terminal) {
    let schema = r#"{"$ref": "http://127.0.0.1:8879/missing.json"}"#;
    write(
        terminal,
        &[
            (
                "remote/Chart.yaml",
                "apiVersion: v2\nname: remote\nversion: 1.2.0",
            ),
            ("remote/values.schema.json", schema),
            (
                "remote/charts/sub/Chart.yaml",
                "apiVersion: v2\nname: sub\nversion: 1.0.0",
            ),
            ("remote/charts/sub/values.schema.json", schema),
            // What follows a long output must not be cut off.
            (
                "remote/templates/a.yaml",
                &format!("# {{{{ repeat 1100000 \"x\" }}}}\n{MAP}"),
            ),
            (
                "deploy/remote/a.yaml",
                &helm_chart(
                    "remote",
                    "repo: 'http://127.0.0.1:8879', chart: remote, version: ^1, targetNamespace: remote",
                ),
            ),
        ],
    );
    terminal.run("helm package remote -d repo && helm repo index repo && busybox httpd -p 127.0.0.1:8879 -h repo && commit remote");
    expect(
        terminal,
        "! tombolo source add remote --url $PWD/deploy --path remote --to-all --chart-mode objects",
        "--remote",
    );
    terminal.run("tombolo source add allowed --url $PWD/deploy --path remote --to-all --chart-mode objects --remote http://127.0.0.1:8879");
    has(terminal, 1, "cm web -n remote", "api: is-true");
}
