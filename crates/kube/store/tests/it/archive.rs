//! Archives round-trip, and invalid ones are rejected.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use crate::common::{list_objects, open, put, small_options};
use clock::disk::{Disk, SimDisk};
use storage_api::{ObjectSource, Revision};
use store::archive::{Archive, ArchiveError, Contents, unpack};
use store::encryption::Encryption;
use store::{BackupInfo, Mode, Options, Store};

#[derive(Clone, Default)]
struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

const BACKUP_INFO: BackupInfo = BackupInfo {
    revision: Revision(77),
    objects: 3,
};

fn build_archive(write_contents: impl FnOnce(&Archive) -> BackupInfo) -> Vec<u8> {
    let buffer = SharedBuffer::default();
    let archive = Archive::new(buffer.clone()).unwrap();
    let info = write_contents(&archive);
    let length = archive.finish(info).unwrap();
    let bytes = buffer.0.lock().unwrap().clone();
    assert_eq!(length, bytes.len() as u64);
    bytes
}

fn sample() -> Vec<u8> {
    build_archive(|archive| {
        let keys = archive.folder("keys").unwrap();
        let mut file = keys.create("a.key").unwrap();
        file.write_at(0, b"secret").unwrap();
        file.write_at(6, b" text").unwrap();
        keys.create("empty").unwrap();
        let other = archive.folder("other").unwrap();
        other.create("x.tmp").unwrap().write_at(0, b"x").unwrap();
        other.rename("x.tmp", "x").unwrap();
        BACKUP_INFO
    })
}

/// Unpacks one folder of an archive.
fn unpack_folder(bytes: &[u8], folder: &str) -> Result<(Contents, Arc<SimDisk>), ArchiveError> {
    let disk = Arc::new(SimDisk::new(1));
    let contents = unpack(&mut &*bytes, &mut |name| {
        Ok((name == folder).then(|| disk.clone() as Arc<dyn Disk>))
    })?;
    Ok((contents, disk))
}

#[test]
fn round_trips_durably() {
    let bytes = sample();
    let (contents, keys) = unpack_folder(&bytes, "keys").unwrap();
    let expected = Contents {
        info: BACKUP_INFO,
        bytes: bytes.len() as u64,
    };
    assert_eq!(contents, expected);
    let keys = keys.after_crash(1);
    assert_eq!(keys.list().unwrap(), ["a.key", "empty"]);
    assert_eq!(keys.read("a.key").unwrap(), b"secret text");
    let (_, other) = unpack_folder(&bytes, "other").unwrap();
    assert_eq!(other.list().unwrap(), ["x"]);
}

#[test]
fn a_full_disk_is_not_reported_as_corruption() {
    let bytes = sample();
    for folder in ["keys", "other"] {
        let (_, complete) = unpack_folder(&bytes, folder).unwrap();
        for step in 1..=complete.steps() {
            type Fault = fn(&SimDisk, u64);
            for fault in [
                SimDisk::fail_with_disk_full_at as Fault,
                SimDisk::crash_at,
                SimDisk::fail_sync_at,
            ] {
                let disk = Arc::new(SimDisk::new(1));
                fault(&disk, step);
                let unpacked = unpack(&mut &*bytes, &mut |name| {
                    Ok((name == folder).then(|| disk.clone() as Arc<dyn Disk>))
                });
                if let Err(error) = unpacked {
                    assert!(matches!(error, ArchiveError::Unpack(_)), "step {step}: {error}");
                }
            }
        }
    }
    let disk = Arc::new(SimDisk::new(1));
    disk.set_capacity(Some(1));
    let error = unpack(&mut &*bytes, &mut |_| Ok(Some(disk.clone() as Arc<dyn Disk>))).unwrap_err();
    assert!(matches!(error, ArchiveError::Unpack(_)), "{error}");
}

#[test]
fn the_format_is_stable() {
    let golden = std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/archive/sample")).unwrap();
    assert_eq!(sample(), golden);
}

#[test]
fn rejects_truncated_and_modified_archives() {
    let bytes = sample();
    for length in 0..bytes.len() {
        let error = unpack_folder(&bytes[..length], "keys").unwrap_err();
        assert!(matches!(error, ArchiveError::Truncated(_)), "{length}: {error}");
    }
    for index in 0..bytes.len() {
        for bit in [1, 0x80] {
            let mut changed = bytes.clone();
            changed[index] ^= bit;
            assert!(unpack_folder(&changed, "none").is_err(), "byte {index}");
        }
    }
    let mut longer = bytes.clone();
    longer.push(0);
    let error = unpack_folder(&longer, "keys").unwrap_err();
    assert_eq!(
        error.to_string(),
        "the archive is corrupt: data follows the trailer"
    );
    let error = unpack_folder(b"apiVersion: v1, of something else", "keys").unwrap_err();
    assert!(matches!(error, ArchiveError::BadMagic), "{error}");
    let mut newer = bytes;
    newer[15] = 9;
    let error = unpack_folder(&newer, "keys").unwrap_err();
    assert!(matches!(error, ArchiveError::Version(9)), "{error}");
}

#[tokio::test]
async fn archives_a_running_or_closed_store() {
    let disk = SimDisk::new(1);
    let store = open(&disk, small_options(), Mode::Inline).unwrap();
    for index in 0..300 {
        store.write(put(&format!("x{}", index % 40), "1")).await.unwrap();
    }
    let before = list_objects(&store).await;
    let running = build_archive(|archive| store.backup(&archive.folder("store").unwrap()).unwrap());
    let revision = store.revision();
    drop(store);
    let files = disk.list().unwrap();
    let closed = build_archive(|archive| {
        Store::backup_closed(&disk, &archive.folder("store").unwrap(), &Encryption::default()).unwrap()
    });
    assert_eq!(
        disk.list().unwrap(),
        files,
        "the backup does not modify the source"
    );
    for bytes in [running, closed] {
        let (contents, copy) = unpack_folder(&bytes, "store").unwrap();
        assert_eq!((contents.info.revision, contents.info.objects), (revision, 40));
        let options = Options {
            new_incarnation: true,
            ..small_options()
        };
        let restored = open(&*copy, options, Mode::Inline).unwrap();
        assert_eq!(list_objects(&restored).await, before);
    }
    let missing = Store::backup_closed(&SimDisk::new(1), &SimDisk::new(2), &Encryption::default());
    assert!(matches!(missing, Err(store::OpenError::Missing)));
}
