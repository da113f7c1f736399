//! Turns an Application's sync policy, and the hooks, waves and options of its objects, into our annotations.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::annotations::{DRIFT, IGNORE_FIELDS, IGNORE_MANAGERS, KEEP, RECREATE, SKIP_VALIDATING};
use fleet_api::argocd::{self, HOOK, TRACKING_ID};
use fleet_api::data::{defined_kind, has_prune_guard};
use fleet_api::feed::Feed;
use fleet_api::hooks::{self, HELM_HOOK, Hook, WAVES, listed};
use fleet_api::run::{RUN, STEP, When, is_job};
use fleet_api::sources::Source;
use machinery::json::{items, strings, text};
use machinery::{builtin, meta, names};
use serde_json::{Value, json};

use super::{given, instance, intended_kind, is_definition, matches, source};
use crate::{Built, Describe as _, Finding, Fingerprint, Part, fields};

/// Those that Argo CD reads on an Application.
const OPTIONS: &str = "CreateNamespace Prune Delete Replace RespectIgnoreDifferences ApplyOutOfSyncOnly ClientSideApplyMigration \
    FailOnSharedResource PruneLast PrunePropagationPolicy ServerSideApply SkipDryRunOnMissingResource Validate";

/// An Application's `syncPolicy`.
#[derive(Clone, Copy)]
pub(super) struct Policy<'a>(pub(super) &'a Value);

impl<'a> Policy<'a> {
    pub(super) fn of(application: &'a Value) -> Self {
        Self(&application["spec"]["syncPolicy"])
    }

    pub(super) fn is_automated(self) -> bool {
        self.0["automated"].is_object() && self.0["automated"]["enabled"] != false
    }

    pub(super) fn automates(self, field: &str) -> bool {
        self.is_automated() && self.0["automated"][field] == true
    }

    fn has(self, option: &str) -> bool {
        strings(&self.0["syncOptions"]).any(|it| it == option)
    }

    /// `option` is `Prune` or `Delete`.
    pub(super) fn forbids(self, option: &str) -> bool {
        self.has(&format!("{option}=false")) || self.has(&format!("{option}=confirm"))
    }

    pub(super) fn prunes(self) -> bool {
        self.automates("prune") && !self.forbids("Prune")
    }
}

/// Returns whether Argo CD leaves an Application alone.
pub(super) fn is_paused(application: &Value) -> bool {
    let value = meta::annotation(application, "argocd.argoproj.io/skip-reconcile");
    matches!(value, Some("1" | "t" | "T" | "true" | "True" | "TRUE"))
}

/// Returns the JSON pointer for a jq expression that is only a path, such as `.webhooks[]?.clientConfig["ca"]`.
fn pointer(expression: &str) -> Option<String> {
    let (mut pointer, text) = (
        String::new(),
        expression
            .trim()
            .strip_prefix('.')?
            .replace('?', "")
            .replace("[]", ".*"),
    );
    for (index, part) in text.split('"').enumerate() {
        let is_quoted = index % 2 == 1;
        for name in part
            .split(|it| !is_quoted && ".[]".contains(it))
            .filter(|it| !it.is_empty())
        {
            (is_quoted || name.chars().all(|it| it.is_alphanumeric() || "_*".contains(it))).then_some(())?;
            pointer.extend(["/", &name.replace('~', "~0").replace('/', "~1")]);
        }
    }
    Some(pointer)
}

struct Marker<'a> {
    application: &'a Value,
    root: &'a Value,
    policy: Policy<'a>,
    part: Part,
    /// How often each name has been generated.
    generated: BTreeMap<Fingerprint, usize>,
}

/// Sorts and marks the objects of an Application.
pub(super) fn translate(application: &Value, root: &Value, built: Built) -> Result<Part, Finding> {
    let (policy, namespace) = (
        Policy::of(application),
        text(&application["spec"]["destination"]["namespace"]),
    );
    if policy.prunes() && policy.has("PrunePropagationPolicy=orphan") {
        return Err(
            "PrunePropagationPolicy=orphan: dependents are always deleted with their owner"
                .remedy("annotate the objects with Prune=false instead")
                .at("spec.syncPolicy.syncOptions"),
        );
    }
    let (mut marker, mut distinct) = (
        Marker {
            application,
            root,
            policy,
            part: Part::default(),
            generated: BTreeMap::new(),
        },
        BTreeMap::new(),
    );
    marker.warn_of_ignored(application);
    for (index, object) in built.objects.iter().enumerate() {
        let object = marker.identify(Value::clone(object), namespace);
        if let Some((_, earlier)) =
            distinct.insert(Feed::from_object(&object).identity_text(), (index, object))
        {
            marker.warn(&earlier, "it is defined more than once, and the last one counts");
        }
    }
    let has_namespace = distinct
        .values()
        .any(|it| meta::kind(&it.1) == "Namespace" && meta::name(&it.1) == namespace);
    if policy.has("CreateNamespace=true")
        && !namespace.is_empty()
        && !has_namespace
        && distinct.values().any(|it| !is_definition(&it.1))
    {
        let mut object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": policy.0["managedNamespaceMetadata"]});
        machinery::patch::merge_patch(
            &mut object,
            &json!({"metadata": {"name": namespace, "annotations": {KEEP: "true"}}}),
        );
        marker.part.objects.push(object.into());
    }
    for (index, object) in BTreeMap::from_iter(distinct.into_values()) {
        let position = built.positions[index]
            .clone()
            .unwrap_or_else(|| format!("the build of {}", meta::name(application)));
        let title = Feed::from_object(&object);
        marker.add(object, &position).of_feed(&title).in_file(&position)?;
    }
    Ok(Part {
        built: Some(
            Built {
                objects: Vec::new(),
                positions: Vec::new(),
                ..built
            }
            .into(),
        ),
        ..marker.part
    })
}

impl Marker<'_> {
    fn warn(&mut self, object: &Value, warning: &str) {
        self.part
            .warnings
            .push(format!("{}: {warning}", Feed::from_object(object)));
    }

    /// Adds one warning with all that Argo CD does not read in a definition.
    fn warn_of_ignored(&mut self, definition: &Value) {
        let options = strings(&Policy::of(definition).0["syncOptions"])
            .filter(|it| OPTIONS.split(' ').all(|name| it.split('=').next() != Some(name)))
            .map(|it| format!("the sync option {it:?}"));
        let all = Vec::from_iter(fields::ignored(definition).into_iter().chain(options));
        if !all.is_empty() {
            self.warn(
                definition,
                &format!("as in Argo CD, this has no effect: {}", all.join(", ")),
            );
        }
    }

    /// Returns a name that is the same at each commit, because a run replaces the Job of the last one.
    fn generate_name(&mut self, prefix: &str, hook: &Value) -> String {
        let key = Fingerprint::of(&(
            meta::namespaced_name(self.application),
            prefix,
            Vec::from_iter(hooks::of(hook).map(|it| it.1)),
        ));
        let count = self.generated.entry(key).and_modify(|it| *it += 1).or_default();
        format!("{prefix:.58}{:.5}", Fingerprint::of(&(key, count)).to_string())
    }

    /// Gives an object its name, namespace and tracking marks.
    fn identify(&mut self, mut object: Value, destination: &str) -> Value {
        if meta::name(&object).is_empty()
            && hooks::of(&object).next().is_some()
            && let Some(prefix) = meta::ensure_metadata(&mut object).remove("generateName")
        {
            let name = self.generate_name(text(&prefix), &object);
            meta::set_text(&mut object, "name", &name);
        }
        let (kind, namespace) = (
            meta::gvk(&object),
            given(&object["metadata"]["namespace"])
                .unwrap_or(destination)
                .to_owned(),
        );
        if defined_kind(&object).is_none() {
            let name = source::instance_name(self.application, self.root);
            let id = format!(
                "{name}:{}/{}:{namespace}/{}",
                kind.group,
                kind.kind,
                meta::name(&object)
            );
            meta::set_annotation(&mut object, TRACKING_ID, &id);
            if let Some(key) = Source::view(self.root).spec().argocd().tracking_label() {
                meta::set_label(
                    &mut object,
                    key,
                    format!("{name:.63}").trim_end_matches(['-', '.', '_']),
                );
            }
        }
        if builtin::resource_of_kind(&kind).is_some_and(|it| !it.namespaced) {
            meta::ensure_metadata(&mut object).remove("namespace");
        } else {
            meta::set_text(
                &mut object,
                "namespace",
                if namespace.is_empty() {
                    "default"
                } else {
                    &namespace
                },
            );
        }
        object
    }

    fn add(&mut self, mut object: Value, position: &str) -> Result<(), Finding> {
        let (kind, all) = (
            meta::gvk(&object),
            BTreeSet::from_iter(hooks::of(&object).map(|it| it.0)),
        );
        let phases = Vec::from_iter(all.iter().copied().filter(|it| it.is_part_of_sync()));
        if let Some((_, name)) = hooks::of(&object).find(|it| !it.0.is_part_of_sync() && it.0 != Hook::Skip) {
            self.warn(&object, &format!("the hook {name} is not run"));
        }
        let starts_argocd =
            argocd::is_controller(&object) || (&*kind.group, &*kind.kind) == (argocd::GROUP, "ArgoCD");
        if starts_argocd {
            self.warn(&object, "it is not delivered, because it would start Argo CD");
        }
        if starts_argocd || all.contains(&Hook::Skip) || !all.is_empty() && phases.is_empty() {
            meta::set_annotation(&mut object, HOOK, "Skip");
            meta::ensure_annotations(&mut object).remove(HELM_HOOK);
            self.part.skipped.push(object.into());
        } else if is_definition(&object) {
            names::is_dns1123_label(meta::namespace(&object)).at("metadata.namespace")?;
            names::is_dns1123_subdomain(meta::name(&object)).at("metadata.name")?;
            if kind.kind == super::PROJECT && !self.policy.is_automated() {
                self.warn(&object, "an edit of it takes effect without an approval");
            }
            if kind.kind != super::APPLICATION {
                self.warn_of_ignored(&object);
            }
            self.part.definitions.push((object.into(), position.to_owned()));
        } else if let Some(intended) = intended_kind(&object) {
            return Err(format!("{:?} is not a kind of {}", kind.kind, kind.group)
                .remedy(format!("use {intended}"))
                .at("kind"));
        } else if ["apps.tombolo.io", "apps.clusternet.io"].contains(&&*kind.group) {
            return Err("a root does not deliver the hub's kinds"
                .remedy("use a Source without format, or the root's rollout"));
        } else {
            self.apply_policy(&mut object, !phases.is_empty());
            self.order(object, &phases)?;
        }
        Ok(())
    }

    fn apply_policy(&mut self, object: &mut Value, is_hook: bool) {
        let has = |option| listed(object, "argocd.argoproj.io/sync-options").any(|it| it == option);
        let is_forced = has("Force=true");
        // It may have only the fields that it sets in an existing object.
        let is_partial = ["ServerSideApply=true", "Validate=false"]
            .into_iter()
            .all(|it| has(it) || self.policy.has(it));
        let runs_once = is_job(object) || meta::kind(object) == "Pod";
        // Argo CD deletes no CRD, and going back needs its Namespace.
        let is_permanent = defined_kind(object).is_some()
            || meta::kind(object) == "Namespace" && meta::name(object) == instance::namespace(self.root);
        // Argo CD prunes no hook. What must be replaceable is kept by its application's terms alone.
        let is_kept = is_permanent
            || has_prune_guard(object)
            || (is_hook || !self.policy.prunes()) && !is_forced && !runs_once;
        let heals = self.ignore_differences(object) && self.policy.automates("selfHeal");
        for (key, value, applies) in [
            (KEEP, "true", is_kept),
            (RECREATE, "true", is_forced),
            (SKIP_VALIDATING, "true", is_partial),
            (DRIFT, "report", !heals && !runs_once),
        ] {
            if applies {
                meta::set_annotation(object, key, value);
            }
        }
    }

    /// Returns whether all rules that match an object name their fields.
    fn ignore_differences(&mut self, object: &mut Value) -> bool {
        let (kind, mut pointers, mut managers) = (meta::gvk(object), Vec::new(), Vec::new());
        let is_respected = self.policy.has("RespectIgnoreDifferences=true");
        for rule in items(&self.application["spec"]["ignoreDifferences"]) {
            if matches(text(&rule["group"]), &kind.group)
                && matches(text(&rule["kind"]), &kind.kind)
                && ["name", "namespace"]
                    .iter()
                    .all(|field| given(&rule[field]).is_none_or(|it| object["metadata"][field] == it))
            {
                pointers.extend(strings(&rule["jsonPointers"]).map(|it| Some(it.to_owned())));
                pointers.extend(strings(&rule["jqPathExpressions"]).map(pointer));
                managers.extend(strings(&rule["managedFieldsManagers"]));
            }
        }
        let plain = Vec::from_iter(
            pointers
                .iter()
                .flatten()
                .map(String::as_str)
                .filter(|it| it.starts_with('/') && !it.contains([',', ' '])),
        );
        let has_only_paths = plain.len() == pointers.len() && managers.is_empty();
        if !has_only_paths {
            let edit = if plain.len() < pointers.len() {
                ", and an edit also applies the fields that its jq expressions select"
            } else {
                ""
            };
            self.warn(
                object,
                &format!("ignoreDifferences has more than paths, so all its drift is only reported{edit}"),
            );
            if is_respected {
                meta::set_annotation(object, IGNORE_MANAGERS, &managers.join(","));
            }
        }
        if let Some(set) = plain
            .iter()
            .find(|it| object.pointer(it).is_some())
            .filter(|_| !is_respected)
        {
            self.warn(
                object,
                &format!("no commit changes {set}, as with RespectIgnoreDifferences=true"),
            );
        }
        if !plain.is_empty() {
            let all = Vec::from_iter(listed(object, IGNORE_FIELDS).chain(plain.iter().copied())).join(",");
            meta::set_annotation(object, IGNORE_FIELDS, &all);
        }
        has_only_paths
    }

    /// Adds an object at its wave, and a Job once for each of its phases.
    fn order(&mut self, mut object: Value, phases: &[Hook]) -> Result<(), Finding> {
        let wave = WAVES
            .iter()
            .find_map(|it| meta::annotation(&object, it)?.parse::<i32>().ok())
            .unwrap_or(0);
        if wave != 0 || !phases.is_empty() {
            meta::set_annotation(&mut object, STEP, &wave.to_string());
        }
        let (is_job, acts) = (
            is_job(&object),
            ["Job", "Pod", "Workflow", "PipelineRun", "TaskRun"].contains(&meta::kind(&object)),
        );
        for (index, phase) in phases
            .iter()
            .take(if is_job { phases.len() } else { 1 })
            .enumerate()
        {
            let (mut copy, hook, when) = (object.clone(), format!("{phase:?}"), phase.when());
            meta::set_annotation(&mut copy, HOOK, &hook);
            if listed(&object, HELM_HOOK).any(|it| it.ends_with("-delete") || it.ends_with("-rollback")) {
                meta::ensure_annotations(&mut copy).remove(HELM_HOOK);
            }
            if let Some(when) = when.filter(|it| *it == When::Before || is_job) {
                meta::set_annotation(&mut copy, RUN, when.as_str());
            } else if acts && when.is_some() {
                return Err(format!("only a Job can run at {hook}").at(format!("annotation {HOOK}")));
            } else if when == Some(When::After) {
                meta::set_annotation(&mut copy, STEP, &i32::MAX.to_string());
            }
            if when == Some(When::Failure) {
                meta::ensure_annotations(&mut copy).remove(STEP);
            } else if acts && !is_job {
                self.warn(
                    &object,
                    &format!("this {hook} hook runs again only when it changes"),
                );
            }
            if index > 0 {
                meta::set_text(
                    &mut copy,
                    "name",
                    &format!("{:.54}-{}", meta::name(&object), hook.to_lowercase()),
                );
            }
            self.part.objects.push(copy.into());
        }
        self.part.objects.extend(phases.is_empty().then(|| object.into()));
        Ok(())
    }
}
