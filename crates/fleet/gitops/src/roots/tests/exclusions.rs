//! What a root excludes holds nothing, and loses nothing.

use super::argocd::{app, fields, files, hub, list, outcome, parent, set};
use super::*;

fn excluding(entries: &str) -> Hub {
    Hub {
        spec: fields(&format!("exclude: [{entries}]")),
        ..Hub::default()
    }
}

fn excluded(all: &Applications) -> String {
    Vec::from_iter(
        all.planned
            .iter()
            .filter(|it| it.1.is_excluded)
            .map(|it| &it.0[2..]),
    )
    .join(" ")
}

fn release(name: &str, spec: &str) -> String {
    let spec =
        codec::yaml::parse_one(&format!("{{chartRef: {{kind: OCIRepository, name: r}}, {spec}}}")).unwrap();
    object(
        "helm.toolkit.fluxcd.io/v2",
        "HelmRelease",
        &format!("shop/{name}"),
        json!({"spec": spec}),
    )
}

#[tokio::test]
async fn an_excluded_definition_holds_neither_itself_nor_its_dependents() {
    let after = ks("after", "dependsOn: [{name: x}]");
    let releases = source("OCIRepository", "r", "url: 'oci://r.test/web', ref: {tag: 1.0.0}")
        + &release("db", "kubeConfig: {secretRef: {name: a}}")
        + &release("web", "dependsOn: [{name: db}]");
    let resource_set = object("fluxcd.controlplane.io/v1", "ResourceSet", "shop/all", json!({}));
    for (top, own, entry, expected) in [
        (ks("x", "typo: 1") + &after, "", "x", "x"),
        (ks("x", "path: missing") + &after, "", "r.x", "x"),
        (
            ks("x", "path: own, typo: 1"),
            &*ks("child", ""),
            "kustomization/flux-system/x",
            "child x",
        ),
        (after.clone(), "", "flux-system/x", ""),
        (
            ks("x", "path: own, wait: true") + &after,
            &releases,
            "shop/db",
            "",
        ),
        (
            ks("x", "path: own") + &after,
            &resource_set,
            "ResourceSet/shop/all",
            "",
        ),
    ] {
        let files = [("c/a", top), ("own", own.to_owned())];
        assert_ne!(held(&Hub::default().plan(&files).await), "", "{entry}");
        let all = excluding(&format!("{entry}, misspelt")).plan(&files).await;
        assert_eq!(
            (all.findings().to_string(), &*excluded(&all)),
            (String::new(), expected),
            "{entry}"
        );
        let awaited = all.planned.values().flat_map(|it| &it.dependencies);
        assert!(awaited.clone().all(|it| !all.planned[it].is_excluded), "{entry}");
        assert!(
            matches!(&all.unused_exclusions()[..], [only] if only.contains("misspelt")),
            "{entry}"
        );
    }
}

#[tokio::test]
async fn an_excluded_application_keeps_its_objects_whatever_becomes_of_its_definition() {
    let x = app("x", "map", "a", "");
    for (before, entry) in [
        ((&*x, ""), "x"),
        ((&*parent(""), &*x), "argocd/parent"),
        ((&set(&list("a"), ""), ""), "ApplicationSet/argocd/x"),
    ] {
        let mut hub = hub();
        hub.deliver(&files(before.0, before.1)).await;
        hub.spec.extend(fields(&format!("exclude: [{entry}]")));
        let defined = hub.deliver(&files(before.0, before.1)).await;
        assert!(defined.planned["r.x"].is_excluded, "{entry}");
        assert!(fleet_api::sources::Source::view(&defined.planned["r.x"].source).is_excluded());
        let removed = hub.deliver(&files("", "")).await;
        assert_eq!(outcome(&removed), "a keeps", "{entry}");
        if removed.planned["r.x"].is_excluded {
            hub.spec.remove("exclude");
            assert_eq!(outcome(&hub.plan(&files("", "")).await), "a keeps", "{entry}");
        }
    }
}

#[tokio::test]
async fn an_excluded_release_stays_installed_under_any_name() {
    let registry = source("OCIRepository", "r", "url: 'oci://r.test/web', ref: {tag: 1.0.0}");
    let files = |own: String| [("c/a", ks("x", "path: own")), ("own", registry.clone() + &own)];
    let first = Hub::default().plan(&files(release("db", ""))).await;
    let chart = Value::clone(&first.parts("r.x")[1].objects[0]);
    let stored = json!({"path": "", "objects": [{"feed": fleet_api::feed::Feed::from_object(&chart), "content": chart}], "directories": {"c/a": {"objects": [0]}}});
    for own in [
        release("db", ""),
        release("db", "releaseName: Not_Valid"),
        String::new(),
    ] {
        let all = excluding("db").plan(&files(own.clone())).await;
        let built = all
            .build("r.x", &serde_json::from_value(stored.clone()).unwrap(), &[])
            .directory;
        assert!(
            built.skipped.iter().any(|it| meta::name(it) == "shop.db"),
            "{own}"
        );
        assert!(built.objects.iter().all(|it| it["kind"] != "HelmChart"), "{own}");
    }
}

#[tokio::test]
async fn one_application_of_a_set_is_released_while_the_others_go_on() {
    let (mut hub, both) = (hub(), files(&set(&list("a b"), ""), ""));
    hub.deliver(&both).await;
    hub.spec.extend(fields("exclude: [x-b]"));
    let all = hub.deliver(&both).await;
    assert_eq!(
        (&*outcome(&all), all.unused_exclusions()),
        ("a runs, b keeps", Vec::new())
    );
    assert_eq!(
        all.summary("r.x").warnings,
        ["Application argocd/x-b is excluded in b"]
    );
    hub.spec.remove("exclude");
    assert_eq!(outcome(&hub.plan(&files("", "")).await), "a deletes, b keeps");
}

#[tokio::test]
async fn the_namespace_of_an_excluded_definition_is_kept() {
    let namespaces = String::from_iter(
        ["shop", "other"]
            .map(|it| format!("--- {{apiVersion: v1, kind: Namespace, metadata: {{name: {it}}}}}\n")),
    );
    let flux = |spec: &str| ks("x", spec) + &ks("base", "path: base");
    for (mut hub, top, entry) in [
        (Hub::default(), ("c/a", flux("")), "x"),
        (
            Hub::default(),
            ("c/a", flux("path: missing, targetNamespace: shop")),
            "x",
        ),
        (Hub::default(), ("c/a", flux("path: own")), "db"),
        (
            hub(),
            (
                "top",
                app("x", "missing", "a", "") + &app("base", "base", "a", ""),
            ),
            "x",
        ),
    ] {
        hub.spec.extend(fields(&format!("exclude: [{entry}]")));
        let all = hub
            .plan(&[
                top.clone(),
                ("base", namespaces.clone()),
                ("own", release("db", "")),
            ])
            .await;
        let kept = all
            .parts("r.base")
            .into_iter()
            .flat_map(|it| &it.objects)
            .filter(|it| fleet_api::data::is_marked(it));
        assert_eq!(Vec::from_iter(kept.map(|it| meta::name(it))), ["shop"], "{top:?}");
    }
}
