//! Finds out whether deleting an object would delete a PersistentVolumeClaim or PersistentVolume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::data::deletes_claims;
use fleet_api::kubernetes::PERSISTENT_VOLUME_CLAIMS;
use k8s_client::{Client, Error, ListOptions, Mapper};
use machinery::meta::{self, OwnerReference};
use machinery::{ApiResource, Gvk};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::disposal::contains;
use crate::plan::ObjectId;
use crate::{desired, scan};

const PERSISTENT_VOLUMES: ApiResource =
    ApiResource::cluster("", "v1", "persistentvolumes", "PersistentVolume");

/// The data that an object is or has.
#[derive(Debug, Default)]
pub(crate) struct Data {
    pub(crate) exists: bool,
    /// For a Namespace or CRD, the claims and their owners that it contains.
    pub(crate) contents: Vec<Value>,
}

/// The claims of a namespace and all their owners, or `None` if they may not be listed.
type Carriers = Arc<Option<Vec<Value>>>;

/// Reads each namespace's claims once.
pub(crate) struct Claims {
    member: Client,
    mapper: Mapper,
    /// By namespace. The empty name stands for the whole cluster.
    carriers: Mutex<BTreeMap<String, Carriers>>,
}

impl Claims {
    pub(crate) fn new(member: &Client) -> Self {
        Self {
            member: member.clone(),
            mapper: Mapper::new(member.clone()),
            carriers: Mutex::default(),
        }
    }

    /// Forgets what was read, because claims may have been deleted or retained since.
    pub(crate) async fn invalidate(&self) {
        self.carriers.lock().await.clear();
    }

    /// Returns the data of a live or rendered object. Where claims may not be listed, whatever could have one counts as data.
    pub(crate) async fn data_of(&self, object: &Value) -> Result<Data, Error> {
        let id = ObjectId::from_object(object);
        let is_storage = deletes_claims(object) || id.is("", "PersistentVolume");
        let could_hold = fleet_api::data::may_hold_data(&id.to_feed());
        if is_storage || id.key.namespace.is_empty() && !could_hold {
            return Ok(Data {
                exists: is_storage,
                contents: Vec::new(),
            });
        }
        let scope = if id.is("", "Namespace") {
            &id.key.name
        } else {
            &id.key.namespace
        };
        let carriers = self.carriers(scope).await?;
        let Some(carriers) = &*carriers else {
            return Ok(Data {
                exists: could_hold,
                contents: Vec::new(),
            });
        };
        let contents = Vec::from_iter(
            carriers
                .iter()
                .filter(|it| contains(object, &ObjectId::from_object(it)))
                .cloned(),
        );
        Ok(Data {
            exists: !contents.is_empty()
                || carriers
                    .iter()
                    .any(|it| ObjectId::from_object(it).is_same_object(&id)),
            contents,
        })
    }

    async fn carriers(&self, namespace: &str) -> Result<Carriers, Error> {
        let mut known = self.carriers.lock().await;
        if let Some(carriers) = known.get(namespace) {
            return Ok(Arc::clone(carriers));
        }
        let carriers = Arc::new(self.read(Some(namespace).filter(|it| !it.is_empty())).await?);
        known.insert(namespace.to_owned(), Arc::clone(&carriers));
        Ok(carriers)
    }

    async fn list(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
    ) -> Result<Option<Vec<Value>>, Error> {
        match self
            .member
            .list_all(resource, namespace, &ListOptions::default())
            .await
        {
            Err(error) if scan::is_permanent(&error) => Ok(None),
            listed => Ok(Some(listed?.items)),
        }
    }

    async fn read(&self, namespace: Option<&str>) -> Result<Option<Vec<Value>>, Error> {
        let Some(mut pending) = self.list(&PERSISTENT_VOLUME_CLAIMS, namespace).await? else {
            return Ok(None);
        };
        if namespace.is_none() {
            pending.extend(self.list(&PERSISTENT_VOLUMES, None).await?.unwrap_or_default());
        }
        // A pod's ephemeral volume is meant to go with it.
        pending.retain(|it| {
            !meta::is_deleting(it) && meta::controller(it).is_none_or(|owner| owner.kind != "Pod")
        });
        let (mut carriers, mut seen) = (Vec::new(), BTreeSet::new());
        while let Some(object) = pending.pop() {
            for owner in meta::owner_references(&object) {
                if seen.insert(owner.uid.clone()) {
                    pending.extend(self.owner(&owner, meta::namespace(&object)).await?);
                }
            }
            carriers.push(desired::unmark_copy(object));
        }
        Ok(Some(carriers))
    }

    /// Gets an owner. Of one that cannot be read, only the name is known.
    async fn owner(&self, owner: &OwnerReference, namespace: &str) -> Result<Option<Value>, Error> {
        let named = |namespace| json!({"apiVersion": owner.api_version, "kind": owner.kind, "metadata": {"namespace": namespace, "name": owner.name}});
        let Some(resource) = self
            .mapper
            .resource(&Gvk::new(&owner.api_version, &owner.kind))
            .await?
        else {
            return Ok(Some(named(Some(namespace))));
        };
        let namespace = resource.namespaced.then_some(namespace);
        match self.member.get_opt(&resource, namespace, &owner.name).await {
            // Such as a missing permission, or a conversion webhook that is gone.
            Err(error) if error.api().is_some() => Ok(Some(named(namespace))),
            found => Ok(found?.filter(|it| meta::uid(it) == owner.uid)),
        }
    }
}
