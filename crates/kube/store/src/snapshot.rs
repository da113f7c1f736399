//! Snapshots: all objects at one revision in one file, which replaces the log before it.

use std::io;

use clock::disk::Disk;
use storage_api::packed::{Malformed, Reader};
use storage_api::{Object, Revision};

use crate::codec::{self, DecodeError, Decoder, Record};
use crate::encryption::Encryption;
use crate::error::OpenError;
use crate::frame::{self, FileHeader};
use crate::frame_reader::FrameReader;
use crate::recover::corruption_error;
use crate::resident::InMemoryObject;
use crate::segment::{WriteFailure, classify_failure, fatal_failure};

pub(crate) const TEMPORARY_FILE: &str = "snapshot.tmp";

/// A frame is closed once it is this large.
const FRAME_TARGET_BYTES: usize = 1 << 20;

const OBJECTS_TAG: u8 = 2;
const END_TAG: u8 = 3;

pub(crate) fn file_name(revision: Revision) -> String {
    format!("{:016x}.snapshot", revision.0)
}

/// Writes a snapshot durably (temporary file, sync, rename, directory sync) and returns its size. On a full disk no
/// file remains.
pub(crate) fn write(
    disk: &dyn Disk,
    header: &FileHeader,
    objects: &[InMemoryObject],
    encryption: &Encryption,
) -> Result<u64, WriteFailure> {
    let result = write_temporary(disk, header, objects, encryption);
    if matches!(
        result,
        Err(WriteFailure::DiskFull | WriteFailure::TooManyOpenFiles)
    ) {
        match disk.remove(TEMPORARY_FILE) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(fatal_failure("remove", TEMPORARY_FILE, &error)),
        }
    }
    let bytes = result?;
    let name = file_name(Revision(header.revision));
    disk.rename(TEMPORARY_FILE, &name)
        .map_err(|error| fatal_failure("rename to", &name, &error))?;
    disk.sync_directory()
        .map_err(|error| fatal_failure("sync the directory of", &name, &error))?;
    Ok(bytes)
}

fn write_temporary(
    disk: &dyn Disk,
    header: &FileHeader,
    objects: &[InMemoryObject],
    encryption: &Encryption,
) -> Result<u64, WriteFailure> {
    let mut file = disk
        .create(TEMPORARY_FILE)
        .map_err(|error| classify_failure("create", TEMPORARY_FILE, &error))?;
    let (bytes, salt) = header.encode();
    let mut offset = 0;
    let mut append = |bytes: &[u8]| {
        let at = offset;
        offset += bytes.len() as u64;
        file.write_at(at, bytes)
            .map_err(|error| classify_failure("write to", TEMPORARY_FILE, &error))
    };
    append(&bytes)?;
    let mut buffer = Vec::with_capacity(FRAME_TARGET_BYTES + FRAME_TARGET_BYTES / 4);
    let mut rest = objects;
    while !rest.is_empty() {
        frame::begin(&mut buffer);
        buffer.push(OBJECTS_TAG);
        while let Some((object, tail)) = rest.split_first() {
            if buffer.len() >= FRAME_TARGET_BYTES {
                break;
            }
            codec::encode_put(&mut buffer, &object.to_object(), encryption);
            rest = tail;
        }
        frame::write_prefix(&mut buffer, salt);
        append(&buffer)?;
    }
    frame::begin(&mut buffer);
    buffer.push(END_TAG);
    frame::write_prefix(&mut buffer, salt);
    append(&buffer)?;
    file.sync()
        .map_err(|error| fatal_failure("sync", TEMPORARY_FILE, &error))?;
    Ok(offset)
}

/// Reads the objects of a snapshot whose header is already read.
pub(crate) fn read(
    file: &mut FrameReader<'_>,
    header: &FileHeader,
    salt: u32,
    decoder: &mut Decoder,
    mut on_object: impl FnMut(Object),
) -> Result<(), OpenError> {
    let mut count = 0;
    loop {
        let offset = file.end_offset;
        let corruption =
            |reason: &str| corruption_error(&file_name(Revision(header.revision)), offset, reason.to_owned());
        let payload = file
            .next_frame(salt)?
            .ok_or_else(|| corruption("a checksum of the snapshot is wrong"))?;
        let mut reader = Reader::new(payload);
        match reader.read_byte() {
            Ok(OBJECTS_TAG) => {
                while !reader.is_done() {
                    match decoder.decode_record(&mut reader) {
                        Ok(Record::Put(object)) => on_object(object),
                        Err(DecodeError::Key(error)) => return Err(error.into()),
                        Ok(Record::Delete(..)) | Err(DecodeError::Malformed) => {
                            return Err(corruption("an object of the snapshot cannot be read"));
                        }
                    }
                    count += 1;
                }
            }
            Ok(END_TAG) if count == header.object_count => return Ok(()),
            Ok(END_TAG) => {
                let reason = format!(
                    "the snapshot has {count} objects, but its header declares {}",
                    header.object_count
                );
                return Err(corruption(&reason));
            }
            Ok(_) | Err(Malformed) => return Err(corruption("a record of the snapshot has an unknown type")),
        }
    }
}
