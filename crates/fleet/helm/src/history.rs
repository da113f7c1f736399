//! Moves a release's revisions between its own namespace, where the `helm` program needs them, and Flux's storage namespace.

use fleet_api::kubernetes::SECRETS;
use fleet_api::releases::Release;
use helm_plan::spec::Target;
use helm_plan::stored::{self, StoredRevision};
use k8s_client::{Client, DeleteOptions, Error, ListOptions, Patch};
use machinery::{ApiError, ApiResource, meta};
use runtime::Chain;
use serde_json::{Value, json};

/// On Flux's newest revision: it has been copied, and says nothing about the release any more.
const COPIED: &str = "apps.tombolo.io/copied";

/// The revisions of a release's name in one namespace, oldest first.
struct History<'a> {
    member: &'a Client,
    namespace: &'a str,
    revisions: Vec<StoredRevision>,
}

impl<'a> History<'a> {
    async fn read(member: &'a Client, target: &Target, namespace: &'a str) -> Result<Self, Error> {
        let options = ListOptions::labels(stored::history_selector(target));
        let secrets = member.list(&SECRETS, Some(namespace), &options).await?.items;
        let mut revisions = Vec::from_iter(secrets.into_iter().flat_map(StoredRevision::from_secret));
        revisions.sort_by_key(|it| it.revision);
        Ok(Self {
            member,
            namespace,
            revisions,
        })
    }

    /// Fails if they belong to a release of the same name in another namespace.
    fn check(&self, target: &Target) -> Result<(), Error> {
        let other = self.revisions.last().map(StoredRevision::release_namespace);
        other.filter(|it| !it.is_empty() && *it != target.namespace).map_or(Ok(()), |other| {
            let message = format!("namespace {} stores the revisions of release {other}/{}, and so cannot store those of {target}", self.namespace, target.name);
            Err(ApiError::bad_request(message).into())
        })
    }

    /// Returns the newest revision, unless it has been copied.
    fn newest(&self) -> Option<&StoredRevision> {
        self.revisions
            .last()
            .filter(|it| meta::annotation(&it.secret, COPIED).is_none())
    }

    fn number(&self) -> Option<i64> {
        self.newest().map(|it| it.revision)
    }

    /// Writes these revisions without our markers, and deletes the others.
    async fn replace(&self, revisions: &[StoredRevision]) -> Result<(), Error> {
        let namespace = Some(self.namespace);
        let has =
            |all: &[StoredRevision], own: &StoredRevision| all.iter().any(|it| it.revision == own.revision);
        for old in self.revisions.iter().filter(|it| !has(revisions, it)) {
            self.member
                .delete(
                    &SECRETS,
                    namespace,
                    meta::name(&old.secret),
                    &DeleteOptions::default(),
                )
                .await?;
        }
        for new @ StoredRevision { secret, .. } in revisions {
            let mut copy = copy_of(secret);
            meta::ensure_labels(&mut copy).retain(|key, _| !key.starts_with("apps.tombolo.io/"));
            if has(&self.revisions, new) {
                self.member
                    .replace(&SECRETS, namespace, meta::name(secret), &copy)
                    .await?;
            } else {
                self.member.create(&SECRETS, namespace, &copy).await?;
            }
        }
        Ok(())
    }
}

/// Returns the Secret of a revision for another namespace.
pub(crate) fn copy_of(secret: &Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": secret["type"], "data": secret["data"],
        "metadata": {"name": meta::name(secret), "labels": secret["metadata"]["labels"]},
    })
}

/// Copies the revisions that Flux has stored in `storage` to the release's namespace, unless that has one that was deployed later.
/// Their numbers say nothing, because the two histories may be unrelated.
pub(crate) async fn take_over(member: &Client, target: &Target, storage: &str) -> Result<(), Error> {
    let own = History::read(member, target, &target.namespace).await?;
    own.check(target)?;
    if storage == target.namespace {
        return Ok(());
    }
    let flux = History::read(member, target, storage).await?;
    if let Some(newest) = flux.newest().filter(|_| flux.check(target).is_ok()) {
        let time = |it: &StoredRevision| it.info.last_deployed.parse::<jiff::Timestamp>().ok();
        if own
            .newest()
            .is_none_or(|it| (time(it), it.revision) <= (time(newest), newest.revision))
        {
            own.replace(&flux.revisions).await?;
        }
        let patch = json!({"metadata": {"annotations": {COPIED: "true"}}});
        member
            .patch(
                &SECRETS,
                Some(storage),
                meta::name(&newest.secret),
                None,
                Patch::Merge,
                &patch,
            )
            .await?;
    }
    Ok(())
}

/// Leaves the release of one of Flux's HelmReleases as Flux expects it. No deployer may manage it any more. It can be repeated.
///
/// # Errors
/// If a request to the member fails.
pub async fn hand_back(member: &Client, definition: &Value) -> Result<(), String> {
    let (release, namespace) = Release::named_by(definition);
    let (storage, target) = (
        &release.storage_namespace,
        Target {
            namespace: namespace.to_owned(),
            name: release.name,
        },
    );
    let result = async {
        let (own, flux) = (
            History::read(member, &target, namespace).await?,
            History::read(member, &target, storage).await?,
        );
        if own.check(&target).is_err() || own.number() < flux.number() {
            return Ok(());
        }
        flux.check(&target)?;
        reset_status(member, definition, own.newest(), storage).await?;
        flux.replace(&own.revisions).await?;
        if storage != namespace {
            own.replace(&[]).await?;
        }
        Ok::<_, Error>(())
    };
    Box::pin(result)
        .await
        .map_err(|error| format!("cannot hand back release {target}: {}", Chain(&error)))
}

/// Clears an outdated history in the status of Flux's HelmRelease. Flux uninstalls if that has another chart or place, and
/// upgrades a release of which it has none.
async fn reset_status(
    member: &Client,
    definition: &Value,
    newest: Option<&StoredRevision>,
    storage: &str,
) -> Result<(), Error> {
    let resource = ApiResource {
        version: meta::gvk(definition).version.into(),
        ..ApiResource::namespaced("helm.toolkit.fluxcd.io", "", "helmreleases", "HelmRelease")
    };
    let (namespace, name) = (Some(meta::namespace(definition)), meta::name(definition));
    let live = member
        .get_opt(&resource, namespace, name)
        .await?
        .unwrap_or_default();
    let last = &live["status"]["history"][0];
    let is_current = newest.is_some_and(|it| {
        let target = it.target();
        json!([
            last["namespace"],
            last["name"],
            last["version"],
            last["chartName"],
            live["status"]["storageNamespace"]
        ]) == json!([target.namespace, target.name, it.revision, it.chart.name, storage])
    });
    if !is_current && !last.is_null() {
        let patch = json!({"status": {"history": null, "installFailures": null, "upgradeFailures": null}});
        member
            .patch(&resource, namespace, name, Some("status"), Patch::Merge, &patch)
            .await?;
    }
    Ok(())
}
