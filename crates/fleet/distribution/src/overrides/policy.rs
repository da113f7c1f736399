//! Manages the finalizer of Localizations and Globalizations, and labels them with their template's UID so that users
//! and other programs can find them by template.

use fleet_api::apps::Globalization;
use fleet_api::{apps, finalizers, reasons};
use machinery::meta;
use serde_json::{Map, Value, json};

use crate::action::{Action, Next, Plan, add_finalizer, remove_finalizers};
use crate::dividing::division;
use crate::feed::Feed;
use crate::labels::{is_reference_label, is_uid};

/// The inputs of [`plan`].
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// A Localization or a Globalization.
    pub policy: &'a Value,
    /// The template of its feed.
    pub template: Option<&'a Value>,
}

/// Reconciles a Localization or Globalization.
///
/// A terminating policy is left out of each Base's next plan, so its deletion does not have to wait.
pub fn plan(view: &View<'_>) -> Plan {
    let policy = view.policy;
    let resource = if meta::namespace(policy).is_empty() {
        &apps::GLOBALIZATIONS
    } else {
        &apps::LOCALIZATIONS
    };
    let mut plan = Plan::default();
    if meta::is_deleting(policy) {
        if let Some(patch) = remove_finalizers(policy, &[finalizers::APP]) {
            plan.push(Action::patch(resource, policy, patch));
        }
        return plan;
    }
    if let Some(override_policy) = Globalization::view(policy).spec().override_policy().unknown() {
        let note = format!(
            "overridePolicy \"{override_policy}\" is neither ApplyNow nor ApplyLater; using ApplyLater"
        );
        plan.push(Action::warning(policy, reasons::INVALID_OVERRIDE_POLICY, note));
    }
    let feed = Globalization::view(policy).target();
    // Generated Localizations need no finalizer, because their Base manages them.
    let finalizer = (!division::is_generated(policy))
        .then(|| add_finalizer(policy, finalizers::APP))
        .flatten();
    let mut patch = finalizer.unwrap_or_else(|| json!({"metadata": {}}));
    let labels = labels(view, &feed);
    if !labels.is_empty() {
        patch["metadata"]["labels"] = Value::Object(labels);
    }
    if patch != json!({"metadata": {}}) {
        plan.push(Action::patch(resource, policy, patch));
    }
    if view.template.is_none() {
        plan.next = Next::Blocked(format!("{feed} in {} does not exist", feed.api_version));
    }
    plan
}

/// Returns the label changes that add the template's UID and remove the UIDs of earlier templates.
fn labels(view: &View<'_>, feed: &Feed) -> Map<String, Value> {
    let uid = view.template.map(meta::uid).unwrap_or_default();
    let mut labels = Map::new();
    for (key, kind) in meta::labels(view.policy).into_iter().flatten() {
        let is_feed_label = is_uid(key) && !is_reference_label(key, kind);
        if is_feed_label && key != uid {
            labels.insert(key.clone(), Value::Null);
        }
    }
    if !uid.is_empty() && meta::label(view.policy, uid) != Some(&feed.kind) {
        labels.insert(uid.to_owned(), json!(feed.kind));
    }
    labels
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::world::World;

    const OLD: &str = "00000000-0000-4000-8000-000000000001";
    const NEW: &str = "00000000-0000-4000-8000-00000000000a";

    fn template(uid: &str) -> Arc<Value> {
        Arc::new(json!({"kind": "Manifest", "metadata": {"uid": uid}}))
    }

    fn world(policy: &Value) -> World {
        let mut world = World::default();
        world.put(&apps::LOCALIZATIONS, policy.clone());
        world
    }

    fn localization() -> Value {
        json!({"metadata": {"namespace": "ns", "name": "l", "labels": {OLD: "Deployment", "mine": "Deployment",
                "00000000-0000-4000-8000-000000000002": "Subscription"}},
            "spec": {"overridePolicy": "ApplyNow", "feed": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}})
    }

    fn reconcile(world: &World, template: Option<&Value>) -> Plan {
        let policy = world.get(&apps::LOCALIZATIONS, "ns", "l").unwrap();
        plan(&View { policy, template })
    }

    #[test]
    fn is_labelled_with_only_its_templates_uid() {
        let mut world = world(&localization());
        let template = template(NEW);
        world.apply(&reconcile(&world, Some(&template)));
        let policy = world.get(&apps::LOCALIZATIONS, "ns", "l").unwrap();
        assert!(meta::has_finalizer(policy, finalizers::APP));
        assert_eq!(
            policy["metadata"]["labels"],
            json!({NEW: "Deployment", "mine": "Deployment", "00000000-0000-4000-8000-000000000002": "Subscription"})
        );
        assert_eq!(reconcile(&world, Some(&template)), Plan::default());
        let without_template = reconcile(&world, None);
        assert_eq!(
            without_template.next,
            Next::Blocked("Deployment web in apps/v1 does not exist".to_owned())
        );
        world.apply(&without_template);
        assert_eq!(
            meta::label(world.get(&apps::LOCALIZATIONS, "ns", "l").unwrap(), NEW),
            None
        );
    }

    #[test]
    fn removes_the_finalizer_on_deletion() {
        let mut world = world(&localization());
        world.apply(&reconcile(&world, Some(&template(NEW))));
        world.delete(&apps::LOCALIZATIONS, "ns", "l");
        world.apply(&reconcile(&world, None));
        assert_eq!(world.get(&apps::LOCALIZATIONS, "ns", "l"), None);
    }

    #[test]
    fn generated_localizations_get_no_finalizer() {
        let mut dividing = localization();
        dividing["metadata"]["ownerReferences"] = json!([{"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Base",
            "name": "b", "uid": "u", "controller": true}]);
        let mut world = world(&dividing);
        world.apply(&reconcile(&world, Some(&template(NEW))));
        let policy = world.get(&apps::LOCALIZATIONS, "ns", "l").unwrap();
        assert_eq!(meta::finalizers(policy).count(), 0);
        assert_eq!(meta::label(policy, NEW), Some("Deployment"));
    }

    #[test]
    fn warns_about_an_invalid_override_policy() {
        let mut invalid = localization();
        invalid["spec"]["overridePolicy"] = json!("Sometimes");
        let world = world(&invalid);
        let Action::Event { reason, .. } = &reconcile(&world, None).actions[0] else {
            panic!()
        };
        assert_eq!(reason, "InvalidOverridePolicy");
    }
}
