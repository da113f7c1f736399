//! Which objects a Description asks for, and which it has brought. Pure.

use std::fmt;

use api::annotations;
use api::entry::{self, Entry};
use api::feed::Feed;
use kubeio::ObjectKey;
use machinery::{Gvk, builtin, meta};
use serde_json::{Value, json};

use crate::outcome::Problem;

/// Names an object of any kind in a child.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId {
    /// Its kind.
    pub kind: Gvk,
    /// Its namespace and name.
    pub key: ObjectKey,
}

impl ObjectId {
    /// An object's id.
    pub fn of(object: &Value) -> Self {
        Self {
            kind: meta::gvk(object),
            key: ObjectKey::of(object),
        }
    }

    /// The id of the object that a feed is.
    pub fn of_feed(feed: &Feed) -> Self {
        Self {
            kind: Gvk::new(&feed.api_version, &feed.kind),
            key: ObjectKey::new(&*feed.namespace, &*feed.name),
        }
    }

    /// From an entry of `manifestStatuses`.
    pub fn from_feed(feed: &Value) -> Option<Self> {
        let text = |field: &str| feed[field].as_str().unwrap_or_default();
        let id = Self {
            kind: Gvk::new(text("apiVersion"), text("kind")),
            key: ObjectKey::new(text("namespace"), text("name")),
        };
        (!id.kind.kind.is_empty() && !id.key.name.is_empty()).then_some(id)
    }

    /// As an entry of `manifestStatuses`.
    pub fn to_feed(&self) -> Value {
        let mut feed = json!({
            "apiVersion": self.kind.api_version(),
            "kind": self.kind.kind,
            "name": self.key.name,
        });
        if !self.key.namespace.is_empty() {
            feed["namespace"] = json!(self.key.namespace);
        }
        feed
    }

    /// Whether it is of this group and kind.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.kind.group == group && self.kind.kind == kind
    }

    /// Whether its group is one of Kubernetes' own.
    pub fn is_built_in(&self) -> bool {
        builtin::resources().iter().any(|it| it.group == self.kind.group)
    }

    /// Whether it is the same object, whatever the version it is spoken of in.
    pub fn is_same_object(&self, other: &Self) -> bool {
        self.kind.group == other.kind.group && self.kind.kind == other.kind.kind && self.key == other.key
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.kind, self.key)
    }
}

/// What a Description asks for about one object.
#[derive(Debug, Clone, PartialEq)]
pub struct Asked {
    /// Which object.
    pub id: ObjectId,
    /// The object, or what stands for it.
    pub entry: Entry,
}

/// What a Description asks for, in order, and what in it cannot be used. Of two entries for one object the later counts.
pub fn asked(description: &Value) -> (Vec<Asked>, Vec<Problem>) {
    let mut all: Vec<Asked> = Vec::new();
    let mut problems = Vec::new();
    for (index, raw) in entry::raw(description).iter().enumerate() {
        match Entry::read(raw) {
            Err(why) => problems.push(Problem::Undecodable { index, why }),
            Ok(entry) => {
                let id = ObjectId::of_feed(&entry.feed());
                all.retain(|other| !other.id.is_same_object(&id));
                all.push(Asked { id, entry });
            }
        }
    }
    (all, problems)
}

/// The objects of which something is asked.
pub fn ids(asked: &[Asked]) -> Vec<ObjectId> {
    asked.iter().map(|asked| asked.id.clone()).collect()
}

/// The objects, or the releases, that a Description asks for.
pub fn wanted(description: &Value) -> Vec<ObjectId> {
    if description["spec"]["deployer"] == "Helm" {
        crate::release::of_description(description)
    } else {
        ids(&asked(description).0)
    }
}

/// The value of the owned-by annotation.
pub fn owner_text(description: &ObjectKey) -> String {
    format!("{}.{}", description.namespace, description.name)
}

/// The Description that an object says it comes from. Namespaces have no dots, so the first one ends it; names may
/// have some.
pub fn owner(object: &Value) -> Option<ObjectKey> {
    let text = meta::annotation(object, annotations::OWNED_BY_DESCRIPTION)?;
    let (namespace, name) = text.split_once('.')?;
    (!namespace.is_empty() && !name.is_empty()).then(|| ObjectKey::new(namespace, name))
}

/// Whether a change of a Description asks for a pass: all but its status does.
pub fn asks_anew(old: Option<&Value>, new: Option<&Value>) -> bool {
    let (Some(old), Some(new)) = (old, new) else {
        return true;
    };
    old["spec"] != new["spec"]
        || meta::generation(old) != meta::generation(new)
        || meta::is_deleting(old) != meta::is_deleting(new)
        || !meta::finalizers(old).eq(meta::finalizers(new))
        || meta::uid(old) != meta::uid(new)
}

/// What was applied for a Description and is wanted no longer: what its status names and what says that it is owned.
pub fn leftovers(
    description: &Value,
    owned: impl IntoIterator<Item = ObjectId>,
    wanted: &[ObjectId],
) -> Vec<ObjectId> {
    let mut all: Vec<ObjectId> = recorded(description);
    for id in owned {
        if !all.iter().any(|other| other.is_same_object(&id)) {
            all.push(id);
        }
    }
    all.retain(|id| !wanted.iter().any(|wanted| wanted.is_same_object(id)));
    all
}

/// Why what only the child knows of has to stay in it, if it has to: so says a ManagedCluster of its namespace, or there
/// is none, and the parent may not know the child yet.
pub fn hold(clusters: &[Value]) -> Option<&str> {
    if clusters.is_empty() {
        return Some("the hub has no ManagedCluster for it");
    }
    clusters
        .iter()
        .find_map(|cluster| meta::annotation(cluster, annotations::HOLD_ORPHANS))
}

/// What an earlier state of a Description asked for and a later one does not.
pub fn dropped(old: &Value, new: &Value) -> Vec<ObjectId> {
    if old["spec"]["raw"] == new["spec"]["raw"] {
        return Vec::new();
    }
    let (old, new) = (ids(&asked(old).0), ids(&asked(new).0));
    old.into_iter()
        .filter(|id| !new.iter().any(|other| other.is_same_object(id)))
        .collect()
}

/// Everything that a Description may have brought: what it asks for, what its status names, what says that it is owned.
pub fn brought(description: &Value, owned: impl IntoIterator<Item = ObjectId>) -> Vec<ObjectId> {
    let mut all = wanted(description);
    for id in leftovers(description, owned, &[]) {
        if !all.iter().any(|other| other.is_same_object(&id)) {
            all.push(id);
        }
    }
    all
}

/// The objects that a Description's status names.
pub fn recorded(description: &Value) -> Vec<ObjectId> {
    description["status"]["manifestStatuses"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(ObjectId::from_feed)
        .filter(|_| description["spec"]["deployer"] != "Helm")
        .collect()
}

#[cfg(test)]
mod tests;
