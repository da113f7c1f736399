//! The builds of a Flux root: against `flux build`, and from other repositories.

use std::collections::BTreeMap;

use clock::SplitMix;
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use crate::first_hour::gitops::Terminal;
use crate::first_hour::gitops::charts::write;

const SEEDS: u64 = 12;
const MANIFESTS: &str = r#"apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop, labels: {team: a}}
spec:
  replicas: ${COUNT:=1}
  template: {spec: {containers: [{name: a, image: "nginx:1", envFrom: [{configMapRef: {name: made}}]}]}}
---
apiVersion: example.com/v1
kind: Sample
metadata: {name: text, namespace: shop}
spec:
  "key${COUNT}": ["${TEXT}", "${COUNT}", "$${TEXT} $TEXT", "*${TEXT^^}", "a\n${TEXT}\n", "${UNSET}", 0755, 1e3, 1.0, null]
  folded: a line that is so long that it has to be folded in the middle of ${UNSET:=one of its expressions} ${TEXT// /-}
---
{apiVersion: v1, kind: ConfigMap, data: {a: "${TEXT}"},
  metadata: {name: verbatim, namespace: shop, labels: {kustomize.toolkit.fluxcd.io/substitute: disabled}}}
"#;
/// The ends of objects that kubectl reads differently than kustomize, and one that it does not.
const QUIRKS: [&str; 6] = [
    "}",
    "}, spec: {on: [yes]}",
    "}, spec: {day: 2020-01-02}",
    ", annotations: {port: 80}}",
    ", annotations: {}}",
    ", annotations: {config.kubernetes.io/local-config: 'true'}}",
];
const KUSTOMIZATIONS: [&str; 3] = [
    "{resources: [all.yaml], namePrefix: own-, namespace: own, images: [{name: nginx, newTag: '2'}], configMapGenerator: [{name: made, namespace: shop, literals: ['a=${TEXT}']}]}",
    "{resources: [all.yaml, sub/quirk.yml], patches: [{target: {kind: Deployment}, patch: '[{\"op\": \"add\", \"path\": \"/spec/paused\", \"value\": false}]'}]}",
    "configMapGenerator: [{name: made, namespace: shop}]",
];
const SETTINGS: [&str; 9] = [
    "targetNamespace: target",
    "namePrefix: pre-",
    "nameSuffix: -post",
    "images: [{name: nginx, newName: mirror/nginx, newTag: '3'}]",
    "components: [../component, ../absent], ignoreMissingComponents: true",
    "patches: [{target: {labelSelector: team=a}, patch: '{kind: Deployment, metadata: {name: _}, spec: {paused: true}}'}]",
    "commonMetadata: {labels: {team: b}, annotations: {note: c}}",
    "postBuild: {substitute: {COUNT: '3', TEXT: \"one\\n two\"}}",
    "postBuild: {substitute: {COUNT: '010', TEXT: '[no, \"1\"]'}}",
];

fn object(kind: &str, name: &str, spec: &str) -> Value {
    let group = if kind == "Kustomization" {
        "kustomize"
    } else {
        "source"
    };
    json!({"apiVersion": format!("{group}.toolkit.fluxcd.io/v1"), "kind": kind, "metadata": {"name": name, "namespace": "flux-system"},
        "spec": codec::yaml::parse_one(&format!("{{{spec}}}")).unwrap()})
}

fn documents(terminal: &mut Terminal, command: &str) -> Vec<Value> {
    terminal.run(&format!("{command} > built.yaml"));
    codec::yaml::parse(&std::fs::read_to_string(terminal.home.join("built.yaml")).unwrap()).unwrap()
}

fn application<'a>(all: &'a [Value], name: &str) -> &'a Value {
    all.iter()
        .find(|it| meta::name(&it["definition"]) == name)
        .unwrap()
}

/// The first seeds have no kustomization and no setting, so only their files decide whether kustomize runs.
fn generate(terminal: &Terminal, seed: u64) {
    let (mut random, is_plain) = (SplitMix::new(seed), seed < QUIRKS.len() as u64);
    let file = |name: &str, content: &str| write(terminal, &[(&format!("generated/{seed}/{name}"), content)]);
    file("all.yaml", MANIFESTS);
    file(
        "sub/quirk.yml",
        &format!(
            "---\n{{apiVersion: example.com/v1, kind: Sample, metadata: {{name: quirk, namespace: shop{}}}",
            QUIRKS[seed as usize % QUIRKS.len()]
        ),
    );
    match KUSTOMIZATIONS.get(seed as usize % 5) {
        _ if is_plain => {}
        Some(content) => file("kustomization.yaml", content),
        None => file("sub/Kustomization", "{resources: [quirk.yml], nameSuffix: -sub}"),
    }
    let chosen = SETTINGS
        .into_iter()
        .skip(if is_plain { 6 } else { 0 })
        .filter(|_| random.coin());
    let settings =
        Vec::from_iter(BTreeMap::from_iter(chosen.map(|it| (it.split(':').next(), it))).into_values())
            .join(", ");
    let spec = format!(
        "path: ./{seed}, prune: true, sourceRef: {{kind: GitRepository, name: flux-system}}, {settings}"
    );
    file(
        &format!("../top/{seed}.yaml"),
        &object("Kustomization", &format!("seed-{seed}"), &spec).to_string(),
    );
}

pub(super) fn generated_kustomizations_equal_those_of_flux(terminal: &mut Terminal) {
    let seeds = 0..std::env::var("TOMBOLO_FLUX_SEEDS").map_or(SEEDS, |it| it.parse().unwrap());
    seeds.clone().for_each(|it| generate(terminal, it));
    write(
        terminal,
        &[(
            "generated/component/kustomization.yaml",
            "kind: Component\ncommonAnnotations: {component: used}",
        )],
    );
    terminal.run("(cd generated && git init -qb main && git add -A && git commit -qm Generated)");
    let all = documents(
        terminal,
        "tombolo source add generated --url ~/generated --from flux --path top --to-all --dry-run --build-only",
    );
    let by_name = |objects: &Value| {
        BTreeMap::from_iter(items(objects).map(|it| (meta::name(it).to_owned(), it.to_string())))
    };
    for seed in seeds {
        let flux = format!(
            "flux build kustomization seed-{seed} --dry-run --path generated/{seed} --kustomization-file generated/top/{seed}.yaml"
        );
        let ours = application(&all, &format!("seed-{seed}"));
        assert_eq!(
            by_name(&ours["objects"]),
            by_name(&documents(terminal, &flux).into()),
            "{}",
            ours["definition"]
        );
    }
}

/// Needs the Git server, and the Secrets `https`, `app` and `oci`.
pub(super) fn another_repository_gets_only_its_own_credentials(terminal: &mut Terminal, registry: &str) {
    let server = "https://127.0.0.1:8081";
    let git = |name: &str, rest: &str| format!("url: '{server}/{name}.git', {rest}");
    let cases = [
        (git("root", "ref: {semver: 1.0.0}"), "tagged"),
        (git("deploy", "ref: {branch: main}"), "cannot fetch"),
        (
            git(
                "deploy",
                "ref: {branch: main}, provider: github, secretRef: {name: app}",
            ),
            "one",
        ),
        (
            format!("url: '{registry}', ref: {{semver: 1.x}}, secretRef: {{name: oci}}"),
            "1.10.0",
        ),
    ];
    terminal.run("git clone -q deploy root && sed -i s/one/tagged/ root/https/map.yaml && git -C root commit -qam Tagged && git -C root tag -f v1.0.0 && rm -r root/https");
    for (index, (spec, _)) in cases.iter().enumerate() {
        let (name, (kind, path)) = (
            format!("case-{index}"),
            if spec.contains("oci:") {
                ("OCIRepository", ".")
            } else {
                ("GitRepository", "https")
            },
        );
        let user = object(
            "Kustomization",
            &name,
            &format!("path: {path}, targetNamespace: shop, sourceRef: {{kind: {kind}, name: {name}}}"),
        );
        write(
            terminal,
            &[(
                &format!("root/top/{name}.yaml"),
                &format!("---\n{}\n---\n{user}", object(kind, &name, spec)),
            )],
        );
    }
    terminal.run(
        "git -C root add -A && git -C root commit -qm Root && git clone -q --bare root git/repos/root.git",
    );
    terminal.run(
        "kubectl label secrets --all apps.tombolo.io/root=root apps.tombolo.io/for-namespace=flux-system",
    );
    let add = format!(
        "! tombolo source add root --url {server}/root.git --secret https --insecure --remote {server} --remote {registry}"
    );
    let all = documents(
        terminal,
        &format!("{add} --from flux --path top --to-all --dry-run --build-only"),
    );
    for (index, (_, expected)) in cases.iter().enumerate() {
        let found = application(&all, &format!("case-{index}"));
        assert!(
            found["objects"][0]["data"]["v"] == *expected
                || expected.contains(' ') && found["holds"].to_string().contains(expected),
            "{found}"
        );
    }
}
