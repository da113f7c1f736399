//! Tracks which Manifests and HelmCharts are in use. Labels name their users, and deleting one either waits for those
//! users or removes it from their Subscriptions.
//!
//! There is one label per Base, so all are written in one patch; separate writes would be quadratic in the number of
//! clusters. The labels are for users and Clusternet's controllers, and their number is limited, so decisions here read
//! the Subscriptions and Bases instead.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use fleet_api::apps::Subscription;
use fleet_api::resolver::Resolver;
use fleet_api::{annotations, apps, finalizers, labels};
use machinery::{ApiResource, meta};
use serde_json::{Map, Value, json};

use crate::action::{Action, Next, Plan, add_finalizer, remove_finalizers};
use crate::feed::{Feed, HELM_CHART};
use crate::labels as names;
use crate::rows::BaseRow;

/// The value of the label whose key is a Base's UID.
const BASE: &str = "Base";
/// The value of the label whose key is a Subscription's UID.
const SUBSCRIPTION: &str = "Subscription";

/// The maximum number of reference labels. Each takes about 90 bytes with its managed fields entry, and etcd limits an
/// object to 1.5 MiB.
const LABELS_LIMIT: usize = 300;

/// The inputs of [`plan`].
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// A Manifest or a HelmChart.
    pub template: &'a Value,
    /// All Subscriptions. Those that do not list the template are ignored.
    pub subscriptions: &'a [Arc<Value>],
    /// All Bases. Those that do not list the template are ignored.
    pub bases: &'a [Arc<BaseRow>],
    pub in_use: InUse,
}

/// What happens when a template is deleted while in use (the feature gate `FeedInUseProtection`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InUse {
    /// Deletion waits until it is unused.
    Protect,
    /// It is removed from the Subscriptions that use it.
    Drop,
}

impl InUse {
    /// Returns the finalizer that delays deletion for this policy.
    fn finalizer(self) -> &'static str {
        match self {
            Self::Protect => finalizers::FEED_PROTECTION,
            Self::Drop => finalizers::APP,
        }
    }
}

/// Reconciles a template.
pub fn plan(view: &View<'_>) -> Plan {
    let template = view.template;
    let resource = resource_of(template);
    let mut plan = protect(view, &resource);
    let mut labels = labels(view);
    if resource == apps::MANIFESTS && !meta::is_deleting(template) {
        labels.extend(scope_labels(view));
    }
    let remains = !meta::is_deleting(template) || matches!(plan.next, Next::Blocked(_));
    if remains && !labels.is_empty() {
        // The labels are informational, so they are written last and cannot delay the finalizer.
        let patch = json!({"metadata": {"labels": labels}});
        plan.push(Action::patch(&resource, template, patch));
    }
    plan
}

pub(crate) fn resource_of(template: &Value) -> ApiResource {
    if meta::kind(template) == HELM_CHART {
        apps::HELM_CHARTS
    } else {
        apps::MANIFESTS
    }
}

/// Adds the finalizer, or handles the template's deletion according to [`InUse`].
fn protect(view: &View<'_>, resource: &ApiResource) -> Plan {
    let (template, mut plan) = (view.template, Plan::default());
    if !meta::is_deleting(template) {
        if let Some(patch) = add_finalizer(template, view.in_use.finalizer()) {
            plan.push(Action::patch(resource, template, patch));
        }
        return plan;
    }
    let mut users = users(view);
    users.sort_unstable_by_key(|it| meta::namespaced_name(it));
    let protected =
        view.in_use == InUse::Protect && meta::has_finalizer(template, finalizers::FEED_PROTECTION);
    if !protected {
        for user in &users {
            plan.push(remove_feed(user, template));
        }
    }
    if users.is_empty() || !protected {
        let own_finalizers = [finalizers::FEED_PROTECTION, finalizers::APP];
        if let Some(patch) = remove_finalizers(template, &own_finalizers) {
            plan.push(Action::patch(resource, template, patch));
        }
        return plan;
    }
    let message = format!(
        "deletion is blocked until all Subscriptions that use this object as a feed (including {}) are \
         deleted or drop the feed",
        users
            .iter()
            .map(|it| meta::namespaced_name(it))
            .collect::<Vec<_>>()
            .join(", ")
    );
    if meta::annotation(template, annotations::FEED_PROTECTION) != Some(&message) {
        let patch = json!({"metadata": {"annotations": {annotations::FEED_PROTECTION: message}}});
        plan.push(Action::patch(resource, template, patch));
    }
    plan.next = Next::Blocked(message);
    plan
}

/// Returns the label changes that add the UIDs of the Bases that use the template and of their Subscriptions, and
/// remove stale ones. A terminating Base counts until its cluster has deleted the objects. Above the limit,
/// Subscriptions take precedence, and then existing labels.
fn labels(view: &View<'_>) -> Map<String, Value> {
    let target = Feed::from_template(view.template);
    let is_read_by = |subscription| Resolver::new(subscription).reads(view.template);
    let readers = BTreeMap::from_iter(
        view.subscriptions
            .iter()
            .map(|it| (meta::uid(it), is_read_by(it))),
    );
    let is_shared = is_read_by(&Value::Null);
    let reads = |base: &BaseRow| {
        let known = base.subscription_uid.as_deref().and_then(|it| readers.get(it));
        known.copied().unwrap_or(is_shared)
    };
    let using = view
        .bases
        .iter()
        .filter(|base| target.as_ref().is_some_and(|it| base.has_feed(it)) && reads(base));
    let (mut subscriptions, mut users) = (BTreeSet::new(), Vec::new());
    for base in using {
        subscriptions.extend(base.subscription_uid.as_deref().filter(|uid| !uid.is_empty()));
        users.push((&*base.uid, BASE));
    }
    users.extend(subscriptions.into_iter().map(|it| (it, SUBSCRIPTION)));
    let existing = HashSet::<&str>::from_iter(
        meta::labels(view.template)
            .into_iter()
            .flatten()
            .map(|it| &**it.0),
    );
    users.sort_by_cached_key(|(uid, kind)| (*kind == BASE, !existing.contains(uid), *uid));
    users.dedup();
    users.truncate(LABELS_LIMIT);
    let desired: Map<String, Value> = users
        .into_iter()
        .map(|(uid, kind)| (uid.to_owned(), json!(kind)))
        .collect();
    let mut changes = names::missing(view.template, &desired);
    for (uid, kind) in meta::labels(view.template).into_iter().flatten() {
        if names::is_reference_label(uid, kind) && !desired.contains_key(uid) {
            changes.insert(uid.clone(), Value::Null);
        }
    }
    changes
}

/// Returns the label changes that list the template in the kubeconfigs of the Subscriptions that use it.
fn scope_labels(view: &View<'_>) -> Map<String, Value> {
    let scopes = users(view)
        .into_iter()
        .take(LABELS_LIMIT)
        .map(|it| labels::scope(&meta::namespaced_name(it)));
    let mut changes: Map<String, Value> = scopes.map(|it| (it, json!(labels::SCOPE_FEED))).collect();
    for (key, value) in meta::labels(view.template).into_iter().flatten() {
        if changes.remove(key).is_none()
            && key.starts_with(labels::SCOPE_PREFIX)
            && value == labels::SCOPE_FEED
        {
            changes.insert(key.clone(), Value::Null);
        }
    }
    changes
}

/// Returns the Subscriptions that use the template and are not terminating.
fn users<'a>(view: &View<'a>) -> Vec<&'a Arc<Value>> {
    let target = Feed::from_template(view.template);
    let using = |it: &&Arc<Value>| {
        !meta::is_deleting(it)
            && target
                .iter()
                .any(|feed| Resolver::new(it).delivers(feed, view.template))
    };
    view.subscriptions.iter().filter(using).collect()
}

/// Returns the patch that removes a template from a Subscription's feeds.
fn remove_feed(subscription: &Value, template: &Value) -> Action {
    let target = Feed::from_template(template);
    let others: Vec<&Value> = Subscription::view(subscription)
        .spec()
        .feeds()
        .as_slice()
        .iter()
        .filter(|feed| !target.as_ref().is_some_and(|target| target.is_same_as_json(feed)))
        .collect();
    let patch = json!({
        "metadata": {"resourceVersion": meta::resource_version(subscription)}, "spec": {"feeds": others},
    });
    Action::patch(&apps::SUBSCRIPTIONS, subscription, patch)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(deleting: bool, protected: bool) -> Value {
        let mut object = json!({"kind": "Manifest", "metadata": {"namespace": "clusternet-reserved", "name": "namespaces.foo",
            "labels": {"apps.clusternet.io/config.version": "v1", "apps.clusternet.io/config.kind": "Namespace",
                       "apps.clusternet.io/config.name": "foo"}}});
        if deleting {
            object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        if protected {
            object["metadata"]["finalizers"] = json!(["apps.clusternet.io/feed-protection"]);
        }
        object
    }

    fn subscription(name: &str, feed: &str) -> Arc<Value> {
        Arc::new(
            json!({"kind": "Subscription", "metadata": {"namespace": "default", "name": name},
            "spec": {"feeds": [{"kind": "Namespace", "apiVersion": "v1", "name": feed}]}}),
        )
    }

    #[test]
    fn protects_every_template() {
        let template = manifest(false, false);
        let planned = plan(&View {
            template: &template,
            subscriptions: &[],
            bases: &[],
            in_use: InUse::Protect,
        });
        let Action::Patch { patch, .. } = &planned.actions[0] else {
            panic!()
        };
        assert_eq!(
            patch["metadata"]["finalizers"],
            json!(["apps.clusternet.io/feed-protection"])
        );
        let template = manifest(false, true);
        assert_eq!(
            plan(&View {
                template: &template,
                subscriptions: &[],
                bases: &[],
                in_use: InUse::Protect,
            }),
            Plan::default()
        );
    }

    fn uid(number: usize) -> String {
        format!("00000000-0000-4000-8000-{number:012}")
    }

    #[test]
    fn updates_all_reference_labels_in_one_patch() {
        let uids: [String; 7] = std::array::from_fn(uid);
        let [a, b, c, d, sub, gone, gone_sub] = uids.each_ref().map(String::as_str);
        let mut template = manifest(false, true);
        // Labels whose keys are not UIDs are kept, whatever their values.
        meta::set_label(&mut template, "tier", "Base");
        meta::set_label(&mut template, "example.com/kind", "Subscription");
        meta::set_label(&mut template, gone, "Base");
        meta::set_label(&mut template, gone_sub, "Subscription");
        let base = |uid: &str, feed: &str| {
            let mut base = Value::clone(&subscription(uid, feed));
            base["metadata"]["uid"] = json!(uid);
            meta::set_label(&mut base, labels::SUBSCRIPTION_UID, sub);
            base
        };
        let mut deleting = base(c, "foo");
        deleting["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        let bases = [base(a, "foo"), base(b, "foo"), deleting, base(d, "other")].map(Arc::new);
        let run = |template: &Value, bases: &[Arc<Value>]| {
            plan(&View {
                template,
                subscriptions: &[],
                bases: &Vec::from_iter(bases.iter().map(|it| Arc::new(BaseRow::new(it)))),
                in_use: InUse::Protect,
            })
        };
        let planned = run(&template, &bases);
        let [Action::Patch { patch, .. }] = &planned.actions[..] else {
            panic!("one write: {planned:?}")
        };
        let expected =
            json!({a: "Base", b: "Base", c: "Base", sub: "Subscription", gone: null, gone_sub: null});
        assert_eq!(patch["metadata"]["labels"], expected);
        for user in [a, b, c] {
            meta::set_label(&mut template, user, "Base");
        }
        meta::set_label(&mut template, sub, "Subscription");
        let metadata = template["metadata"]["labels"].as_object_mut().unwrap();
        metadata.retain(|key, _| key != gone && key != gone_sub);
        assert_eq!(run(&template, &bases), Plan::default());
        let planned = run(&template, &[]);
        let Action::Patch { patch, .. } = &planned.actions[0] else {
            panic!()
        };
        assert_eq!(
            patch["metadata"]["labels"],
            json!({a: null, b: null, c: null, sub: null})
        );
    }

    /// 5,000 clusters and four Subscriptions that share a Namespace.
    #[test]
    fn limits_the_number_of_reference_labels() {
        let base = |index: usize| {
            let mut base = Value::clone(&subscription("x", "foo"));
            base["metadata"]["uid"] = json!(uid(4 + index));
            meta::set_label(&mut base, labels::SUBSCRIPTION_UID, &uid(index % 4));
            Arc::new(base)
        };
        let mut template = manifest(false, true);
        let mut reconcile = |bases: &[Arc<Value>]| {
            let planned = plan(&View {
                template: &template,
                subscriptions: &[],
                bases: &Vec::from_iter(bases.iter().map(|it| Arc::new(BaseRow::new(it)))),
                in_use: InUse::Protect,
            });
            if let [Action::Patch { patch, .. }] = &planned.actions[..] {
                machinery::patch::merge_patch(&mut template, patch);
            }
            let all_labels = meta::labels(&template).into_iter().flatten();
            let count = |kind: &str| all_labels.clone().filter(|(_, it)| **it == kind).count();
            (planned.actions.len(), count(BASE), count(SUBSCRIPTION))
        };
        let bases: Vec<_> = (0..20_000).map(base).collect();
        assert_eq!(reconcile(&bases[100..]), (1, LABELS_LIMIT - 4, 4));
        assert_eq!(
            reconcile(&bases),
            (0, LABELS_LIMIT - 4, 4),
            "new Bases over the limit cause no write"
        );
        assert_eq!(
            reconcile(&bases[200..]),
            (1, LABELS_LIMIT - 4, 4),
            "labels of deleted Bases are replaced"
        );
        assert_eq!(reconcile(&bases[..2]), (1, 2, 2));
    }

    #[test]
    fn blocks_deletion_of_a_template_in_use() {
        let mut template = manifest(true, true);
        let subscriptions = [
            subscription("b", "foo"),
            subscription("a", "foo"),
            subscription("c", "other"),
        ];
        let planned = plan(&View {
            template: &template,
            subscriptions: &subscriptions,
            bases: &[],
            in_use: InUse::Protect,
        });
        let Next::Blocked(message) = &planned.next else {
            panic!()
        };
        assert!(message.contains("(including default/a, default/b)"), "{message}");
        meta::set_annotation(&mut template, annotations::FEED_PROTECTION, message);
        let again = plan(&View {
            template: &template,
            subscriptions: &subscriptions,
            bases: &[],
            in_use: InUse::Protect,
        });
        assert!(!again.has_writes(), "the annotation is written once");
        let unused = plan(&View {
            template: &template,
            subscriptions: &subscriptions[2..],
            bases: &[],
            in_use: InUse::Protect,
        });
        let Action::Patch { patch, .. } = &unused.actions[0] else {
            panic!()
        };
        assert_eq!(patch["metadata"]["finalizers"], json!([]));
    }

    #[test]
    fn removes_an_unprotected_template_from_subscriptions() {
        let subscriptions = [subscription("a", "foo"), subscription("c", "other")];
        let run = |template: &Value, in_use| {
            plan(&View {
                template,
                subscriptions: &subscriptions,
                bases: &[],
                in_use,
            })
        };
        let live = run(&manifest(false, false), InUse::Drop);
        let Action::Patch { patch, .. } = &live.actions[0] else {
            panic!()
        };
        assert_eq!(
            patch["metadata"]["finalizers"],
            json!(["apps.clusternet.io/finalizer"])
        );
        for (protected, in_use, writes) in [
            (true, InUse::Drop, 2),
            (true, InUse::Protect, 1),
            (false, InUse::Protect, 1),
        ] {
            let plan = run(&manifest(true, protected), in_use);
            assert_eq!(plan.actions.len(), writes, "{protected} {in_use:?}");
        }
        let plan = run(&manifest(true, true), InUse::Drop);
        let Action::Patch { target, patch, .. } = &plan.actions[0] else {
            panic!()
        };
        assert_eq!((target.name.as_str(), &patch["spec"]["feeds"]), ("a", &json!([])));
        assert_eq!(plan.next, Next::Done);
    }
}
