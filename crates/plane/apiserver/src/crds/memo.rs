//! Lets field management, which is synchronous, use conversion webhooks, which are asynchronous.
//!
//! Field management reads conversions from a memo, which records the first one that it lacks. The caller fetches that
//! conversion and runs field management again, until the memo has every conversion that is needed.

use std::sync::OnceLock;

use machinery::managed::Convert;
use serde_json::Value;
use storage_api::Error;

use super::VersionView;

/// The maximum number of conversions for one write. An apply needs about three for each API version in
/// `managedFields`.
const MAX_CONVERSIONS: usize = 48;

/// An object and its target version.
type ConversionKey = (Value, String);

/// The conversions of one write.
#[derive(Debug, Default)]
pub(crate) struct ConversionMemo {
    cached: Vec<(ConversionKey, Value)>,
    missed: OnceLock<Box<ConversionKey>>,
}

impl Convert for ConversionMemo {
    fn convert(&self, object: &mut Value, api_version: &str) {
        match self
            .cached
            .iter()
            .find(|((from, to), _)| to == api_version && from == object)
        {
            Some((_, converted)) => object.clone_from(converted),
            None => {
                self.missed
                    .get_or_init(|| Box::new((object.clone(), api_version.to_owned())));
            }
        }
    }
}

impl ConversionMemo {
    /// Fetches the conversion that the last run lacked. Returns true if there was one, in which case the caller must
    /// run field management again. The memo is cleared if nothing was missing or if the fetch fails.
    pub(crate) async fn fetch_missed(&mut self, view: Option<&VersionView>) -> Result<bool, Error> {
        let Self { mut cached, missed } = std::mem::take(self);
        let (Some(key), Some(view)) = (missed.into_inner(), view) else {
            return Ok(false);
        };
        if cached.len() >= MAX_CONVERSIONS {
            return Err(Error::Unconvertible(
                "the object's fields are managed in too many versions".to_owned(),
            ));
        }
        let (object, api_version) = &*key;
        let converted = Box::pin(view.convert(vec![object.clone()], api_version))
            .await?
            .remove(0);
        cached.push((*key, converted));
        self.cached = cached;
        Ok(true)
    }
}
