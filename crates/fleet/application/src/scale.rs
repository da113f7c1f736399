//! Sets the replicas of a template.

use fleet_api::feed::Feed;
use fleet_api::resolver::Resolver;
use fleet_client::resolve::{ObjectRef, SHADOW};
use fleet_client::{Hub, SubscriptionName};
use k8s_client::Patch;
use machinery::ApiResource;
use serde_json::{Value, json};

use crate::{Error, applied};

/// The template of a feed that has replicas.
pub struct ScalableTemplate {
    hub: Hub,
    object: ObjectRef,
    pub replicas: u64,
}

impl ScalableTemplate {
    /// # Errors
    /// Returns an [`Error`] if the template is missing or cannot be read.
    pub async fn read(hub: &Hub, subscription: &Value, feed: &Feed) -> Result<Self, Error> {
        let name = Resolver::new(subscription)
            .is_application()
            .then(|| SubscriptionName::of(subscription));
        let hub = &hub.for_application_if(name.as_ref());
        let object = applied::locate(&hub.discover().await?, feed)?;
        let template = applied::read(hub, &object).await?;
        let template = template.ok_or_else(|| Error::NoTemplate(Box::new(feed.clone())))?;
        let replicas = template["spec"]["replicas"].as_u64().unwrap_or(1);
        Ok(Self {
            hub: hub.clone(),
            object,
            replicas,
        })
    }

    /// The subresource that [`Self::scale`] patches, for a workload of the group `apps`.
    pub fn subresource(feed: &Feed) -> ApiResource {
        ApiResource {
            plural: format!("{}s/scale", feed.kind.to_lowercase()).into(),
            ..ApiResource::namespaced(SHADOW, hub::shadow::VERSION, "", "Scale")
        }
    }

    /// # Errors
    /// Returns an [`Error`] if the hub rejects it.
    pub async fn scale(&self, replicas: u32) -> Result<(), Error> {
        set_replicas(&self.hub, &self.object, replicas).await
    }
}

/// Sets the number of replicas of a template.
///
/// # Errors
/// Returns an [`Error`] if it is missing or has no replicas.
pub async fn set_replicas(hub: &Hub, object: &ObjectRef, replicas: u32) -> Result<(), Error> {
    let title = object.title();
    hub.client
        .patch(
            &object.resource,
            object.namespace.as_deref(),
            &object.name,
            Some("scale"),
            Patch::Merge,
            &json!({"spec": {"replicas": replicas}}),
        )
        .await
        .map_err(Error::hub(format!("cannot scale {title}")))?;
    Ok(())
}
