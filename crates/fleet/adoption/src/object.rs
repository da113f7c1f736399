//! Objects that many directories share.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// A namespace and name in a member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Id {
    pub namespace: String,
    pub name: String,
}

impl Id {
    pub fn new(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    pub fn of(object: &Value) -> Self {
        Self::new(meta::namespace(object), meta::name(object))
    }

    /// Reads a reference, whose namespace defaults to that of the object that has it.
    pub fn referenced(reference: &Value, holder: &Value) -> Self {
        let namespace = reference["namespace"].as_str().filter(|it| !it.is_empty());
        Self::new(
            namespace.unwrap_or(meta::namespace(holder)),
            machinery::json::text(&reference["name"]),
        )
    }

    /// Returns the name of this definition's Source.
    pub fn application(&self, root: &str) -> String {
        fleet_api::roots::application_name(root, &self.namespace, &self.name)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// Half of a SHA-256 digest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Fingerprint(u128);

impl Fingerprint {
    /// # Panics
    /// If the value has no JSON form.
    pub fn of(value: &impl Serialize) -> Self {
        let digest = Sha256::digest(serde_json::to_vec(value).expect("its keys are strings"));
        Self(u128::from_be_bytes(std::array::from_fn(|it| digest[it])))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// An object with its fingerprint, as which it is serialized and debugged.
#[derive(Clone)]
pub struct Object {
    value: Arc<Value>,
    pub fingerprint: Fingerprint,
}

impl From<Value> for Object {
    fn from(value: Value) -> Self {
        Self {
            fingerprint: Fingerprint::of(&value),
            value: value.into(),
        }
    }
}

impl Deref for Object {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.value
    }
}

impl Serialize for Object {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.fingerprint.serialize(serializer)
    }
}

impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fingerprint.fmt(f)
    }
}

/// Makes equal objects one allocation.
#[derive(Debug, Default)]
pub struct Interner(BTreeMap<Fingerprint, Object>);

impl Interner {
    pub fn share(&mut self, object: &mut Object) {
        *object = self
            .0
            .entry(object.fingerprint)
            .or_insert_with(|| object.clone())
            .clone();
    }
}
