//! The pure rule for applying one write to one object.

use std::sync::Arc;

use storage_api::{Change, EncodingCache, Error, Event, EventKind, Expect, Key, Object, Revision, Write};

/// Returns the event that a write produces at `revision`, given the object's current version.
pub(crate) fn event_for_write(
    write: Write,
    previous: Option<Arc<Object>>,
    revision: Revision,
) -> Result<Event, Error> {
    let Write { key, expect, change } = write;
    check_precondition(&key, expect, previous.as_deref())?;
    let (kind, object) = match (change, &previous) {
        (Change::Put(draft), _) => {
            let object = Object::new(key, revision, &draft);
            let kind = match previous {
                Some(_) => EventKind::Modified,
                None => EventKind::Added,
            };
            (kind, object)
        }
        (Change::Delete, Some(last)) => (EventKind::Deleted, last.at(revision)),
        (Change::Delete, None) => return Err(Error::NotFound(key)),
    };
    Ok(Event {
        kind,
        object: Arc::new(object),
        previous,
        encodings: EncodingCache::default(),
    })
}

fn check_precondition(key: &Key, expect: Expect, previous: Option<&Object>) -> Result<(), Error> {
    match (expect, previous) {
        (Expect::Any, _) | (Expect::Absent, None) | (Expect::Present, Some(_)) => Ok(()),
        (Expect::Absent, Some(_)) => Err(Error::AlreadyExists(key.clone())),
        (Expect::Present | Expect::Revision(_), None) => Err(Error::NotFound(key.clone())),
        (Expect::Revision(revision), Some(current)) if current.revision == revision => Ok(()),
        (Expect::Revision(_), Some(current)) => Err(Error::Conflict {
            key: key.clone(),
            found: current.revision,
        }),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use storage_api::{Draft, IndexedMetadata, Resource};

    use super::*;

    fn key() -> Key {
        Key::new(&Resource::new("", "pods"), "default", "web")
    }

    fn put() -> Change {
        Change::Put(Draft {
            json: Bytes::from_static(br#"{"resourceVersion":""}"#),
            // The offset at which the resource version is inserted.
            revision_offset: 20,
            metadata: IndexedMetadata::default(),
        })
    }

    fn object_at(revision: u64) -> Option<Arc<Object>> {
        let write = Write {
            key: key(),
            expect: Expect::Any,
            change: put(),
        };
        event_for_write(write, None, Revision(revision))
            .ok()
            .map(|event| event.object)
    }

    /// Formats the outcome of a write at revision 10.
    fn outcome(expect: Expect, change: Change, previous: Option<Arc<Object>>) -> String {
        let write = Write {
            key: key(),
            expect,
            change,
        };
        match event_for_write(write, previous, Revision(10)) {
            Ok(event) => {
                let json = std::str::from_utf8(&event.object.json).unwrap().to_owned();
                format!("{:?} {json}", event.kind)
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn checks_every_precondition_against_every_state() {
        let added = r#"Added {"resourceVersion":"10"}"#;
        let modified = r#"Modified {"resourceVersion":"10"}"#;
        let deleted = r#"Deleted {"resourceVersion":"10"}"#;
        let not_found = r#"pods "default/web" not found"#;
        let already_exists = r#"pods "default/web" already exists"#;
        let conflict = r#"pods "default/web" was changed: it is at revision 9"#;
        let current_revision = Expect::Revision(Revision(9));
        let stale_revision = Expect::Revision(Revision(8));
        for (expect, if_absent, if_present) in [
            (Expect::Any, added, modified),
            (Expect::Absent, added, already_exists),
            (Expect::Present, not_found, modified),
            (current_revision, not_found, modified),
            (stale_revision, not_found, conflict),
        ] {
            assert_eq!(
                outcome(expect, put(), None),
                if_absent,
                "put {expect:?} on a missing object"
            );
            assert_eq!(
                outcome(expect, put(), object_at(9)),
                if_present,
                "put {expect:?} on an existing object"
            );
        }
        for (expect, if_absent, if_present) in [
            (Expect::Any, not_found, deleted),
            (Expect::Absent, not_found, already_exists),
            (Expect::Present, not_found, deleted),
            (current_revision, not_found, deleted),
            (stale_revision, not_found, conflict),
        ] {
            assert_eq!(
                outcome(expect, Change::Delete, None),
                if_absent,
                "delete {expect:?} on a missing object"
            );
            assert_eq!(
                outcome(expect, Change::Delete, object_at(9)),
                if_present,
                "delete {expect:?} on an existing object"
            );
        }
    }
}
