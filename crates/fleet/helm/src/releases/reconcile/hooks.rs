//! Decides on the hooks of a chart whose objects were delivered as manifests before its install.

use deployer::plan::{self, ObjectId};
use fleet_api::kubernetes::SECRETS;
use fleet_api::run::Marks;
use helm_plan::stored::StoredRevision;
use helm_plan::{markers, ownership};
use k8s_client::DeleteOptions;
use machinery::{conditions, meta};

use super::guard::Run;
use super::takeover::Claim;
use super::{Pass, PassError};

impl Pass<'_> {
    /// Leaves the delivered hooks as Helm would have, and turns the install of a running application into an upgrade.
    pub(super) async fn take_over_hooks(&self, run: &Run<'_>, new: &StoredRevision) -> Result<(), PassError> {
        let (target, deployer) = (run.target, &self.controller.config.deployer);
        let member = self.identity(&target.namespace).await?.deploying;
        let mut has_completed = None;
        for hook in new.hooks().into_iter().filter(|it| !meta::name(it).is_empty()) {
            let Some(live) = self
                .get(&member, &hook)
                .await?
                .filter(|it| plan::owner(it).is_some())
            else {
                continue;
            };
            let id = ObjectId::from_object(&live);
            let origin = match self.claim(&live, &id).await? {
                Claim::Granted(origin) => origin,
                Claim::Pending(state) => return Err(PassError::Waiting(format!("{id} {state}"))),
                Claim::Denied(_) => continue,
            };
            if Marks::of(&live).is_once {
                let is_complete =
                    conditions::condition(&live, "Complete").is_some_and(|it| it["status"] == "True");
                has_completed = Some(is_complete && has_completed != Some(false));
            }
            if !ownership::is_scratch(&live) || deployer.holds_data(&live).await.map_err(PassError::Member)? {
                self.patch(&member, &live, &ownership::take_patch(&live, target, &origin))
                    .await?;
            } else if let Some(resource) = deployer.resource_of(&live).await.map_err(PassError::Member)? {
                let options = DeleteOptions::background();
                let deleted = member
                    .delete(&resource, id.key.namespace(), &id.key.name, &options)
                    .await;
                if let Err(error) = deleted
                    && !error.is_not_found()
                {
                    return Err(PassError::Member(error));
                }
            }
        }
        if !has_completed.unwrap_or(run.is_running)
            || !new.has_hook("pre-install") && !new.has_hook("post-install")
        {
            return Ok(());
        }
        // Helm upgrades a failed revision. `--no-hooks` would also skip the migrations of a chart that has changed.
        let first = StoredRevision::from_secret(new.unlocked()?)?;
        let secret = markers::marked(
            &first,
            &self.origin,
            &self.release,
            &self.controller.releases.list(),
        );
        member
            .create(&SECRETS, Some(&target.namespace), &secret)
            .await
            .map_err(PassError::Member)?;
        Err(PassError::Waiting(
            "its objects are already running, so it is upgraded instead of installed".to_owned(),
        ))
    }
}
