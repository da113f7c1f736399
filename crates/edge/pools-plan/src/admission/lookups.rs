//! Other objects, for a handler that does no I/O: a miss is recorded, and the shell fetches it and runs the handler again.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use machinery::{ApiResource, meta};
use serde_json::Value;

/// A read of the API.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lookup {
    /// What to read.
    pub resource: ApiResource,
    /// Empty for a cluster-scoped resource, and for a list of all namespaces.
    pub namespace: String,
    /// Which objects.
    pub by: By,
}

/// How a lookup selects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum By {
    /// One object.
    Name(String),
    Labels(String),
}

/// The reads that have been made for one request, and those that its handler still needs.
#[derive(Debug, Default)]
pub struct Lookups {
    found: BTreeMap<Lookup, Vec<Value>>,
    misses: RefCell<BTreeSet<Lookup>>,
}

impl Lookups {
    /// An object, if it exists.
    pub fn get(&self, resource: &ApiResource, namespace: &str, name: &str) -> Option<&Value> {
        self.find(resource, namespace, By::Name(name.to_owned())).first()
    }

    /// The objects that match a label selector.
    pub fn list(&self, resource: &ApiResource, namespace: &str, label_selector: &str) -> &[Value] {
        self.find(resource, namespace, By::Labels(label_selector.to_owned()))
    }

    /// Adds an object that is known to exist.
    #[must_use]
    pub fn with(mut self, resource: &ApiResource, object: Value) -> Self {
        let lookup = Lookup {
            resource: resource.clone(),
            namespace: meta::namespace(&object).to_owned(),
            by: By::Name(meta::name(&object).to_owned()),
        };
        self.insert(lookup, vec![object]);
        self
    }

    pub fn insert(&mut self, lookup: Lookup, objects: Vec<Value>) {
        self.found.insert(lookup, objects);
    }

    /// The reads that were asked for and not there, since the last call.
    pub fn take_misses(&mut self) -> BTreeSet<Lookup> {
        self.misses.take()
    }

    fn find(&self, resource: &ApiResource, namespace: &str, by: By) -> &[Value] {
        let lookup = Lookup {
            resource: resource.clone(),
            namespace: namespace.to_owned(),
            by,
        };
        match self.found.get(&lookup) {
            Some(objects) => objects,
            None => {
                self.misses.borrow_mut().insert(lookup);
                &[]
            }
        }
    }
}
