//! Gives I/O-free handlers access to other objects: a miss is recorded, and the caller fetches the object and reruns
//! the handler.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use machinery::{ApiResource, meta};
use serde_json::Value;

/// A get or list request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lookup {
    /// The resource to read.
    pub resource: ApiResource,
    /// Empty for a cluster-scoped resource, and for a list of all namespaces.
    pub namespace: String,
    /// The name or label selector.
    pub by: LookupBy,
}

/// How a lookup selects objects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum LookupBy {
    /// One object, by name.
    Name(String),
    /// All objects that match a label selector.
    Labels(String),
}

/// The completed lookups of one request, and the lookups that its handler still needs.
#[derive(Debug, Default)]
pub struct Lookups {
    results: BTreeMap<Lookup, Vec<Value>>,
    misses: RefCell<BTreeSet<Lookup>>,
}

impl Lookups {
    /// An object, if it exists.
    pub fn get(&self, resource: &ApiResource, namespace: &str, name: &str) -> Option<&Value> {
        self.find(resource, namespace, LookupBy::Name(name.to_owned()))
            .first()
    }

    /// The objects that match a label selector.
    pub fn list(&self, resource: &ApiResource, namespace: &str, label_selector: &str) -> &[Value] {
        self.find(resource, namespace, LookupBy::Labels(label_selector.to_owned()))
    }

    /// Adds an object that is known to exist.
    #[must_use]
    pub fn with_object(mut self, resource: &ApiResource, object: Value) -> Self {
        let lookup = Lookup {
            resource: resource.clone(),
            namespace: meta::namespace(&object).to_owned(),
            by: LookupBy::Name(meta::name(&object).to_owned()),
        };
        self.insert(lookup, vec![object]);
        self
    }

    pub fn insert(&mut self, lookup: Lookup, objects: Vec<Value>) {
        self.results.insert(lookup, objects);
    }

    /// Returns the lookups that missed since the last call.
    pub fn take_misses(&mut self) -> BTreeSet<Lookup> {
        self.misses.take()
    }

    fn find(&self, resource: &ApiResource, namespace: &str, by: LookupBy) -> &[Value] {
        let lookup = Lookup {
            resource: resource.clone(),
            namespace: namespace.to_owned(),
            by,
        };
        match self.results.get(&lookup) {
            Some(objects) => objects,
            None => {
                self.misses.borrow_mut().insert(lookup);
                &[]
            }
        }
    }
}
