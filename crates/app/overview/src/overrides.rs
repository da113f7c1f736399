//! Overrides that have no effect: those whose feed matches no template, and `ApplyLater` ones that are waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::entry::{self, Entry};
use api::feed::Feed;
use api::{annotations, reasons};
use distribution::overrides::{self, Applied, Overrides};
use distribution::{FeedIndex, division};
use machinery::json::items;
use machinery::meta;
use serde_json::Value;

use crate::clusters::examples;
use crate::model::{Problem, Severity};
use crate::{Members, Scope, Snapshot, arguments, bound, condition, count, qualified};

/// Policies by name, each with the clusters that do not have it yet.
type Waiting<'a> = BTreeMap<String, (&'a Value, BTreeSet<String>)>;

/// The overrides that users wrote.
fn policies(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Value>> {
    let all = snapshot.globalizations.iter().chain(&snapshot.localizations);
    all.filter(|it| !meta::is_deleting(it) && !division::is_made_here(it))
}

fn feed_of(policy: &Value) -> Feed {
    Feed::from_value(&policy["spec"]["feed"])
}

fn is_deferred(policy: &Value) -> bool {
    policy["spec"]["overridePolicy"] != "ApplyNow"
}

/// The feeds of a Subscription that are among `deferred`.
fn deferred_feeds(subscription: &Value, deferred: &BTreeSet<Feed>) -> Vec<Feed> {
    let mut feeds = Feed::all_of(subscription);
    feeds.retain(|feed| deferred.iter().any(|it| it.is_same(feed)));
    feeds
}

fn deferred(snapshot: &Snapshot) -> BTreeSet<Feed> {
    policies(snapshot)
        .filter(|it| is_deferred(it))
        .map(|it| feed_of(it))
        .collect()
}

/// The UIDs of the Subscriptions that have a feed with an `ApplyLater` override. Only their Descriptions show whether it
/// is still waiting.
pub fn needs_descriptions(snapshot: &Snapshot) -> Vec<String> {
    let deferred = deferred(snapshot);
    let users = snapshot
        .subscriptions
        .iter()
        .filter(|it| !deferred_feeds(it, &deferred).is_empty());
    users.map(|it| meta::uid(it).to_owned()).collect()
}

pub(crate) fn check(snapshot: &Snapshot, members: &Members<'_>, problems: &mut Vec<Problem>) {
    let Some(templates) = &snapshot.templates else {
        return;
    };
    unmatched(snapshot, templates, problems);
    let mut groups: BTreeMap<(&str, Feed), Waiting<'_>> = BTreeMap::new();
    for (policy, cluster) in waiting(snapshot, templates, members) {
        let group = groups.entry((meta::kind(policy), feed_of(policy))).or_default();
        let (_, clusters) = group
            .entry(qualified(policy))
            .or_insert((policy, BTreeSet::new()));
        clusters.insert(meta::name(cluster).to_owned());
    }
    for ((kind, feed), group) in groups {
        let clusters: BTreeSet<&String> = group.values().flat_map(|(_, it)| it).collect();
        let clusters: Vec<String> = clusters.into_iter().cloned().collect();
        let mut problem = warning(
            "OverrideWaiting",
            kind,
            group.keys().cloned().collect(),
            ("is waiting", "are waiting"),
        );
        problem.causes.push(format!(
            "overridePolicy is ApplyLater, so it takes effect with the next change of {feed} or its Subscription ({})",
            examples(&clusters)
        ));
        if let Some((policy, _)) = group.values().next() {
            let patch = r#"--type merge -p '{"spec":{"overridePolicy":"ApplyNow"}}'"#;
            problem.hint(
                "Apply now",
                format!(
                    "kubectl patch {} {} {patch}",
                    kind.to_lowercase(),
                    arguments(policy)
                ),
            );
        }
        problems.push(problem);
    }
}

fn warning(reason: &'static str, kind: &str, objects: Vec<String>, what: (&str, &str)) -> Problem {
    let summary = match &objects[..] {
        [one] => format!("{kind} {one} {}", what.0),
        all => format!(
            "{} {}: {}",
            count(all.len(), kind, &format!("{kind}s")),
            what.1,
            examples(all)
        ),
    };
    Problem::new(Severity::Warning, reason, kind, objects, summary)
}

fn unmatched(snapshot: &Snapshot, templates: &FeedIndex, problems: &mut Vec<Problem>) {
    let used: BTreeSet<Feed> = snapshot
        .subscriptions
        .iter()
        .flat_map(|it| Feed::all_of(it))
        .collect();
    let mut groups: BTreeMap<(&str, Feed), Vec<String>> = BTreeMap::new();
    for policy in policies(snapshot) {
        groups
            .entry((meta::kind(policy), feed_of(policy)))
            .or_default()
            .push(qualified(policy));
    }
    for ((kind, feed), names) in groups {
        // An override applies whatever version of the API its feed names.
        let versions = used.iter().filter(|it| it.is_same(&feed));
        if versions.chain([&feed]).any(|it| templates.get(it).is_some()) {
            continue;
        }
        let likeness = |it: &Feed| {
            [
                it.name == feed.name,
                it.kind == feed.kind,
                it.namespace == feed.namespace,
            ]
        };
        let similar = used
            .iter()
            .filter(|it| likeness(it).iter().filter(|same| **same).count() >= 2);
        let similar = similar.max_by_key(|it| likeness(it));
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

/// Each `ApplyLater` policy with each cluster that has not got it yet.
fn waiting<'a>(
    snapshot: &'a Snapshot,
    templates: &FeedIndex,
    members: &Members<'a>,
) -> Vec<(&'a Value, &'a Value)> {
    let (deferred, mut found) = (deferred(snapshot), Vec::new());
    let mut localizations: BTreeMap<&str, Vec<&Arc<Value>>> = BTreeMap::new();
    for policy in &snapshot.localizations {
        localizations
            .entry(meta::namespace(policy))
            .or_default()
            .push(policy);
    }
    for subscription in snapshot.subscriptions.iter().filter(|it| !meta::is_deleting(it)) {
        let Some(descriptions) = snapshot.descriptions.get(meta::uid(subscription)) else {
            continue;
        };
        let clusters = bound(subscription, members);
        let clusters: BTreeMap<&str, &Arc<Value>> =
            clusters.into_iter().map(|it| (meta::namespace(it), it)).collect();
        let has_rollout = snapshot.rollout_of(subscription).is_some();
        // Otherwise a difference may be a new template on its way.
        let is_settled = !has_rollout && condition(subscription, reasons::APPLIED)["status"] == "True";
        let feeds = deferred_feeds(subscription, &deferred);
        for description in descriptions {
            let Some(cluster) = clusters.get(meta::namespace(description)).copied() else {
                continue;
            };
            let local = localizations
                .get(meta::namespace(cluster))
                .map_or(&[][..], |it| it);
            let owned: Vec<Arc<Value>> = local.iter().copied().cloned().collect();
            let overrides = Overrides {
                globalizations: &snapshot.globalizations,
                localizations: &owned,
                clusters: std::slice::from_ref(cluster),
                division: None,
            };
            for feed in feeds
                .iter()
                .filter(|it| it.is_chart() == (description["spec"]["deployer"] == "Helm"))
            {
                let applicable = overrides::policies(&overrides, feed).unwrap_or_default();
                // Under a Rollout, Globalizations go out in waves whatever their policy.
                let all = snapshot
                    .globalizations
                    .iter()
                    .filter(|_| !has_rollout)
                    .chain(local.iter().copied());
                let candidates =
                    all.filter(|it| is_deferred(it) && applicable.iter().any(|other| Arc::ptr_eq(it, other)));
                let (listed, new): (Vec<_>, Vec<_>) = candidates.partition(|it| is_listed(description, it));
                let is_edited = || {
                    let is_divided = !subscription["status"]["replicas"][feed.key()].is_null();
                    let template = templates.get(feed).filter(|_| is_settled);
                    template.and_then(|it| differs(&overrides, feed, it, description, is_divided))
                        == Some(true)
                };
                let waiting = if new.is_empty() && !listed.is_empty() && is_edited() {
                    listed
                } else {
                    new
                };
                found.extend(waiting.into_iter().map(|policy| (&**policy, &**cluster)));
            }
        }
    }
    found
}

/// Whether a Description was rendered with some state of a policy. A list that was cut off may hold any.
pub fn is_listed(description: &Value, policy: &Value) -> bool {
    let listed = meta::annotation(description, annotations::OVERRIDES).unwrap_or_default();
    let title = format!("{} {}", meta::kind(policy), qualified(policy));
    listed.ends_with('…') || listed.split("; ").any(|it| it.split(" (").next() == Some(&title))
}

/// Whether rendering a feed now would give something else than its Description holds. `None` if the Description does not
/// show the object, because it is large or encrypted.
fn differs(
    overrides: &Overrides<'_>,
    feed: &Feed,
    template: &Value,
    description: &Value,
    is_divided: bool,
) -> Option<bool> {
    let applied = &mut Applied::default();
    if feed.is_chart() {
        let spec = &description["spec"];
        let index = items(&spec["charts"])
            .position(|it| it["namespace"] == *feed.namespace && it["name"] == *feed.name)?;
        let (values, chart) = overrides::chart(overrides, feed, template, applied).ok()?;
        let delivered: Value =
            serde_json::from_slice(&api::secret::decode(&spec["chartRaw"][index])?).ok()?;
        let delivered_values = api::secret::decode(&spec["raw"][index])?;
        return Some(
            delivered_values.trim_ascii() != values.as_bytes() || delivered["spec"] != chart["spec"],
        );
    }
    let Entry::Object(mut delivered) = entry::entries(description).find(|it| it.feed().is_same(feed))? else {
        return None;
    };
    let mut rendered = overrides::manifest(overrides, feed, template, applied).ok()?;
    if is_divided {
        // Each cluster has its own share. Where a custom kind keeps it is not known here.
        delivered["spec"].as_object_mut()?.remove("replicas")?;
        rendered["spec"].as_object_mut()?.remove("replicas");
    }
    Some(delivered != rendered)
}
