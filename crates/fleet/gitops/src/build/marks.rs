//! Translates the annotations of Argo CD, Flux and Helm in a directory's objects, or refuses them by name. Pure.

use std::collections::BTreeMap;

use adoption::Describe as _;
use application::manifest::marks::{find_text, refuse_ciphertext};
use application::source::Directory;
use fleet_api::annotations::KEEP;
use fleet_api::data::{has_flux_mark, has_prune_guard, ignore_content, is_skipped_by_flux};
use fleet_api::feed::Feed;
use fleet_api::hooks::{self, ARGOCD_HOOK, HELM_HOOK, Hook, WAVES};
use fleet_api::run::{self, RUN, RUN_ONCE, STEP, When};
use machinery::json::entries;
use machinery::meta;
use serde_json::Value;

use super::Findings;
use super::foreign::FLUX_DOMAIN;

const ARGOCD_WAVE: &str = WAVES[0];

/// The kinds that a `SyncFail` Job may need, and that do nothing by themselves.
const PASSIVE_KINDS: [&str; 7] = [
    "ClusterRole",
    "ClusterRoleBinding",
    "ConfigMap",
    "Role",
    "RoleBinding",
    "Secret",
    "ServiceAccount",
];

/// Returns the one hook that a Source makes of an object's hooks. `None` stands for an ordinary object.
fn hook(object: &Value) -> Result<Option<Hook>, String> {
    let (key, is_job) = (hooks::key_of(object), run::is_job(object));
    let reduce = |(hook, name)| match hook {
        Hook::Test | Hook::PreSync | Hook::Skip => Ok(Some(hook)),
        Hook::PostSync | Hook::SyncFail if is_job => Ok(Some(hook)),
        Hook::SyncFail if PASSIVE_KINDS.contains(&meta::kind(object)) => Ok(None),
        Hook::Sync | Hook::PostSync => Ok(None),
        Hook::SyncFail | Hook::Deletion | Hook::Unknown => Err(format!(
            "annotation {key}: the hook {name:?} is not supported, because a Source runs only Jobs, and only around a delivery; \
             remove the hook's object, or annotate it with {ARGOCD_HOOK}: Skip"
        )),
    };
    let all = hooks::of(object).map(reduce).collect::<Result<Vec<_>, _>>()?;
    let hook = all
        .iter()
        .max_by_key(|it| (**it != Some(Hook::Test), **it))
        .copied()
        .flatten();
    if hook == Some(Hook::PostSync) && all.contains(&Some(Hook::PreSync))
        || hook == Some(Hook::SyncFail) && all.iter().any(|it| *it != hook)
    {
        let listed = meta::annotation(object, key).unwrap_or_default();
        return Err(format!(
            "annotation {key}: {listed:?} runs it at two points of a delivery; make two Jobs of it"
        ));
    }
    Ok(hook)
}

/// Returns whether Helm would run a hook's Job at the install, and at no upgrade.
fn is_install_only(object: &Value) -> bool {
    run::is_job(object)
        && hooks::key_of(object) == HELM_HOOK
        && !hooks::of(object).any(|it| it.1.ends_with("-upgrade"))
}

/// Returns the first `${NAME}` in a text, which may have a default as in `${NAME:=1}`. Flux changes `$${NAME}` too.
fn variable(text: &str) -> Option<String> {
    text.match_indices("${").find_map(|(start, _)| {
        let (inside, _) = text[start + 2..].split_once('}')?;
        let name = inside
            .split(|it: char| !it.is_ascii_alphanumeric() && it != '_')
            .next()?;
        (!name.is_empty()).then(|| format!("${{{name}}}"))
    })
}

/// Returns one warning for all objects that a finding applies to.
fn summarize(mut findings: impl Iterator<Item = impl std::fmt::Display>, advice: &str) -> Option<String> {
    let first = findings.next()?;
    Some(match findings.count() {
        0 => format!("{first}: {advice}"),
        more => format!("{first} (and {more} more): {advice}"),
    })
}

fn title(object: &Value) -> Feed {
    let prefix = object["metadata"]["generateName"]
        .as_str()
        .filter(|_| meta::name(object).is_empty());
    let mut feed = Feed::from_object(object);
    feed.name.extend(prefix);
    feed
}

/// Returns what to do about an object that only another delivery tool acts on.
fn foreign_advice(api_version: &str, kind: &str) -> Option<&'static str> {
    match (api_version.split('/').next()?, kind) {
        ("argoproj.io", "Application" | "ApplicationSet") => Some(
            "it goes to the clusters, and does nothing without its tool; a Source with --from argocd reads it",
        ),
        ("fleet.cattle.io", "GitRepo") => Some(
            "it goes to the clusters, and does nothing without its tool; replace it with a Source, which one with target: hub can apply",
        ),
        ("kustomize.toolkit.fluxcd.io", "Kustomization") => Some(
            "it goes to the clusters, and does nothing without its tool; a Source with --from flux reads it",
        ),
        ("argoproj.io", "Rollout") => Some(
            "it needs Argo Rollouts in every cluster; install that first, or use a Deployment and a Rollout of apps.tombolo.io",
        ),
        _ => None,
    }
}

/// Returns the warnings about Argo CD's marks on the objects of a release, which Helm ignores.
///
/// # Errors
/// If Helm would install an object that must not be delivered.
pub(crate) fn check_release(objects: &[Value]) -> Result<Vec<String>, Findings> {
    let (mut found, mut problems) = (BTreeMap::<_, Vec<_>>::new(), Findings::default());
    let advice = format!("use {HELM_HOOK}, or a Source with chartMode: objects");
    for object in objects {
        let mut warn = |text| found.entry(text).or_default().push(title(object));
        let mark =
            |key| meta::annotation(object, key).filter(|_| meta::annotation(object, HELM_HOOK).is_none());
        if let Some(advice) = foreign_advice(meta::api_version(object), meta::kind(object)) {
            warn(advice.to_owned());
        }
        if let Some(hook) = mark(ARGOCD_HOOK).filter(|it| *it != "Sync") {
            let problem = format!("Helm ignores {ARGOCD_HOOK}: {hook}, and installs it with the rest");
            if ["Delete", "Fail", "Skip"].iter().any(|it| hook.contains(it)) {
                problems.add(
                    problem
                        .as_str()
                        .remedy(format!("add {HELM_HOOK}, or remove it"))
                        .of_feed(&title(object)),
                );
            }
            warn(format!("{problem}; {advice}"));
        } else if mark(ARGOCD_WAVE).is_some_and(|it| it != "0") {
            warn(format!(
                "Helm ignores {ARGOCD_WAVE}, and installs by kind; to order objects, use {HELM_HOOK}"
            ));
        }
    }
    problems.finish()?;
    Ok(found
        .into_iter()
        .filter_map(|it| summarize(it.1.into_iter(), &it.0))
        .collect())
}

/// Returns the warnings about marks that have no equivalent.
fn warnings(objects: &[Value], is_for_flux: bool) -> impl Iterator<Item = String> {
    let waves = objects
        .iter()
        .filter(|it| meta::annotation(it, STEP).is_none())
        .filter_map(|object| {
            let key = WAVES
                .into_iter()
                .find(|it| meta::annotation(object, it).is_some_and(|it| it != "0"))?;
            Some(format!("{} has {key}", title(object)))
        });
    let substituted = objects
        .iter()
        .filter(|it| is_for_flux && !has_flux_mark(it, "substitute", "disabled"));
    let variables = substituted.filter_map(|object| {
        let (path, name) = find_text(object, &variable)?;
        // Part of a password may look like a variable.
        let name = if meta::kind(object) == "Secret" {
            "a variable"
        } else {
            &name
        };
        Some(format!("{} has {name} in {}", title(object), &path[1..]))
    });
    let order = format!("objects are applied by kind; to order them, add {STEP} with the same number");
    let waves = summarize(waves, &order);
    let mut foreign = BTreeMap::<_, Vec<_>>::new();
    for object in objects {
        if let Some(advice) = foreign_advice(meta::api_version(object), meta::kind(object)) {
            foreign.entry(advice).or_default().push(title(object));
        }
    }
    let foreign = foreign
        .into_iter()
        .filter_map(|it| summarize(it.1.into_iter(), it.0));
    let is_sync_hook = |it: &&Value| {
        run::is_job(it) && When::of(it).is_none() && meta::annotation(it, ARGOCD_HOOK) == Some("Sync")
    };
    let repeat =
        format!("this Sync hook runs again only when it changes; to run it for each revision, add {RUN}");
    waves
        .into_iter()
        .chain(summarize(objects.iter().filter(is_sync_hook).map(title), &repeat))
        .chain(foreign)
        .chain(summarize(
            variables,
            "variables are not substituted; use an Override with `template: true`, or a Source with --from flux",
        ))
}

fn is_flux_object(object: &Value) -> bool {
    let keys = ["annotations", "labels"]
        .into_iter()
        .flat_map(|it| entries(&object["metadata"][it]));
    keys.map(|it| it.0.as_str())
        .chain([meta::api_version(object)])
        .any(|it| it.contains(FLUX_DOMAIN))
}

/// Translates the marks of a directory's objects.
///
/// # Errors
/// Names every object with a mark that cannot be honored.
pub(crate) fn translate(mut directory: Directory, has_flux: bool) -> Result<Directory, Findings> {
    let mut problems = Findings::default();
    let (is_for_flux, mut tests) = (
        has_flux || directory.objects.iter().any(is_flux_object),
        Vec::new(),
    );
    for mut object in std::mem::take(&mut directory.objects) {
        let name = title(&object);
        let failed = |problem: String| problem.of_feed(&name);
        let hook = if is_skipped_by_flux(&object) {
            Some(Hook::Skip)
        } else {
            problems.record(hook(&object).map_err(failed)).flatten()
        };
        if let Some(Hook::Skip | Hook::Test) = hook {
            tests.extend((hook == Some(Hook::Test)).then(|| format!("{name} is a Helm test")));
            directory.skipped.push(object);
            continue;
        }
        problems.record(
            refuse_ciphertext(&object)
                .map_err(|it| format!("{it}; see --decryption-secret"))
                .map_err(failed),
        );
        if let Some(when) = hook
            .and_then(Hook::when)
            .filter(|_| meta::annotation(&object, RUN).is_none())
        {
            meta::set_annotation(&mut object, RUN, when.as_str());
            if is_install_only(&object) && meta::annotation(&object, RUN_ONCE).is_none() {
                meta::set_annotation(&mut object, RUN_ONCE, "true");
            }
        }
        if has_prune_guard(&object) {
            meta::set_annotation(&mut object, KEEP, "true");
        }
        if has_flux_mark(&object, "ssa", "IfNotPresent") {
            ignore_content(&mut object);
        }
        directory.objects.push(object);
    }
    directory
        .warnings
        .extend(summarize(tests.into_iter(), "tests are not delivered"));
    directory
        .warnings
        .extend(warnings(&directory.objects, is_for_flux));
    problems.finish().map(|()| directory)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn translate(directory: Directory) -> Result<Directory, String> {
        super::translate(directory, false).map_err(|it| it.to_string())
    }

    /// Returns the error, or else whether the object is skipped, our annotations on it, and the warnings.
    fn outcome(object: Value) -> String {
        let directory = Directory {
            objects: vec![object],
            ..Directory::default()
        };
        translate(directory).map_or_else(
            |it| it,
            |it| {
                let annotations = it
                    .objects
                    .iter()
                    .flat_map(|it| entries(&it["metadata"]["annotations"]));
                let ours = annotations.filter_map(|(key, value)| {
                    Some(format!(
                        "{}={}",
                        key.strip_prefix("apps.tombolo.io/")?,
                        value.as_str()?
                    ))
                });
                let skipped = it.skipped.iter().map(|_| "skipped".to_owned());
                Vec::from_iter(skipped.chain(ours).chain(it.warnings.clone())).join("; ")
            },
        )
    }

    #[test]
    fn what_helm_ignores_in_a_chart_is_reported() {
        let job = |annotations| json!({"kind": "Job", "metadata": {"name": "x", "annotations": annotations}});
        for (object, expected) in [
            (job(json!({ARGOCD_HOOK: "PreSync"})), "Ok([\"Job x: Helm ignores"),
            (job(json!({ARGOCD_HOOK: "PreDelete"})), "Err("),
            (
                job(json!({ARGOCD_HOOK: "PreDelete", HELM_HOOK: "pre-delete"})),
                "Ok([])",
            ),
            (job(json!({ARGOCD_WAVE: "-1"})), "installs by kind"),
            (
                json!({"apiVersion": "argoproj.io/v1alpha1", "kind": "Application"}),
                "--from argocd",
            ),
            (
                json!({"apiVersion": "app.k8s.io/v1beta1", "kind": "Application"}),
                "Ok([])",
            ),
        ] {
            let found = format!("{:?}", check_release(&[object]));
            assert!(found.contains(expected), "{expected}: {found}");
        }
        let rollout =
            json!({"apiVersion": "argoproj.io/v1alpha1", "kind": "Rollout", "metadata": {"name": "x"}});
        assert!(outcome(rollout).starts_with("Rollout x: it needs Argo Rollouts"));
    }

    #[test]
    fn a_hook_that_also_runs_at_upgrades_does_not_run_once() {
        for annotations in [
            json!({HELM_HOOK: "pre-install,pre-upgrade"}),
            json!({HELM_HOOK: "pre-install", ARGOCD_HOOK: "PreSync"}),
        ] {
            let job =
                json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"annotations": annotations}});
            assert_eq!(outcome(job), "run=before");
        }
    }

    #[test]
    fn each_mark_is_honored_or_refused_by_name() {
        let (reconcile, ssa) = (
            "kustomize.toolkit.fluxcd.io/reconcile",
            "kustomize.toolkit.fluxcd.io/ssa",
        );
        for (kind, annotations, expected) in [
            ("Job", json!({ARGOCD_HOOK: "PreSync"}), "run=before"),
            ("Job", json!({ARGOCD_HOOK: "PostSync"}), "run=after"),
            (
                "Job",
                json!({HELM_HOOK: "pre-install, pre-upgrade"}),
                "run=before",
            ),
            ("Job", json!({HELM_HOOK: "post-upgrade,test"}), "run=after"),
            (
                "Job",
                json!({HELM_HOOK: "pre-delete", ARGOCD_HOOK: "Skip"}),
                "skipped",
            ),
            ("Job", json!({ARGOCD_HOOK: "PreSync", RUN: "after"}), "run=after"),
            (
                "Job",
                json!({ARGOCD_HOOK: "Sync"}),
                "Job x: this Sync hook runs again only",
            ),
            (
                "Role",
                json!({HELM_HOOK: "pre-install,post-install"}),
                "run=before",
            ),
            ("Store", json!({ARGOCD_HOOK: "PreSync"}), "run=before"),
            ("Role", json!({ARGOCD_HOOK: "PostSync,SyncFail"}), ""),
            ("Job", json!({ARGOCD_HOOK: "SyncFail"}), "run=failure"),
            (
                "Job",
                json!({ARGOCD_HOOK: "PostSync,SyncFail"}),
                "Job x: annotation argocd",
            ),
            (
                "Job",
                json!({HELM_HOOK: "post-install"}),
                "run=after; run-once=true",
            ),
            (
                "Job",
                json!({HELM_HOOK: "pre-install,post-install"}),
                "Job x: annotation helm.sh/hook: \"pre-install,post-install\" runs",
            ),
            (
                "Job",
                json!({ARGOCD_HOOK: "PreDelete"}),
                "Job x: annotation argocd.argoproj.io/hook: the hook \"PreDelete\"",
            ),
            (
                "Pod",
                json!({ARGOCD_HOOK: "SyncFail"}),
                "Pod x: annotation argocd.argoproj.io/hook: the hook \"SyncFail\"",
            ),
            (
                "Job",
                json!({HELM_HOOK: "pre-upgrade,pre-rollback"}),
                "Job x: annotation helm.sh/hook: the hook \"pre-rollback\"",
            ),
            ("Pod", json!({HELM_HOOK: "test"}), "skipped; Pod x is a Helm test"),
            ("Role", json!({reconcile: "Disabled"}), "skipped"),
            ("Role", json!({ssa: "Ignore"}), "skipped"),
            ("Secret", json!({ssa: "IfNotPresent"}), "ignore-fields=/data"),
            (
                "Role",
                json!({"argocd.argoproj.io/sync-options": "Replace=true, Prune=false"}),
                "keep=true",
            ),
            (
                "Role",
                json!({ARGOCD_WAVE: "-1"}),
                "Role x has argocd.argoproj.io/sync-wave: objects are applied by kind",
            ),
            (
                "Role",
                json!({ssa: "Merge", "a": "${} $${HOST:=h}"}),
                "Role x has ${HOST} in metadata.annotations.a",
            ),
            ("Role", json!({"a": "${HOST}"}), ""),
        ] {
            let api_version = if kind == "Job" { "batch/v1" } else { "v1" };
            let metadata = json!({"name": "x", "annotations": annotations});
            let found = outcome(
                json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "stringData": {}}),
            );
            assert!(
                found.starts_with(expected) && found.is_empty() == expected.is_empty(),
                "{annotations}: {found}"
            );
        }
    }

    #[test]
    fn ciphertext_is_found_in_any_value() {
        let text = "password: ENC[AES256_GCM,data:AAAA,iv:AAAA,tag:AAAA,type:str]";
        for (kind, field, value, path) in [
            (
                "Secret",
                "data",
                json!({"a": fleet_api::secret::encode(text)}),
                "data.a",
            ),
            ("Secret", "stringData", json!({"a": text}), "stringData.a"),
            (
                "ConfigMap",
                "binaryData",
                json!({"a": fleet_api::secret::encode(text)}),
                "binaryData.a",
            ),
            (
                "Pod",
                "spec",
                json!({"containers": [{"args": ["a", text]}]}),
                "spec.containers[0].args[1]",
            ),
            ("Secret", "sops", json!({"version": "3"}), "sops"),
        ] {
            let found =
                outcome(json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "x"}, field: value}));
            assert!(
                found.starts_with(&format!("{kind} x: {path}: it is encrypted with SOPS")),
                "{found}"
            );
        }
    }
}
