//! HelmChart → its status: whether the chart is found, and what its version ranges resolve to.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use distribution::overrides::{scoped, values_from::Lookup};
use distribution::{Feed, render::chart};
use fleet_api::overrides::{OVERRIDES, Override};
use fleet_api::{apps, reasons, releases};
use helm_plan::output;
use k8s_client::controller::Controller;
use k8s_client::{Change, ObjectKey, Outcome, Patch, QueueOptions};
use machinery::meta;
use runtime::CancellationToken;
use serde_json::{Value, json};

use super::is_edit;
use super::pull_secrets::{SecretWatches, uses_helper};
use crate::shared::Shared;

/// How often the ranges of a root's chart are resolved again, because Flux follows new versions.
const FOLLOW_INTERVAL: Duration = Duration::from_mins(5);

pub(super) async fn run(shared: &Shared, stop: &CancellationToken) {
    let options = QueueOptions {
        base: Duration::from_secs(5),
        max: Duration::from_mins(5),
    };
    let queue = shared.context.queue("helm_charts", options);
    let verifier = Verifier {
        shared,
        stop,
        secrets: SecretWatches::new(queue.clone()),
    };
    // A chart's copies have other names.
    let stored = |feed: Feed| {
        let all = shared
            .cache(&apps::HELM_CHARTS)
            .list_namespace(&feed.namespace)
            .into_iter();
        let own = all.filter(move |it| Feed::from_template(it).is_some_and(|it| it.is_same(&feed)));
        own.map(|it| ObjectKey::from_object(&it))
    };
    let overridden = |change: &Change| {
        let feeds = change.states().map(|it| apps::Globalization::view(it).target());
        feeds
            .filter(|it| it.is_chart() && is_edit(change))
            .flat_map(stored)
            .collect()
    };
    // Which chart an Override changes also depends on its Subscription's feeds.
    let versioned = |change: &Change| {
        let edited = is_edit(change).then(|| shared.cache(&OVERRIDES).list_namespace(&change.key.namespace));
        let resolved = version_overrides(shared, edited.unwrap_or_default());
        resolved
            .iter()
            .flat_map(|it| stored(apps::Globalization::view(it).target()))
            .collect()
    };
    Controller::for_queue(&queue, shared.helm.options().concurrency * 2)
        .on_change(shared.cache(&apps::HELM_CHARTS), |change| {
            let [before, after] =
                [&change.old, &change.new].map(|it| meta::annotation(it.as_deref()?, releases::RANGES));
            if is_edit(change) || before != after {
                queue.forget(&change.key);
                queue.add(change.key.clone());
            }
        })
        .watches_changes(shared.cache(&apps::GLOBALIZATIONS), overridden)
        .watches_changes(shared.cache(&apps::LOCALIZATIONS), overridden)
        .watches_changes(shared.cache(&OVERRIDES), versioned)
        .watches_changes(shared.cache(&apps::SUBSCRIPTIONS), versioned)
        .serve(stop, |key| verifier.reconcile(key))
        .await;
}

/// Resolves the Overrides that set a chart's version.
fn version_overrides(shared: &Shared, mut overrides: Vec<Arc<Value>>) -> Vec<Arc<Value>> {
    overrides.retain(|it| Override::view(it).spec().version().is_some());
    let resolve = |object: &Arc<Value>| {
        let (namespace, name) = (
            Some(meta::namespace(object)),
            Override::view(object).spec().subscription(),
        );
        let subscription = shared
            .cache(&apps::SUBSCRIPTIONS)
            .get(namespace, name)
            .unwrap_or_default();
        scoped::resolve(&subscription, std::slice::from_ref(object), &|_| Lookup::Skipped)
    };
    overrides.iter().flat_map(resolve).collect()
}

struct Verifier<'a> {
    shared: &'a Shared,
    stop: &'a CancellationToken,
    secrets: SecretWatches,
}

impl Verifier<'_> {
    /// A version resolved for the current spec is kept: a range is not resolved again, even after a restart,
    /// unless it is a root's.
    async fn reconcile(&self, key: ObjectKey) -> Outcome {
        let cache = self.shared.cache(&apps::HELM_CHARTS);
        let Some(object) = cache.get_key(&key) else {
            self.secrets.retain(&key, &[]);
            return Outcome::Done;
        };
        let (old, generation) = (apps::HelmChart::view(&object).status(), meta::generation(&object));
        let is_current = old.observed_generation() == Some(generation);
        let cached = |version: Option<&str>| {
            version
                .filter(|it| is_current && !it.is_empty())
                .map(str::to_owned)
        };
        let resolved = match cached(old.version()) {
            Some(version) => Ok(version),
            None if releases::is_stopped(&object) => {
                Ok(fleet_api::chart_version::from_spec(&object).to_owned())
            }
            None => self.resolve(&key, &object).await,
        };
        let mut status = match &resolved {
            Ok(version) => json!({"phase": "Found", "version": version, "reason": null}),
            // A cluster may reach a repository that the hub cannot, so only absence is `NotFound`.
            Err((is_absent, message)) => {
                json!({"phase": is_absent.then_some("NotFound"), "version": null, "reason": message})
            }
        };
        status["observedGeneration"] = json!(generation);
        let mut is_complete = resolved.is_ok();
        // An `ApplyLater` override that was edited or deleted may still be in effect with its range.
        let previous = old.override_versions().json().as_object();
        let is_translated = releases::is_translated(&object);
        let previous = previous.filter(|_| is_current && !is_translated);
        let mut versions = json!(previous.cloned().unwrap_or_default());
        for range in self.override_ranges(&object) {
            let mut version = cached(old.override_versions().at(&range));
            if version.is_none() {
                let mut overridden = Value::clone(&object);
                overridden["spec"]["version"] = json!(range);
                version = self.resolve(&key, &overridden).await.ok();
            }
            is_complete &= version.is_some();
            versions[&range] = json!(version.unwrap_or_default());
        }
        let followed = releases::ranges(&object);
        for (range, spec) in &followed {
            let variant = json!({"metadata": object["metadata"], "spec": spec});
            let version = self.resolve(&key, &variant).await.ok();
            is_complete &= version.is_some();
            let last = old.override_versions().at(range).unwrap_or_default();
            versions[range] = json!(version.as_deref().unwrap_or(last));
        }
        let has_versions = versions != json!({});
        status["overrideVersions"] =
            json!(has_versions.then(|| distribution::replacing(old.override_versions().json(), &versions)));
        let mut new = old.json().clone();
        machinery::patch::merge_patch(&mut new, &status);
        if new != *old.json() && !self.stop.is_cancelled() {
            let patch = json!({"metadata": {"uid": meta::uid(&object)}, "status": status});
            let client = &self.shared.client;
            match client
                .patch(
                    &apps::HELM_CHARTS,
                    key.namespace(),
                    &key.name,
                    Some("status"),
                    Patch::Merge,
                    &patch,
                )
                .await
            {
                Ok(written) => cache.put(written),
                Err(error) => {
                    return self
                        .shared
                        .report_failure(&object, reasons::FAILED_SYNCED, &error);
                }
            }
        }
        if is_complete {
            self.secrets.retain(&key, &[]);
            return if followed.is_empty() {
                Outcome::Done
            } else {
                Outcome::After(FOLLOW_INTERVAL)
            };
        }
        Outcome::Retry
    }

    fn override_ranges(&self, object: &Value) -> BTreeSet<String> {
        let mut policies = [apps::GLOBALIZATIONS, apps::LOCALIZATIONS]
            .map(|it| self.shared.cache(&it).list())
            .concat();
        policies.extend(version_overrides(
            self.shared,
            self.shared.cache(&OVERRIDES).list(),
        ));
        Feed::from_template(object)
            .map(|feed| chart::override_ranges(&policies, &feed))
            .unwrap_or_default()
    }

    /// Returns the version that a HelmChart's spec resolves to. The error holds whether the chart is absent, and a
    /// message.
    async fn resolve(&self, key: &ObjectKey, object: &Value) -> Result<String, (bool, String)> {
        let mut source = self
            .secrets
            .source(self.shared, key, object)
            .await
            .map_err(|it| (false, it))?;
        if source.archive().is_some() {
            return Ok(source.version);
        }
        if uses_helper(self.shared, object, &source, [meta::namespace(object)]) {
            self.shared
                .helm
                .add_helper_login(&mut source)
                .await
                .map_err(|it| (false, it))?;
        }
        match self.shared.helm.pull(&source, self.stop).await {
            Ok(chart) => Ok(chart.version.clone()),
            Err(helm::Error::Failed(message)) => {
                self.shared.helm.expire_helper_login(&source.repo);
                Err((output::is_absent(&message), message))
            }
            Err(error) => Err((false, format!("not verified: {error}"))),
        }
    }
}
