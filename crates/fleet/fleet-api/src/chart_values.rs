//! The form that a chart's values have in a Description and a HelmRelease if some come from a Secret.
//!
//! It is the JSON list `[public, sources, sealed]`. Plain values are an object, so an agent that does not know this
//! form fails instead of installing the chart with part of its values.

use serde_json::{Value, json};

use crate::secret;

#[derive(Debug, Clone, PartialEq)]
pub struct SealedValues {
    /// The values as they would be without those from Secrets. Only for display.
    pub public: Value,
    /// Names each Secret and key.
    pub sources: Vec<String>,
    /// A sealed [entry](crate::entry) that holds the HelmChart's identity and, in `values`, all its values.
    pub sealed: Value,
}

impl SealedValues {
    /// Decodes an element of a Description's `raw` or a HelmRelease's `overrides`, unless it holds plain values.
    pub fn read(raw: &Value) -> Option<Self> {
        let (public, sources, sealed) = serde_json::from_slice(&secret::decode(raw)?).ok()?;
        Some(Self {
            public,
            sources,
            sealed,
        })
    }

    pub fn to_raw(&self) -> Value {
        json!(secret::encode(
            json!([self.public, self.sources, self.sealed]).to_string()
        ))
    }
}
