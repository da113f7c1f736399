//! Copies each HelmRelease's pull secret into its namespace, because a member can only read Secrets in its cluster
//! namespace. The copy has only the login for its chart, which may come from a credential helper.

use std::sync::Arc;
use std::time::Duration;

use distribution::render::release::pull_secret_name;
use fleet_api::teams::{Owner, TEAMS, Tenancy};
use fleet_api::{annotations, apps, kubernetes, labels, names, reasons, releases};
use helm_plan::spec::{self, Source};
use k8s_client::controller::Controller;
use k8s_client::{DeleteOptions, ObjectKey, Outcome, Patch, QueueOptions};
use machinery::meta::{self, OwnerReference};
use runtime::CancellationToken;
use serde_json::{Value, json};

use crate::object_watches::ObjectWatches;
use crate::shared::Shared;

/// The interval for rewriting an unchanged copy, in case it was deleted.
const RESYNC: Duration = Duration::from_mins(30);
/// The interval for renewing a helper's password while a release is failed. Any other pull follows an edit, which renews it too.
const RENEWAL: Duration = Duration::from_mins(1);
const WORKERS: usize = 4;

pub(super) type SecretWatches = ObjectWatches<ObjectKey>;

/// Returns whether a chart gets its login from a credential helper, which serves neither Teams nor a root's tenants.
/// `object` is its HelmChart or HelmRelease.
pub(super) fn uses_helper<'a>(
    shared: &Shared,
    object: &Value,
    source: &Source,
    namespaces: impl IntoIterator<Item = &'a str>,
) -> bool {
    if source.credentials.login.is_some() || shared.helm.credential_helper(&source.repo).is_none() {
        return false;
    }
    let tenancy = Tenancy::new(&shared.cache(&TEAMS).list(), &shared.team_namespaces.list());
    releases::may_use_helper(object) && namespaces.into_iter().all(|it| tenancy.owner(it) == Owner::Admin)
}

/// Returns where an overridden HelmChart of a Subscription in `namespace` is pulled from, with its credentials.
pub(crate) async fn source_of(shared: &Shared, chart: &Value, namespace: &str) -> Result<Source, String> {
    let mut source = Source::from_object(chart).map_err(|it| it.to_string())?;
    let (own, allowed) = (
        meta::namespace(chart),
        &shared.helm.options().pull_secret_namespaces,
    );
    if let Some((namespace, name)) =
        spec::pull_secret(&chart["spec"], own, allowed).map_err(|it| it.to_string())?
    {
        let secret = shared
            .client
            .get(&kubernetes::SECRETS, Some(&namespace), &name)
            .await;
        let secret = secret.map_err(|error| runtime::Chain(&error).to_string())?;
        source.add_pull_secret(&secret).map_err(|it| it.to_string())?;
    }
    if uses_helper(shared, chart, &source, [namespace, own]) {
        shared.helm.add_helper_login(&mut source).await?;
    }
    Ok(source)
}

fn is_failed(release: &Value) -> bool {
    release["status"]["phase"] == "failed"
}

impl SecretWatches {
    /// Returns where a HelmChart is pulled from, with the credentials of its pull secret.
    pub(super) async fn source(
        &self,
        shared: &Shared,
        dependent: &ObjectKey,
        chart: &Value,
    ) -> Result<Source, String> {
        let mut source = Source::from_object(chart).map_err(|it| it.to_string())?;
        if source.archive().is_none()
            && let Some(secret) = self.read(shared, dependent, chart).await?
        {
            source.add_pull_secret(&secret).map_err(|it| it.to_string())?;
        }
        Ok(source)
    }

    /// Returns the pull secret that a HelmChart names, and queues `dependent` whenever it changes.
    ///
    /// # Errors
    /// A message if the Secret is not allowed, does not exist or cannot be read.
    async fn read(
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
            let [was_failed, has_failed] =
                [&change.old, &change.new].map(|it| it.as_deref().is_some_and(is_failed));
            let may_have_expired =
                has_failed && !was_failed && !shared.helm.options().credential_helpers.is_empty();
            Vec::from_iter((super::is_edit(change) || may_have_expired).then(|| change.key.clone()))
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
    let (mut copy, mut version, mut outcome) = (None, None, Outcome::Done);
    if apps::HelmRelease::view(&release)
        .spec()
        .options()
        .chart_pull_secret()
        .name()
        .is_some()
    {
        let Some((base, chart)) = super::rendered_from(shared, &release) else {
            return Outcome::Retry;
        };
        let mut source = watches.source(shared, &key, &chart).await;
        let namespaces = meta::label(&base, labels::SUBSCRIPTION_NAMESPACE)
            .into_iter()
            .chain([meta::namespace(&chart)]);
        outcome = Outcome::After(RESYNC);
        if let Ok(found) = &mut source
            && uses_helper(shared, &release, found, namespaces)
        {
            if is_failed(&release) {
                shared.helm.expire_helper_login(&found.repo);
            }
            source = shared.helm.add_helper_login(found).await.and(source);
            // A new password alone must not cut short the backoff of a failing upgrade.
            version = source
                .is_ok()
                .then(|| format!("generation-{}", meta::generation(&release)));
            if is_failed(&release) || source.is_err() {
                outcome = Outcome::After(RENEWAL);
            }
        }
        copy = Some(copy_of(&release, source));
    } else {
        watches.retain(&key, &[]);
    }
    match write(shared, &release, copy.as_ref(), version).await {
        Ok(()) => outcome,
        Err(error) => shared.report_failure(&release, reasons::HELM_RELEASE_FAILURE, &error),
    }
}

/// Writes or deletes the copy and records its version on the HelmRelease, which requeues the release in its deployer.
/// `version` defaults to the copy's resource version.
async fn write(
    shared: &Shared,
    release: &Value,
    copy: Option<&Value>,
    version: Option<String>,
) -> Result<(), k8s_client::Error> {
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
            version.or_else(|| Some(meta::resource_version(&written).to_owned()))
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
fn copy_of(release: &Value, source: Result<Source, String>) -> Value {
    let mut copy = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "Opaque", "data": {},
        "metadata": {
            "namespace": meta::namespace(release), "name": pull_secret_name(meta::name(release)),
            "annotations": {annotations::PULL_SECRET_GENERATION: meta::generation(release).to_string()},
            "ownerReferences": [OwnerReference::controller_of(release).to_value()],
        },
    });
    match source {
        Ok(source) => copy["data"] = source.credentials.into_secret_data(),
        Err(error) => drop(meta::set_annotation(
            &mut copy,
            annotations::PULL_SECRET_ERROR,
            &error,
        )),
    }
    copy
}
