//! Handles changes of what is rendered for a cluster: Bases, Descriptions, HelmReleases and payloads.

use std::time::Duration;

use distribution::Feed;
use fleet_api::apps::{Base, Description, SUBSCRIPTIONS, Subscription};
use fleet_api::base_state::BaseState;
use fleet_api::entry::{self};
use fleet_api::pause::IN_EFFECT;
use fleet_api::{annotations, labels, payloads};
use k8s_client::{Change, ObjectKey};
use machinery::meta;
use serde_json::Value;

use super::{DELETION, FINALIZERS, annotated, changed, differs, template_job, uid_key};
use crate::delivery::indexes::needs_reconcile;
use crate::delivery::payloads::SWEEP_DELAY;
use crate::delivery::{Delivery, Job};
use crate::index::IndexKey;

impl Delivery {
    pub(super) fn on_base(&self, change: &Change) {
        fn view(base: &Value) -> impl PartialEq + use<'_> {
            let metadata = machinery::json::entries(&base["metadata"])
                .filter(|it| !["resourceVersion", "labels", "annotations"].contains(&it.0.as_str()));
            let annotations = machinery::json::entries(&base["metadata"]["annotations"])
                .filter(|it| it.0 != annotations::PAYLOAD_GRANTS && it.0 != annotations::INPUTS_DIGEST);
            let labels = meta::labels(base)
                .into_iter()
                .flatten()
                .filter(|it| it.0 != meta::uid(base));
            (
                Vec::from_iter(metadata.chain(labels)),
                Vec::from_iter(annotations),
                &base["spec"],
            )
        }
        // The index reads the trees that this change has decoded.
        self.indexes().bases.catch_up();
        if self.lacks_grant(change.object()) {
            self.queue.add(Job::Base(change.key.clone()));
        }
        let lacks_own_label = meta::label(change.object(), meta::uid(change.object())).is_none();
        if lacks_own_label || differs(change, view) {
            self.wake_waiting(change.object());
            self.wake_drops_in_cluster(change.object());
            self.queue.add(Job::Base(change.key.clone()));
            self.enqueue_subscription(change.object(), Job::Subscription);
            self.enqueue_rollouts_of(change.object());
        }
        // A Base that is restored from a backup has the UID of no Subscription.
        if let (None, Some(base)) = (&change.old, &change.new)
            && self.subscription_of(base).is_none()
            && let [Some(namespace), Some(name)] =
                [labels::SUBSCRIPTION_NAMESPACE, labels::SUBSCRIPTION_NAME].map(|it| meta::label(base, it))
        {
            self.queue.add(Job::Subscription(ObjectKey::new(namespace, name)));
        }
        if differs(change, |it| BaseState::of(it).blocked().map(str::to_owned))
            || changed(change, &[FINALIZERS])
        {
            self.enqueue_subscription(change.object(), Job::Status);
        }
        if changed(change, &["/spec/feeds"]) {
            self.enqueue_templates(change);
        }
        // The version of a deleted Rollout may be unused now.
        if change.states().any(has_version) && !change.new.as_deref().is_some_and(has_version) {
            self.enqueue_subscription(change.object(), Job::Revisions);
        }
    }

    fn lacks_grant(&self, base: &Value) -> bool {
        let descriptions = self
            .indexes()
            .descriptions
            .find(&IndexKey::Uid(meta::uid(base).to_owned()));
        descriptions
            .iter()
            .filter_map(|it| it.grant())
            .any(|it| !it.is_recorded_on(base))
    }

    /// Queues the templates that a Base uses or used, with a delay that batches the Bases of its Subscription.
    fn enqueue_templates(&self, change: &Change) {
        let subscription = self.subscription_of(change.object());
        let delay = subscription
            .as_ref()
            .map_or(Duration::ZERO, |it| self.summary_delay(it));
        if let (None, Some(base), Some(subscription)) = (&change.old, &change.new, &subscription)
            && Base::view(base).spec().feeds().json()
                == Subscription::view(subscription).spec().feeds().json()
        {
            let job = Job::Templates(ObjectKey::from_object(subscription));
            return self.queue.add_after(job, delay);
        }
        let feeds: Vec<Feed> = change.states().flat_map(Feed::all_from_spec).collect();
        let mut indexes = self.indexes();
        for template in indexes
            .templates_for(&subscription.unwrap_or_default(), feeds)
            .into_iter()
            .filter_map(|(_, it)| it)
        {
            self.queue.add_after(template_job(&template), delay);
        }
    }

    pub(in crate::delivery) fn enqueue_all_templates(&self, subscription: &ObjectKey) {
        let subscription = self.shared.cache(&SUBSCRIPTIONS).get_key(subscription);
        let templates = subscription.map(|it| self.indexes().templates_of(&it));
        for template in templates.into_iter().flatten().filter_map(|it| it.1) {
            self.queue.add(template_job(&template));
        }
    }

    pub(super) fn on_description(&self, change: &Change) {
        // The index reads the trees that this change has decoded.
        self.indexes().descriptions.catch_up();
        self.wake_waiting(change.object());
        self.wake_drops_in_cluster(change.object());
        let is_changed = changed(change, &["/metadata", "/spec"]);
        let has_other_pauses = annotated(change, &[IN_EFFECT]);
        let is_due = |it: &Value| {
            needs_reconcile(it)
                || fleet_api::terms::replaces_argocd(it)
                || has_other_pauses && self.pauses_of(it).patch(it).is_some()
        };
        // A hold also ends by what the deployer reports.
        if change
            .new
            .as_deref()
            .is_some_and(|it| is_changed && is_due(it) || fleet_api::recovery::is_held(it))
        {
            self.queue.add(Job::Description(change.key.clone()));
        }
        let has_references = |it: &Value| Description::view(it).spec().raw().iter().any(entry::is_reference);
        if change.states().any(has_references) && changed(change, &["/spec"]) {
            self.queue.add_after(Job::Payloads, SWEEP_DELAY);
        }
        let ownership = [
            DELETION,
            "/metadata/labels",
            "/metadata/ownerReferences",
            FINALIZERS,
        ];
        let version = |it: &Value| meta::annotation(it, annotations::VERSION).map(str::to_owned);
        let metadata_changed = changed(change, &ownership)
            || differs(change, version)
            || annotated(change, &[fleet_api::pre_pull::REQUEST]);
        if metadata_changed || changed(change, &["/spec"]) {
            // The member can remove its labels and owner references, so also find the Base by name.
            let named = distribution::render::base::base_name(&change.key.name)
                .map(|it| ObjectKey::new(&*change.key.namespace, it));
            if !named
                .as_ref()
                .is_some_and(|it| self.rendering.take_expected(it, change.new.as_deref()))
            {
                let owner = uid_key(change.object(), labels::CONFIG_UID);
                for key in self.indexes().bases.keys(&[owner]).into_iter().chain(named) {
                    self.queue.add(Job::Base(key));
                }
            }
        }

        if changed(
            change,
            &["/spec", "/status", DELETION, "/metadata/labels", FINALIZERS],
        ) || annotated(
            change,
            &[
                annotations::DROPPED_OVERRIDES,
                annotations::HEALTH_CHECKS,
                IN_EFFECT,
            ],
        ) {
            self.enqueue_subscription(change.object(), Job::Status);
        }
        // Another cluster may be waiting for this one's content or status.
        if changed(change, &["/spec/raw", "/status/manifestStatuses", DELETION]) {
            self.enqueue_waiting(meta::label(change.object(), labels::SUBSCRIPTION_UID));
        }
        if metadata_changed
            || changed(change, &["/status"])
            || annotated(change, &[annotations::HEALTH_CHECKS])
        {
            self.enqueue_rollouts_of(change.object());
        }
    }

    pub(super) fn on_release(&self, change: &Change) {
        let is_changed = differs(change, |it| (it["metadata"].clone(), it["spec"].clone()));
        if is_changed && let Some(owner) = meta::controller(change.object()) {
            let key = ObjectKey::new(&*change.key.namespace, owner.name);
            self.queue.add(Job::Description(key));
        }
    }

    pub(super) fn on_payload(&self, change: &Change) {
        let Some(digest) = payloads::digest_from_name(&change.key.name) else {
            return;
        };
        if change.old.is_some() {
            self.payloads.mark_damaged(digest);
            self.queue.add(Job::Payloads);
        } else {
            self.queue.add_after(Job::Payloads, SWEEP_DELAY);
        }
    }
}

fn has_version(base: &Value) -> bool {
    BaseState::of(base).version().is_some()
}
