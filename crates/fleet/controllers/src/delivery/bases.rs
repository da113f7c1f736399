//! Reconciles a Base: renders its Descriptions, and stores their Payloads.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use distribution::dividing::division::{self, Division};
use distribution::dividing::moves::MoveContext;
use distribution::dividing::{min_available, stateful, undivided};
use distribution::ordering::receivers;
use distribution::overrides::Overrides;
use distribution::overrides::deferred::EffectiveOverrides;
use distribution::render::base;
use distribution::render::drops::{Drops, Returned};
use distribution::render::object::RenderCache;
use distribution::render::pack::Packing;
use distribution::{EventKind, Feed, Next};
use fleet_api::entry::Digest;
use fleet_api::{apps, labels, reasons};
use k8s_client::{ObjectKey, Outcome};
use machinery::meta;
use serde_json::Value;

use super::drops::Waiting;
use super::indexes::lookup;
use super::inputs::Inputs;
use super::settle::BaseInputs;
use super::{Delivery, Job};

/// Whether a rendering needed its Subscription's revision, as one with Jobs does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RevisionUse {
    None,
    Recorded,
    /// The revision does not exist yet, so the rendering must not be delivered.
    Unrecorded,
}

/// A Base without a Subscription, such as a hand-made one, is not divided.
fn division_of(base: &Value, subscription: Option<&Value>, inventory: Option<&Value>) -> Division {
    match meta::label(base, labels::SUBSCRIPTION_UID) {
        Some(_) => division::for_cluster(subscription, inventory, meta::namespace(base)),
        None => Division::Undivided,
    }
}

impl Delivery {
    pub(super) async fn sync_base(&self, key: &ObjectKey) -> Outcome {
        let live = self
            .shared
            .cache(&apps::BASES)
            .get_key(key)
            .filter(|it| !meta::is_deleting(it));
        let mut waiting = Waiting::default();
        if let Some(base) = &live {
            let subscription = self.subscription_of(base);
            if let Some(subscription) = &subscription {
                self.load_values(subscription).await;
                // Reverting an edit makes a dependency current without any write.
                self.wake_waiting(base);
                waiting = self.waiting_drops(base, subscription);
            }
            let stored = self.stored_descriptions_of(base);
            self.enqueue_pre_pull(base, &stored);
            let plans = subscription.map(|it| base::plan_sync(&it, &stored)).into_iter();
            let plans = plans.chain([receivers::plan(&waiting.progress, &stored)]);
            let plan = distribution::Plan::from_iter(plans.flat_map(|it| it.actions));
            if plan.has_writes()
                && !base::is_frozen(&self.clusters_of(&key.namespace))
                && self
                    .execute(base, reasons::FAILED_SYNCING_DESCRIPTION, plan)
                    .await
                    == Outcome::Retry
            {
                return Outcome::Retry;
            }
        }
        self.render_base(key, &waiting.returned).await
    }

    async fn render_base(&self, key: &ObjectKey, returned: &[Returned]) -> Outcome {
        self.rendering.begin(key);
        let Some(object) = self.shared.cache(&apps::BASES).get_key(key) else {
            self.rendering.forget(key);
            return Outcome::Done;
        };

        let descriptions = self.descriptions_of(&object);
        let subscription = self.subscription_of(&object);
        let (reader, feeds) = (subscription.as_deref(), Feed::all_from_spec(&object));
        if !meta::is_deleting(&object) && self.lags_behind_request(reader.unwrap_or_default()) {
            return Outcome::Retry;
        }
        let templates = self.indexes().templates_for(reader.unwrap_or_default(), feeds);
        let inventory = subscription.as_deref().and_then(|it| self.inventory_of(it));
        if let Some(subscription) = subscription.as_deref().filter(|_| !meta::is_deleting(&object))
            && let Some(outcome) = self.hold_outcome(&BaseInputs {
                base: &object,
                subscription,
                inventory: inventory.as_deref(),
                template: &lookup(&templates),
            })
        {
            return outcome;
        }
        let division = division_of(&object, reader, inventory.as_deref());
        let source = self.base_source(&object, subscription.as_deref());
        let mut rendered = source.templates(&templates);
        let (division, withheld) = match subscription.as_deref() {
            Some(it) => self.divide(key, it, inventory.as_deref(), &descriptions, &rendered, division),
            None => (division, Vec::new()),
        };
        rendered.retain(|(feed, _)| !withheld.contains(feed));
        let effective = match subscription.as_deref() {
            Some(it) => self.effective_overrides(&object, it, &rendered, source.version()),
            None => self.all_overrides(&key.namespace),
        };
        let clusters = self.clusters_of(&key.namespace);
        let waiting = subscription.as_deref().and_then(|it| {
            self.order_hold(&object, it, || {
                !self.changed_feeds(&object, it, &rendered, &effective).is_empty()
            })
        });
        let content = waiting.map_or_else(|| source.content(), base::Content::Waiting);
        let content_id = super::status::content_id(source.version(), &templates);
        let is_comparable = matches!(division, Division::Undivided)
            && matches!(content, base::Content::Current | base::Content::Version(_))
            && withheld.is_empty()
            && returned.is_empty()
            && !meta::is_deleting(&object);
        let inputs = reader.filter(|_| is_comparable).map(|subscription| Inputs {
            subscription,
            content: content_id,
            templates: &templates,
            overrides: &effective,
            clusters: &clusters,
        });
        if let Some(inputs) = inputs
            .as_ref()
            .filter(|it| self.rendering.is_first(key) && self.is_unchanged(it, &object))
        {
            self.finish_rendering(&object, inputs.subscription, Some(content_id));
            return Outcome::Done;
        }
        let (mut plan, revision) = self.plan_descriptions(
            &base::View {
                drops: Drops::new(reader, returned),
                tenancy: &self.tenancy(),
                base: &object,
                content,
                template: &self.lookup_with_dropped(reader.unwrap_or_default(), &templates),
                descriptions: &descriptions,
                overrides: &Overrides {
                    globalizations: &effective.globalizations,
                    localizations: &effective.localizations,
                    clusters: &clusters,
                    division: Some(&division),
                },
                packing: &self.packing(Some(&self.render_cache.current())),
            },
            reader,
            &withheld,
        );
        if revision == RevisionUse::Unrecorded {
            return Outcome::Retry;
        }
        let is_rendered = !meta::is_deleting(&object) && !matches!(plan.next, Next::Blocked(_));
        if is_rendered {
            plan.actions.splice(..0, effective.actions.iter().cloned());
        }
        let awaits_informer = base::adds_or_removes(&plan, &descriptions);
        let inputs = inputs.filter(|_| revision == RevisionUse::None && descriptions.len() < 2);
        let outcome = self
            .write_descriptions(&object, reader, &descriptions, inputs, plan)
            .await;
        if let Some(subscription) = reader.filter(|_| !awaits_informer && !matches!(outcome, Outcome::Retry))
        {
            self.finish_rendering(&object, subscription, is_rendered.then_some(content_id));
        }
        outcome
    }

    fn all_overrides(&self, namespace: &str) -> EffectiveOverrides {
        EffectiveOverrides {
            globalizations: self.shared.cache(&apps::GLOBALIZATIONS).list(),
            localizations: self.shared.cache(&apps::LOCALIZATIONS).list_namespace(namespace),
            actions: Vec::new(),
        }
    }

    /// Renders a Base, with payloads to store.
    fn plan_descriptions(
        &self,
        view: &base::View<'_>,
        subscription: Option<&Value>,
        withheld: &[Feed],
    ) -> (distribution::Plan, RevisionUse) {
        self.renderings.fetch_add(1, Ordering::Relaxed);
        let is_stored = |name: &str, digest: &Digest| self.claim_payload(name, digest);
        let is_read = |feed: &Feed| self.reads_content(subscription.unwrap_or_default(), feed);
        let used = Cell::new(RevisionUse::None);
        let revision = || {
            let found = subscription.map(|it| self.revision_of(view.base, it, view.content.version()));
            used.set(if found == Some(None) {
                RevisionUse::Unrecorded
            } else {
                RevisionUse::Recorded
            });
            found.flatten().unwrap_or_default()
        };
        let packing = &Packing {
            stored: Some(&is_stored),
            is_read: Some(&is_read),
            revision: Some(&revision),
            ..*view.packing
        };
        (
            base::plan_without(
                &base::View {
                    packing,
                    ..view.clone()
                },
                withheld,
            ),
            used.get(),
        )
    }

    async fn write_descriptions(
        &self,
        base: &Value,
        subscription: Option<&Value>,
        descriptions: &[Arc<Value>],
        inputs: Option<Inputs<'_>>,
        mut plan: distribution::Plan,
    ) -> Outcome {
        self.pauses_of(base).add_to(&mut plan, descriptions);
        if let Some(subscription) = subscription {
            base::add_health_checks(&mut plan, subscription);
            if let Some(description) = base::final_description(&plan, subscription, descriptions) {
                self.rendering.expect(&ObjectKey::from_object(base), &description);
                if let Some(inputs) = inputs {
                    self.record_inputs(&inputs, base, &description, &mut plan);
                }
            }
        }
        match self.store_payloads(&mut plan).await {
            Ok(()) => {
                self.execute(base, reasons::FAILED_SYNCING_DESCRIPTION, plan)
                    .await
            }
            Err(error) => self
                .shared
                .report_failure(base, reasons::FAILED_SYNCING_DESCRIPTION, &error),
        }
    }

    /// Also finds the template of a feed that was dropped, which may have been annotated `keep` just before.
    fn lookup_with_dropped<'a>(
        &'a self,
        subscription: &'a Value,
        templates: &'a [(Feed, Option<Arc<Value>>)],
    ) -> impl Fn(&Feed) -> Option<Arc<Value>> {
        let listed = lookup(templates);
        move |feed| {
            let is_dropped = || templates.iter().all(|it| it.0 != *feed);
            listed(feed).or_else(|| {
                self.indexes()
                    .templates()
                    .get(subscription, feed)
                    .filter(|_| is_dropped())
                    .map(k8s_client::StoredObject::get)
            })
        }
    }

    /// Returns how to pack objects without storing any.
    pub(super) fn packing<'a>(&'a self, cache: Option<&'a RenderCache>) -> Packing<'a> {
        Packing {
            stored: None,
            shares_payloads: true,
            is_read: None,
            revision: None,
            cache,
            seal: Some(&*self.sealer),
            rejected_size: Some(self.rejected_size.load(Ordering::Relaxed)).filter(|size| *size < usize::MAX),
        }
    }

    /// Returns whether a health check or a custom kind's replica path reads a rendered object.
    fn reads_content(&self, subscription: &Value, feed: &Feed) -> bool {
        !fleet_api::outline::covers_workload(feed)
            && (self.custom_kinds.contains(feed)
                || distribution::status::rules_naming(subscription, feed).is_some())
    }

    /// Returns the division to render a Base with for now, and the undivided feeds to withhold.
    fn divide(
        &self,
        base: &ObjectKey,
        subscription: &Value,
        inventory: Option<&Value>,
        descriptions: &[Arc<Value>],
        rendered: &[(&Feed, &Value)],
        division: Division,
    ) -> (Division, Vec<Feed>) {
        let move_context = MoveContext {
            subscription,
            inventory,
            namespace: &base.namespace,
            descriptions,
            all: &|| self.indexes().description_rows(subscription),
            clusters: &|namespace| self.clusters_of(namespace),
        };
        let division = undivided::fill_missing_shares(&move_context, rendered, &self.custom_kinds, division);
        self.delay_moves(&move_context, rendered, Job::Base(base.clone()), division)
    }

    /// Delays moves while other clusters do not run the moving replicas yet, or still run them. Returns the cluster's
    /// division for now, and the undivided feeds to withhold.
    fn delay_moves(
        &self,
        move_context: &MoveContext<'_>,
        rendered: &[(&Feed, &Value)],
        job: Job,
        division: Division,
    ) -> (Division, Vec<Feed>) {
        let subscription = move_context.subscription;
        self.waits.begin(meta::uid(subscription), &job);
        let (division, delayed) = stateful::delay(move_context, rendered, division);
        let (division, held) = min_available::hold(move_context, division);
        if delayed.is_empty() && held.is_empty() {
            self.waits.end(meta::uid(subscription), &job);
        }
        let undivided = delayed.iter().filter(|it| division.share(&it.feed).is_none());
        let withheld = undivided.map(|it| it.feed.clone()).collect();
        let delayed = delayed.iter().map(ToString::to_string);
        for note in delayed.chain(held.iter().map(ToString::to_string)) {
            self.shared
                .context
                .record(subscription, EventKind::Normal, reasons::MOVE_HELD, &note);
        }
        (division, withheld)
    }
}
