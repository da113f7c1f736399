//! A plan that skips applications has the same result as one that builds all.

use std::path::PathBuf;

use fleet_api::feed::Feed;
use fleet_api::sources::RENDERED_DIGEST;

use super::argocd::{app, hub, project};
use super::*;
use crate::roots::untouched;

/// Returns the applications that are built for an edit of one directory, besides the root's own.
async fn built(mut hub: Hub, files: &[(&str, String)], edit: (&str, String)) -> String {
    let first = hub.deliver(files).await;
    for (name, live) in &mut hub.live {
        Arc::make_mut(&mut live.source)["status"]["revision"]["translation"] =
            fleet_api::roots::TRANSLATION.into();
        let feeds = first
            .parts(name)
            .into_iter()
            .flat_map(|it| &it.objects)
            .map(|it| Feed::from_object(it));
        let patch = json!({"metadata": {"annotations": {RENDERED_DIGEST: first.planned[name].digest.to_string()}}, "spec": {"feeds": Vec::from_iter(feeds)}});
        merge_patch(Arc::make_mut(&mut live.subscription), &patch);
    }
    let root =
        json!({"status": {"observedGeneration": 0, "conditions": [{"type": "Synced", "status": "True"}]}});
    let (edited, files) = (PathBuf::from(edit.0).join("all.yaml"), [files, &[edit]].concat());
    let (whole, mut skipped) = (hub.plan(&files).await, untouched(&root, &hub.live, &[edited]));
    let partial = loop {
        hub.expander.skipped = skipped;
        let all = hub.plan(&files).await;
        skipped = all.still_skipped(&hub.live);
        if skipped.len() == hub.expander.skipped.len() {
            break all;
        }
    };
    assert_eq!(
        (partial.findings(), partial.conflicts()),
        (whole.findings(), whole.conflicts())
    );
    assert!(whole.planned.keys().eq(partial.planned.keys()));
    for (name, planned) in &whole.planned {
        let known = if partial.is_skipped(name) {
            &first
        } else {
            &partial
        };
        assert_eq!(planned.digest, known.planned[name].digest, "{name}");
    }
    let names = partial
        .planned
        .keys()
        .filter(|it| !partial.is_skipped(it))
        .map(|it| &it[2..]);
    Vec::from_iter(names.filter(|it| !["flux-system", "root"].contains(it))).join(" ")
}

#[tokio::test]
async fn a_flux_plan_builds_what_an_edit_reaches() {
    let reads = |name: &str| format!("postBuild: {{substituteFrom: [{{kind: ConfigMap, name: {name}}}]}}");
    let top = |x: &str, z: &str| {
        ks("x", &format!("path: x, {x}"))
            + &ks("z", &format!("path: z, {z}"))
            + &ks("vars", "path: vars")
            + &ks("user", &format!("dependsOn: [{{name: z}}], {}", reads("vars")))
    };
    let files = [
        ("c/a", top("", "")),
        ("c/b", top("", "")),
        ("x", map("shop/x", "${V}")),
        ("z", map("z", "one")),
        ("vars", map("vars", "one")),
        ("docs", map("shop/docs", "")),
    ];
    for (edit, expected) in [
        (("docs", String::new()), "vars"),
        (("x", map("shop/x", "two")), "vars x"),
        (("x/new", map("shop/new", "")), "vars x"),
        (("vars", map("vars", "two")), "user vars"),
        (("c/b", top("postBuild: {substitute: {V: a}}", "")), "vars x"),
        (("c/a", top("", "wait: true")), "user vars z"),
        (("x", map("z", "another")), "vars x z"),
        (("c/a", top(&reads("z"), "")), "user vars x z"),
        (("x", "kind: [".to_owned()), "user vars x z"),
        (("c/a", top("", "") + &ks("new", "path: docs")), "new vars"),
    ] {
        assert_eq!(
            built(Hub::default(), &files, edit.clone()).await,
            expected,
            "{edit:?}"
        );
    }
}

#[tokio::test]
async fn an_argo_cd_plan_builds_what_an_edit_reaches() {
    let top = |limits: &str, x: &str| {
        project("team", limits) + &app("x", "x", "a", x) + &app("z", "z", "b", "spec: {project: team}")
    };
    let files = [
        ("top", top("", "")),
        ("x", map("shop/x", "")),
        ("z", map("shop/z", "")),
    ];
    for (edit, expected) in [
        (("x", map("shop/x", "two")), "x"),
        (("top", top("", "spec: {syncPolicy: null}")), "x"),
        (
            (
                "top",
                top("namespaceResourceBlacklist: [{group: '', kind: ConfigMap}]", ""),
            ),
            "x z",
        ),
        (("top", project("team", "") + &app("x", "x", "a", "")), "z"),
    ] {
        assert_eq!(built(hub(), &files, edit.clone()).await, expected, "{edit:?}");
    }
}
