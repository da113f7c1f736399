//! Each remedy of a hold is followed, and ends the hold. Those that need clusters or servers are tested end to end.

use super::argocd::{app, fields, hub, list, project, set};
use super::*;

/// `edit` replaces a text in the files, or in the root's settings.
async fn follow(mut hub: Hub, files: &[(&str, String)], settings: &str, remedy: &str, [from, to]: [&str; 2]) {
    hub.spec.extend(fields(settings));
    let found = hub.plan(files).await.findings();
    let has_remedy = |it: &adoption::Finding| {
        it.remedy
            .as_ref()
            .is_some_and(|it| it.to_string().contains(remedy))
    };
    assert!(found.iter().any(has_remedy), "{remedy}: {found}");
    hub.spec.extend(fields(&settings.replace(from, to)));
    let edited = Vec::from_iter(files.iter().map(|it| (it.0, it.1.replace(from, to))));
    assert_eq!(hub.plan(&edited).await.findings().to_string(), "", "{remedy}");
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "a table")]
async fn the_remedies_for_flux_work() {
    let x = ks("x", "path: own");
    let release = |spec: &str, registry: &str| {
        let spec = codec::yaml::parse_one(&format!("{{chartRef: {{kind: OCIRepository, name: r}}, {spec}}}"))
            .unwrap();
        object(
            "helm.toolkit.fluxcd.io/v2",
            "HelmRelease",
            "shop/db",
            json!({"spec": spec}),
        ) + &source(
            "OCIRepository",
            "r",
            &format!("url: 'oci://r.test/web', {registry}"),
        )
    };
    let (tag, any) = ("ref: {tag: 1.0.0}", map("shop/a", ""));
    let resource_set = object("fluxcd.controlplane.io/v1", "ResourceSet", "shop/all", json!({}));
    let system = object(
        "source.toolkit.fluxcd.io/v1",
        "GitRepository",
        "flux-system",
        json!({"spec": {"url": "https://git.test/r"}}),
    );
    let pod = json!({"spec": {"template": {"spec": {"containers": [{"args": ["--no-remote-bases=true"]}]}}}});
    let marked = release("", tag).replacen(
        "metadata:\n",
        "metadata:\n  labels: {kustomize.toolkit.fluxcd.io/ssa: Ignore}\n",
        1,
    );
    for (top, own, settings, remedy, edit) in [
        (
            x.replace("io/v1", "io/v9"),
            any.clone(),
            "",
            "use kustomize.toolkit.fluxcd.io/v1",
            ["v9", "v1"],
        ),
        (
            ks("x", "deletionPolicy: Keep"),
            any.clone(),
            "",
            "Orphan",
            ["Keep", "Orphan"],
        ),
        (
            ks("x", "postBuild: {substitute: {a-b: c}}"),
            any.clone(),
            "",
            "use letters",
            ["a-b", "a_b"],
        ),
        (
            ks("z", "") + &ks("x", "dependsOn: [{name: z, readyExpr: e}]"),
            any.clone(),
            "",
            "remove it",
            ["    readyExpr: e\n", ""],
        ),
        (
            x.clone(),
            ks("child", "").replace("Kustomization", "Kustomisation"),
            "",
            "use Kustomization",
            ["Kustomisation", "Kustomization"],
        ),
        (
            x.clone(),
            "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}".to_owned(),
            "",
            "set it",
            ["{name: a}", "{name: a, namespace: shop}"],
        ),
        (
            x.clone(),
            resource_set.clone(),
            "",
            "commit what it generates",
            [&resource_set, &any],
        ),
        (
            x.clone(),
            marked,
            "",
            "remove it",
            ["kustomize.toolkit.fluxcd.io/ssa: Ignore", ""],
        ),
        (
            x.clone(),
            release("", "ref: {tag: latest}"),
            "",
            "ref.semver",
            ["tag: latest", "semver: 1.x"],
        ),
        (
            x.clone(),
            release("upgrade: {preserveValues: true}", tag),
            "",
            "put all values",
            ["preserveValues: true", "preserveValues: false"],
        ),
        (
            x.clone(),
            release("", &format!("{tag}, suspend: true")),
            "",
            "pin spec.ref",
            ["suspend: true", "suspend: false"],
        ),
        (
            x.clone() + &system,
            object("apps/v1", "Deployment", "kustomize-controller", pod),
            "flux: {}",
            "set the root's spec.flux",
            ["flux: {}", "flux: {noRemoteBases: true}"],
        ),
    ] {
        follow(
            Hub::default(),
            &[("c/a", top), ("own", own)],
            settings,
            remedy,
            edit,
        )
        .await;
    }
}

#[tokio::test]
async fn the_remedies_for_argo_cd_work() {
    let x = |patch: &str| app("x", "map", "a", patch);
    let (unused, team) = (project("unused", ""), project("team", ""));
    let plugin = set("{plugin: {configMapRef: {name: a}}}", "");
    let by_node = set(
        "{clusters: {selector: {matchLabels: {node.clusternet.io/zone: a}}}}",
        "",
    );
    for (top, settings, remedy, edit) in [
        (
            x("spec: {project: team}") + &unused,
            "",
            "commit it",
            [&*unused, &*team],
        ),
        (
            x("").replace("kind: Application", "kind: Aplication") + &unused,
            "",
            "use Application",
            ["Aplication", "Application"],
        ),
        (
            x("spec: {source: {plugin: {name: p}}}"),
            "",
            "commit what the plugin generates",
            ["    plugin:\n      name: p\n", ""],
        ),
        (
            x("spec: {syncPolicy: {syncOptions: [PrunePropagationPolicy=orphan]}}"),
            "",
            "Prune=false",
            ["PrunePropagationPolicy=orphan", "Validate=true"],
        ),
        (
            x("").replace("namespace: argocd", "namespace: gitops"),
            "argocd: {inCluster: a}",
            "--argocd-namespace gitops",
            ["{inCluster: a}", "{inCluster: a, namespace: gitops}"],
        ),
        (
            app("x", "map", "in-cluster", ""),
            "argocd: {}",
            "--argocd-cluster",
            ["argocd: {}", "argocd: {inCluster: a}"],
        ),
        (
            plugin.clone(),
            "",
            "commit its results",
            [&plugin, &set(&list("a"), "")],
        ),
        (
            by_node,
            "",
            "use a label that is set on the hub",
            ["node.clusternet.io/zone", "clusters.clusternet.io/cluster-name"],
        ),
        (
            set(&list("a b"), "strategy: {type: RollingSync}"),
            "rollout: null",
            "--rollout",
            ["rollout: null", "rollout: {waves: [{count: 1}]}"],
        ),
        (
            plugin.clone(),
            "exclude: []",
            "commit its results",
            ["exclude: []", "exclude: [x]"],
        ),
    ] {
        follow(hub(), &[("top", top)], settings, remedy, edit).await;
    }
}
