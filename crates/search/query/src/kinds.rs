//! Tells apart equal kinds of different API groups.

use std::collections::{BTreeMap, BTreeSet};

/// The API groups of each kind in a result. It is collected from pairs of kind and group.
#[derive(Debug, Default)]
pub struct Kinds(BTreeMap<String, BTreeSet<String>>);

impl Kinds {
    /// Returns `KIND.GROUP` if another group has the kind too, and otherwise `KIND`. The core group has no suffix.
    pub fn name(&self, kind: &str, group: &str) -> String {
        if !group.is_empty() && self.0.get(kind).is_some_and(|groups| groups.len() > 1) {
            format!("{kind}.{group}")
        } else {
            kind.to_owned()
        }
    }
}

impl<'a> Extend<(&'a str, &'a str)> for Kinds {
    fn extend<I: IntoIterator<Item = (&'a str, &'a str)>>(&mut self, pairs: I) {
        for (kind, group) in pairs {
            self.0
                .entry(kind.to_owned())
                .or_default()
                .insert(group.to_owned());
        }
    }
}

impl<'a> FromIterator<(&'a str, &'a str)> for Kinds {
    fn from_iter<I: IntoIterator<Item = (&'a str, &'a str)>>(pairs: I) -> Self {
        let mut kinds = Self::default();
        kinds.extend(pairs);
        kinds
    }
}
