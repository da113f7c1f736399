//! Lets synchronous field management use asynchronous webhook conversion. Field management runs against the
//! memoized conversions; the caller then fetches the first missing one and reruns it, until none is missing.

use std::sync::OnceLock;

use machinery::managed::Convert;
use serde_json::Value;
use storage_api::Error;

use super::VersionView;

/// One apply takes about three conversions for each version that has managers.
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
    /// Fetches the missed conversion, and returns whether there was one. Clears the memo if there was none, or on
    /// failure.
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
