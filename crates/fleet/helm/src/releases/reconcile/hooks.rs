//! Makes sure that the hooks of an install run: also if it fails or is interrupted, and not if its objects were delivered as
//! manifests before.

use std::sync::{Arc, Mutex};

use deployer::plan::{self, ObjectId};
use fleet_api::apps::HelmOptions;
use fleet_api::kubernetes::SECRETS;
use fleet_api::run::Marks;
use helm_plan::command::Operation;
use helm_plan::spec::DesiredRelease;
use helm_plan::stored::{FAILED_PRE_INSTALL, StoredRevision};
use helm_plan::{markers, ownership};
use machinery::{conditions, meta};
use serde_json::Value;

use super::guard::Run;
use super::takeover::Claim;
use super::{Pass, PassError};

impl Pass<'_> {
    /// Returns the Secret of an abandoned revision as a failed one. An install that has applied nothing may not have finished its
    /// `pre-install` hooks, and is repeated.
    pub(super) async fn interrupted(&self, pending: &StoredRevision) -> Result<Value, PassError> {
        if pending.info.status != "pending-install" || !pending.has_hook("pre-install") {
            return Ok(pending.unlocked()?);
        }
        let target = pending.target();
        let member = self.identity(&target.namespace).await?.existing;
        for object in pending.objects() {
            let live = self.get(&member, &object).await?;
            if live.is_some_and(|it| ownership::belongs_to(&it, &target)) {
                return Ok(pending.unlocked()?);
            }
        }
        Ok(pending.failed(&format!("{FAILED_PRE_INSTALL}interrupted"))?)
    }

    /// Runs the `post-install` hooks of a release whose install was completed by an upgrade, and returns its revision afterwards.
    /// A second install would repeat the `pre-install` hooks and generate new passwords, although the release may have data.
    pub(super) async fn finish_install(
        &mut self,
        desired: &DesiredRelease,
        stored: &StoredRevision,
    ) -> Result<Option<StoredRevision>, PassError> {
        if meta::label(&stored.secret, markers::POST_INSTALL).is_none() {
            return Ok(None);
        }
        let operation = Operation::PostInstall;
        if HelmOptions::view(&operation.spec(&self.release)).disable_hooks() != Some(true)
            && let Some(revision) = stored.with_post_install_as_tests()?
        {
            self.exhausted().map_or(Ok(()), Err)?;
            let mut run = Run::new(operation, &desired.target, Some(stored));
            run.revision = Some(Arc::new(Mutex::new(revision)));
            match self.execute(&mut run, None).await {
                Err(PassError::Failed(mut failure)) => {
                    failure.message.insert_str(0, "failed post-install: ");
                    // The retry needs no upgrade.
                    self.mark(stored, &self.origin, Some(&desired.inputs())).await?;
                    return Err(Box::pin(self.remediate(Operation::Install, &desired.target, failure)).await);
                }
                result => result?,
            }
        }
        let mut secret = stored.secret.clone();
        meta::ensure_labels(&mut secret).remove(markers::POST_INSTALL);
        self.write(&secret).await?;
        self.read(&desired.target).await
    }

    /// Leaves the delivered hooks as Helm would have, and turns the install of a running application into an upgrade.
    pub(super) async fn take_over_hooks(&self, run: &Run<'_>, new: &StoredRevision) -> Result<(), PassError> {
        let target = run.target;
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
            let permit = if deletion::marks::is_scratch(&live) {
                self.may_replace(target, &live).await?.ok()
            } else {
                None
            };
            match permit {
                Some(permit) => self.delete(&member, &permit).await?,
                None => {
                    self.patch(&member, &live, &ownership::take_patch(&live, target, &origin))
                        .await?
                }
            }
        }
        if !has_completed.unwrap_or(run.is_running)
            || !new.has_hook("pre-install") && !new.has_hook("post-install")
        {
            return Ok(());
        }
        // Helm upgrades a failed revision. `--no-hooks` would also skip the migrations of a chart that has changed.
        let first = StoredRevision::from_secret(new.failed("Its objects were delivered as manifests")?)?;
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
