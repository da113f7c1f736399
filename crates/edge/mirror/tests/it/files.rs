//! The stored format, encryption, and the files on a real disk.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use clock::disk::{Disk, SimDisk};
use mirror::{Change, Integrity, Mirror, OpenError, StreamKey};

use crate::{LOG, env, object, open, stream_key, tables_by_name};

const FORMAT_1: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/v1/mirror.log");

/// Writes every kind of frame. The fixtures of released formats were written by this function, so it must not change.
fn write_sample(disk: &SimDisk) -> Mirror {
    let mirror = open(disk);
    let slices = StreamKey {
        group: "discovery.k8s.io".into(),
        namespace: "default".into(),
        label_selector: "app=web".into(),
        field_selector: "metadata.name!=x".into(),
        ..stream_key("user", "endpointslices")
    };
    mirror.replace(&slices, vec![object("a", 1, 200), object("b", 2, 0)], "2");
    mirror.replace(
        &stream_key("node", "secrets"),
        vec![object("password", 3, 0)],
        "3",
    );
    mirror.replace(&stream_key("node", "removed"), Vec::new(), "3");
    mirror.cache_put("verdict", b"allowed");
    mirror.flush().unwrap();
    mirror.apply(&slices, Change::Put(object("a", 4, 0)), "4");
    mirror.apply(
        &slices,
        Change::Delete {
            namespace: "default".into(),
            name: "b".into(),
        },
        "5",
    );
    mirror.remove_stream(&stream_key("node", "removed"));
    mirror.enqueue("status", b"queued patch").unwrap();
    mirror.flush().unwrap();
    mirror
}

/// With `TOMBOLO_WRITE_FORMAT=DIRECTORY` this writes the fixture of a new format.
#[test]
fn format_1_opens() {
    let disk = SimDisk::new(1);
    let expected = write_sample(&disk);
    if let Some(directory) = std::env::var_os("TOMBOLO_WRITE_FORMAT") {
        std::fs::write(
            std::path::Path::new(&directory).join(LOG),
            disk.read(LOG).unwrap(),
        )
        .unwrap();
    }
    let disk = SimDisk::new(1);
    disk.insert_durable(LOG, &std::fs::read(FORMAT_1).unwrap());
    let fixture = open(&disk);
    assert_eq!(tables_by_name(&fixture), tables_by_name(&expected));
    assert_eq!(
        (fixture.streams(), fixture.queued()),
        (expected.streams(), expected.queued())
    );
    assert_eq!((fixture.stats().objects, fixture.stats().damaged_at_open), (2, 0));
}

#[test]
fn a_newer_format_is_rejected_and_not_modified() {
    let mut log = std::fs::read(FORMAT_1).unwrap();
    // Set the header's format version, and recompute the frame's checksum.
    log[20] = 2;
    let checksum = crc32fast::hash(&[&[0; 4], &log[4..8], &log[12..28]].concat());
    log[8..12].copy_from_slice(&checksum.to_le_bytes());
    let disk = SimDisk::new(1);
    disk.insert_durable(LOG, &log);
    let opened = Mirror::open(Arc::new(disk.clone()), b"secret", &env());
    assert!(matches!(opened, Err(OpenError::NewerFormat(2))), "{opened:?}");
    assert_eq!(disk.steps(), 0);
}

#[test]
fn secrets_cache_entries_and_writes_are_unreadable_without_the_key() {
    let disk = SimDisk::new(1);
    let before = write_sample(&disk);
    let log = String::from_utf8_lossy(&disk.read(LOG).unwrap()).into_owned();
    let readable =
        ["content of a", "content of password", "allowed", "queued patch"].map(|text| log.contains(text));
    assert_eq!(readable, [true, false, false, false]);

    let after = Mirror::open(Arc::new(disk), b"another key", &env()).unwrap();
    let secrets = after.snapshot(&stream_key("node", "secrets")).unwrap();
    assert_eq!(
        (secrets.integrity, secrets.objects.len()),
        (Integrity::Incomplete, 0)
    );
    assert_eq!(
        tables_by_name(&after)["user/endpointslices"],
        tables_by_name(&before)["user/endpointslices"]
    );
    assert_eq!(after.stats().damaged_at_open, 3);
    assert_ne!(after.derive_key("tokens"), before.derive_key("tokens"));
    assert_ne!(after.derive_key("tokens"), after.derive_key("other"));
}

#[test]
fn a_directory_is_private_locked_and_opens_again() {
    let root = tempfile::tempdir().unwrap();
    let (directory, key_file) = (
        root.path().join("cache/_tombolo"),
        root.path().join("root/mirror.key"),
    );
    let open = || Mirror::open_directory(&directory, &key_file, &clock::Env::system());
    let mirror = open().unwrap();
    mirror.replace(&stream_key("node", "secrets"), vec![object("../../a", 1, 0)], "1");
    mirror.flush().unwrap();
    assert!(matches!(open(), Err(OpenError::Path { path, .. }) if path == directory));
    for (path, mode) in [
        (&directory, 0o700),
        (&directory.join(LOG), 0o600),
        (&key_file, 0o600),
    ] {
        assert_eq!(
            path.metadata().unwrap().permissions().mode() & 0o777,
            mode,
            "{path:?}"
        );
    }
    let before = (tables_by_name(&mirror), mirror.derive_key("tokens"));
    drop(mirror);
    let mirror = open().unwrap();
    assert_eq!((tables_by_name(&mirror), mirror.derive_key("tokens")), before);
}

#[test]
fn files_deleted_under_an_open_mirror_are_recreated() {
    for removed in ["cache", "cache/_tombolo/mirror.log", "root", "root/mirror.key"] {
        let root = tempfile::tempdir().unwrap();
        let (directory, key_file) = (
            root.path().join("cache/_tombolo"),
            root.path().join("root/mirror.key"),
        );
        let open = || Mirror::open_directory(&directory, &key_file, &clock::Env::system());
        let mirror = open().unwrap();
        mirror.replace(&stream_key("node", "secrets"), vec![object("a", 1, 0)], "1");
        mirror.flush().unwrap();
        let path = root.path().join(removed);
        std::fs::remove_file(&path)
            .or_else(|_| std::fs::remove_dir_all(&path))
            .unwrap();
        mirror.flush().unwrap();
        assert!(open().is_err(), "{removed}: the directory must be locked");
        let before = tables_by_name(&mirror);
        drop(mirror);
        assert_eq!(tables_by_name(&open().unwrap()), before, "{removed}");
    }
}
