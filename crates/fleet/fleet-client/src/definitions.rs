//! Finds the application of a root by the name that Flux or Argo CD has for it.

use std::sync::Arc;

use fleet_api::roots::{Outline, applications_of, definition_title};
use fleet_api::sources::{SOURCES, Source};
use machinery::meta;
use machinery::selector::LabelSelector;
use serde_json::Value;

use crate::{Error, Hub, Lister as _, SubscriptionName};

/// What a command does with an application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// It may be named by a part: a HelmRelease, or the Application of one of its clusters.
    Read,
    Write,
}

/// Returns whether a name is that of all of an application, or of a part.
fn names_whole(source: &Value, clusters: &[Value], (namespace, name): (&str, &str)) -> Option<bool> {
    let (spec, is_in) = (Source::view(source).spec(), |it: &str| {
        namespace.is_empty() || it == namespace
    });
    let selector = LabelSelector::from_value(spec.cluster_selector()).ok()?;
    let own = Vec::from_iter(
        clusters
            .iter()
            .filter(|it| selector.matches(|key| fleet_api::clusters::label(it, key))),
    );
    let generated = Vec::from_iter(applications_of(source));
    let is_named =
        |pattern: &str| pattern == name || own.iter().any(|it| pattern.replace('*', meta::name(it)) == name);
    let definition = spec.definition();
    if is_in(definition.namespace()) && definition.name() == name
        || generated.iter().any(|it| is_in(it.0) && is_named(it.1))
    {
        return Some(own.len() == 1 || generated.iter().all(|it| it.1 == name));
    }
    let written = Outline::of(source).definitions;
    written
        .iter()
        .any(|it| is_in(meta::namespace(&it.object)) && meta::name(&it.object) == name)
        .then_some(false)
}

fn choose(
    sources: &[Arc<Value>],
    clusters: &[Value],
    wanted: (&str, &str),
    access: Access,
) -> Result<Option<SubscriptionName>, Error> {
    let mut found = Vec::from_iter(
        sources
            .iter()
            .filter_map(|it| Some((it, names_whole(it, clusters, wanted)?))),
    );
    // A Kustomization often has the name of its HelmRelease.
    if found.iter().any(|it| it.1) {
        found.retain(|it| it.1 || applications_of(it.0).next().is_some());
    }
    let name = wanted.1;
    match found[..] {
        [] => Ok(None),
        [(only, is_whole)] if is_whole || access == Access::Read => Ok(Some(SubscriptionName::of(only))),
        [(only, _)] => Err(Error::Usage(format!(
            "{name:?} is only a part of the application {}; to act on all of that, use its name",
            meta::name(only)
        ))),
        _ => {
            let all = Vec::from_iter(
                found
                    .iter()
                    .map(|it| format!("{} ({})", meta::name(it.0), definition_title(it.0))),
            );
            Err(Error::Usage(format!(
                "{name:?} is ambiguous; use one of {}",
                all.join(", ")
            )))
        }
    }
}

/// Returns the application whose definition has a name. `namespace` is that of the definition, or of its root on the hub, or empty.
/// A Source of that name comes first, and there is then none.
///
/// # Errors
/// If several have it, or a write names only a part.
pub async fn find(
    hub: &Hub,
    namespace: &str,
    name: &str,
    access: Access,
) -> Result<Option<SubscriptionName>, Error> {
    let own = hub.scope.namespace_for(&SOURCES, "").ok().flatten();
    let on_hub = Some(namespace).filter(|it| !it.is_empty()).or(own);
    let get = hub.client.get_opt(&SOURCES, on_hub, name).await;
    if matches!(get, Ok(Some(_))) {
        return Ok(None);
    }
    let places = [(own, namespace)]
        .into_iter()
        .chain((on_hub != own).then_some((on_hub, "")));
    for (on_hub, namespace) in places {
        // The caller reports the name as not found.
        let sources = hub
            .client
            .objects(&SOURCES, on_hub, fleet_api::roots::ROOT)
            .await
            .unwrap_or_default();
        let mut clusters = Vec::new();
        if sources
            .iter()
            .any(|it| applications_of(it).any(|it| it.1.contains('*')))
        {
            clusters = crate::clusters::list(hub, "").await.unwrap_or_default();
        }
        if let Some(found) = choose(&sources, &clusters, (namespace, name), access)? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

#[test]
fn a_name_is_accepted_if_it_is_unambiguous() {
    use serde_json::json;

    let source = |name: &str, namespace: &str, own: &str, pattern: &str, release: &str| {
        let outline =
            json!({"definitions": [{"object": {"metadata": {"namespace": "shop", "name": release}}}]});
        Arc::new(json!({
            "metadata": {"name": name, "annotations": {Outline::ANNOTATION: outline.to_string()}},
            "spec": {"clusterSelector": {}, "definition": {"namespace": namespace, "name": own, "orphanedBy": [pattern]}},
        }))
    };
    let sources = [
        source("r.web", "flux-system", "web", "", "cache"),
        source("r.a.db", "a", "db", "", "web"),
        source("r.b.db", "b", "db", "", "postgres"),
        source(
            "r.addon",
            "argocd",
            "addon-east",
            "Application/argocd/addon-*",
            "",
        ),
        source("r.shop", "argocd", "shop", "Application/argocd/shop:east", ""),
    ];
    let clusters = ["east", "west"].map(|it| json!({"metadata": {"name": it}}));
    for (text, access, expected) in [
        ("web", Access::Write, "r.web"),
        ("a/db", Access::Write, "r.a.db"),
        ("shop", Access::Write, "r.shop"),
        (
            "db",
            Access::Read,
            "ambiguous; use one of r.a.db (a/db), r.b.db (b/db)",
        ),
        ("shop/cache", Access::Read, "r.web"),
        ("cache", Access::Write, "only a part of the application r.web"),
        ("addon-west", Access::Read, "r.addon"),
        ("addon-east", Access::Write, "only a part"),
        ("addon-north", Access::Read, "none"),
        ("c/db", Access::Read, "none"),
    ] {
        let found = choose(
            &sources,
            &clusters,
            text.split_once('/').unwrap_or(("", text)),
            access,
        );
        let found = found.map_or_else(
            |it| it.to_string(),
            |it| it.map_or("none".to_owned(), |it| it.name),
        );
        assert!(
            found == expected || expected.contains(' ') && found.contains(expected),
            "{text}: {found}"
        );
    }
}
