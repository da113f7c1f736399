//! Converts custom objects between the versions of their CRD. Independent of storage.

use std::sync::Arc;

use kube_http::resource::SchemaRef;
use machinery::meta;
use machinery::schema::Schema;
use serde_json::Value;
use storage_api::{Error, ObjectSource};

use super::webhook::ConversionWebhook;
use crate::registry::ServedResource;

/// A CRD's versions, served or not, and its conversion strategy.
#[derive(Debug)]
pub(super) struct Conversion {
    pub(super) versions: Vec<ServedResource>,
    /// Without a webhook, only `apiVersion` changes.
    pub(super) webhook: Option<ConversionWebhook>,
}

impl Conversion {
    /// Builds the conversion for a CRD. A webhook's Service is resolved in `source`.
    pub(super) fn new(crd: &Value, source: &Arc<dyn ObjectSource>, env: &clock::Env) -> Self {
        let conversion = &crd["spec"]["conversion"];
        Self {
            versions: ServedResource::versions(crd),
            webhook: (conversion["strategy"] == "Webhook")
                .then(|| ConversionWebhook::new(conversion["webhook"].clone(), source.clone(), env.clone())),
        }
    }

    pub(super) fn version(&self, api_version: &str) -> Result<&ServedResource, Error> {
        let found = self
            .versions
            .iter()
            .find(|version| version.api_version == api_version);
        found.ok_or_else(|| {
            Error::Unconvertible(format!(
                "request to convert CR from an invalid group/version: {api_version}"
            ))
        })
    }

    pub(super) fn schema(&self, api_version: &str) -> Result<Option<&Schema>, Error> {
        Ok(self.version(api_version)?.schema.as_ref().map(SchemaRef::get))
    }

    /// Prunes an object and fills in its defaults, using the current schema of its version.
    pub(super) fn prune_and_default(&self, object: &mut Value) -> Result<(), Error> {
        if let Some(schema) = self.schema(meta::api_version(object))? {
            schema.prune(object);
            schema.fill_defaults(object);
        }
        Ok(())
    }

    /// Converts objects to one version with at most one webhook call. The results are pruned but not defaulted.
    pub(super) async fn convert(&self, objects: &mut [Value], api_version: &str) -> Result<(), Error> {
        let schema = self.schema(api_version)?;
        let mut to_convert = Vec::from_iter(
            objects
                .iter_mut()
                .filter(|object| object["apiVersion"] != api_version),
        );
        if let Some(webhook) = &self.webhook
            && let Some(first) = to_convert.first().map(|object| meta::gvk(object))
        {
            let converted = webhook.convert(&mut to_convert, api_version).await;
            converted.map_err(|failure| {
                Error::Unconvertible(format!("conversion webhook for {first} {failure}"))
            })?;
        }
        for object in to_convert {
            object["apiVersion"] = api_version.into();
            if let Some(schema) = schema {
                schema.prune(object);
            }
        }
        Ok(())
    }
}
