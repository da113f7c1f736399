//! Corrupt files: the store opens with all its data, or reports the corruption.

use crate::common::{ObjectsByName, WriteTracker, list_objects, open, run_ops, small_options, workload};
use clock::disk::Disk;
use clock::disk::SimDisk;
use store::{Mode, OpenError, Options};

/// Returns a store's files after a workload.
async fn files_after_workload(options: &Options) -> (Vec<(String, Vec<u8>)>, ObjectsByName) {
    let disk = SimDisk::new(0);
    let store = open(&disk, options.clone(), Mode::Inline).unwrap();
    let mut tracker = WriteTracker::default();
    run_ops(&store, &workload(), &mut tracker).await;
    drop(store);
    let names = disk.list().unwrap();
    let read = |name: String| {
        let bytes = disk.read(&name).unwrap();
        (name, bytes)
    };
    (names.into_iter().map(read).collect(), tracker.expected)
}

fn disk_with_files(files: &[(String, Vec<u8>)]) -> SimDisk {
    let disk = SimDisk::new(0);
    for (name, bytes) in files {
        disk.insert_durable(name, bytes);
    }
    disk
}

/// Opens with one byte changed.
async fn open_with_flipped_byte(
    files: &[(String, Vec<u8>)],
    file: usize,
    byte: usize,
) -> Result<ObjectsByName, OpenError> {
    let mut files = files.to_vec();
    files[file].1[byte] ^= 0x10;
    let store = open(&disk_with_files(&files), small_options(), Mode::Inline)?;
    Ok(list_objects(&store).await)
}

#[tokio::test]
async fn detects_any_changed_byte() {
    let (files, expected) = files_after_workload(&small_options()).await;
    let last = files
        .iter()
        .rposition(|(name, _)| name.ends_with(".log"))
        .unwrap();
    let mut rejected = 0;
    for file in 0..files.len() {
        for byte in (0..files[file].1.len()).step_by(3) {
            match open_with_flipped_byte(&files, file, byte).await {
                Ok(actual) if actual == expected => {}
                // A corrupt final frame is indistinguishable from a torn one.
                Ok(actual) => {
                    let lost = actual
                        .iter()
                        .filter(|entry| expected.get(entry.0) != Some(entry.1))
                        .count();
                    assert!(file == last && lost <= 1, "\"{}\" byte {byte}", files[file].0);
                }
                Err(OpenError::Corrupt { .. } | OpenError::Format { .. }) => rejected += 1,
                Err(error @ (OpenError::Disk { .. } | OpenError::Missing | OpenError::Key(_))) => {
                    panic!("{error}")
                }
            }
        }
    }
    assert!(rejected > 100, "only {rejected} corruptions were rejected");
}

#[tokio::test]
async fn detects_a_missing_file() {
    let options = Options {
        snapshot_bytes: u64::MAX,
        ..small_options()
    };
    let (files, _) = files_after_workload(&options).await;
    assert!(files.len() > 4);
    // Remove each file except the newest. A missing segment is detected from the segment that follows it, so the loss
    // of the newest one cannot be detected.
    for missing in 0..files.len() - 1 {
        let mut files = files.clone();
        let (name, _) = files.remove(missing);
        let error = open(&disk_with_files(&files), small_options(), Mode::Inline).expect_err(&name);
        assert!(matches!(error, OpenError::Corrupt { .. }), "{error}");
    }
}

#[tokio::test]
async fn the_error_names_file_and_offset() {
    let (files, _) = files_after_workload(&small_options()).await;
    let snapshot = files
        .iter()
        .position(|(name, _)| name.ends_with(".snapshot"))
        .unwrap();
    let error = open_with_flipped_byte(&files, snapshot, 100).await.unwrap_err();
    let text = error.to_string();
    assert!(
        text.contains(&files[snapshot].0) && text.contains("at byte 64"),
        "{text}"
    );
}

#[tokio::test]
async fn unrelated_files_are_ignored() {
    let (mut files, expected) = files_after_workload(&small_options()).await;
    for name in ["notes.txt", "1.log", "00000000000000zz.log", "snapshot"] {
        files.push((name.to_owned(), b"foreign".to_vec()));
    }
    let disk = disk_with_files(&files);
    let store = open(&disk, small_options(), Mode::Inline).unwrap();
    assert_eq!(list_objects(&store).await, expected);
    assert_eq!(disk.read("notes.txt").unwrap(), b"foreign");
    assert_eq!(disk.read("1.log").unwrap(), b"foreign");
}

#[tokio::test]
async fn reports_a_newer_format() {
    let (mut files, _) = files_after_workload(&small_options()).await;
    let snapshot = files
        .iter()
        .position(|(name, _)| name.ends_with(".snapshot"))
        .unwrap();
    let bytes = &mut files[snapshot].1;
    bytes[8] = 9;
    let checksum = crc32fast::hash(&bytes[..60]);
    bytes[60..64].copy_from_slice(&checksum.to_le_bytes());
    let error = open(&disk_with_files(&files), small_options(), Mode::Inline).unwrap_err();
    assert!(
        matches!(
            error,
            OpenError::Format {
                found: 9,
                supported: 1,
                ..
            }
        ),
        "{error}"
    );
}
