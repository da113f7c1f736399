//! Builds directories that need no other program.

use std::fs;

use super::working_copy::render_checkout;
use super::*;

#[tokio::test]
async fn a_settings_file_is_read_in_any_spelling_or_reported() {
    let chart = "apiVersion: apps.clusternet.io/v1alpha1\nkind: HelmChart\nspec: {chart: web}";
    let mut archives = BTreeSet::new();
    for name in ["tombolo.yaml", "tombolo.yml", "Tombolo.YAML", ".tombolo.yaml"] {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("web")).unwrap();
        for (file, content) in [
            ("chart.yaml", chart),
            ("web/Chart.yaml", "name: web\nversion: 1.0.0"),
            (
                &format!("web/{name}"),
                "apiVersion: apps.tombolo.io/v1alpha1\nkind: Rollout",
            ),
        ] {
            fs::write(root.path().join(file), content).unwrap();
        }
        let read = async |path: &str| {
            let source = serde_json::json!({"spec": {"url": "/", "path": path, "clusterSelector": {}}});
            render_checkout(&source, root.path(), &Context::default())
                .await
                .unwrap()
        };
        let own = read("web").await;
        assert_eq!((own.objects.len(), own.warnings.len()), (2, 0), "{name}");
        archives.extend(own.archives.into_keys());
        let warnings = read(".").await.warnings;
        assert!(
            warnings
                .concat()
                .starts_with(&format!("web/{name}: it is not read")),
            "{warnings:?}"
        );
    }
    assert_eq!(archives.len(), 1);
}

#[tokio::test]
async fn a_directory_is_read_whole_or_refused() {
    let kustomization = "app/kustomization.yaml";
    for (name, content, expected) in [
        (
            "app/b.YML",
            "\u{feff}apiVersion: v1\r\nkind: Secret\r\n",
            "2 objects",
        ),
        (
            "app/kustomization.YAML",
            "resources: [a.yaml]",
            "rename it to kustomization.yaml",
        ),
        (
            "app/Kustomization.yml",
            "{apiVersion: kustomize.config.k8s.io/v1beta1, kind: Kustomization}",
            "rename it to kustomization.yml",
        ),
        (
            "app/Kustomization.yaml",
            "{apiVersion: v1, kind: Secret, metadata: {name: b}}",
            "2 objects",
        ),
        ("app/renovate.json", "{\"extends\": []}", "1 objects"),
        (
            "app/b.json",
            r#"[{"apiVersion": "v1", "kind": "Secret"}]"#,
            "app/b.json: ",
        ),
        ("app/.ci.yaml", "on: push", "1 objects"),
        ("app/loop", "-> .", "1 objects"),
        (
            "app/b.yaml",
            "# +argocd:skip-file-rendering\nreplicas: 1",
            "1 objects, 0 skipped",
        ),
        (
            "app/b.yaml",
            "# +argocd:skip-file-rendering\napiVersion: v1\nkind: Secret",
            "1 objects, 1 skipped",
        ),
        (
            "app/fleet.yaml",
            "namespace: shop",
            "app/fleet.yaml: Rancher Fleet's settings are not read",
        ),
        (
            "app/main.jsonnet",
            "{}",
            "app/main.jsonnet: Jsonnet is not evaluated",
        ),
        (".sourceignore", "\u{feff}/app/*\r\n", "there are no objects"),
        (".sourceignore", "/*\n!/app\n", "1 objects"),
        ("app/.sourceignore", "*.yaml\n!a.yaml", "1 objects"),
        ("app/a.yaml", "# nothing", "there are no objects"),
        (
            "app/Chart.yaml",
            "name: web\nversion: 1.0.0",
            "1 objects, 0 skipped []",
        ),
        (
            "app/b.yaml",
            "apiVersion: apps.clusternet.io/v1alpha1\nkind: HelmChart\nspec: {chart: ../..}",
            "not found in the repository",
        ),
        (
            "app/b.yaml",
            "apiVersion: apps.clusternet.io/v1alpha1\nkind: HelmChart\nspec: {repo: 'oci://h'}\n---\n\
                 apiVersion: apps.tombolo.io/v1alpha1\nkind: Override\nspec: {valuesFiles: ['../../{{ .cluster.name }}.yaml']}",
            "not found in the repository",
        ),
        ("app/b.yaml", "a: 1\nb: [", "app/b.yaml: yaml: line"),
        (
            "app/b.yaml",
            "apiVersion: v1\nkind: A\nkind: B",
            "app/b.yaml: line 3",
        ),
        (
            "app/b.yaml",
            "-> ../../outside.yaml",
            "app/b.yaml: not found in the repository",
        ),
        ("app/up", "-> ../..", "app/up: not found in the repository"),
        (
            "app/b.yaml",
            "version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 1\n",
            "app/b.yaml: it is a Git LFS pointer",
        ),
        (
            "app/.argocd-source-web.yaml",
            "{}",
            "app/.argocd-source-web.yaml: Argo CD's",
        ),
        (
            "flux.yaml",
            "apiVersion: kustomize.toolkit.fluxcd.io/v1\nkind: Kustomization\nspec: {path: ./app/, postBuild: {}}",
            "does not apply: postBuild",
        ),
        (
            "flux.yaml",
            "apiVersion: kustomize.toolkit.fluxcd.io/v1\nkind: Kustomization\nspec: {path: ./db, postBuild: {}}",
            "0 skipped []",
        ),
        (
            "argo.yaml",
            "apiVersion: argoproj.io/v1alpha1\nkind: Application\nspec: {sources: [{path: app, kustomize: {}}]}",
            "does not apply: kustomize",
        ),
        (
            kustomization,
            "-> ../../outside.yaml",
            "not found in the repository",
        ),
        (kustomization, "resources: [../..]", "not found in the repository"),
        (kustomization, "Baſes: [/]", "not found in the repository"),
        (
            kustomization,
            "resources: ['http://127.0.0.1:1/a']",
            "--remote http://127.0.0.1:1",
        ),
        (
            kustomization,
            "secretGenerator: [{files: ['a=http://127.0.0.1:1/a']}]",
            "--remote http://127.0.0.1:1",
        ),
        (
            kustomization,
            "transformers: [\"kind: PatchTransformer\\npath: http://127.0.0.1:1/a\"]",
            "--remote http://127.0.0.1:1",
        ),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("root");
        fs::create_dir_all(root.join("app")).unwrap();
        for file in ["app/a.yaml", "../outside.yaml"] {
            fs::write(root.join(file), "apiVersion: v1\nkind: ConfigMap").unwrap();
        }
        match content.strip_prefix("-> ") {
            Some(target) => std::os::unix::fs::symlink(target, root.join(name)).unwrap(),
            None => fs::write(root.join(name), content).unwrap(),
        }
        let source = serde_json::json!({"spec": {"url": "/", "path": "./app", "clusterSelector": {}}});
        let commit =
            files::tests::commit([("app/a.yaml", "apiVersion: v1\nkind: ConfigMap"), (name, content)]);
        for built in [
            render_checkout(&source, &root, &Context::default()).await,
            build(&commit, &Settings::of(&source), &Context::default())
                .await
                .map(|it| it.directory),
        ] {
            let outcome = built.map_or_else(
                |it| it.to_string(),
                |it| {
                    format!(
                        "{} objects, {} skipped {:?}",
                        it.objects.len(),
                        it.skipped.len(),
                        it.warnings
                    )
                },
            );
            assert!(outcome.contains(expected), "{content}: {outcome}");
        }
    }
}

#[tokio::test]
async fn ciphertext_in_a_chart_is_refused_or_warned_of() {
    for (file, kind, is_refused) in [
        ("templates/a.yaml", "Secret", true),
        ("charts/db/templates/a.yaml", "ConfigMap", true),
        ("templates/a.yaml", "SopsSecret", false),
        ("files/a.yaml", "Secret", false),
    ] {
        let content = format!("kind: {kind}\r\ndata: {{a: 'ENC[AES256_GCM,data:YQ==]'}}");
        let commit = files::tests::commit([("Chart.yaml", "name: web\nversion: 1.0.0"), (file, &*content)]);
        let built = build(&commit, &Settings::default(), &Context::default()).await;
        assert_eq!(built.is_err(), is_refused, "{file}: {kind}");
        let message = built.map_or_else(|it| it.to_string(), |it| it.directory.warnings.concat());
        assert!(message.contains(&format!("{file}: it is encrypted")), "{message}");
    }
}

#[test]
fn the_objects_of_a_broken_directory_are_known() {
    let commit = files::tests::commit([
        ("a/a.yaml", "kind: A"),
        ("a/broken.yaml", "["),
        ("b/kustomization.yaml", "resources: [missing.yaml, ../a/a.yaml]"),
        ("c/c.yaml", "kind: C"),
    ]);
    for (path, has_object) in [
        ("a", true),
        ("./b", true),
        ("", true),
        ("{{ .cluster.name }}", true),
        ("c", false),
    ] {
        let repo = Files::of_commit(&commit, "", &Context::default().remotes);
        assert_eq!(
            written_objects(&repo, path).iter().any(|it| it["kind"] == "A"),
            has_object,
            "{path}"
        );
    }
}
