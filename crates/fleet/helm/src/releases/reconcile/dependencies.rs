//! Makes a root's release wait for its namespace and for the releases that it depends on, in whichever application.

use fleet_api::apps::HelmRelease;
use fleet_api::kubernetes::NAMESPACES;
use fleet_api::labels::SUBSCRIPTION_NAMESPACE;
use fleet_api::releases::Release;
use helm_plan::spec::Target;
use helm_plan::status::{self, State};
use machinery::meta;
use serde_json::Value;

use super::{Controller, Pass, PassError, generation};

impl Controller<'_> {
    /// Returns whether a HelmRelease is deployed as its Description has it. As in Flux, Helm has then waited for its workloads.
    fn is_deployed(&self, release: &Value) -> bool {
        let (config, name) = (self.config, meta::name(release));
        let description = meta::controller(release)
            .and_then(|it| config.descriptions.get(Some(&config.namespace), &it.name))
            .unwrap_or_default();
        let index = status::charts(&description).position(|it| it.1 == name);
        let is_installed = HelmRelease::view(release).status().version().is_some();
        index.is_some_and(|it| status::is_current(&description, it, release))
            && !Release::of(release).is_some_and(|it| it.is_held || it.is_suspended && !is_installed)
            && self
                .records()
                .get(name)
                .is_some_and(|it| it.generation == generation(release) && it.state == State::Deployed)
    }

    /// Returns the first definition that a HelmRelease must wait for.
    pub(super) fn awaited_dependency(&self, release: &Value) -> Option<[String; 2]> {
        Release::of(release)?.depends_on.into_iter().find(|definition| {
            !self.releases.list().iter().any(|other| {
                meta::label(other, SUBSCRIPTION_NAMESPACE) == meta::label(release, SUBSCRIPTION_NAMESPACE)
                    && Release::of(other).is_some_and(|it| it.definition == *definition)
                    && self.is_deployed(other)
            })
        })
    }
}

impl Pass<'_> {
    pub(super) async fn await_dependencies(&self, target: &Target) -> Result<(), PassError> {
        if let Some([namespace, name]) = self.controller.awaited_dependency(&self.release) {
            return Err(PassError::Waiting(format!(
                "waiting for HelmRelease {namespace}/{name}, on which it depends"
            )));
        }
        // The application's manifests are applied at the same time, and a failure could stop a Rollout.
        let (member, namespace) = (&self.controller.config.member, &target.namespace);
        if Release::of(&self.release).is_some()
            && HelmRelease::view(&self.release)
                .spec()
                .options()
                .create_namespace()
                == Some(false)
            && let Ok(None) = member.get_opt(&NAMESPACES, None, namespace).await
        {
            return Err(PassError::Waiting(format!(
                "waiting for Namespace {namespace}; deliver it, or set install.createNamespace"
            )));
        }
        Ok(())
    }

    pub(super) fn requeue_dependents(&self) {
        let (Some(own), controller) = (Release::of(&self.release), self.controller) else {
            return;
        };
        for other in controller.releases.list() {
            if Release::of(&other).is_some_and(|it| it.depends_on.contains(&own.definition))
                && !controller.is_deployed(&other)
            {
                controller.queue.add(meta::name(&other).to_owned());
            }
        }
    }
}
