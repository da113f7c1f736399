//! Checks a namespace or CRD for objects that must not be deleted with it.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::sources::SourceFormat;
use fleet_api::{flux, kubernetes};
use k8s_client::{Discovery, Error, ListOptions};
use machinery::{Gvk, meta};
use serde_json::Value;

use super::{Removal, served};
use crate::disposal::{self, Disposal, KeepReason, Needs};
use crate::plan::{self, ObjectId};
use crate::{release, scan};

/// The maximum number of owner references to follow.
const OWNER_DEPTH: usize = 8;

impl Removal<'_> {
    /// Returns the reason to keep a namespace or CRD, if deleting it would cascade to objects that must stay.
    pub(super) async fn collateral(
        &self,
        live: &Value,
        needs: &Needs,
        discovery: &Discovery,
    ) -> Result<Option<KeepReason>, Error> {
        if ObjectId::from_object(live).is("", "Namespace") {
            self.find_kept_object(live, discovery).await
        } else {
            self.find_live_instance(live, needs, discovery).await
        }
    }

    /// Finds a release in a namespace that the same hub manages. Deleting the namespace would delete Helm's record of it,
    /// so its hooks would not run and its cluster-scoped objects would stay.
    pub(super) async fn find_managed_release(&self, live: &Value) -> Result<Option<ObjectId>, Error> {
        let Some(owner) = plan::owner(live).filter(|_| ObjectId::from_object(live).is("", "Namespace"))
        else {
            return Ok(None);
        };
        let releases = match scan::releases(self.member, Some(meta::name(live))).await {
            Err(error) if scan::is_permanent(&error) => return Ok(None),
            response => response?,
        };
        Ok(releases
            .into_iter()
            .find(|(it, _)| it.as_ref().is_none_or(|it| it.namespace == owner.namespace))
            .map(|(_, id)| id))
    }

    /// Returns whether an object was installed by a release that is uninstalled with its Subscription.
    pub(super) async fn is_of_managed_release(&self, live: &Value) -> Result<bool, Error> {
        let Some(id) = release::installed_by(live) else {
            return Ok(false);
        };
        match scan::releases(self.member, id.key.namespace()).await {
            Err(error) if scan::is_permanent(&error) => Ok(false),
            releases => Ok(releases?.iter().any(|it| it.1 == id)),
        }
    }

    /// Finds an object with a keep annotation in a namespace, whoever created it, among the kinds that the deployer may
    /// list.
    /// What Flux has left behind does not count, but the old tool's stopped controllers do.
    async fn find_kept_object(
        &self,
        live: &Value,
        discovery: &Discovery,
    ) -> Result<Option<KeepReason>, Error> {
        let (namespace, tool, mut seen) = (meta::name(live), self.replaced_tool(live), BTreeSet::new());
        let must_stay = |it: &Value| {
            disposal::is_marked(it)
                || ["Deployment", "StatefulSet"].contains(&meta::kind(it))
                    && tool.is_some_and(|tool| tool.is_controller(it))
        };
        for resource in scan::listable(discovery).filter(|it| it.namespaced && it.kind != "Event") {
            if !seen.insert((&resource.group, &resource.plural))
                || tool == Some(SourceFormat::Flux) && flux::is_flux_group(&resource.group)
            {
                continue;
            }
            let listed = match self
                .member
                .list_all(resource, Some(namespace), &ListOptions::default())
                .await
            {
                Err(error) if scan::is_permanent(&error) => continue,
                response => response?,
            };
            if let Some(kept) = listed
                .items
                .iter()
                .find(|it| must_stay(it) && !meta::is_deleting(it))
            {
                return Ok(Some(KeepReason::Instance(
                    ObjectId::from_object(kept).to_string(),
                )));
            }
        }
        Ok(None)
    }

    /// Whether a namespace is about to be deleted.
    async fn will_be_deleted(
        &self,
        namespace: &str,
        needs: &Needs,
        discovery: &Discovery,
    ) -> Result<bool, Error> {
        let Some(id) = self
            .ids
            .iter()
            .find(|id| id.is("", "Namespace") && id.key.name == namespace)
        else {
            return Ok(false);
        };
        let Some(live) = self.get_owned(&kubernetes::NAMESPACES, &id.key).await? else {
            return Ok(false);
        };
        Ok(disposal::decide(&live, needs) == Disposal::Delete
            && self.find_kept_object(&live, discovery).await?.is_none())
    }

    /// Returns the reason to keep a CRD, if deleting it would delete an object that is not being deleted anyway.
    async fn find_live_instance(
        &self,
        live: &Value,
        needs: &Needs,
        discovery: &Discovery,
    ) -> Result<Option<KeepReason>, Error> {
        let Some((group, kind)) = fleet_api::data::defined_kind(live) else {
            return Ok(None);
        };
        // The stored version needs no conversion webhook, which may be gone by now.
        let version = live["status"]["storedVersions"][0].as_str().unwrap_or_default();
        let Some(resource) = served(discovery, &Gvk::new(&format!("{group}/{version}"), kind)) else {
            return Ok(None);
        };
        let instances = match self
            .member
            .list_all(resource, None, &ListOptions::default())
            .await
        {
            Ok(listed) => listed.items,
            Err(Error::Api(error)) if matches!(error.code, 403 | 500) => {
                return Ok(Some(KeepReason::Unlisted(error.message)));
            }
            Err(error) => return Err(error),
        };
        let mut deleted_namespaces = BTreeMap::new();
        for instance in instances {
            let id = ObjectId::from_object(&instance);
            let namespace = &id.key.namespace;
            if !deleted_namespaces.contains_key(namespace) {
                deleted_namespaces.insert(
                    namespace.clone(),
                    self.will_be_deleted(namespace, needs, discovery).await?,
                );
            }
            // An uninstall deletes the objects of a CRD before the CRD.
            let is_uninstalled = release::installed_by(&instance)
                .is_some_and(|it| self.ids.contains(&it) && release::installed_by(live) == Some(it))
                && !disposal::is_marked(&instance);
            if !deleted_namespaces[namespace]
                && !is_uninstalled
                && !self.is_garbage(instance, discovery).await?
            {
                return Ok(Some(KeepReason::Instance(id.to_string())));
            }
        }
        Ok(None)
    }

    /// Whether an object, or one of its owners, is being deleted or gone.
    async fn is_garbage(&self, mut object: Value, discovery: &Discovery) -> Result<bool, Error> {
        let namespace = meta::namespace(&object).to_owned();
        for _ in 0..OWNER_DEPTH {
            let owner = meta::owner_references(&object).into_iter().next();
            let Some(owner) = owner.filter(|_| !meta::is_deleting(&object)) else {
                break;
            };
            let Some(resource) = served(discovery, &Gvk::new(&owner.api_version, &owner.kind)) else {
                return Ok(true);
            };
            let scope = resource.namespaced.then_some(namespace.as_str());
            match self.member.get_opt(resource, scope, &owner.name).await {
                Ok(Some(found)) if meta::uid(&found) == owner.uid => object = found,
                Ok(_) => return Ok(true),
                Err(error) if error.is_forbidden() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(meta::is_deleting(&object))
    }
}
