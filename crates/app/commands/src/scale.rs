//! `scale`.

use std::io::Write;

use kubeio::Patch;
use serde_json::{Value, json};

use crate::error::Failures;
use crate::output::Results;
use crate::resolve::Named;
use crate::{Error, Format, Hub, Selection};

/// Sets a template's number of replicas.
///
/// # Errors
/// [`Error`] of those that are not there or have no replicas; the others are scaled.
pub async fn scale(
    hub: &Hub,
    selection: &Selection,
    replicas: u32,
    output: Option<&Format>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let discovery = hub.discover().await?;
    let (mut failures, mut results) = (Failures::default(), Results::new(output));
    for object in Named::find(hub, &discovery, selection, out).await? {
        let scaled = scale_one(hub, &object, replicas, output).await;
        let line = format!("{} scaled", object.title());
        failures.take(scaled.and_then(|scaled| results.add(out, &line, scaled)))?;
    }
    results.end(out)?;
    failures.end()
}

/// Returns the scaled object if it is to be printed.
async fn scale_one(
    hub: &Hub,
    object: &Named,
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
