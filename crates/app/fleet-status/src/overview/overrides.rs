//! Overrides that have no effect: those whose feed matches no template, and `ApplyLater` ones that are waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use distribution::overrides::deferred::{self, Report};
use distribution::{FeedIndex, dividing::division};
use fleet_api::annotations;
use fleet_api::feed::Feed;
use machinery::meta;
use serde_json::Value;

use super::clusters::examples;
use super::model::{Problem, Severity};
use super::{Scope, Snapshot, cli_args, pluralize, qualified_name};

/// Returns the overrides that users created.
fn user_overrides(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Value>> {
    let all = snapshot.globalizations.iter().chain(&snapshot.localizations);
    all.filter(|it| !meta::is_deleting(it) && !division::is_generated(it))
}

fn feed_of(policy: &Value) -> Feed {
    fleet_api::apps::Globalization::view(policy).target()
}

pub(super) fn check(snapshot: &Snapshot, problems: &mut Vec<Problem>) {
    if let Some(templates) = &snapshot.templates {
        check_unmatched(snapshot, templates, problems);
    }
    problems.extend(misplaced_localizations(snapshot));
    problems.extend(without_subscription(snapshot));
    for subscription in snapshot.subscriptions.iter().filter(|it| !meta::is_deleting(it)) {
        problems.extend(waiting_problems(subscription));
    }
}

fn without_subscription(snapshot: &Snapshot) -> Option<Problem> {
    let is_unused = |it: &&Arc<Value>| {
        !snapshot
            .subscriptions
            .iter()
            .any(|owner| fleet_api::overrides::belongs_to(it, owner))
    };
    let names = Vec::from_iter(
        snapshot
            .overrides
            .iter()
            .filter(is_unused)
            .map(|it| qualified_name(it)),
    );
    let phrase = (
        "has no Subscription in its namespace",
        "have no Subscription in their namespace",
    );
    (snapshot.scope == Scope::Fleet && !names.is_empty())
        .then(|| warning("OverrideUnmatched", "Override", names, phrase))
}

/// A Localization applies only in the cluster whose namespace it is in.
fn misplaced_localizations(snapshot: &Snapshot) -> Option<Problem> {
    let namespaces: BTreeSet<&str> = snapshot
        .clusters
        .as_ref()?
        .iter()
        .map(|it| meta::namespace(it))
        .collect();
    let is_covered = |feed: Feed| {
        let mut used = snapshot
            .subscriptions
            .iter()
            .flat_map(|it| Feed::all_from_spec(it));
        snapshot.scope == Scope::Fleet || used.any(|it| it.is_same(&feed))
    };
    let misplaced = user_overrides(snapshot).filter(|it| {
        let namespace = meta::namespace(it);
        !namespace.is_empty() && !namespaces.contains(namespace) && is_covered(feed_of(it))
    });
    let names: Vec<String> = misplaced.map(|it| qualified_name(it)).collect();
    let phrase = ("is in no cluster's namespace", "are in no cluster's namespace");
    let mut problem =
        (!names.is_empty()).then(|| warning("OverrideUnmatched", "Localization", names, phrase))?;
    problem.hint("List the namespaces", "kubectl get managedclusters -A".to_owned());
    Some(problem)
}

/// Returns the overrides that the controllers report as waiting in a Subscription, grouped by kind and feed.
fn waiting_problems(subscription: &Value) -> Vec<Problem> {
    let reports = deferred::reported(subscription);
    let mut groups: BTreeMap<_, Vec<(&str, &Report)>> = BTreeMap::new();
    for report in &reports {
        let waiting = &report.waiting;
        let (kind, name) = waiting.name.split_once(' ').unwrap_or_default();
        let group = groups.entry((kind, &*waiting.feed, waiting.deleted)).or_default();
        group.push((name, report));
    }
    let mut problems = Vec::new();
    for ((kind, feed, deleted), group) in groups {
        let phrase = if deleted {
            ("was removed but still applies", "were removed but still apply")
        } else {
            ("is waiting", "are waiting")
        };
        let names = group.iter().map(|(name, _)| (*name).to_owned()).collect();
        let mut problem = warning("OverrideWaiting", kind, names, phrase);
        let clusters: BTreeSet<&String> = group.iter().flat_map(|(_, it)| &it.clusters).collect();
        let total = group.iter().map(|(_, it)| it.total).max().unwrap_or(0);
        let clusters = if total > clusters.len() {
            format!("{total} clusters")
        } else {
            examples(&clusters.into_iter().cloned().collect::<Vec<_>>())
        };
        problem.causes.push(format!(
            "overridePolicy is ApplyLater, so it takes effect with the next change of {feed} or of Subscription {} ({clusters})",
            qualified_name(subscription)
        ));
        let (key, value) = (
            annotations::OVERRIDES_REVISION,
            meta::resource_version(subscription),
        );
        let command = format!(
            "kubectl annotate subscription {} {key}={value} --overwrite",
            cli_args(subscription)
        );
        problem.hint("Apply now", command);
        problems.push(problem);
    }
    problems
}

fn warning(reason: &'static str, kind: &str, objects: Vec<String>, phrase: (&str, &str)) -> Problem {
    let summary = match &objects[..] {
        [one] => format!("{kind} {one} {}", phrase.0),
        all => format!(
            "{} {}: {}",
            pluralize(all.len(), kind, &format!("{kind}s")),
            phrase.1,
            examples(all)
        ),
    };
    Problem::new(Severity::Warning, reason, kind, objects, summary)
}

fn check_unmatched(snapshot: &Snapshot, templates: &FeedIndex, problems: &mut Vec<Problem>) {
    let used: BTreeSet<Feed> = snapshot
        .subscriptions
        .iter()
        .flat_map(|it| Feed::all_from_spec(it))
        .collect();
    let mut groups: BTreeMap<(&str, Feed), Vec<String>> = BTreeMap::new();
    for policy in user_overrides(snapshot) {
        groups
            .entry((meta::kind(policy), feed_of(policy)))
            .or_default()
            .push(qualified_name(policy));
    }
    for ((kind, feed), names) in groups {
        // An override applies regardless of the API version that its feed names.
        let versions = used.iter().filter(|it| it.is_same(&feed));
        if versions
            .chain([&feed])
            .any(|it| templates.all(it).next().is_some())
        {
            continue;
        }
        let similarity = |it: &Feed| {
            [
                it.name == feed.name,
                it.kind == feed.kind,
                it.namespace == feed.namespace,
            ]
        };
        let similar = used
            .iter()
            .filter(|it| similarity(it).iter().filter(|same| **same).count() >= 2);
        let similar = similar.max_by_key(|it| similarity(it));
        if snapshot.scope == Scope::Subscriptions && similar.is_none() {
            continue;
        }
        let mut problem = warning(
            "OverrideUnmatched",
            kind,
            names,
            ("matches no template", "match no template"),
        );
        let suggestion = similar
            .filter(|it| !it.is_same(&feed))
            .map(|it| format!("; did you mean {it} ({})?", it.api_version));
        problem.causes.push(if feed.name.is_empty() {
            "spec.feed is not set".to_owned()
        } else {
            format!(
                "spec.feed is {feed} ({}){}",
                feed.api_version,
                suggestion.unwrap_or_default()
            )
        });
        problems.push(problem);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reports_a_localization_outside_the_clusters_namespaces() {
        let object = |namespace: &str| Arc::new(json!({"metadata": {"namespace": namespace, "name": "l"}}));
        let snapshot = Snapshot {
            clusters: Some(vec![object("ns-a")]),
            localizations: vec![object("ns-a"), object("default")],
            ..Snapshot::default()
        };
        let problem = misplaced_localizations(&snapshot).unwrap();
        assert_eq!(
            problem.summary,
            "Localization default/l is in no cluster's namespace"
        );
    }

    #[test]
    fn reports_waiting_overrides() {
        let entry = |name: &str, deleted: bool, clusters: &[&str], total: usize| json!({"name": name, "feed": "Deployment shop/web", "deleted": deleted, "clusters": clusters, "total": total});
        let reports = json!([
            entry("Globalization g", true, &["a"], 40),
            entry("Localization ns-a/l", false, &["a"], 1),
            entry("Localization ns-b/l", false, &["b"], 1),
        ]);
        let mut subscription =
            json!({"metadata": {"namespace": "shop", "name": "app", "resourceVersion": "7"}});
        assert_eq!(waiting_problems(&subscription).len(), 0);
        meta::set_annotation(
            &mut subscription,
            annotations::WAITING_OVERRIDES,
            &reports.to_string(),
        );
        let [global, local] = &waiting_problems(&subscription)[..] else {
            panic!("expected two problems");
        };
        assert_eq!(global.summary, "Globalization g was removed but still applies");
        assert!(global.causes[0].ends_with("shop/app (40 clusters)"), "{global:?}");
        assert_eq!(local.summary, "2 Localizations are waiting: ns-a/l, ns-b/l");
        assert!(local.causes[0].ends_with("(a, b)"), "{local:?}");
        assert_eq!(
            local.hints[0].command,
            "kubectl annotate subscription app -n shop apps.tombolo.io/overrides-revision=7 --overwrite"
        );
    }
}
