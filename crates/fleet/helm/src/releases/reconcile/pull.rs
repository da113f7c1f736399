//! Gets the chart of a HelmRelease from its repository, or from the hub.

use std::sync::Arc;

use fleet_api::chart_archive;
use fleet_api::entry::{self, Digest};
use fleet_api::releases::Release;
use fleet_api::{annotations, kubernetes, reasons};
use helm_plan::spec::{self, DesiredRelease, Source};
use helm_plan::stored::StoredRevision;
use helm_plan::{archive, status};
use k8s_client::ObjectKey;
use machinery::meta;
use runtime::Chain;
use serde_json::Value;

use super::{Controller, Pass, PassError, failed};
use crate::error::Error;
use crate::pull::Chart;

impl Pass<'_> {
    pub(super) async fn pull(
        &self,
        desired: &DesiredRelease,
        version: String,
    ) -> Result<Arc<Chart>, PassError> {
        let Controller { config, stop, .. } = self.controller;
        if config
            .approval
            .as_ref()
            .is_some_and(|approves| !approves(&self.release))
        {
            return Err(PassError::Waiting(
                "its HelmRelease differs from what the controllers rendered".to_owned(),
            ));
        }
        let mut source = Source {
            version,
            ..desired.source.clone()
        };
        if let Some(digest) = source.archive() {
            let fetch = async {
                let archive = self.fetch_archive(&digest).await.map_err(Error::Failed)?;
                Ok(Arc::new(Chart {
                    version: source.version.clone(),
                    archive,
                }))
            };
            return match config.helm.pull_with(&source, fetch, stop).await {
                Err(Error::Interrupted) => Err(PassError::Interrupted),
                fetched => fetched
                    .map_err(|error| PassError::Waiting(format!("the archive of {}: {error}", source.chart))),
            };
        }
        if let Some(secret) = self.pull_secret().await? {
            source.add_pull_secret(&secret)?;
        }
        let context = format!("cannot pull {} from {}: ", source.chart, source.repo);
        let pulled = config.helm.pull(&source, stop).await;
        pulled.map_err(|error| PassError::from_helm(error, reasons::CHART_LOCATE_FAILURE, &context))
    }

    /// Keeps the suffix that Flux has added to a chart's version until that version changes, because pod templates often have it.
    pub(super) fn as_flux_packed(&self, chart: Arc<Chart>, stored: Option<&StoredRevision>) -> Arc<Chart> {
        let core = |it: &str| it.trim_start_matches('v').split('+').next().map(str::to_owned);
        let stored = stored.filter(|it| {
            // Flux replaces a chart's own build metadata only with a digest.
            let is_added = !chart.version.contains('+') || it.published_version() != it.chart.version;
            Release::of(&self.release).is_some()
                && it.chart.version.contains('+')
                && is_added
                && core(&it.chart.version) == core(&chart.version)
        });
        match stored.and_then(|it| archive::with_version(&chart.archive, &it.chart.version)) {
            Some(archive) => Arc::new(Chart {
                version: chart.version.clone(),
                archive,
            }),
            None => chart,
        }
    }

    pub(super) fn description(&self) -> Option<Arc<Value>> {
        let config = self.controller.config;
        config
            .descriptions
            .get(Some(&config.namespace), &meta::controller(&self.release)?.name)
    }

    /// Fetches an archive that the hub stores.
    async fn fetch_archive(&self, digest: &Digest) -> Result<Vec<u8>, String> {
        let description = self.description().unwrap_or_default();
        let reference = entry::references(&description).find(|it| it.object.name == digest.hex());
        let reference = reference.ok_or("its Description has another chart by now")?;
        let contents = self.controller.config.deployer.contents();
        let object = contents
            .fetch_once(&ObjectKey::from_object(&description), &reference)
            .await;
        chart_archive::archive_from_object(&object.map_err(|it| it.to_string())?, digest)
            .ok_or_else(|| format!("it does not have the digest {digest}"))
    }

    /// Reads the pull secret. Tombolo's controllers copy it to the HelmRelease's namespace; Clusternet's do not.
    async fn pull_secret(&self) -> Result<Option<Value>, PassError> {
        let (config, release) = (self.controller.config, &self.release);
        let owner = self.description();
        let chart = owner
            .as_deref()
            .and_then(|it| status::charts(it).find(|(_, name)| name == meta::name(release)));
        let chart_namespace = chart
            .and_then(|(chart, _)| chart["namespace"].as_str())
            .unwrap_or(&config.namespace);
        let mut shared = config.helm.options().pull_secret_namespaces.clone();
        shared.push(config.namespace.clone());
        let Some((namespace, name)) = spec::pull_secret(&release["spec"], chart_namespace, &shared)? else {
            return Ok(None);
        };
        let invalid = |reason: &dyn ToString| failed(reasons::CHART_LOCATE_FAILURE, reason.to_string());
        let pending = || PassError::Waiting(format!("waiting for the pull secret {namespace}/{name}"));
        let secret = match config
            .hub
            .get(&kubernetes::SECRETS, Some(&namespace), &name)
            .await
        {
            Ok(secret) => secret,
            Err(error) if error.is_not_found() && namespace == config.namespace => return Err(pending()),
            Err(error) if error.is_not_found() || error.is_forbidden() => {
                return Err(invalid(&Chain(&error)));
            }
            Err(error) => return Err(PassError::Hub(error)),
        };
        // An older copy may be for another repository.
        let copied_for = meta::annotation(&secret, annotations::PULL_SECRET_GENERATION);
        if copied_for.is_some_and(|it| it != meta::generation(release).to_string()) {
            return Err(pending());
        }
        match meta::annotation(&secret, annotations::PULL_SECRET_ERROR) {
            Some(error) => Err(invalid(&error)),
            None => Ok(Some(secret)),
        }
    }
}
