//! One version of an object, and changes to objects.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use smol_str::SmolStr;

/// Namespace and name.
pub(crate) type Key = (SmolStr, SmolStr);

/// One version of an object.
#[derive(Clone)]
pub struct Object {
    /// Empty for a cluster-scoped object.
    pub namespace: SmolStr,
    pub name: SmolStr,
    pub uid: SmolStr,
    /// The cloud's resourceVersion, which the mirror does not interpret.
    pub resource_version: SmolStr,
    /// The object in any encoding.
    pub bytes: Bytes,
    /// Identifies this copy to the writer. Assigned when the mirror stores the object.
    pub(crate) serial: u64,
}

impl Object {
    /// Copies `bytes`, so that an object never keeps the buffer of a whole list alive.
    pub fn new(namespace: &str, name: &str, uid: &str, resource_version: &str, bytes: &[u8]) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
            uid: uid.into(),
            resource_version: resource_version.into(),
            bytes: Bytes::copy_from_slice(bytes),
            serial: 0,
        }
    }

    /// An object from its JSON, which is kept byte for byte.
    ///
    /// # Errors
    /// If the bytes are not a JSON object with `metadata.name`.
    pub fn from_json(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        #[derive(Deserialize)]
        struct Head<'a> {
            #[serde(borrow)]
            metadata: Metadata<'a>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Metadata<'a> {
            #[serde(borrow)]
            name: Cow<'a, str>,
            #[serde(borrow, default)]
            namespace: Cow<'a, str>,
            #[serde(borrow, default)]
            uid: Cow<'a, str>,
            #[serde(borrow, default)]
            resource_version: Cow<'a, str>,
        }
        let Head { metadata } = serde_json::from_slice(bytes)?;
        Ok(Self::new(
            &metadata.namespace,
            &metadata.name,
            &metadata.uid,
            &metadata.resource_version,
            bytes,
        ))
    }

    pub(crate) fn key(&self) -> Key {
        (self.namespace.clone(), self.name.clone())
    }
}

impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        let Self {
            namespace,
            name,
            uid,
            resource_version,
            bytes,
            serial: _,
        } = self;
        *resource_version == other.resource_version
            && *uid == other.uid
            && *name == other.name
            && *namespace == other.namespace
            && *bytes == other.bytes
    }
}

impl Eq for Object {}

/// Leaves out the bytes, which may be a Secret.
impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}@{}", self.namespace, self.name, self.resource_version)
    }
}

/// A change from a watch event.
#[derive(Debug, Clone)]
pub enum Change {
    /// `ADDED` or `MODIFIED`.
    Put(Object),
    /// `DELETED`.
    Delete {
        /// Empty for a cluster-scoped object.
        namespace: SmolStr,
        name: SmolStr,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The object is new to the stream.
    Added(Arc<Object>),
    /// The object has changed.
    Modified {
        /// The version that was replaced.
        old: Arc<Object>,
        /// The current version.
        new: Arc<Object>,
    },
    /// The object is gone. This is its last stored version.
    Deleted(Arc<Object>),
}
