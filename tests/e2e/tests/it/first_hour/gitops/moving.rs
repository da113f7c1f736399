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

#[test]
fn a_root_excludes_definitions_and_plans_edits() {
    let test = "first_hour::gitops::moving::a_root_excludes_definitions_and_plans_edits";
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let terminal = &mut start(&site, "helm4", 1);
    an_excluded_definition_is_never_deleted(terminal);
    terminal.run("git -C deploy rm -rq .");
    a_plan_builds_only_what_an_edit_reaches(terminal);
}

fn an_excluded_definition_is_never_deleted(terminal: &mut Terminal) {
    const READY: &str = "kubectl wait source r --for=condition=Ready --timeout=2m";
    let release = |spec: &str| {
        format!(
            "--- {{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {{name: db, namespace: default}}, spec: {{{spec} chart: {{spec: \
        {{chart: ./chart, sourceRef: {{kind: GitRepository, name: flux-system, namespace: flux-system}}}}}}}}}}\n"
        )
    };
    let files = |terminal: &Terminal, fault: &str, value: &str| {
        let top = kustomization("base", &format!("{fault} path: base"))
            + &kustomization("web", "path: web, dependsOn: [{name: base}]");
        write(
            terminal,
            &[
                ("deploy/top/all.yaml", &top),
                ("deploy/base/all.yaml", &map("base", value)),
                ("deploy/web/all.yaml", &(map("web", value) + &release(fault))),
                (
                    "deploy/chart/Chart.yaml",
                    "{apiVersion: v2, name: db, version: 1.0.0}",
                ),
                ("deploy/chart/templates/all.yaml", &map("db", "installed")),
            ],
        );
    };
    files(terminal, "", "one");
    terminal.run(&format!(
        "commit one && tombolo {ADD} --from flux --path top && {READY}"
    ));
    files(terminal, "kubeConfig: {secretRef: {name: a}},", "two");
    terminal.run("commit two && ! tombolo source sync r");
    expect(
        terminal,
        "! tombolo source set r --exclude Deployment/a/b",
        "the kind must be one of",
    );
    let shown = terminal.run(&format!(
        "tombolo source set r --exclude base --exclude default/db --exclude misspelt && {READY}"
    ));
    e2e::contains(&shown, &["1 Excluded", "no definition is named \"misspelt\""]);
    has(terminal, 1, "cm web", "v: two");
    has(terminal, 1, "cm base", "v: one");
    terminal.run("tombolo source set r --include misspelt && tombolo source sync r && tombolo plan -f deploy --subscription r");
    terminal.until(
        "tombolo status r",
        &[
            "r.base Excluded",
            "flux-system/base",
            "HelmRelease default/db is excluded",
        ],
    );

    // Flux's names work too.
    expect(terminal, "tombolo status flux-system/web", "r.web");
    expect(terminal, "tombolo render web --cluster member-1", "v: two");
    terminal.run("tombolo source suspend web && tombolo source resume flux-system/web && tombolo sync web");
    expect(
        terminal,
        "! tombolo sync db",
        "only a part of the application r.web",
    );

    files(terminal, "", "three");
    terminal.run(&format!("commit three && tombolo source sync r && tombolo source set r --include base --include default/db && {READY}"));
    has(terminal, 1, "cm base", "v: three");
    terminal.run(&format!(
        "tombolo source set r --exclude r.base --exclude db && {READY}"
    ));
    write(
        terminal,
        &[
            ("deploy/top/all.yaml", &kustomization("web", "path: web")),
            ("deploy/web/all.yaml", &map("web", "four")),
        ],
    );
    terminal.run(&format!("commit four && tombolo source sync r && {READY}"));
    terminal.until("tombolo status r", &["r.base Excluded"]);
    terminal.run("tombolo delete source r --yes");
    terminal.until("! kubectl get sources,subscriptions -o name | grep .", &[]);
    terminal.until("! member 1 get cm web", &[]);
    expect(
        terminal,
        "member 1 get cm base db -o jsonpath={..data.v}",
        "three installed",
    );
}

#[test]
fn argo_cds_credentials_serve_their_prefixes_and_projects() {
    if !testkit::requires(&["openssl"]) {
        return;
    }
    let Some(site) = Site::enter(
        "first_hour::gitops::moving::argo_cds_credentials_serve_their_prefixes_and_projects",
        &[],
    ) else {
        return;
    };
    let terminal = &mut start(&site, "helm4", 2);
    let application = |name: &str, project: &str| {
        format!(
            "--- {{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {{name: {name}, namespace: argocd}}, spec: {{project: {project}, source: \
            {{repoURL: 'https://127.0.0.1:8081/{name}.git', path: .}}, destination: {{name: member-2}}, syncPolicy: {{automated: {{}}}}}}}}\n"
        )
    };
    let project = "--- {apiVersion: argoproj.io/v1alpha1, kind: AppProject, metadata: {name: team, namespace: argocd}, spec: {destinations: [{name: '*', namespace: '*'}]}}\n";
    let top = |of_two: &str| application("one", "default") + &application("two", of_two) + project;
    write(
        terminal,
        &[
            ("deploy/top/all.yaml", &top("team")),
            ("one/all.yaml", &map("one", "a")),
            ("two/all.yaml", &map("two", "b")),
        ],
    );
    terminal.run(
        "commit one; for r in one two; do git init -qb main $r && git -C $r add . && git -C $r -c user.name=T -c user.email=t@example.com commit -qm a; done; \
         for r in deploy one two; do git clone -q --bare $r git/repos/$r.git; done",
    );
    terminal.until("git-server.sh git 8080 8081 &", &["git server ready"]);
    terminal.run(
        "member 1 create ns argocd && member 1 -n argocd create cm argocd-tls-certs-cm --from-file=127.0.0.1=git/ca.crt && \
         secret() { member 1 -n argocd create secret generic $1 --from-literal=url=https://127.0.0.1:8081/$3 --from-literal=username=deploy \
         --from-literal=password=$4 --from-literal=project=$5 && member 1 -n argocd label secret $1 argocd.argoproj.io/secret-type=$2; } && \
         secret host repo-creds '' wrong-word && secret own repository deploy.git s3cr3t-word && secret one repository One s3cr3t-word && \
         secret two repository two.git s3cr3t-word team",
    );
    let (add, remote) = (
        "tombolo source add r --to-all --from argocd --path top --argocd-cluster member-1",
        "--remote https://127.0.0.1:8081",
    );
    terminal.run(&format!(
        "! {add} --url $PWD/deploy --dry-run >first 2>&1 </dev/null"
    ));
    expect(
        terminal,
        "cat first",
        "source copy r configmap/argocd/argocd-tls-certs-cm secret/argocd/host secret/argocd/one",
    );
    expect(
        terminal,
        "tombolo source copy r --argocd-repositories",
        "copied for https://127.0.0.1:8081/two",
    );
    terminal.run(&format!("{add} --url https://127.0.0.1:8081/deploy.git {remote}"));
    has(terminal, 2, "cm one", "v: a");
    has(terminal, 2, "cm two", "v: b");

    terminal.run("member 1 -n argocd patch secret one -p 'stringData: {password: rotated}'");
    terminal.until(
        "tombolo status r",
        &["Secret argocd/one differs from its copy on the hub in password"],
    );
    expect(
        terminal,
        "member 1 -n argocd delete secret one && tombolo source copy r --argocd-repositories",
        "deleted, because Argo CD no longer has it",
    );
    expect(
        terminal,
        "! tombolo source sync r",
        "Argo CD's Secret for https://127.0.0.1:8081 applies",
    );

    write(terminal, &[("deploy/top/all.yaml", &top("default"))]);
    expect(
        terminal,
        "commit two && git -C deploy push -q ../git/repos/deploy.git main && ! tombolo source sync r",
        "r.two: ",
    );
    terminal.run(
        "kubectl get sources,events -A -o yaml >seen && ! grep -E 's3cr.t-word|wrong-word' seen hub.log",
    );
    assert_eq!(
        terminal.run("kubectl get secrets -l argocd.argoproj.io/secret-type -o name"),
        ""
    );
}

fn a_plan_builds_only_what_an_edit_reaches(terminal: &mut Terminal) {
    let marked = |name: &str, mark: &str| {
        map(name, "one").replace(
            "default}",
            &format!("default, labels: {{kustomize.toolkit.fluxcd.io/{mark}}}}}"),
        )
    };
    let names = ["a", "b", "c"];
    write(
        terminal,
        &[
            (
                "deploy/top/all.yaml",
                &String::from_iter(
                    ["a", "b", "c", "marked"].map(|it| kustomization(it, &format!("path: {it}"))),
                ),
            ),
            ("deploy/marked/kept.yaml", &marked("kept", "prune: disabled")),
            ("deploy/marked/once.yaml", &marked("once", "ssa: IfNotPresent")),
            ("deploy/shared/kustomization.yaml", "resources: []"),
            ("deploy/a/kustomization.yaml", "resources: [all.yaml, ../shared]"),
            ("deploy/b/kustomization.yaml", "resources: [all.yaml]"),
            ("deploy/c/kustomization.yaml", "resources: [all.yaml]"),
        ],
    );
    names
        .iter()
        .for_each(|it| write(terminal, &[(&format!("deploy/{it}/all.yaml"), &map(it, "one"))]));
    terminal.run(&format!("commit one && tombolo {ADD} --from flux --path top && kubectl wait source r --for=condition=Ready --timeout=2m"));
    terminal.run(
        "mkdir counted && printf '#!/bin/sh\\necho >>%s\\nexec %s \"$@\"\\n' $PWD/builds $(command -v kustomize) >counted/kustomize && chmod +x counted/*; \
         plan() { : >builds; PATH=$PWD/counted:$PATH tombolo plan -f deploy --subscription r; echo \"exit $?, $(wc -l <builds) builds\"; }",
    );
    for (edit, expected) in [
        ("true", &["5 application(s) unchanged", "exit 0, 0 builds"][..]),
        (
            "sed -i s/one/two/ b/all.yaml",
            &["r.b changed", "exit 1, 1 builds"],
        ),
        (
            "sed s/'name: b'/'name: new'/ b/all.yaml >shared/new.yaml && echo 'resources: [new.yaml]' >shared/kustomization.yaml",
            &["r.a changed", "r.b changed", "2 builds"],
        ),
        (
            "git add . && git -c user.name=T -c user.email=t@example.com commit -qm two",
            &["r.a changed", "r.b changed", "2 builds"],
        ),
        (
            "rm marked/kept.yaml && sed -i s/one/two/ marked/once.yaml",
            &["ConfigMap default/kept stays, unmanaged", "2 builds"],
        ),
        (
            "git checkout -q marked && git mv c/all.yaml c/moved.yaml",
            &["r.c held", "exit 2"],
        ),
        (
            "git mv c/moved.yaml c/all.yaml && mv .git ../hidden",
            &["r.a changed", "3 application(s) unchanged", "3 builds"],
        ),
    ] {
        let shown = terminal.until(&format!("(cd deploy && {edit}); plan"), expected);
        assert!(!shown.contains("default/once"), "{shown}");
    }
}
