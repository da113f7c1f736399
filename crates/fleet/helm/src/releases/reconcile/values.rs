//! Decrypts the values of a HelmRelease.

use fleet_api::apps::HelmRelease;
use fleet_api::chart_values::SealedValues;
use fleet_api::entry::Entry;
use fleet_api::secret;
use helm_plan::redact::Redactor;
use serde_json::{Value, json};

use super::Controller;

impl Controller<'_> {
    /// Returns a copy of a HelmRelease with its values in clear, which must never be written to the hub.
    pub(super) fn open(&self, release: &Value) -> Result<(Value, Redactor), String> {
        let mut opened = release.clone();
        let Some(values) = SealedValues::read(HelmRelease::view(release).spec().overrides()) else {
            return Ok((opened, Redactor::default()));
        };
        let Entry::Sealed(sealed) = Entry::read(&values.sealed)? else {
            return Err("they are not an encrypted entry".to_owned());
        };
        let content = self
            .config
            .deployer
            .contents()
            .open(&sealed)
            .map_err(|error| error.to_string())?;
        opened["spec"]["overrides"] = json!(secret::encode(content["values"].to_string()));
        Ok((opened, Redactor::new(&content["values"], &values.public)))
    }
}
