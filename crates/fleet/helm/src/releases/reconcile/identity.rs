//! Chooses the identity under which a release is managed.
//!
//! A Team can edit the release Secrets in its namespaces, and Helm acts on the manifests and hooks that they store. So
//! every release there is managed with the Team's permissions, whoever delivers it.

use clock::MutexExt as _;
use deployer::team;
use fleet_api::releases::Release;
use fleet_api::teams;
use futures::future::OptionFuture;
use helm_plan::spec::Target;
use k8s_client::Client;

use super::{Pass, PassError, failed};

/// The clients for the releases in one namespace.
pub(super) struct Identity {
    /// Reads and uninstalls.
    pub(super) existing: Client,
    /// Installs, upgrades and rolls back.
    pub(super) deploying: Client,
    pub(super) is_team: bool,
}

impl Pass<'_> {
    async fn team_of(&self, namespace: &str) -> Result<Option<String>, PassError> {
        if let Some(known) = self.teams.locked().get(namespace) {
            return Ok(known.clone());
        }
        let found = team::of_namespace(&self.controller.config.member, namespace).await;
        let found = found.map_err(PassError::Member)?;
        self.teams.locked().insert(namespace.to_owned(), found.clone());
        Ok(found)
    }

    pub(super) async fn identity(&self, namespace: &str) -> Result<Identity, PassError> {
        let member = &self.controller.config.member;
        let owner = self.team_of(namespace).await?;
        let author = teams::of(&self.release);
        if let Some(Release {
            service_account: Some(name),
            definition: [home, _],
            ..
        }) = Release::of(&self.release)
        {
            // It wins over the namespace's label, which the tenant may be able to set.
            let Some(team) = author else {
                let client = deployer::account::client(member, &format!("{home}/{name}")).await;
                let client = client.map_err(PassError::Member)?;
                return Ok(Identity {
                    existing: client.clone(),
                    deploying: client,
                    is_team: false,
                });
            };
            // Either identity could have permissions that the other lacks.
            if !machinery::meta::is_deleting(&self.release) {
                return Err(failed(
                    "InvalidSpec",
                    format!("a release of Team {team:?} cannot act as ServiceAccount {home}/{name}"),
                ));
            }
        }
        let as_author = OptionFuture::from(author.map(|it| team::client(member, it))).await;
        let as_author = as_author.transpose().map_err(PassError::Member)?;
        // A release stays removable after its namespace has gone to another Team.
        let is_installed = Target::claimed_by(&self.release).is_some_and(|it| it.namespace == namespace);
        let owner = owner.filter(|owner| is_installed || author.is_none_or(|it| it == owner));
        let as_owner = OptionFuture::from(
            owner
                .as_ref()
                .map(|it| team::cleanup_client(member, it, namespace)),
        )
        .await;
        let as_owner = as_owner.transpose().map_err(PassError::Member)?;
        Ok(Identity {
            existing: as_owner.as_ref().or(as_author.as_ref()).unwrap_or(member).clone(),
            deploying: as_author.as_ref().or(as_owner.as_ref()).unwrap_or(member).clone(),
            is_team: as_author.or(as_owner).is_some(),
        })
    }
}
