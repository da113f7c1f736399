//! Keeps the [pre-pull request](fleet_api::pre_pull) of each Base current. It has its own queue, because it waits for chart
//! repositories and for Helm.

use std::sync::Arc;

use distribution::render::pre_pull::{self, Chart, Content};
use distribution::{EventKind, rollout};
use fleet_api::base_state::BaseState;
use fleet_api::clusters::ManagedCluster;
use fleet_api::helm_values::layers::Layered;
use fleet_api::pre_pull::{REQUEST, Request, version_of};
use fleet_api::releases::{self, Release};
use fleet_api::{apps, reasons, secret};
use helm_plan::spec::DesiredRelease;
use k8s_client::{ObjectKey, Outcome};
use machinery::meta;
use runtime::CancellationToken;
use serde_json::{Value, json};

use super::Delivery;
use super::indexes::subscription_key;
use crate::helm_charts;

/// The number of Bases whose request is rendered at a time.
pub(super) const WORKERS: usize = 4;

/// Why a chart's objects are not known.
enum ChartError {
    /// Another attempt would not help.
    Unsupported(&'static str),
    Transient(String),
}

impl Delivery {
    /// Queues a Base that has a request, or needs one.
    pub(super) fn enqueue_pre_pull(&self, base: &Value, descriptions: &[Arc<Value>]) {
        if BaseState::of(base).progress().pre_pull.is_some()
            || descriptions
                .iter()
                .any(|it| meta::annotation(it, REQUEST).is_some())
        {
            self.pre_pulls.add(ObjectKey::from_object(base));
        }
    }

    pub(super) async fn sync_pre_pull(&self, key: ObjectKey, stop: &CancellationToken) -> Outcome {
        let Some(base) = self.shared.cache(&apps::BASES).get_key(&key) else {
            return Outcome::Done;
        };
        let attempt = BaseState::of(&base).progress().pre_pull;
        let subscription = self.subscription_of(&base).filter(|it| {
            let key = subscription_key(meta::namespace(it), meta::name(it));
            !meta::is_deleting(it) && rollout::active(&self.indexes().rollouts.find(&key)).is_some()
        });
        let (mut request, mut outcome) = (None, Outcome::Done);
        if let Some((attempt, subscription)) = attempt.zip(subscription) {
            match self.pre_pull_request(&base, &subscription, attempt, stop).await {
                Ok(rendered) => request = Some(rendered),
                Err(cause) => {
                    let note = format!("cannot find the images to pull: {cause}");
                    let context = &self.shared.context;
                    context.record(
                        &subscription,
                        EventKind::Warning,
                        reasons::IMAGES_NOT_PULLED,
                        &note,
                    );
                    outcome = Outcome::Retry;
                    // A pull that is under way goes on, unless it is for another version.
                    let stored = self.stored_descriptions_of(&base);
                    if stored
                        .iter()
                        .filter_map(|it| Request::of(it))
                        .any(|it| it.0.attempt == attempt)
                    {
                        return outcome;
                    }
                }
            }
        }
        let plan = pre_pull::plan(request.as_ref(), &self.stored_descriptions_of(&base));
        match self
            .execute(&base, reasons::FAILED_SYNCING_DESCRIPTION, plan)
            .await
        {
            Outcome::Done => outcome,
            failed @ (Outcome::Retry | Outcome::After(_)) => failed,
        }
    }

    async fn pre_pull_request(
        &self,
        base: &Value,
        subscription: &Value,
        attempt: &str,
        stop: &CancellationToken,
    ) -> Result<Request, String> {
        let next = self
            .content_of(version_of(attempt), base, subscription, stop)
            .await?;
        // If the running version cannot be rendered any more, all images count as new.
        let running = match BaseState::of(base).version() {
            Some(version) => self.content_of(version, base, subscription, stop).await.ok(),
            None => None,
        };
        Ok(pre_pull::request(&pre_pull::Inputs {
            attempt,
            next: &next,
            running: &running.unwrap_or_default(),
            cluster: self.clusters_of(meta::namespace(base)).first().map(|it| &**it),
            descriptions: &self.stored_descriptions_of(base),
            seal: &*self.sealer,
        }))
    }

    /// Returns the objects that a version has for a Base's cluster, with those of its charts.
    async fn content_of(
        &self,
        version: &str,
        base: &Value,
        subscription: &Value,
        stop: &CancellationToken,
    ) -> Result<Content, String> {
        let version = self.version(version, subscription)?;
        let mut content = {
            let templates = Vec::from_iter(version.templates());
            let effective = self.effective_overrides(base, subscription, &templates, Some(&version));
            self.with_current_replicas(base, subscription, &templates, &effective, |view| {
                Content::render(view, &templates)
            })
        };
        for chart in std::mem::take(&mut content.charts) {
            let account = Release::of(&chart.object)
                .and_then(|it| Some(format!("{}/{}", it.definition[0], it.service_account?)));
            let feed = chart.feed.clone();
            match self.objects_of(chart, base, subscription, stop).await {
                Ok(objects) => content
                    .objects
                    .extend(objects.into_iter().map(|it| (it, account.clone()))),
                Err(ChartError::Unsupported(cause)) => {
                    content
                        .warnings
                        .push(format!("{feed} is not pulled in advance: {cause}"));
                }
                Err(ChartError::Transient(cause)) => return Err(format!("{feed}: {cause}")),
            }
        }
        Ok(content)
    }

    /// Returns the objects that an upgrade to a chart creates. Helm's errors are left out, because they may quote values.
    async fn objects_of(
        &self,
        chart: Chart,
        base: &Value,
        subscription: &Value,
        stop: &CancellationToken,
    ) -> Result<Vec<Value>, ChartError> {
        const UNRENDERED: ChartError = ChartError::Unsupported("`helm template` fails for it on the hub");
        let (helm, mut release) = (&self.shared.helm, chart.object);
        if releases::is_stopped(&release) {
            return Ok(Vec::new());
        }
        release["spec"]["releaseName"] = json!(releases::name_of(&release, &chart.feed.name));
        release["spec"]["overrides"] = json!(secret::encode(&chart.values));
        meta::set_text(&mut release, "namespace", &chart.feed.namespace);
        let desired = DesiredRelease::from_release(&release).map_err(|_| UNRENDERED)?;
        if !Layered::split(&desired.values).is_ok_and(|it| it.layers.is_empty()) {
            return Err(ChartError::Unsupported(
                "some of its values are in the member cluster",
            ));
        }
        let failed = |error| match error {
            helm::Error::NoBinary(_) => ChartError::Unsupported("the controllers have no Helm"),
            helm::Error::Failed(_) | helm::Error::Interrupted => ChartError::Transient(error.to_string()),
        };
        let archive = if let Some(archive) = chart.archive {
            archive
        } else {
            let source = helm_charts::source_of(&self.shared, &release, meta::namespace(subscription)).await;
            let source = source.map_err(ChartError::Transient)?;
            helm.pull(&source, stop).await.map_err(failed)?.archive.clone()
        };
        let cluster = self.clusters_of(meta::namespace(base)).pop().unwrap_or_default();
        let cluster = ManagedCluster::view(&cluster);
        let render = helm::Render {
            archive: &archive,
            target: &desired.target,
            spec: &release["spec"],
            values: &desired.values,
            integers: &desired.integer_arguments(),
            kubernetes_version: cluster.status().k8s_version(),
            api_versions: &cluster.api_versions(),
            scope: meta::uid(subscription),
        };
        let manifest = helm
            .render(render)
            .await
            .map_err(failed)?
            .map_err(|_| UNRENDERED)?;
        let mut objects = helm_plan::manifest::all_objects(&manifest, &desired.target.namespace);
        objects.retain(|it| meta::annotation(it, "helm.sh/hook").is_none_or(|it| it.contains("upgrade")));
        Ok(objects)
    }
}
