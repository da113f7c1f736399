//! Adopts a release whose revisions are stored in another namespace, as Flux does with a `storageNamespace`.

use std::collections::BTreeMap;

use deployer::team;
use fleet_api::annotations::ORIGIN;
use fleet_api::kubernetes::SECRETS;
use fleet_api::releases::Release;
use helm_plan::spec::Target;
use helm_plan::stored::{self, StoredRevision};
use helm_plan::{markers, ownership};
use k8s_client::{EventType, ListOptions};
use machinery::meta;

use super::{Pass, PassError};

impl Pass<'_> {
    /// Returns the newest revision of a release that the HelmRelease has not claimed yet.
    pub(super) async fn read_unclaimed(&self, target: &Target) -> Result<Option<StoredRevision>, PassError> {
        let release = Release::of(&self.release);
        if let Some(release) = &release {
            let member = self.identity(&target.namespace).await?.deploying;
            crate::history::take_over(&member, target, &release.storage_namespace)
                .await
                .map_err(PassError::Member)?;
        }
        match self.read(target).await? {
            None if release.is_none() => self.import_history(target).await,
            stored => Ok(stored),
        }
    }

    /// Copies the history of such a release to its own namespace, and returns its newest revision.
    async fn import_history(&self, target: &Target) -> Result<Option<StoredRevision>, PassError> {
        let Some(history) = self.find_history(target).await? else {
            return Ok(None);
        };
        let member = &self.controller.config.member;
        for StoredRevision { secret, .. } in &history {
            let mut copy = crate::history::copy_of(secret);
            meta::set_label(&mut copy, ORIGIN, markers::ADOPTED);
            let created = member
                .create_or_get(&SECRETS, Some(&target.namespace), &copy)
                .await;
            created.map_err(PassError::Member)?;
        }
        let source = history.first().map_or("", |it| meta::namespace(&it.secret));
        let note = format!("release {target} is adopted with a copy of its history in namespace {source}");
        self.event(EventType::Normal, "HelmReleaseAdopted", &note);
        self.read(target).await
    }

    /// Returns the revisions, oldest first. Whoever may create a Secret can write one, so they count only if they are
    /// outside all Teams, in a single namespace, and confirmed by an object of the release.
    async fn find_history(&self, target: &Target) -> Result<Option<Vec<StoredRevision>>, PassError> {
        if self.identity(&target.namespace).await?.is_team {
            return Ok(None);
        }
        let (member, options) = (
            &self.controller.config.member,
            ListOptions::labels(stored::history_selector(target)),
        );
        let secrets = match member.list_all(&SECRETS, None, &options).await {
            Err(error) if error.is_forbidden() => return Ok(None),
            listed => listed.map_err(PassError::Member)?.items,
        };
        let mut by_namespace: BTreeMap<String, Vec<StoredRevision>> = BTreeMap::new();
        for revision in secrets
            .into_iter()
            .filter_map(|it| StoredRevision::from_secret(it).ok())
        {
            let namespace = meta::namespace(&revision.secret);
            if namespace != target.namespace
                && revision.release_namespace() == target.namespace
                && team::of_namespace(member, namespace)
                    .await
                    .map_err(PassError::Member)?
                    .is_none()
            {
                by_namespace
                    .entry(namespace.to_owned())
                    .or_default()
                    .push(revision);
            }
        }
        let Some((_, mut history)) = by_namespace.pop_first().filter(|_| by_namespace.is_empty()) else {
            return Ok(None);
        };
        history.sort_by_key(|it| it.revision);
        let newest = history.last().filter(|it| it.info.status != "uninstalled");
        for object in newest
            .map(|it| it.objects_in(&target.namespace))
            .unwrap_or_default()
        {
            if let Some(live) = self.get(member, &object).await?
                && ownership::belongs_to(&live, target)
                && ["", &target.namespace].contains(&meta::namespace(&live))
            {
                return Ok(Some(history));
            }
        }
        Ok(None)
    }
}
