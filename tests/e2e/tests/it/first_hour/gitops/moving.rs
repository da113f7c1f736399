//! The way to a root: each remedy of its dry run is followed as it is printed.

use e2e::Site;
use serde_json::{Value, json};

use super::charts::{has, write};
use super::releases::start;
use super::roots::{ADD, kustomization, map};
use super::{Terminal, expect};

/// Runs the commands at the end of the output in a file.
fn paste(terminal: &mut Terminal, file: &str) -> String {
    terminal.run(&format!(
        "sed '1,/^To go on, run:/d' {file} | tr -d '\\r' >commands && bash -e commands </dev/null"
    ))
}

/// Commits a Flux repository with two remotes, and gives the members the objects that it names.
fn write_layers(terminal: &mut Terminal) {
    let home = terminal.home.display().to_string();
    let variables = |names: [&str; 2]| {
        let [secret, map] = names;
        format!(
            "postBuild: {{substituteFrom: [{{kind: Secret, name: {secret}}}, {{kind: ConfigMap, name: {map}}}]}}"
        )
    };
    let release = "--- {apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: db, namespace: default}, spec: {chart: {spec: \
        {chart: ./chart, sourceRef: {kind: GitRepository, name: flux-system, namespace: flux-system}}}, valuesFrom: \
        [{kind: Secret, name: present}, {kind: Secret, name: first}, {kind: ConfigMap, name: second}, {kind: Secret, name: spare, optional: true}]}}";
    let many = String::from_iter((0..45).map(|it| kustomization(&format!("app-{it}"), "path: app")));
    // Each layer is named only by the one before: two copies, a remote, another remote, and two more copies.
    write(
        terminal,
        &[
            (
                "deploy/top/all.yaml",
                &(kustomization("outer", &format!("path: outer, {}", variables(["a", "b"]))) + &many),
            ),
            (
                "deploy/outer/all.yaml",
                &(kustomization("middle", "path: middle") + release),
            ),
            (
                "deploy/middle/kustomization.yaml",
                &format!("resources: ['file://{home}/one//base']"),
            ),
            (
                "deploy/app/kustomization.yaml",
                &format!("resources: ['file://{home}/one//empty']"),
            ),
            ("one/empty/kustomization.yaml", "resources: []"),
            (
                "one/base/kustomization.yaml",
                &format!("resources: ['file://{home}/two//base']"),
            ),
            ("two/base/kustomization.yaml", "resources: [all.yaml]"),
            (
                "two/base/all.yaml",
                &kustomization("inner", &format!("path: inner, {}", variables(["c", "d"]))),
            ),
            ("deploy/inner/all.yaml", &map("site", "${c}-${d}")),
            (
                "deploy/chart/Chart.yaml",
                "{apiVersion: v2, name: db, version: 1.0.0}",
            ),
            ("deploy/chart/templates/all.yaml", &map("db", "")),
        ],
    );
    terminal.run("for r in one two; do git init -qb main $r && git -C $r add . && git -C $r -c user.name=T -c user.email=t@example.com commit -qm a; done");
    terminal.run(
        "commit one && for n in 1 2; do member $n create ns flux-system && member $n create secret generic present && \
         for s in a c; do member $n -n flux-system create secret generic $s --from-literal=$s=hunter$n; done && \
         for m in b d; do member $n -n flux-system create cm $m --from-literal=$m=x; done; done",
    );
}

#[test]
fn one_dry_run_on_a_terminal_finds_every_layer() {
    let Some(site) = Site::enter(
        "first_hour::gitops::moving::one_dry_run_on_a_terminal_finds_every_layer",
        &[],
    ) else {
        return;
    };
    let terminal = &mut start(&site, "helm4", 2);
    write_layers(terminal);
    let add = format!("tombolo {ADD} --from flux --path top");

    for run in [
        format!("{add} --dry-run </dev/null"),
        format!("echo n | script -qec '{add} --dry-run' /dev/null"),
    ] {
        let shown = terminal.run(&format!("! {run}"));
        e2e::contains(
            &shown,
            &[
                "configmap/flux-system/b secret/flux-system/a",
                "held: 46",
                "(45 times; also ",
            ],
        );
        assert!(shown.lines().count() <= 40 && !shown.contains("/two"), "{shown}");
    }
    let document: Value =
        serde_json::from_str(&terminal.run(&format!("! {add} --dry-run -o json 2>/dev/null </dev/null")))
            .unwrap();
    let sizes = ["applications", "errors", "commands"].map(|it| document[it].as_array().unwrap().len());
    assert_eq!(sizes, [47, 47, 2]);
    assert_eq!(document["applications"][0]["outcome"], json!("held"));

    let shown = terminal.run(&format!(
        "yes | head | script -qec '{add} --dry-run' /dev/null >first; cat first"
    ));
    e2e::contains(
        &shown,
        &[
            "held: 0",
            "the values in configmap/default/second, secret/default/first;",
        ],
    );
    assert_eq!(
        terminal.run("kubectl get sources,secrets,configmaps -l apps.tombolo.io/root -o name"),
        ""
    );
    e2e::contains(
        &paste(terminal, "first"),
        &["Applications: 49", "held: 0", "created (dry run)"],
    );
    terminal.run("tail -1 commands | sed s/--dry-run// | bash");
    has(terminal, 2, "cm site", "hunter2-x");

    write(terminal, &[("deploy/inner/all.yaml", &map("site", "edited"))]);
    let plan = terminal.until(
        "! tombolo plan -f deploy --subscription r",
        &["r.inner changed", "48 application(s) unchanged"],
    );
    assert!(!plan.contains("r.app-"), "{plan}");
}

#[test]
fn application_sets_get_what_argo_cd_knows_of_the_clusters() {
    let Some(site) = Site::enter(
        "first_hour::gitops::moving::application_sets_get_what_argo_cd_knows_of_the_clusters",
        &[],
    ) else {
        return;
    };
    let terminal = &mut start(&site, "helm4", 2);
    let set = |name: &str, selector: &str| {
        format!(
            "--- {{apiVersion: argoproj.io/v1alpha1, kind: ApplicationSet, metadata: {{name: {name}, namespace: argocd}}, spec: {{goTemplate: true, \
         generators: [{{clusters: {{selector: {selector}}}}}], template: {{metadata: {{name: '{name}-{{{{.name}}}}'}}, spec: {{project: default, \
         source: {{repoURL: '{{{{.metadata.annotations.repo}}}}', path: {name}}}, destination: {{server: '{{{{.server}}}}'}}, syncPolicy: {{automated: {{}}}}}}}}}}}}\n"
        )
    };
    let url = terminal.home.join("deploy");
    let secret = |name: &str, is_enabled: bool| {
        format!(
            "---\n{{apiVersion: v1, kind: Secret, metadata: {{name: {name}, namespace: argocd, annotations: {{repo: {url:?}}}, labels: \
         {{argocd.argoproj.io/secret-type: cluster, addon: '{is_enabled}'}}}}, stringData: {{name: {name}, server: 'https://{name}.example', config: hunter2}}}}\n"
        )
    };
    write(
        terminal,
        &[
            (
                "deploy/top/all.yaml",
                &(set("addon", "{matchLabels: {addon: 'true'}}") + &set("base", "{}")),
            ),
            ("deploy/addon/all.yaml", &map("addon", "on")),
            ("deploy/base/all.yaml", &map("base", "on")),
            (
                "secrets.yaml",
                &[
                    secret("member-1", false),
                    secret("member-2", true),
                    secret("absent", true),
                ]
                .concat(),
            ),
        ],
    );
    terminal.run("commit one && member 1 create ns argocd && member 1 apply -f secrets.yaml");
    let (add, copy) = (
        format!("tombolo {ADD} --from argocd --path top"),
        "tombolo clusters copy-from-argocd",
    );
    e2e::contains(
        &terminal.run(&format!("! {add} --dry-run")),
        &[
            "ApplicationSet argocd/addon: spec.generators[0]: it has no results",
            "is not a URL",
            copy,
        ],
    );

    let unchanged = "! kubectl get managedclusters -A -o yaml | grep -E 'addon|hunter2'";
    for (command, expected) in [
        (format!("{copy} member-1 --dry-run"), "+ label addon=true"),
        (
            format!("! echo n | script -qec '{copy} member-1' /dev/null"),
            "cancelled",
        ),
        (format!("! {copy} member-2"), "no Secret has the label"),
        (
            format!("! sed /member-2/s/true/-invalid/ secrets.yaml | {copy} -f -"),
            "-invalid",
        ),
        (
            format!(
                "! sed 's/stringData: {{name: absent/stringData: {{name: member-1/' secrets.yaml | {copy} -f -"
            ),
            "two Secrets",
        ),
    ] {
        expect(terminal, &command, expected);
        terminal.run(unchanged);
    }
    e2e::contains(
        &terminal.run(&format!("{copy} member-1 --yes")),
        &["tombolo join --name absent ", "2 cluster(s) configured"],
    );
    expect(
        terminal,
        &format!("{copy} -f secrets.yaml --yes"),
        "0 cluster(s) configured",
    );
    terminal.run("! kubectl get managedclusters -A -o yaml | grep -E 'hunter2|aHVudGVy'");
    assert!(!terminal.run(&format!("{add} --dry-run")).contains("no results"));
    terminal.run(&add);
    has(terminal, 2, "cm addon", "v: \"on\"");
    has(terminal, 1, "cm base", "v: \"on\"");
    terminal.run("! member 1 get cm addon");
}
