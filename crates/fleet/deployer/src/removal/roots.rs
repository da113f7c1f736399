//! What the terms of a root's applications add to a removal: their ServiceAccounts, and the tool that it replaces.

use deletion::{KeepReason, Verdict};
use fleet_api::sources::SourceFormat;
use fleet_api::{argocd, flux, terms};
use k8s_client::{Discovery, Error, ListOptions};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::{Removal, RemovalResult};
use crate::outcome::Problem;
use crate::plan::ObjectId;
use crate::{account, scan};

impl Removal<'_> {
    pub(super) fn account(&self) -> Option<&str> {
        terms::account(self.description.as_ref()?)
    }

    /// Only its marks tell that of an orphan, such as retained data.
    pub(super) fn replaced_tool(&self, live: &Value) -> Option<SourceFormat> {
        match &self.description {
            Some(description) => terms::replaces(description),
            None if flux::is_labelled(live) => Some(SourceFormat::Flux),
            None => argocd::application_of(&crate::desired::last_applied(live)).map(|_| SourceFormat::Argocd),
        }
    }

    /// Returns the decision if an object goes back to the old tool, or that runs. A shared object is not handed over then, because the
    /// other application may be gone, and its `keep` with it, before it notices.
    pub(super) async fn decide_for_predecessor(&self, live: &Value) -> Option<Verdict> {
        let (watch, tool) = self.predecessor.zip(self.replaced_tool(live))?;
        if self.description.as_deref().is_some_and(meta::is_deleting)
            && let Ok(hub) = self.confirmed.clone().await
            && let Some(reason) = &hub.application.keep
        {
            return Some(Verdict::Release(reason.clone()));
        }
        watch.blocker(self.member, tool).await.map(Verdict::Wait)
    }

    /// Checks that the ServiceAccount may delete an object. A deferred deletion is checked now, because it may outlast the Description.
    pub(super) async fn authorize(
        &self,
        verdict: Verdict,
        live: &Value,
        resource: &ApiResource,
    ) -> Result<Verdict, Problem> {
        let is_deferred = verdict.reason().is_some_and(|it| !it.is_from_hub());
        let deletes = (is_deferred
            || matches!(
                verdict,
                Verdict::Delete(_) | Verdict::Detach(..) | Verdict::Retain(_)
            ))
            && !meta::is_deleting(live);
        let (Some(account), id) = (self.account().filter(|_| deletes), ObjectId::from_object(live)) else {
            return Ok(verdict);
        };
        let is_allowed = account::may(self.member, account, "delete", resource, &id).await?;
        // A binding outlives its ServiceAccount. Flux looks for that before it deletes the objects of a removed Kustomization.
        let is_leaving = |it: &Value| meta::is_deleting(it) || meta::annotation(it, terms::LEAVING).is_some();
        if (!is_allowed
            || self
                .description
                .as_ref()
                .is_some_and(|it| terms::replaces_flux(it) && is_leaving(it)))
            && account::is_missing(self.member, account).await
        {
            Ok(Verdict::Release(KeepReason::NoAccount(account.to_owned())))
        } else if is_allowed {
            Ok(verdict)
        } else {
            Err(account::denial(account, "delete", resource, &id))
        }
    }

    /// Removes the finalizers of the old tool's stopped controllers from a terminating object, or from the contents of such a Namespace.
    pub(super) async fn remove_predecessor_finalizers(
        &self,
        live: &Value,
        resource: &ApiResource,
        discovery: &Discovery,
    ) -> Result<(), Error> {
        let Some(tool) = self.replaced_tool(live) else {
            return Ok(());
        };
        let is_theirs = |it: &str| match tool {
            SourceFormat::Flux => it == flux::FINALIZER,
            SourceFormat::Argocd => {
                it.contains("-finalizer.argocd.argoproj.io") || it == "argocd.argoproj.io/hook-finalizer"
            }
        };
        // A hook of Argo CD may be of any kind.
        let may_have = |it: &ApiResource| tool == SourceFormat::Argocd || flux::is_flux_group(&it.group);
        let mut all = vec![(resource, live.clone())];
        let is_namespace = ObjectId::from_object(live).is("", "Namespace");
        for resource in Vec::from_iter(
            scan::listable(discovery).filter(|it| is_namespace && it.namespaced && may_have(it)),
        ) {
            match self
                .member
                .list_all(resource, Some(meta::name(live)), &ListOptions::default())
                .await
            {
                // If one remains, the Namespace's conditions name it.
                Err(error) if scan::is_permanent(&error) => {}
                listed => all.extend(listed?.items.into_iter().map(|it| (resource, it))),
            }
        }
        all.retain(|it| meta::finalizers(&it.1).any(is_theirs));
        for (resource, object) in all {
            let others = Vec::from_iter(meta::finalizers(&object).filter(|it| !is_theirs(it)));
            self.patch(
                resource,
                &object,
                json!({"metadata": {"finalizers": others}}),
                RemovalResult::Deleted,
            )
            .await?;
        }
        Ok(())
    }
}
