//! Charts and values files in Git, with the real Helm and kustomize.

use std::fs;

use e2e::Site;

use super::{Terminal, expect};

pub(super) const OWN: &str = "apiVersion: apps.tombolo.io/v1alpha1\nkind: Override";
const MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: web}\n\
                   data: {v: '{{ .Values.v }}', edit: one, lib: '{{ include \"lib\" . }}', files: '{{ .Files.Glob \"values*\" | len }}'}";
pub(super) const CLAIM: &str = "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: '{{ .Release.Name }}-data'}\n\
                     spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}";
const SECRET: &str =
    "apiVersion: v1\nkind: Secret\nmetadata: {name: web}\nstringData:\n  kept: hunter2\n  dropped: a\n";

pub(super) fn write(terminal: &Terminal, files: &[(&str, &str)]) {
    for (name, text) in files {
        let path = terminal.home.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
}

pub(super) fn helm_chart(name: &str, spec: &str) -> String {
    format!(
        "apiVersion: apps.clusternet.io/v1alpha1\nkind: HelmChart\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n"
    )
}

pub(super) fn has(terminal: &mut Terminal, member: u8, object: &str, text: &str) {
    terminal.until(&format!("member {member} get {object} -o yaml"), &[text]);
}

#[test]
fn charts_come_from_git() {
    let Some(site) = Site::enter("first_hour::gitops::charts::charts_come_from_git", &[]) else {
        return;
    };
    let terminal = &mut super::open(&site);
    terminal.run("ln -sf $TOMBOLO_REALKUBE/bin/helm4 bin/helm && git init -qb main deploy");
    terminal.until(
        "tombolo up --demo --members 2 --without search,pools,console --allow-local-sources 2>hub.log &",
        &["Ctrl-C stops everything"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig");
    for label in ["member-1 env=staging", "member-2 env=prod"] {
        terminal.until(&format!("tombolo clusters label {label}"), &[]);
    }
    write(
        terminal,
        &[(
            "remote/templates/map.yaml",
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: remote}\ndata: {v: '{{ .Chart.Version }}'}",
        )],
    );
    for version in ["1.0.0", "1.1.0", "2.0.0"] {
        write(
            terminal,
            &[(
                "remote/Chart.yaml",
                &format!("apiVersion: v2\nname: remote\nversion: {version}"),
            )],
        );
        terminal.run("helm package remote -d repo");
    }
    terminal.run("helm repo index repo && busybox httpd -p 127.0.0.1:8879 -h repo");

    a_chart_has_values_for_each_cluster(terminal);
    a_rename_names_the_claim(terminal);
    a_version_differs_between_clusters(terminal);
    a_directory_is_applied(terminal);
    a_takeover_can_be_undone(terminal);
    a_dropped_field_is_a_warning(terminal);
}

/// The feature gate of `hostnameOverride` is off in the members. They only normalize `paused` and the quantity.
fn a_dropped_field_is_a_warning(terminal: &mut Terminal) {
    let templates = |field: &str, hook: &str| {
        let pod = format!(
            "{field} containers: [{{name: main, image: shop, resources: {{requests: {{cpu: 1000m}}}}}}]"
        );
        let job = |name: &str, annotations: &str| {
            format!(
                "apiVersion: batch/v1\nkind: Job\nmetadata: {{{name}, annotations: {{{annotations}}}}}\n\
                 spec: {{template: {{spec: {{restartPolicy: Never, {pod}}}}}}}"
            )
        };
        [
            format!(
                "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: gated}}\n\
                 spec: {{paused: false, selector: {{matchLabels: {{a: b}}}}, template: {{metadata: {{labels: {{a: b}}}}, spec: {{{pod}}}}}}}"
            ),
            job("name: 'job-{{ .Release.Revision }}'", ""),
            job(hook, "helm.sh/hook: pre-rollback"),
            "apiVersion: v1\nkind: Service\nmetadata: {name: kept, annotations: {helm.sh/hook: pre-install}}\n\
             spec: {ports: [{port: 80}]}".to_owned(),
            job("name: never-run", "helm.sh/hook: test"),
        ]
        .join("\n---\n")
    };
    write(
        terminal,
        &[
            ("gated/Chart.yaml", "apiVersion: v2\nname: gated\nversion: 1.0.0"),
            (
                "gated/templates/a.yaml",
                &templates("hostnameOverride: till,", "name: hook"),
            ),
        ],
    );
    let apply = "tombolo apply --chart ./gated --subscription gated --to env=staging";
    let await_warnings = |terminal: &mut Terminal, job: &str, hook: &str| {
        for object in ["Deployment default/gated", hook, job] {
            let warning = format!("{object}: the cluster dropped spec.template.spec.hostnameOverride");
            terminal.until("tombolo status gated", &[&warning]);
        }
        terminal
            .run("! kubectl get subscription gated -o yaml | grep -e Drifted -e never-run -e default/kept");
    };
    terminal.run(apply);
    await_warnings(terminal, "Job default/job-1", "Job default/hook");

    terminal.run("kubectl annotate helmchart gated apps.tombolo.io/drift=ignore");
    write(
        terminal,
        &[(
            "gated/templates/a.yaml",
            &templates("hostnameOverride: desk,", "generateName: any-"),
        )],
    );
    terminal.run(apply);
    await_warnings(terminal, "Job default/job-2", "Job default/any-xxxxx");
    terminal.run("kubectl get helmreleases -A -o yaml | grep 'drift: ignore'");

    write(
        terminal,
        &[(
            "gated/templates/a.yaml",
            &templates("", "name: refused, namespace: absent"),
        )],
    );
    terminal.run(apply);
    terminal.until(
        "tombolo status gated",
        &["Job absent/refused cannot be checked for dropped fields"],
    );

    write(
        terminal,
        &[("gated/templates/a.yaml", &templates("", "name: hook"))],
    );
    terminal.run(apply);
    terminal.until(
        "member 1 get secret -l name=gated,status=deployed",
        &["sh.helm.release.v1.gated.v4"],
    );
    terminal.until(
        "kubectl get subscription gated -o yaml | grep dropped || echo cleared",
        &["cleared"],
    );
}

fn a_chart_has_values_for_each_cluster(terminal: &mut Terminal) {
    let dependencies = "[{name: lib, version: 1.0.0, repository: 'file://../lib'}, {name: remote, version: ^1, repository: 'http://127.0.0.1:8879'}]";
    let values = format!(
        "{OWN}\nmetadata: {{name: web}}\nspec: {{subscription: web, valuesFiles: ['values-{{{{ .cluster.labels.env }}}}.yaml']}}"
    );
    write(
        terminal,
        &[
            (
                "deploy/charts/web/Chart.yaml",
                &format!("apiVersion: v2\nname: web\nversion: 1.0.0\ndependencies: {dependencies}"),
            ),
            (
                "deploy/charts/web/Chart.lock",
                "dependencies: [{name: remote, version: 1.0.0, repository: 'http://127.0.0.1:8879'}]",
            ),
            ("deploy/charts/web/templates/map.yaml", MAP),
            ("deploy/charts/web/templates/claim.yaml", CLAIM),
            ("deploy/charts/web/templates/secret.yaml", SECRET),
            ("deploy/charts/web/values-staging.yaml", "v: staging"),
            ("deploy/charts/web/values-prod.yaml", "\u{feff}v: prod\r\n"),
            (
                "deploy/charts/lib/Chart.yaml",
                "apiVersion: v2\nname: lib\nversion: 1.0.0\ntype: library",
            ),
            (
                "deploy/charts/lib/templates/_lib.tpl",
                "{{ define \"lib\" }}shared{{ end }}",
            ),
            (
                "deploy/base/chart.yaml",
                &helm_chart("web", "chart: ../charts/web, targetNamespace: default"),
            ),
            ("deploy/base/values.yaml", &values),
            (
                "deploy/base/kustomization.yaml",
                "resources: [chart.yaml, values.yaml]",
            ),
            (
                "deploy/apps/web/kustomization.yaml",
                "resources: [../../base]\nnamespace: only-in-members",
            ),
        ],
    );
    terminal.run("commit First && tombolo source add web --url ~/deploy --path apps/web --to-all");
    let ready = "kubectl wait source web --for=condition=Ready --timeout=2m";
    terminal.run(ready);
    has(
        terminal,
        1,
        "configmap web",
        "edit: one files: \"0\" lib: shared v: staging",
    );
    has(terminal, 2, "configmap web", "v: prod");
    has(terminal, 2, "configmap remote", "v: 1.0.0");

    // Staging's values upgrade only staging.
    terminal.run(&format!("echo 'v: next' > deploy/charts/web/values-staging.yaml && commit Values && tombolo source sync web && {ready}"));
    has(terminal, 1, "configmap web", "v: next");
    terminal.run("! member 2 get secret sh.helm.release.v1.web.v2");

    terminal
        .run("sed -i 's/edit: one/edit: two/; s/hunter2/hunter3/; /dropped/d' deploy/charts/web/templates/*");
    let plan = terminal.run("! tombolo plan -f deploy --subscription web");
    e2e::contains(
        &plan,
        &[
            "~ ConfigMap default/web",
            "data.edit: one -> two",
            "stringData.kept: changed",
        ],
    );
    assert!(
        !plan.contains("hunter") && !plan.contains("This deletes"),
        "{plan}"
    );
    terminal.run(&format!("commit Edit && tombolo source sync web && {ready}"));
    has(terminal, 2, "configmap web", "edit: two");
    terminal.until(
        "kubectl get subscription web -o yaml",
        &["Drifted", "data.dropped"],
    );
    terminal.run("tombolo sync web");
    terminal.until("member 2 get secret web -o jsonpath={.data}", &[r#"{"kept""#]);

    terminal.run("tombolo clusters label member-2 env=none --overwrite");
    terminal.until(
        "! tombolo status web",
        &["values-none.yaml does not exist", "member-2"],
    );
    terminal.run(
        "tombolo clusters label member-2 env=prod --overwrite && mv deploy away && tombolo rollout undo web",
    );
    has(terminal, 2, "configmap web", "edit: one");
    terminal.run(&format!(
        "mv away deploy && tombolo source sync web --force && {ready}"
    ));
}

fn a_rename_names_the_claim(terminal: &mut Terminal) {
    terminal.run("sed -i 's/name: web/name: shop/' deploy/base/chart.yaml");
    let note =
        "This deletes PersistentVolumeClaim default/web-data with its data in member-1, member-2, unless";
    expect(terminal, "! tombolo plan -f deploy --subscription web", note);
    terminal.run("git -C deploy checkout . && kubectl delete source web");
}

fn a_version_differs_between_clusters(terminal: &mut Terminal) {
    let version = format!(
        "{OWN}\nmetadata: {{name: next}}\nspec: {{subscription: remote, version: ^1, clusterSelector: {{matchLabels: {{env: staging}}}}}}"
    );
    let chart = helm_chart(
        "remote",
        "repo: 'http://127.0.0.1:8879', chart: remote, version: 1.0.0, targetNamespace: default",
    );
    write(
        terminal,
        &[("deploy/remote/app.yaml", &format!("{chart}---\n{version}"))],
    );
    terminal.run("commit Remote && tombolo source add remote --url ~/deploy --path remote --to-all");
    has(terminal, 1, "configmap remote", "v: 1.1.0");
    has(terminal, 2, "configmap remote", "v: 1.0.0");
    expect(
        terminal,
        "kubectl get helmchart remote -o jsonpath={.status.overrideVersions}",
        "1.1.0",
    );
}

/// The member stops serving the version of the release's object before the uninstall.
fn a_directory_is_applied(terminal: &mut Terminal) {
    let crd = |is_served: bool| {
        let version = |name, served, storage| {
            format!(
                "{{name: {name}, served: {served}, storage: {storage}, schema: {{openAPIV3Schema: {{type: object}}}}}}"
            )
        };
        format!(
            "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nmetadata: {{name: widgets.example.com}}\n\
             spec: {{group: example.com, scope: Namespaced, names: {{kind: Widget, plural: widgets}}, versions: [{}, {}]}}",
            version("v1beta1", is_served, false),
            version("v1", true, true)
        )
    };
    write(
        terminal,
        &[
            ("served.yaml", &crd(true)),
            ("withdrawn.yaml", &crd(false)),
            (
                "widget/Chart.yaml",
                "apiVersion: v2\nname: widget\nversion: 1.0.0",
            ),
            (
                "widget/templates/a.yaml",
                "apiVersion: example.com/v1beta1\nkind: Widget\nmetadata: {name: w}",
            ),
        ],
    );
    terminal.run("member 1 apply -f served.yaml && tombolo apply --chart ./widget --subscription widget --to env=staging");
    terminal.run("kubectl wait subscription widget --for=condition=Available --timeout=2m && member 1 apply -f withdrawn.yaml");
    terminal
        .run("kubectl delete subscription widget --timeout=2m && ! member 1 get widgets.v1.example.com w");
}

/// Argo CD has applied one claim without a release. Another has its mark against pruning.
fn a_takeover_can_be_undone(terminal: &mut Terminal) {
    let claim = |metadata: &str| CLAIM.replace("name: '{{ .Release.Name }}-data'", metadata);
    write(
        terminal,
        &[
            ("deploy/db/Chart.yaml", "apiVersion: v2\nname: db\nversion: 1.0.0"),
            ("deploy/db/templates/old.yaml", &claim("name: old")),
            ("deploy/db/templates/new.yaml", &claim("name: new")),
            (
                "deploy/db/templates/marked.yaml",
                &claim("name: marked, annotations: {argocd.argoproj.io/sync-options: Delete=false}"),
            ),
        ],
    );
    terminal.run("member 1 apply -f deploy/db/templates/old.yaml && member 1 label pvc old app.kubernetes.io/managed-by=Helm");
    terminal
        .run("member 1 annotate pvc old meta.helm.sh/release-name=db meta.helm.sh/release-namespace=default");
    terminal.run("commit Claims && tombolo source add db --url ~/deploy --path db --to env=staging");
    terminal.until(
        "member 1 get secret -l name=db,status=deployed",
        &["sh.helm.release.v1.db.v1"],
    );
    expect(
        terminal,
        "tombolo source add renamed --url ~/deploy --path db --to env=none",
        "second release beside HelmChart default/db",
    );
    terminal.run("kubectl delete source db --timeout=2m");
    // The demo retains the data that it would delete.
    has(terminal, 1, "pvc new", "retained-until");
    let left = terminal.run("member 1 get pvc old marked -o yaml");
    assert!(
        !left.contains("deletionTimestamp") && !left.contains("retained-until"),
        "{left}"
    );
}
