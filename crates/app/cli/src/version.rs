//! The `version` command.

use std::io::Write;

use crate::Error;
use fleet_client::Hub;

/// Prints this program's version and that of the hub's API server.
///
/// # Errors
/// Returns an [`Error`] if the hub does not respond, after printing this program's version.
pub async fn version(hub: &Hub, client: &str, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    writeln!(out, "Client Version: v{client}")?;
    let response = hub
        .client
        .get_path("/version")
        .await
        .map_err(Error::hub("cannot get the hub's version"))?;
    let version = response["gitVersion"].as_str().unwrap_or("unknown");
    writeln!(out, "Server Version: {version}")?;
    Ok(())
}
