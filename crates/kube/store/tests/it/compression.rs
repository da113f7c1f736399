//! Objects that are compressed in memory are read, listed, watched, overwritten and stored like any other.

use clock::disk::SimDisk;
use storage_api::{ListRequest, ObjectSource, Resource, WatchRequest};
use store::{Mode, Options, Store};

use crate::common::{ObjectsByName, key, list_objects, open, put};

/// Returns the number of objects that are compressed in memory. `list_metadata` returns these with an empty `json`
/// field.
async fn count_compressed(store: &Store) -> usize {
    let request = ListRequest {
        resource: &Resource::new("", "pods"),
        namespace: None,
        filter: &|object| object.metadata.label("n").is_some(),
        at: None,
        after: None,
        limit: 0,
    };
    let metadata_only = store.list_metadata(&request).await.unwrap().objects;
    metadata_only
        .iter()
        .filter(|object| object.json.is_empty())
        .count()
}

#[tokio::test]
async fn compression_is_transparent_to_readers() {
    let options = || Options {
        history_events: 2,
        compressed: &["pods"],
        compression_threshold_bytes: 0,
        segment_bytes: 20_000,
        snapshot_bytes: 40_000,
        ..Options::default()
    };
    let (disk, mut expected) = (SimDisk::new(1), ObjectsByName::new());
    let store = open(&disk, options(), Mode::Inline).unwrap();
    for round in 0..35 {
        let (name, size) = (
            format!("pod-{}", round % 7),
            if round % 7 == 0 { 1 } else { 1_000 },
        );
        let (resource, after) = (&Resource::new("", "pods"), store.revision());
        let mut watch = store
            .watch(&WatchRequest {
                resource,
                namespace: None,
                after,
            })
            .await
            .unwrap();
        let written = store
            .write(put(&name, &format!("{round}:text").repeat(size)))
            .await
            .unwrap();
        let before = expected.insert(name, (written.revision, written.json.to_vec()));
        let previous = watch.next().await.unwrap()[0].previous.clone();
        assert_eq!(
            previous.map(|object| (object.revision, object.json.to_vec())),
            before
        );
        assert_eq!(list_objects(&store).await, expected);
    }
    assert_eq!(
        count_compressed(&store).await,
        4,
        "the small object and the two in the watch history stay uncompressed"
    );
    let object = store.get(&key("pod-1")).await.unwrap().unwrap();
    assert!(object.json[object.revision_offset..].starts_with(format!("{}\"", object.revision).as_bytes()));
    drop(store);
    let store = open(&disk, options(), Mode::Inline).unwrap();
    assert!(count_compressed(&store).await >= 4);
    assert_eq!(list_objects(&store).await, expected);
}
