//! Builds of charts, with a model of Helm.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::BoxFuture;
use helm::{Helm, Invocation, Model, Render};

use super::*;
use crate::build::files::tests::commit;
use crate::build::{Context, Settings, build};

/// Renders a Job with the value `hook`, and a Secret that has the number of the run.
#[derive(Default)]
struct Counting(AtomicUsize);

impl Model for Counting {
    fn execute<'a>(&'a self, _: Invocation<'a>) -> BoxFuture<'a, Result<(), helm::Error>> {
        unreachable!("a build installs nothing")
    }

    fn render(&self, render: &Render<'_>) -> Result<String, String> {
        if render.values["fail"] == true || render.kubernetes_version == Some("v0") {
            return Err("it fails".to_owned());
        }
        let (run, hook) = (
            self.0.fetch_add(1, Ordering::Relaxed),
            render.values["hook"].as_str().unwrap_or("Sync"),
        );
        Ok(format!(
            "---\n# Source: web/templates/a.yaml\napiVersion: batch/v1\nkind: Job\n\
             metadata: {{name: a, annotations: {{argocd.argoproj.io/hook: {hook}}}}}\n\
             ---\n# Source: web/templates/b.yaml\napiVersion: v1\nkind: Secret\nmetadata: {{name: b}}\nstringData: {{key: '{run}'}}\n"
        ))
    }
}

/// Builds a chart with one Override. A cluster is its label `env` and its version. Also returns how often Helm ran.
async fn built(
    mode: &str,
    template: &str,
    fields: &str,
    clusters: &[(&str, &str)],
) -> (Result<Directory, String>, usize) {
    let own = format!(
        "apiVersion: apps.tombolo.io/v1alpha1\nkind: Override\nmetadata: {{name: o}}\nspec: {{subscription: web, {fields}}}"
    );
    let tree = commit([
        ("Chart.yaml", "name: web\nversion: 1.0.0"),
        ("templates/a.yaml", template),
        ("tombolo.yaml", &own),
        ("prod/a.yaml", "a: 1"),
        ("dev/a.yaml", "hook: PostDelete"),
    ]);
    let cluster = |(index, (env, version)): (usize, &(&str, &str))| {
        let metadata = json!({"namespace": index.to_string(), "labels": {"env": env}});
        Arc::new(json!({"metadata": metadata, "status": {"k8sVersion": version}}))
    };
    let model = Arc::new(Counting::default());
    let context = Context {
        helm: Helm::modelled(model.clone()),
        clusters: clusters.iter().enumerate().map(cluster).collect(),
        ..Context::default()
    };
    let source = json!({"metadata": {"namespace": "shop", "name": "web"}, "spec": {"chartMode": mode}});
    let result = build(&tree, &Settings::of(&source), &context)
        .await
        .map_err(|it| it.to_string());
    (
        result.and_then(|it| it.directory.failure().map_or(Ok(it.directory), Err)),
        model.0.load(Ordering::Relaxed),
    )
}

const FILES: &str = "valuesFiles: ['{{ .cluster.labels.env }}/a.yaml']";
const VERSION: &str = "{{ .Capabilities.KubeVersion }}";

#[tokio::test]
async fn equal_variants_are_built_once_and_clusters_do_not_change_the_digest() {
    let clusters = [("prod", "v1"), ("prod", "v1"), ("prod", "v2"), ("test", "v1")];
    let by_label = "template: true, values: {a: '{{ .cluster.labels.env }}'}";
    for (template, fields, variants) in [
        ("", "values: {}", 1),
        ("", by_label, 2),
        (VERSION, FILES, 2),
        (VERSION, by_label, 3),
    ] {
        let (all, runs) = built("objects", template, fields, &clusters).await;
        let (all, one) = (
            all.unwrap(),
            built("objects", template, fields, &clusters[..1])
                .await
                .0
                .unwrap(),
        );
        assert_eq!(all.digest(), one.digest());
        assert_eq!(
            (all.per_cluster.unwrap().len(), runs),
            (variants, 2 * variants),
            "{template} {fields}"
        );
        assert_eq!(
            Vec::from_iter(one.objects.iter().map(machinery::meta::kind)),
            ["Namespace", "Job", "Secret"]
        );
    }
}

#[tokio::test]
async fn a_chart_is_judged_by_what_it_renders_for_its_clusters() {
    let (marked, prod) = ("{{ if .Values.hook }}argocd", &[("prod", "v1")][..]);
    let from_hub = "values: {hook: PostDelete}, valuesFrom: [{secretKeyRef: {name: a, key: a}}]";
    for (mode, template, fields, clusters, expected) in [
        ("release", marked, "values: {}", prod, Ok("warnings: []")),
        (
            "release",
            marked,
            FILES,
            prod,
            Ok("with some values, web/templates/a.yaml"),
        ),
        (
            "release",
            marked,
            FILES,
            &[("dev", "v1")],
            Err("web/templates/a.yaml: Job shop/a: Helm ignores"),
        ),
        ("release", marked, from_hub, prod, Ok("with some values")),
        (
            "release",
            marked,
            "values: {fail: true}",
            prod,
            Ok("is not checked"),
        ),
        ("objects", "", "values: {hook: PreSync}", prod, Ok("\"before\"")),
        (
            "objects",
            "",
            "values: {}",
            &[],
            Ok("/stringData/key is generated"),
        ),
        (
            "objects",
            "",
            from_hub,
            prod,
            Err("tombolo.yaml: line 1: Override o: spec.valuesFrom"),
        ),
        (
            "objects",
            "",
            from_hub,
            prod,
            Err("web/templates/a.yaml: Job shop/a"),
        ),
        (
            "objects",
            "",
            "version: '2'",
            prod,
            Err("spec.version is not supported"),
        ),
        ("objects", VERSION, FILES, &[("prod", "v0")], Err("it fails")),
        (
            "objects",
            VERSION,
            FILES,
            &[("prod", "v0"), ("prod", "v1")],
            Ok("it fails"),
        ),
        (
            "objects",
            VERSION,
            FILES,
            &[("prod", "v1 --debug")],
            Err("k8sVersion is invalid"),
        ),
        (
            "objects",
            ".Capabilities.APIVersions",
            FILES,
            prod,
            Err("upgrade an older agent"),
        ),
    ] {
        let result = built(mode, template, fields, clusters).await.0;
        let (Ok(text) | Err(text)) = expected;
        assert!(
            result.is_ok() == expected.is_ok() && format!("{result:?}").contains(text),
            "{expected:?}: {result:?}"
        );
    }
}
