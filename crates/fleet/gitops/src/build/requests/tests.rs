//! Kustomizations that need no kustomize, from their definitions to their objects.

use adoption::Application;
use serde_json::Value;

use super::*;
use crate::build::files::tests::commit;
use crate::remotes::{Attempt, Remotes};
use crate::roots::{Copies, Expander};

const MAP: &str =
    "{apiVersion: v1, kind: ConfigMap, metadata: {name: a, namespace: shop}, data: {v: '${V}'}}";
const OWN: &str = "url: 'ssh://git@LOCALHOST:22/acme/platform.git', ref: {branch: main}";

/// Translates a Kustomization of `app` with these fields, whose GitRepository has the fields `repository`.
async fn translate(
    expander: &mut Expander,
    fields: &str,
    repository: &str,
    files: &[(&str, &str)],
) -> Application {
    let mut spec =
        json!({"path": "../app", "prune": true, "sourceRef": {"kind": "GitRepository", "name": "git"}});
    machinery::patch::merge_patch(
        &mut spec,
        &codec::yaml::parse_one(&format!("{{{fields}}}")).unwrap(),
    );
    let object = |version, kind, name, rest: &str| {
        format!(
            "---\n{{apiVersion: {version}, kind: {kind}, metadata: {{name: {name}, namespace: flux-system}}, {rest}}}\n"
        )
    };
    let definitions = [
        object("source.toolkit.fluxcd.io/v1", "GitRepository", "git", &format!("spec: {{{repository}}}")),
        object("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "app", &format!("spec: {spec}")),
        object("v1", "Secret", "vars", "data: {V: YQpi}, stringData: {BROKEN: '*hunter2'}"),
        object("source.extensions.fluxcd.io/v1beta1", "ArtifactGenerator", "all", "spec: {sources: [{alias: g, kind: GitRepository, name: git}], artifacts: [{name: made, copy: [
            {from: '@g/app/**', to: '@artifact/1/', exclude: [b.*]}, {from: '@g/app', to: '@artifact/2'}, {from: '@g/app/a.yaml', to: '@artifact/3/'}]}]}"),
    ].concat();
    let root =
        json!({"metadata": {"name": "r"}, "spec": {"url": "https://localhost/acme/platform", "path": "top"}});
    let context = Context {
        remotes: Remotes::new(
            &root,
            crate::fetch::credentials::Credentials::default(),
            false,
            Attempt::default(),
        ),
        ..Context::default()
    };
    let tree = commit(
        [("top/all.yaml", &*definitions), ("app/a.yaml", MAP)]
            .iter()
            .chain(files)
            .copied(),
    );
    expander.invalidate();
    let expansion = expander
        .expand(
            &root,
            &crate::Target::new("refs/heads/main", ""),
            Files::of_commit(&tree, "", &context.remotes),
            &context,
            &Copies::default(),
            &crate::roots::Records::default(),
        )
        .await;
    expansion.unwrap().directories["top"].as_ref().unwrap()["r.app"].clone()
}

/// Looks for a text in the holds, or else in the number of objects, the objects and the warnings.
async fn check(fields: &str, repository: &str, files: &[(&str, &str)], expected: &str) {
    let application = translate(&mut Expander::default(), fields, repository, files).await;
    let found = match application
        .content
        .parts
        .first()
        .filter(|_| application.holds.is_empty())
    {
        Some(part) => format!(
            "count={} {} {:?}",
            part.objects.len(),
            Value::from_iter(part.objects.iter().map(|it| Value::clone(it))),
            part.built.as_ref().unwrap().warnings
        ),
        None => application.holds.to_string(),
    };
    assert!(
        found.contains(expected) && !found.contains("hunter2"),
        "{fields} {repository} {files:?}: {found}"
    );
}

#[tokio::test]
async fn only_the_files_of_the_artifact_are_read() {
    let other = &*MAP.replace("name: a", "name: b");
    for (files, expected) in [
        (&[("app/.hidden/b.yml", other)][..], "count=2"),
        (
            &[
                ("app/b.json", other),
                ("app/b.yaml", "-> a.yaml"),
                ("app/.sops.yaml", "a: 1"),
            ],
            "count=1",
        ),
        (
            &[("app/.github/b.yaml", other), ("x/.sourceignore", "# none")],
            "count=1",
        ),
        (
            &[("app/.github/b.yaml", other), ("x/.sourceignore", "x")],
            "count=2",
        ),
        (&[(".sourceignore", "\u{feff}a.yaml\r\n")], "count=0"),
        (&[(".sourceignore", "a.yaml\n!/app/")], "count=1"),
        (
            &[(".sourceignore", "app/"), ("app/.sourceignore", "!a.yaml")],
            "count=1",
        ),
        (
            &[(".sourceignore", "/*\n!/top/")],
            "top/all.yaml: line 4: Kustomization flux-system/app: app: it is not in Flux's artifact",
        ),
        (
            &[
                ("app/kustomization.yaml", "resources:\n- b.yaml"),
                ("app/b.yaml", "-> a.yaml"),
            ],
            "line 2: resources[0]: app/b.yaml: it is not in",
        ),
        (
            &[
                ("app/kustomization.yaml", "helmCharts: [{name: c}]"),
                ("app/charts/c/Chart.yaml", "name: c"),
            ],
            "Flux does not build helmCharts",
        ),
        (&[("app/b.yaml", "a: 1\nb: [")], "app/b.yaml: yaml: line"),
    ] {
        check("", OWN, files, expected).await;
    }
    for (path, expected) in [
        ("1", "count=1"),
        ("2/app", "count=2"),
        ("3", "count=1"),
        ("app", "@artifact/app: not found"),
    ] {
        check(
            &format!("path: '{path}', sourceRef: {{kind: ExternalArtifact, name: made}}"),
            OWN,
            &[("app/b.yaml", other)],
            expected,
        )
        .await;
    }
}

#[tokio::test]
async fn the_settings_of_a_repository_are_honored_or_hold() {
    for (repository, expected) in [
        ("OWN, ignore: a.yaml", "count=0"),
        ("OWN, sparseCheckout: [top]", "not in Flux's artifact"),
        ("OWN, provider: azure, secretRef: {name: x}", "count=1"),
        (
            "OWN, include: [{repository: {name: flux-system}, fromPath: lib, toPath: app/lib}]",
            "count=2",
        ),
        ("OWN, include: [{repository: {name: git}}]", "cycle"),
        ("OWN, verify: {secretRef: {name: x}}", "spec.verify: only"),
        ("OWN, suspend: true", "spec.suspend: it is not supported"),
        (
            "url: 'https://localhost/acme/other'",
            "--remote https://localhost/acme/other",
        ),
        (
            "url: 'https://localhost/acme/other', secretRef: {name: vars}",
            "the hub does not have Secret flux-system/vars",
        ),
    ] {
        check(
            "",
            &repository.replace("OWN", OWN),
            &[("lib/b.yaml", &MAP.replace("name: a", "name: b"))],
            expected,
        )
        .await;
    }
}

#[tokio::test]
async fn variables_and_marks_change_the_objects() {
    let from = "postBuild: {substituteFrom: [{kind: Secret, name: vars, optional: true}]}";
    let mark = |it| format!("commonMetadata: {{labels: {{kustomize.toolkit.fluxcd.io/{it}}}}}");
    for (fields, object, expected) in [
        ("postBuild: {}", MAP, "${V}"),
        ("postBuild: {substituteStrategy: Always}", MAP, "become empty: V"),
        (from, MAP, r#""v":"ab""#),
        (from, MAP, "in plain text: V"),
        (
            from,
            &MAP.replace("{V", "{BROKEN"),
            "app/a.yaml: line 1: ConfigMap shop/a: it is not valid YAML",
        ),
        (
            &from.replace("vars", "absent"),
            MAP,
            "no application delivers the content of Secret flux-system/absent",
        ),
        ("postBuild: {substitute: {a-b: c}}", MAP, "not a variable name"),
        ("force: true", MAP, "/recreate"),
        (&mark("ssa: IfNotPresent"), MAP, "/ignore-fields"),
        (&mark("reconcile: disabled"), MAP, "count=0"),
        (
            "",
            &MAP.replace("shop", "shop, annotations: {helm.sh/hook: test}"),
            "count=1",
        ),
        (
            "",
            &MAP.replace(", namespace: shop", ""),
            "app/a.yaml: line 1: ConfigMap a: metadata.namespace",
        ),
        (
            "decryption: {provider: sops}",
            &MAP.replace("data", "sops"),
            "encrypted with SOPS",
        ),
        ("components: [../../x]", MAP, "spec.components: "),
        ("path: absent", MAP, "absent: not found"),
    ] {
        check(fields, OWN, &[("app/a.yaml", object)], expected).await;
    }
}

#[tokio::test]
async fn a_build_is_reused_until_what_it_has_read_changes() {
    for (fields, file, is_reused) in [
        ("postBuild: {substitute: {V: a}}", "README.md", true),
        ("", "app/a.yaml", false),
        ("", "app/b.yaml", false),
        ("", "x/.sourceignore", false),
    ] {
        let (mut expander, files) = (
            Expander::default(),
            [("app/.flux.yaml", MAP), (file, &MAP.replace("shop", "b"))],
        );
        let before = translate(&mut expander, "", OWN, &files[..1]).await;
        let after = translate(&mut expander, fields, OWN, &files).await;
        let [before, after] = [before, after].map(|it| it.content.parts[0].built.clone().unwrap());
        assert_eq!(Arc::ptr_eq(&before, &after), is_reused, "{file}");
    }
}

#[tokio::test]
async fn values_files_replace_the_values_of_a_chart() {
    let tree = commit([
        ("c/Chart.yaml", "name: c\nversion: 1.0.0"),
        ("c/values.yaml", "old: 1"),
        ("1", "a: {b: 1, c: 1}"),
        ("2", "a: {c: 2}"),
    ]);
    for (ignores_missing, expected) in [
        (true, "a:\n  b: 1\n  c: 2\n"),
        (false, "3: not found in the repository"),
    ] {
        let output = Output::Chart {
            values_files: ["1", "2", "3"].map(str::to_owned).into(),
            ignores_missing,
        };
        let request = Request {
            artifact: adoption::request::Artifact::default(),
            path: "c".into(),
            output,
        };
        let found =
            match build(
                Files::of_commit(&tree, "", &Remotes::default()),
                &request,
                &Context::default(),
                None,
            )
            .await
            {
                Ok(it) => String::from_utf8_lossy(
                    &helm_plan::archive::unpack(it.built.unwrap().archives.values().next().unwrap()).unwrap()
                        ["values.yaml"],
                )
                .into_owned(),
                Err(it) => it.to_string(),
            };
        assert_eq!(found, expected);
    }
}

#[test]
fn a_working_copy_is_filtered_like_its_commit() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().canonicalize().unwrap();
    for name in [".sops.yaml", ".sourceignore", "ignored", "uncommitted"] {
        std::fs::write(root.join(name), "*ignore*").unwrap();
    }
    std::os::unix::fs::symlink(".", root.join("link")).unwrap();
    let repo = Files::on_disk(&root, vec![root.join("uncommitted")])
        .filtered(&adoption::request::Artifact::default());
    assert_eq!(repo.walk(&root, |_| true), Ok(vec![root.join(".sops.yaml")]));
    for path in ["..", "link/.sops.yaml", "ignored"] {
        assert!(repo.resolve(&root.join(path)).is_err(), "{path}");
    }
}

#[tokio::test]
async fn an_alias_bomb_is_built_again_only_if_it_changes_or_is_forgotten() {
    for kustomization in [&[("app/kustomization.yaml", "resources: [b.yaml]")][..], &[]] {
        let mut expander = Expander::default();
        for (levels, is_forgotten, expected) in [
            (9, false, "app/b.yaml: "),
            (9, false, "remembered"),
            (9, true, "app/b.yaml: "),
            (8, false, "app/b.yaml: "),
        ] {
            expander.replace_failures("remembered");
            if is_forgotten {
                expander.invalidate();
                expander.forget_failures();
            }
            let bomb = crate::build::files::tests::alias_bomb(levels);
            let files = [kustomization, &[("app/b.yaml", &*bomb)]].concat();
            let holds = translate(&mut expander, "", OWN, &files).await.holds.to_string();
            assert!(holds.contains(expected), "{kustomization:?}: {holds}");
        }
    }
}
