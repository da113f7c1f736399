//! How an Application's policy and project apply to one object.

use fleet_api::rollouts::ClusterGate;
use machinery::json::{entries, text};
use machinery::patch::merge_patch;
use serde_json::{Value, json};

use super::marks;
use super::project::Project;
use crate::{Built, Part};

fn patched(base: &str, patch: &str) -> Value {
    let [mut value, patch] = [base, patch].map(|it| codec::yaml::parse_one(&format!("{{{it}}}")).unwrap());
    merge_patch(&mut value, &patch);
    value
}

fn application(spec: &str) -> Value {
    let usual = "source: {repoURL: 'https://git.test/team/web.git'}, destination: {namespace: shop}, syncPolicy: {automated: {prune: true, selfHeal: true}}";
    json!({"metadata": {"namespace": "argocd", "name": "web"}, "spec": patched(usual, spec)})
}

fn translate(spec: &str, object: &str) -> Result<Part, crate::Finding> {
    let objects = vec![patched("apiVersion: v1, kind: ConfigMap, metadata: {name: a}", object).into()];
    marks::translate(
        &application(spec),
        &Value::Null,
        Built {
            objects,
            positions: vec![None],
            ..Built::default()
        },
    )
}

/// Returns our annotations on the delivered objects, or the hold.
fn annotations(spec: &str, object: &str) -> String {
    translate(spec, object).map_or_else(
        |it| it.to_string(),
        |part| {
            let all = part
                .objects
                .iter()
                .flat_map(|it| entries(&it["metadata"]["annotations"]));
            let own = all.filter_map(|it| {
                Some(format!(
                    "{}={}",
                    it.0.strip_prefix("apps.tombolo.io/")?,
                    text(it.1)
                ))
            });
            Vec::from_iter(own.chain(part.skipped.iter().map(|_| "skipped".to_owned()))).join(" ")
        },
    )
}

#[test]
fn hooks_and_waves_become_runs_and_steps() {
    for (written, expected) in [
        ("ARGO/sync-wave: '-2', helm.sh/hook-weight: '3'", "step=-2"),
        (
            "helm.sh/hook: 'pre-install,pre-upgrade', helm.sh/hook-weight: '3'",
            "run=before step=3",
        ),
        (
            "helm.sh/hook: pre-install, ARGO/hook: PostSync",
            "run=after step=0",
        ),
        (
            "ARGO/hook: 'PreSync, PostSync'",
            "run=before step=0 run=after step=0",
        ),
        ("ARGO/hook: SyncFail, ARGO/sync-wave: '1'", "run=failure"),
        ("ARGO/hook: PostDelete", "skipped"),
        ("helm.sh/hook: test", "skipped"),
    ] {
        let job = format!("apiVersion: batch/v1, kind: Job, metadata: {{annotations: {{{written}}}}}");
        assert_eq!(
            annotations("", &job.replace("ARGO", "argocd.argoproj.io")),
            expected,
            "{written}"
        );
    }
}

#[test]
fn a_policy_decides_what_is_kept_and_repaired() {
    for (spec, expected) in [
        ("", ""),
        ("syncPolicy: null", "drift=report keep=true"),
        (
            "syncPolicy: {automated: {enabled: false}}",
            "drift=report keep=true",
        ),
        ("syncPolicy: {syncOptions: [Prune=confirm]}", "keep=true"),
        ("syncPolicy: {syncOptions: [Typo=true, Force=true]}", ""),
        (
            r#"ignoreDifferences: [{kind: '*', jsonPointers: [/a], jqPathExpressions: ['.b[]?.c["d.e/f"]']}]"#,
            "ignore-fields=/a,/b/*/c/d.e~1f",
        ),
        (
            "ignoreDifferences: [{kind: ConfigMap, jqPathExpressions: ['.b[] | select(.c)']}]",
            "drift=report",
        ),
        (
            "ignoreDifferences: [{kind: ConfigMap, name: b, jsonPointers: [/a]}]",
            "",
        ),
    ] {
        assert_eq!(annotations(spec, ""), expected, "{spec}");
    }
}

fn project<'a>(spec: &'a Value, application: &'a Value) -> Project<'a> {
    Project {
        spec,
        application,
        names: vec!["prod"],
        servers: vec!["https://prod.test"],
    }
}

#[test]
fn a_project_allows_only_what_it_lists() {
    for (spec, object, expected) in [
        ("sourceRepos: ['https://git.test/team/*']", "", ""),
        ("sourceRepos: ['https://git.test/*']", "", "sourceRepos"),
        ("sourceRepos: ['*', '!https://git.test/**']", "", "sourceRepos"),
        (
            "destinations: [{name: staging, namespace: '*'}]",
            "",
            "destinations",
        ),
        (
            "destinations: [{server: '*', namespace: '*'}, {server: '*', namespace: '!shop'}]",
            "",
            "destinations",
        ),
        ("", "metadata: {namespace: kube-system}", "destinations"),
        (
            "",
            "kind: Namespace, metadata: {namespace: shop}",
            "clusterResourceWhitelist",
        ),
        (
            "clusterResourceWhitelist: [{kind: Namespace, name: 'a*'}]",
            "kind: Namespace",
            "",
        ),
        (
            "namespaceResourceBlacklist: [{kind: ConfigMap}]",
            "",
            "namespaceResourceWhitelist",
        ),
        ("", "apiVersion: example.com/v1, kind: Widget", "Widget"),
        (
            "",
            "apiVersion: argoproj.io/v1alpha1, kind: AppProject, metadata: {namespace: argocd}",
            "destinations",
        ),
    ] {
        let (all, application) = (
            patched(
                "sourceRepos: ['*'], destinations: [{server: '*', namespace: 'sh*'}]",
                spec,
            ),
            application(""),
        );
        let project = project(&all, &application);
        let result = project
            .admit()
            .and_then(|()| project.check(&translate("", object)?))
            .map_or_else(|it| it.to_string(), |it| it.concat());
        assert_eq!(result.split(' ').next(), Some(expected), "{spec} {object}");
    }
}

#[test]
fn a_window_applies_to_what_it_matches() {
    for (window, is_manual, expected) in [
        ("applications: ['w*'], manualSync: true", false, 1),
        ("applications: ['w*'], manualSync: true", true, 0),
        ("applications: [db], clusters: [prod]", true, 1),
        (
            "applications: [db], clusters: [prod], andOperator: true",
            false,
            0,
        ),
        ("", false, 0),
    ] {
        let (windows, mut gate) = (
            ["kind: allow", "kind: deny"].map(|it| patched(it, window)),
            ClusterGate::default(),
        );
        project(&json!({"syncWindows": windows}), &application("")).add_windows(&mut gate, is_manual);
        assert_eq!(
            [gate.windows.len(), gate.deny_windows.len()],
            [expected; 2],
            "{window}"
        );
    }
}
