//! What an AppProject allows an Application, and when.

use std::collections::BTreeSet;

use fleet_api::data::defined_kind;
use fleet_api::feed::Feed;
use fleet_api::rollouts::{ClusterGate, Window};
use machinery::json::{items, strings, text};
use machinery::{builtin, meta};
use serde_json::Value;

use super::{given, glob, is_definition, matches, source};
use crate::request::normalize;
use crate::{Finding, Part};

pub(super) struct Project<'a> {
    pub(super) spec: &'a Value,
    pub(super) application: &'a Value,
    /// All that its destination is called.
    pub(super) names: Vec<&'a str>,
    pub(super) servers: Vec<&'a str>,
}

/// Returns whether a pattern matches, or `None` if it starts with `!` and denies.
fn verdict(pattern: &str, is_match: impl Fn(&str) -> bool) -> Option<bool> {
    pattern
        .strip_prefix('!')
        .map_or_else(|| Some(is_match(pattern)), |it| (!is_match(it)).then_some(true))
}

fn is_allowed(mut verdicts: impl Iterator<Item = Option<bool>>) -> bool {
    verdicts.try_fold(false, |any, it| Some(any | it?)) == Some(true)
}

/// Returns whether an AppProject's `sourceRepos` allow a URL.
pub fn allows_repository<'a>(source_repos: impl Iterator<Item = &'a str>, url: &str) -> bool {
    let url = normalize(url);
    let is_match = |it: &str| it == "*" || glob(&normalize(it), true).is_ok_and(|it| it.is_match(&url));
    is_allowed(source_repos.map(|it| verdict(it, is_match)))
}

fn matches_any(pattern: &str, texts: &[&str]) -> bool {
    texts.iter().any(|it| matches(pattern, it))
}

impl Project<'_> {
    fn namespace(&self) -> &str {
        text(&self.application["spec"]["destination"]["namespace"])
    }

    fn check_namespace(&self, namespace: &str) -> Result<(), Finding> {
        let verdicts = items(&self.spec["destinations"]).map(|rule| {
            let of = |field: &str, all: &[&str]| verdict(text(&rule[field]), |it| matches_any(it, all));
            match (
                of("name", &self.names)?,
                of("server", &self.servers),
                of("namespace", &[namespace]),
            ) {
                (_, None, Some(true)) => None,
                (true, _, own) | (_, Some(true), own) => own,
                _ => Some(false),
            }
        });
        is_allowed(verdicts).then_some(()).ok_or_else(|| {
            format!(
                "destinations does not allow the namespace {namespace:?} of {}",
                self.names[0]
            )
            .into()
        })
    }

    /// Checks what is known before the build.
    pub(super) fn admit(&self) -> Result<(), Finding> {
        for (field, source) in source::sources(self.application) {
            let url = text(&source["repoURL"]);
            if !allows_repository(strings(&self.spec["sourceRepos"]), url) {
                return Err(format!("sourceRepos does not allow {} in {field}", normalize(url)).into());
            }
        }
        self.check_namespace(self.namespace())
    }

    /// Returns `sourceRepos`, unless that allows everything.
    pub(super) fn source_repos(&self) -> Option<Vec<String>> {
        Some(Vec::from_iter(
            strings(&self.spec["sourceRepos"]).map(str::to_owned),
        ))
        .filter(|it| it != &["*"])
    }

    /// `scope` is `cluster` or `namespace`.
    fn allows(&self, scope: &str, object: &Value) -> bool {
        let (kind, [white, black]) = (
            meta::gvk(object),
            ["White", "Black"].map(|it| &self.spec[format!("{scope}Resource{it}list")]),
        );
        let has = |list| {
            items(list).any(|it| {
                matches(text(&it["group"]), &kind.group)
                    && matches(text(&it["kind"]), &kind.kind)
                    && matches(given(&it["name"]).unwrap_or("*"), meta::name(object))
            })
        };
        (has(white) || scope == "namespace" && white.is_null()) && !has(black)
    }

    /// Checks the objects and definitions. Returns the custom kinds that are allowed only if the member has them in namespaces.
    pub(super) fn check(&self, part: &Part) -> Result<Vec<String>, Finding> {
        let mut confined = BTreeSet::new();
        let global = Vec::from_iter(
            part.objects
                .iter()
                .filter(|it| it["spec"]["scope"] == "Cluster")
                .filter_map(|it| defined_kind(it)),
        );
        for object in part.objects.iter().chain(part.definitions.iter().map(|it| &it.0)) {
            let (kind, title) = (meta::gvk(object), Feed::from_object(object));
            let is_global = meta::namespace(object).is_empty() || global.contains(&(&kind.group, &kind.kind));
            let scope = if is_global { "cluster" } else { "namespace" };
            if !self.allows(scope, object) {
                return Err(format!(
                    "{scope}ResourceWhitelist and {scope}ResourceBlacklist do not allow {title}"
                )
                .into());
            } else if !is_global {
                self.check_namespace(meta::namespace(object))
                    .map_err(|it| format!("{} for {title}", it.cause))?;
                if builtin::resource_of_kind(&kind).is_none()
                    && !is_definition(object)
                    && !self.allows("cluster", object)
                {
                    confined.insert(kind.kind);
                }
            }
        }
        Ok(Vec::from_iter(confined))
    }

    /// Returns who applies the objects, as `NAMESPACE/NAME`.
    pub(super) fn account(&self) -> Result<Option<String>, Finding> {
        let all = &self.spec["destinationServiceAccounts"];
        match items(all).find(|it| {
            matches_any(text(&it["server"]), &self.servers)
                && matches(text(&it["namespace"]), self.namespace())
        }) {
            Some(found) => {
                let (name, own) = (
                    text(&found["defaultServiceAccount"]),
                    Some(self.namespace()).filter(|it| !it.is_empty()),
                );
                let (namespace, name) = name
                    .split_once(':')
                    .unwrap_or((own.unwrap_or(meta::namespace(self.application)), name));
                Ok(Some(format!("{namespace}/{name}")))
            }
            None if all[0].is_null() => Ok(None),
            None => Err("destinationServiceAccounts has no entry for the destination".into()),
        }
    }

    pub(super) fn add_windows(&self, gate: &mut ClusterGate, is_manual: bool) {
        let own = [
            ("applications", vec![meta::name(self.application)]),
            ("clusters", [&*self.names, &self.servers].concat()),
            ("namespaces", vec![self.namespace()]),
        ];
        let applies = |window: &&Value| {
            let results = Vec::from_iter(
                own.iter()
                    .filter(|it| !window[it.0][0].is_null())
                    .map(|(field, all)| strings(&window[field]).any(|it| matches_any(it, all))),
            );
            results.contains(&true) && !(window["andOperator"] == true && results.contains(&false))
        };
        let is_exempt = |it: &Value| is_manual && it["manualSync"] == true;
        let (denied, allowed): (Vec<_>, Vec<_>) = items(&self.spec["syncWindows"])
            .filter(applies)
            .partition(|it| it["kind"] == "deny");
        let window = |it: &Value| Window {
            schedule: text(&it["schedule"]).to_owned(),
            duration: text(&it["duration"]).to_owned(),
            time_zone: given(&it["timeZone"]).map(str::to_owned),
        };
        gate.deny_windows
            .extend(denied.into_iter().filter(|it| !is_exempt(it)).map(window));
        if !allowed.iter().all(|it| is_exempt(it)) {
            gate.windows.extend(allowed.into_iter().map(window));
        }
    }
}
