//! Conversion by webhook for field management, which is pure and cannot wait: it runs with the conversions that are at
//! hand, the first that it missed is fetched, and it runs again until it misses none.

use std::sync::OnceLock;

use machinery::managed::Convert;
use serde_json::Value;
use source::Error;

use super::View;

/// One apply takes about three conversions for each version that has managers.
const MAX_CONVERSIONS: usize = 48;

/// An object, and the version that it is wanted in.
type Question = (Value, String);

/// The conversions of one write.
#[derive(Debug, Default)]
pub(crate) struct Memo {
    known: Vec<(Question, Value)>,
    missed: OnceLock<Box<Question>>,
}

impl Convert for Memo {
    fn convert(&self, object: &mut Value, api_version: &str) {
        match self
            .known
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

impl Memo {
    /// Fetches what was missed, and tells whether anything was. If not, or if that fails, it forgets what it knew.
    pub(crate) async fn fetch(&mut self, view: Option<&View>) -> Result<bool, Error> {
        let Self { mut known, missed } = std::mem::take(self);
        let (Some(question), Some(view)) = (missed.into_inner(), view) else {
            return Ok(false);
        };
        if known.len() >= MAX_CONVERSIONS {
            return Err(Error::Unconvertible(
                "the object's fields are managed in too many versions".to_owned(),
            ));
        }
        let converted = Box::pin(view.convert(vec![question.0.clone()], &question.1))
            .await?
            .remove(0);
        known.push((*question, converted));
        self.known = known;
        Ok(true)
    }
}
