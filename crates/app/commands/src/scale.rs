//! The `scale` command.

use std::io::Write;

use api::feed::Feed;
use kubeio::Patch;
use machinery::ApiResource;
use serde_json::{Value, json};

use crate::error::Failures;
use crate::output::ResultPrinter;
use fleet_client::resolve::{ObjectRef, SHADOW};
use crate::{Error, Format, Hub, Selection, applied};

/// Sets the number of replicas of templates.
///
/// # Errors
/// Returns an [`Error`] for those that are missing or have no replicas; the others are scaled.
pub async fn scale(
    hub: &Hub,
    selection: &Selection,
    replicas: u32,
    output: Option<&Format>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let discovery = hub.discover().await?;
    let (mut failures, mut results) = (Failures::default(), ResultPrinter::new(output));
    for object in crate::output::find_or_report(hub, &discovery, selection, out).await? {
        let scaled = scale_one(hub, &object, replicas, output).await;
        let line = format!("{} scaled", object.title());
        failures.record(scaled.and_then(|scaled| results.add(out, &line, scaled)))?;
    }
    results.finish(out)?;
    failures.finish()
}

/// The template of a feed that has replicas.
pub struct ScalableTemplate {
    object: ObjectRef,
    pub replicas: u64,
}

impl ScalableTemplate {
    /// # Errors
    /// Returns an [`Error`] if the template is missing or cannot be read.
    pub async fn read(hub: &Hub, feed: &Feed) -> Result<Self, Error> {
        let object = applied::locate(&hub.discover().await?, feed)?;
        let template = applied::read(hub, &object).await?;
        let template = template.ok_or_else(|| Error::Missing(format!("{feed} has no template")))?;
        let replicas = template["spec"]["replicas"].as_u64().unwrap_or(1);
        Ok(Self { object, replicas })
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
    pub async fn scale(&self, hub: &Hub, replicas: u32) -> Result<(), Error> {
        scale_one(hub, &self.object, replicas, None).await.map(drop)
    }
}

/// Returns the scaled object if it is to be printed.
async fn scale_one(
    hub: &Hub,
    object: &ObjectRef,
    replicas: u32,
    output: Option<&Format>,
) -> Result<Value, Error> {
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
    if output.is_none() {
        return Ok(Value::Null);
    }
    let scaled = hub
        .client
        .get(&object.resource, object.namespace.as_deref(), &object.name)
        .await;
    scaled.map_err(Error::hub(format!("cannot get {title}")))
}
