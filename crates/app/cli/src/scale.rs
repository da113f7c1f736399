//! The `scale` command.

use std::io::Write;

use application::scale::set_replicas;
use fleet_client::resolve::ObjectRef;
use serde_json::Value;

use crate::error::Failures;
use crate::output::ResultPrinter;
use crate::{Error, Format};
use fleet_client::Hub;
use fleet_client::resolve::Selection;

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
    for (object, hub) in crate::output::find_or_report(hub, &discovery, selection, out).await? {
        let scaled = async { scale_one(&hub?, &object, replicas, output).await }.await;
        let line = format!("{} scaled", object.title());
        failures.record(scaled.and_then(|scaled| results.add(out, &line, scaled)))?;
    }
    results.finish(out)?;
    failures.finish()
}

/// Returns the scaled object if it is to be printed.
async fn scale_one(
    hub: &Hub,
    object: &ObjectRef,
    replicas: u32,
    output: Option<&Format>,
) -> Result<Value, Error> {
    set_replicas(hub, object, replicas).await?;
    if output.is_none() {
        return Ok(Value::Null);
    }
    let scaled = hub
        .client
        .get(&object.resource, object.namespace.as_deref(), &object.name)
        .await;
    scaled.map_err(Error::hub(format!("cannot get {}", object.title())))
}
