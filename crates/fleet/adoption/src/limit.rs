//! The limit on the definitions of a root.

use std::collections::BTreeSet;

use machinery::meta;
use serde_json::Value;

use crate::{Describe as _, Finding, Id};

/// Counts the definitions of all directories of one commit. Those with the same kind and name in several count once.
#[derive(Debug)]
pub struct DefinitionLimit {
    max: usize,
    distinct: BTreeSet<(String, Id)>,
    /// The count of the largest directory, with its duplicates.
    largest: usize,
}

impl DefinitionLimit {
    pub fn new(max: usize) -> Self {
        Self {
            max,
            distinct: BTreeSet::new(),
            largest: 0,
        }
    }

    /// Counts a definition of a directory that is known to have `in_directory` of them.
    pub(crate) fn add(&mut self, definition: &Value, in_directory: usize) {
        self.largest = self.largest.max(in_directory);
        self.distinct
            .insert((meta::kind(definition).to_owned(), Id::of(definition)));
    }

    pub fn is_exceeded(&self) -> bool {
        self.largest.max(self.distinct.len()) > self.max
    }

    /// # Errors
    /// If it is exceeded. The translations have then stopped early, and must not be used.
    pub fn check(&self) -> Result<(), Finding> {
        if self.is_exceeded() {
            let cause = format!(
                "the root has more than {} definitions, so none of them is applied",
                self.max
            );
            return Err(cause.remedy("remove some, or split it into several roots"));
        }
        Ok(())
    }
}
