//! Tests the in-memory behavior of streams, the key-value cache and the queue.

use std::sync::Arc;
use std::time::Duration;

use clock::Env;
use clock::disk::SimDisk;
use mirror::{Change, Event, Mirror, Object, QueueFull};

use crate::{env, object, open, stream_key, tables_by_name};

fn describe(events: impl IntoIterator<Item = Event>) -> Vec<String> {
    // `+` marks an addition, `-` a deletion, and `OLD>NEW` a modification.
    let describe = |event| match event {
        Event::Added(object) => format!("+{object:?}"),
        Event::Modified { old, new } => format!("{old:?}>{}", new.resource_version),
        Event::Deleted(object) => format!("-{object:?}"),
    };
    events.into_iter().map(describe).collect()
}

#[test]
fn a_relist_reports_only_the_difference() {
    let (mirror, pods) = (Mirror::in_memory(&env()), stream_key("node", "pods"));
    mirror.replace(
        &pods,
        ["same", "edited", "gone", "recreated"]
            .map(|name| object(name, 1, 0))
            .into(),
        "1",
    );
    let recreated = Object::new("default", "recreated", "other-uid", "4", b"x");
    let events = mirror.replace(
        &pods,
        vec![
            object("same", 1, 0),
            recreated,
            object("edited", 2, 0),
            object("new", 3, 0),
        ],
        "5",
    );
    let expected = [
        "default/edited@1>2",
        "+default/new@3",
        "-default/recreated@1",
        "+default/recreated@4",
        "-default/gone@1",
    ];
    assert_eq!(describe(events), expected);
    let snapshot = mirror.snapshot(&pods).unwrap();
    let names: Vec<_> = snapshot
        .objects
        .iter()
        .map(|object| object.name.as_str())
        .collect();
    assert_eq!(
        (names, snapshot.resource_version.as_str()),
        (vec!["edited", "new", "recreated", "same"], "5")
    );
}

#[test]
fn events_update_objects_and_the_resource_version() {
    let (mirror, pods) = (Mirror::in_memory(&env()), stream_key("node", "pods"));
    let put = |version: u64| {
        describe(mirror.apply(&pods, Change::Put(object("a", version, 0)), &version.to_string()))
    };
    let delete = |version| {
        describe(mirror.apply(
            &pods,
            Change::Delete {
                namespace: "default".into(),
                name: "a".into(),
            },
            version,
        ))
    };
    assert!(
        put(1).is_empty() && mirror.snapshot(&pods).is_none(),
        "only a list creates a stream"
    );
    mirror.replace(&pods, Vec::new(), "1");
    assert_eq!(
        [put(2), put(2), put(3), delete("4"), delete("5")].concat(),
        ["+default/a@2", "default/a@2>3", "-default/a@3"]
    );
    assert_eq!(mirror.stream(&pods).unwrap().resource_version, "5");
}

#[test]
fn a_version_is_stored_once_unless_its_bytes_differ() {
    let disk = SimDisk::new(1);
    let mirror = open(&disk);
    let keys = ["node", "coredns", "kube-proxy"].map(|principal| stream_key(principal, "services"));
    for key in &keys {
        mirror.replace(key, vec![object("a", 1, 50_000)], "1");
        mirror.flush().unwrap();
    }
    let other_api_version = Object::new("default", "a", "uid-a", "1", b"another API version");
    mirror.replace(
        &stream_key("other", "services"),
        vec![other_api_version.clone()],
        "1",
    );
    mirror.flush().unwrap();
    assert!(disk.used_bytes() < 55_000, "{}", disk.used_bytes());
    for mirror in [mirror, open(&disk)] {
        let [a, b, c] = keys
            .each_ref()
            .map(|key| mirror.get(key, "default", "a").unwrap());
        assert!(Arc::ptr_eq(&a, &b) && Arc::ptr_eq(&a, &c));
        assert_eq!(
            *mirror
                .get(&stream_key("other", "services"), "default", "a")
                .unwrap(),
            other_api_version
        );
    }
}

#[test]
fn json_is_kept_byte_for_byte() {
    let json = br#"{"future":1.50, "metadata":{"name":"\u0061","uid":"u","resourceVersion":"7","labels":{"name":"x"}}}"#;
    assert_eq!(
        Object::from_json(json).unwrap(),
        Object::new("", "a", "u", "7", json)
    );
    for bad in [&b"{}"[..], b"{\"metadata\":{}}", &json[..40]] {
        assert!(Object::from_json(bad).is_err());
    }
}

#[test]
fn the_latest_write_wins_and_keeps_its_queue_position_across_restarts() {
    let disk = SimDisk::new(1);
    let mirror = open(&disk);
    let first = mirror.enqueue("status", b"1").unwrap();
    mirror.enqueue("event", b"2").unwrap();
    mirror.enqueue("status", b"3").unwrap();
    assert!(
        !mirror.dequeue("status", first),
        "the write was replaced during its replay"
    );
    mirror.flush().unwrap();
    let mirror = open(&disk);
    mirror.enqueue("another", b"4").unwrap();
    let queued = mirror.queued();
    assert_eq!(
        queued.iter().map(|write| write.value[0]).collect::<Vec<_>>(),
        b"234"
    );
    assert_eq!(mirror.queued_write("status").as_ref(), Some(&queued[1]));
    assert!(mirror.dequeue("status", queued[1].sequence));
    assert_eq!(mirror.stats().queued, 2);
}

#[test]
fn a_full_queue_rejects_new_writes_but_accepts_replacements() {
    for (count, size) in [(10_000, 1), (16, 1 << 20)] {
        let (mirror, value) = (Mirror::in_memory(&env()), vec![0; size]);
        for index in 0..count {
            mirror.enqueue(&index.to_string(), &value).unwrap();
        }
        assert_eq!(mirror.enqueue("new", b"x"), Err(QueueFull));
        mirror.enqueue("0", &value).unwrap();
        assert_eq!(mirror.stats().queued, count);
    }
}

#[test]
fn the_least_recently_used_cache_entries_are_evicted() {
    for (limit, size) in [(20_000, 1), (32, 1 << 20)] {
        let (mirror, value) = (Mirror::in_memory(&env()), vec![0; size]);
        for index in 0..=limit {
            mirror.cache_put(&format!("r/{index}"), &value);
            mirror.cache_get("r/0").unwrap();
        }
        assert!((limit * 8 / 10..=limit).contains(&mirror.stats().cache_entries));
        assert!(mirror.cache_get("r/1").is_none() && mirror.cache_get(&format!("r/{limit}")).is_some());
        assert_eq!(mirror.cache_entries(&format!("r/{limit}")).len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn unchanged_data_causes_no_disk_writes() {
    let (disk, (env, _)) = (SimDisk::new(1), Env::with_manual_clock(3600));
    let mirror = Mirror::open(Arc::new(disk.clone()), b"secret", &env).unwrap();
    let pods = stream_key("node", "pods");
    mirror.replace(&pods, Vec::new(), "1");
    mirror.cache_put("version", b"1.34");
    mirror.flush().unwrap();
    let steps = disk.steps();
    mirror.cache_put("version", b"1.34");
    mirror.touch(&pods);
    mirror.flush().unwrap();
    assert_eq!(disk.steps(), steps);

    tokio::time::advance(Duration::from_secs(3600)).await;
    mirror.touch(&pods);
    mirror.flush().unwrap();
    let info = open(&disk).stream(&pods).unwrap();
    assert_eq!(
        (info.last_updated.as_second(), info.last_used.as_second()),
        (3600, 7200)
    );
}

#[tokio::test(start_paused = true)]
async fn the_writer_persists_changes_and_bookmarks_and_retries() {
    let disk = SimDisk::new(1);
    let (mirror, pods) = (open(&disk), stream_key("node", "pods"));
    let is_durable = || tables_by_name(&open(&disk.after_crash(1))) == tables_by_name(&mirror);
    let sleep_seconds = |seconds| tokio::time::sleep(Duration::from_secs(seconds));
    let script = async {
        mirror.replace(&pods, vec![object("a", 1, 0)], "1");
        sleep_seconds(1).await;
        assert!(is_durable());
        mirror.bookmark(&pods, "2");
        sleep_seconds(61).await;
        assert!(is_durable());

        disk.set_capacity(Some(disk.used_bytes()));
        mirror.cache_put("version", b"1.34");
        sleep_seconds(1).await;
        assert!(!is_durable() && mirror.stats().write_error.is_some());
        disk.set_capacity(None);
        sleep_seconds(6).await;
        assert!(is_durable() && mirror.stats().write_error.is_none());
    };
    tokio::select! {
        () = mirror.run() => unreachable!(),
        () = script => {}
    }
}
