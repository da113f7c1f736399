//! What kustomize is given, which needs no kustomize.

use super::*;
use crate::build::files::tests::{alias_bomb, commit};
use crate::remotes::Remotes;

const REPOSITORY: [(&str, &str); 10] = [
    ("app/broken.yaml", "a: 1\nb: ["),
    ("app/charts/web/values.schema.json", "{}"),
    ("app/own.yaml", "kind: A"),
    ("app/link", "-> ../common"),
    ("app/outside", "-> /"),
    ("app/charts/web/Chart.yaml", "name: web"),
    ("common/a.yaml", "kind: A"),
    ("common/kustomization.yaml", "resources: [a.yaml]"),
    ("common/README.md", ""),
    ("loop/kustomization.yaml", "resources: [../app]"),
];

/// Every way to name a file.
const FIELDS: [&str; 19] = [
    "resources: ['FILE']",
    "BASES: ['FILE']",
    "crds: ['FILE']",
    "configurations: ['FILE']",
    "openapi: {path: 'FILE'}",
    "patches: [{path: 'FILE', target: {kind: A}}]",
    "patchesJson6902: [{Path: 'FILE'}]",
    "patchesStrategicMerge: ['FILE']",
    "replacements: [{path: 'FILE'}]",
    "configMapGenerator: [{files: ['key=FILE']}]",
    "secretGenerator: [{envs: ['FILE']}]",
    "secretGenerator: [{<<: {env: 'FILE'}}]",
    "validators: ['FILE']",
    "helmCharts: [{name: web, valuesFile: 'FILE'}]",
    "helmCharts: [{name: web, additionalValuesFiles: ['FILE']}]",
    "generators: [\"{kind: HelmChartInflationGenerator, name: web, valuesFile: 'FILE'}\"]",
    "transformers: [\"{kind: ValueAddTransformer, targetFilePath: 'FILE'}\"]",
    "transformers: [\"{kind: PatchStrategicMergeTransformer, paths: ['FILE']}\"]",
    "transformers: [\"{kind: List, items: [{kind: PatchTransformer, path: 'FILE'}]}\"]",
];

fn collect(kustomization: &str) -> Result<Stage, String> {
    let tree = commit(
        REPOSITORY
            .into_iter()
            .chain([("app/kustomization.yaml", kustomization)]),
    );
    Stage::collect(
        &Files::of_commit(&tree, "", &Remotes::default()),
        &tree.root.join("app"),
    )
    .map_err(|it| it.to_string())
}

#[test]
fn every_field_reaches_the_whole_repository_and_nothing_else() {
    for field in FIELDS {
        for (file, staged) in [
            ("own.yaml", "0/app/own.yaml"),
            ("../common/a.yaml", "0/common/a.yaml"),
            ("link/a.yaml", "0/common/a.yaml"),
        ] {
            let stage = collect(&field.replace("FILE", file)).unwrap();
            assert!(stage.files.contains_key(Path::new(staged)), "{field}: {file}");
            assert_eq!(stage.is_unrestricted, file != "own.yaml", "{field}: {file}");
        }
        for file in [
            "/etc/hostname",
            "../../files/app/own.yaml",
            "outside/etc/hostname",
            "HTTP://127.0.0.1:1/a.yaml",
        ] {
            let error = collect(&field.replace("FILE", file)).err().unwrap();
            let expected = if file.contains(':') {
                "--remote http://127.0.0.1:1"
            } else {
                "not found in the repository"
            };
            assert!(error.contains(expected), "{field}: {error}");
        }
    }
}

#[test]
fn what_cannot_be_checked_is_refused_with_its_line() {
    for (kustomization, expected) in [
        (
            "resources:\n- a.yaml\n- own.yaml\n- b.yaml",
            "line 4: resources[2]: ",
        ),
        (
            "resources: [missing.yaml, broken.yaml]",
            "app/broken.yaml: yaml: line",
        ),
        (
            "helmCharts: [{name: web}]\ncrds: [charts/web/values.schema.json]",
            "a chart's schema",
        ),
        ("resources: [../loop]", "form a cycle"),
        ("resources: [charts]", "it has no kustomization.yaml"),
        (
            "resources: [../common/a.yaml]\nnext: {from: x}",
            "line 2: next.from: this field is not known",
        ),
        ("next: 'http://127.0.0.1:1/a'", "must not have a URL"),
        ("transformers: [../common]", "list their files"),
        ("helmCharts: [{name: web, Name: ../../..}]", "set twice"),
        ("helmCharts: [{name: ../../..}]", "not found in the repository"),
        (
            "helmCharts: [{name: web, releaseName: --post-renderer=x}]",
            "is not valid",
        ),
        (
            "helmCharts: [{name: etc}]\nhelmGlobals: {chartHome: /}",
            "not found in the repository",
        ),
        (
            "helmCharts: [{name: web}]\nhelmGlobals: {configHome: .}",
            "configHome",
        ),
        (
            "helmCharts: [{name: db, repo: 'oci://127.0.0.1:1/charts'}]",
            "--remote oci://127.0.0.1:1/charts/db",
        ),
        (
            "patchesStrategicMerge: ['kind: A #/../../../x']",
            "could be read as a path",
        ),
    ] {
        let error = collect(kustomization).err().unwrap_or_default();
        assert!(error.contains(expected), "{kustomization}: {error}");
    }
}

#[test]
fn a_kustomization_depends_only_on_the_files_that_it_names() {
    let files = REPOSITORY
        .into_iter()
        .chain([("app/kustomization.yaml", "\u{feff}resources:\r\n- link\r\n")]);
    let repo = Files::of_commit(&commit(files.clone()), "", &Remotes::default());
    assert!(
        !Stage::collect(&repo, &repo.root.join("app"))
            .unwrap()
            .is_unrestricted
    );
    for (file, is_input) in [
        ("common/a.yaml", true),
        ("common/Kustomization", true),
        ("app/link", true),
        ("common/README.md", false),
        ("app/own.yaml", false),
    ] {
        let edited = commit(files.clone().chain([(file, "edited")]));
        assert_eq!(
            repo.read_set().unwrap().is_unchanged_in(&edited),
            !is_input,
            "{file}"
        );
    }
}

#[test]
fn errors_lose_the_secrets_that_the_repository_has_in_plain_text() {
    let tree = commit([
        (
            "kustomization.yaml",
            "resources: [s.yaml]\nsecretGenerator: [{name: a, literals: ['*Zq81'], envs: [a.env]}]",
        ),
        ("s.yaml", "kind: Secret\nstringData: {p: '{mTv0'}"),
        ("a.env", "A=xLp7\r\n"),
    ]);
    let stage = Stage::collect(&Files::of_commit(&tree, "", &Remotes::default()), &tree.root).unwrap();
    for (error, expected) in [
        (
            "invalid literal source *Zq81, expected",
            "invalid literal source ***, expected",
        ),
        ("out of bounds for value {mTv0", "out of bounds for value ***"),
        ("invalid utf8 bytes : A=xLp7", "invalid utf8 bytes : ***"),
    ] {
        assert_eq!(stage.redactor().apply(error), expected);
    }
}

/// Returns the message for a kustomization, for which kustomize prints `error` unless it is refused before.
fn message(kustomization: &str, error: &str) -> String {
    let tree = commit([
        ("kustomization.yaml", kustomization),
        ("p.yaml", "- {op: add, path: /stringData/a, value: *Zq81}"),
        ("v.yaml", "token: '*Zq81'"),
        ("charts/a/Chart.yaml", "name: a"),
        ("charts/b/Chart.yaml", "name: b"),
        ("charts/b/charts/c/values.yaml", "password: '*Zq81'"),
    ]);
    match Stage::collect(&Files::of_commit(&tree, "", &Remotes::default()), &tree.root) {
        Ok(stage) => stage.explain(error).to_string(),
        Err(problems) => problems.to_string(),
    }
}

#[test]
fn an_error_names_an_inline_patch_instead_of_repeating_it() {
    let config = |plugin: &str, rest: &str| {
        format!("trouble configuring builtin {plugin}Transformer with config: ` {rest}")
    };
    for (kustomization, error, expected) in [
        (
            r#"patches: [{path: p.yaml}, {patch: "kind: A\nb: c\n  p: Zq81`: \"]Zq81"}]"#,
            config(
                "Patch",
                r#"patch: |- kind: A b: c p: Zq81`: "]Zq81 `: unable to parse SM or JSON patch from [patch: "kind: A\nb: c\n p: Zq81`: \"]Zq81"]"#,
            ),
            "kustomization.yaml: patches[1].patch: trouble configuring builtin PatchTransformer: unable to parse",
        ),
        (
            "patches: [{patch: '- {op: add, path: /x, value: Zq81}'}]",
            r#"must specify a target for JSON patch [patch: "- {op: add, path: /x, value: Zq81}"]"#
                .to_owned(),
            "patches[0].patch: must specify a target for JSON patch the inline patch",
        ),
        (
            "patches: [{path: p.yaml, patch: 'kind: Zq81'}]",
            config(
                "Patch",
                "patch: 'kind: Zq81' path: p.yaml `: patch and path can't be set at the same time patch: 'kind: Zq81' path: p.yaml",
            ),
            "set at the same time",
        ),
        (
            "patchesJson6902: [{target: {kind: Pod}, patch: '{op: add, value: Zq81}'}]",
            config(
                "PatchJson6902",
                r#"jsonOp: '{op: add, value: Zq81}' target: kind: Pod `: decoding {"op":"add","value":"Zq81"}: json: cannot unmarshal object"#,
            ),
            "it is not a list of operations",
        ),
        (
            "patchesStrategicMerge: ['{kind: A, p: Zq81}']",
            config(
                "PatchStrategicMerge",
                "paths: - '{kind: A, p: Zq81}' `: evalsymlink failure on '/{kind: A, p: Zq81}' : lstat",
            ),
            "patchesStrategicMerge[0]: trouble configuring builtin PatchStrategicMergeTransformer: it is not a valid patch",
        ),
        (
            r#"patchesStrategicMerge: ["kind: Secret\na: b\n  p: Zq81"]"#,
            String::new(),
            "nor valid YAML",
        ),
        (
            r#"transformers: ["kind: A\n  patch: Zq81"]"#,
            String::new(),
            "nor valid YAML",
        ),
        ("patches: [{path: 'p: Zq81'}]", String::new(), "not its content"),
    ] {
        let shown = message(kustomization, &error);
        assert!(shown.contains(expected) && !shown.contains("Zq81"), "{shown}");
    }
}

#[test]
fn errors_lose_fragments_of_the_secrets_in_patches_and_in_values() {
    for (kustomization, is_secret) in [
        ("patchesJson6902: [{target: {kind: Secret}, path: p.yaml}]", true),
        (
            "patches: [{target: {kind: Secret}, patch: '- {op: add, value: *Zq81}'}]",
            true,
        ),
        (
            "patches: [{target: {kind: 'Sec.*'}, patch: '- {op: add, value: Zq81}'}]",
            true,
        ),
        (
            "patches: [{target: {name: a}, patch: '{kind: Any, stringData: {a: Zq81}}'}]",
            true,
        ),
        (
            "patches: [{target: {kind: HelmRelease}, patch: '- {op: add, path: /spec/values/token, value: Zq81}'}]",
            true,
        ),
        (
            "patchesStrategicMerge: ['{kind: Secret, stringData: {a: Zq81}}']",
            true,
        ),
        (
            r#"transformers: ['{kind: PatchTransformer, patch: "{kind: Secret, data: {a: Zq81}}"}']"#,
            true,
        ),
        ("helmCharts: [{name: b}]", true),
        ("helmCharts: [{name: a, valuesFile: v.yaml}]", true),
        ("helmCharts: [{name: a, additionalValuesFiles: [v.yaml]}]", true),
        ("helmCharts: [{name: a, valuesInline: {password: Zq81}}]", true),
        ("helmCharts: [{name: a, valuesInline: {host: Zq81}}]", false),
        (
            "patches: [{target: {kind: Pod}, patch: '- {op: add, path: /a, value: Zq81}'}]",
            false,
        ),
        ("patches: [{patch: '{kind: ConfigMap, data: {a: Zq81}}'}]", false),
    ] {
        let shown = message(kustomization, "unknown anchor 'Zq81' referenced");
        let expected = if is_secret { "'***'" } else { "'Zq81'" };
        assert!(shown.contains(expected), "{kustomization}: {shown}");
    }
}

fn check_aliases(kustomization: &str, files: &[(&str, &str)]) -> Result<(), Findings> {
    let own = [("app/kustomization.yaml", kustomization)];
    let tree = commit(REPOSITORY.into_iter().chain(own).chain(files.iter().copied()));
    let repo = Files::of_commit(&tree, "", &Remotes::default());
    Ok(Stage::collect(&repo, &tree.root.join("app"))?.check_aliases()?)
}

#[test]
fn an_alias_bomb_is_refused_wherever_kustomize_would_parse_it() {
    let refused = |kustomization: &str, file: &str, content: &str| {
        let error = check_aliases(kustomization, &[(file, content)]).err();
        let is_right = |it: &Findings| it.are_permanent() && it.to_string().contains(file);
        assert!(error.as_ref().is_some_and(is_right), "{kustomization}: {error:?}");
    };
    let bomb = &alias_bomb(30);
    for field in FIELDS.map(|it| it.replace("FILE", "own.yaml")) {
        if field.contains("key=") {
            check_aliases(&field, &[("app/own.yaml", bomb)]).unwrap();
        } else {
            refused(&field, "app/own.yaml", bomb);
        }
    }
    for file in [
        "app/kustomization.yaml",
        "common/kustomization.yaml",
        "common/a.yaml",
    ] {
        refused("resources: [../common]", file, bomb);
    }
    for file in ["values.yaml", "templates/a.yaml", "crds/a.yaml"] {
        refused(
            "helmCharts: [{name: web}]",
            &format!("app/charts/web/{file}"),
            bomb,
        );
    }
    let inline = serde_json::json!({"patches": [{"patch": bomb}]}).to_string();
    refused(&inline, "app/kustomization.yaml", &inline);
    for content in [
        "a: &a [*a]".to_owned(),
        format!("? [a]\n: .inf\n{bomb}"),
        format!("a: [\n---\n{bomb}"),
        format!("{}---\n", alias_bomb(4)).repeat(30),
        format!("a: &a {}\nb: [{}]", "x".repeat(64_000), "*a,".repeat(300)),
    ] {
        refused("resources: [own.yaml]", "app/own.yaml", &content);
    }
}

#[test]
fn ordinary_anchors_and_what_only_kustomize_can_parse_are_left_to_it() {
    for content in [
        &*alias_bomb(4),
        "a: &a {b: 1}\nc: {<<: *a}",
        "a: &a .inf\nb: *a",
        "a: &a [*b",
    ] {
        check_aliases("resources: [own.yaml]", &[("app/own.yaml", content)]).unwrap();
    }
}
