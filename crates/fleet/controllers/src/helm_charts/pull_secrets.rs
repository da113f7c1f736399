//! Copies each HelmRelease's pull secret into its namespace, because a member can only read Secrets in its cluster
//! namespace.

use std::sync::Arc;
use std::time::Duration;

use distribution::render::release::pull_secret_name;
use fleet_api::{annotations, apps, kubernetes, names, reasons};
use helm_plan::spec::{self, PULL_SECRET_KEYS};
use k8s_client::controller::Controller;
use k8s_client::{DeleteOptions, ObjectKey, Outcome, Patch, QueueOptions};
use machinery::meta::{self, OwnerReference};
use runtime::CancellationToken;
use serde_json::{Value, json};

use crate::object_watches::ObjectWatches;
use crate::shared::Shared;

/// The interval for rewriting an unchanged copy, in case it was deleted.
const RESYNC: Duration = Duration::from_mins(30);
const WORKERS: usize = 4;

pub(super) type SecretWatches = ObjectWatches<ObjectKey>;

impl SecretWatches {
    /// Returns the pull secret that a HelmChart names, and queues `dependent` whenever it changes.
    ///
    /// # Errors
    /// A message if the Secret is not allowed, does not exist or cannot be read.
    pub(super) async fn read(
        &self,
        shared: &Shared,
        dependent: &ObjectKey,
        chart: &Value,
    ) -> Result<Option<Arc<Value>>, String> {
        let named = spec::pull_secret(
            &chart["spec"],
            meta::namespace(chart),
            &shared.helm.options().pull_secret_namespaces,
        );
        let reference = named
            .clone()
            .ok()
            .flatten()
            .map(|(namespace, name)| (kubernetes::SECRETS, ObjectKey::new(namespace, name)));
        self.set(shared, dependent, reference.as_slice()).await;
        let Some(reference @ (_, key)) = &reference else {
            return named.map(|_| None).map_err(|error| error.to_string());
        };
        let found = self
            .cache(reference)
            .ok_or("cannot be read")
            .and_then(|it| it.get_key(key).ok_or("does not exist"));
        found
            .map(Some)
            .map_err(|problem| format!("spec.chartPullSecret: Secret {key} {problem}"))
    }
}

pub(super) async fn run(shared: &Shared, stop: &CancellationToken) {
    let options = QueueOptions {
        base: Duration::from_millis(50),
        max: Duration::from_mins(1),
    };
    let queue = shared.context.queue("chart_pull_secrets", options);
    let watches = SecretWatches::new(queue.clone());
    Controller::for_queue(&queue, WORKERS)
        .watches_changes(shared.cache(&apps::HELM_RELEASES), |change| {
            Vec::from_iter(super::is_edit(change).then(|| change.key.clone()))
        })
        .serve(stop, |key| reconcile(shared, &watches, key))
        .await;
}

async fn reconcile(shared: &Shared, watches: &SecretWatches, key: ObjectKey) -> Outcome {
    let release = shared.cache(&apps::HELM_RELEASES).get_key(&key);
    let Some(release) = release.filter(|it| !meta::is_deleting(it)) else {
        watches.retain(&key, &[]);
        return Outcome::Done;
    };
    let (copy, outcome) = if apps::HelmRelease::view(&release)
        .spec()
        .options()
        .chart_pull_secret()
        .name()
        .is_some()
    {
        let Some(chart) = super::rendered_from(shared, &release) else {
            return Outcome::Retry;
        };
        let source = watches.read(shared, &key, &chart).await;
        (Some(copy_of(&release, source)), Outcome::After(RESYNC))
    } else {
        watches.retain(&key, &[]);
        (None, Outcome::Done)
    };
    match write(shared, &release, copy.as_ref()).await {
        Ok(()) => outcome,
        Err(error) => shared.report_failure(&release, reasons::HELM_RELEASE_FAILURE, &error),
    }
}

/// Writes or deletes the copy and records its version on the HelmRelease, which requeues the release in its deployer.
async fn write(shared: &Shared, release: &Value, copy: Option<&Value>) -> Result<(), k8s_client::Error> {
    let (client, secrets) = (&shared.client, &kubernetes::SECRETS);
    let (namespace, name) = (
        Some(meta::namespace(release)),
        pull_secret_name(meta::name(release)),
    );
    let recorded = meta::annotation(release, annotations::PULL_SECRET_VERSION);
    let version = match copy {
        Some(copy) => {
            let manager = names::CONTROLLERS.to_owned();
            let written = client
                .patch(
                    secrets,
                    namespace,
                    &name,
                    None,
                    Patch::Apply { manager, force: true },
                    copy,
                )
                .await?;
            Some(meta::resource_version(&written).to_owned())
        }
        None if recorded.is_none() => None,
        None => match client
            .delete(secrets, namespace, &name, &DeleteOptions::default())
            .await
        {
            Err(error) if !error.is_not_found() => return Err(error),
            Ok(()) | Err(_) => None,
        },
    };
    if version.as_deref() != recorded {
        let patch = json!({"metadata": {"annotations": {annotations::PULL_SECRET_VERSION: version}}});
        let written = client
            .patch(
                &apps::HELM_RELEASES,
                namespace,
                meta::name(release),
                None,
                Patch::Merge,
                &patch,
            )
            .await?;
        shared.cache(&apps::HELM_RELEASES).put(written);
    }
    Ok(())
}

/// Builds the copy, with either the keys that a pull needs or an annotation that explains their absence.
fn copy_of(release: &Value, source: Result<Option<Arc<Value>>, String>) -> Value {
    let mut copy = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "Opaque", "data": {},
        "metadata": {
            "namespace": meta::namespace(release), "name": pull_secret_name(meta::name(release)),
            "annotations": {annotations::PULL_SECRET_GENERATION: meta::generation(release).to_string()},
            "ownerReferences": [OwnerReference::controller_of(release).to_value()],
        },
    });
    let usable = source.and_then(|secret| {
        let secret = secret.unwrap_or_default();
        spec::Credentials::from_secret(&secret).map_err(|error| error.to_string())?;
        Ok(secret)
    });
    match usable {
        Ok(secret) => {
            let found = PULL_SECRET_KEYS
                .into_iter()
                .filter_map(|key| Some((key, secret["data"].get(key)?.clone())));
            copy["data"] = found.collect();
        }
        Err(error) => drop(meta::set_annotation(
            &mut copy,
            annotations::PULL_SECRET_ERROR,
            &error,
        )),
    }
    copy
}
