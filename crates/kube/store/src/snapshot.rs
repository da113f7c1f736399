//! Snapshots: all objects at one revision in one file, which replaces the log before it.

use std::io;

use clock::disk::Disk;
use storage_api::packed::{Malformed, Reader};
use storage_api::{Object, Revision};

use crate::codec::{self, DecodeError, Decoder, Record};
use crate::encryption::Encryption;
use crate::error::OpenError;
use crate::frame::{self, Header};
use crate::frame_reader::FrameReader;
use crate::recover::corruption_error;
use crate::resident::ResidentObject;
use crate::segment::{Failure, classify_failure, fatal};

pub(crate) const TEMPORARY: &str = "snapshot.tmp";

/// A frame is closed once it is this large.
const CHUNK: usize = 1 << 20;

const OBJECTS: u8 = 2;
const END: u8 = 3;

pub(crate) fn file_name(revision: Revision) -> String {
    format!("{:016x}.snapshot", revision.0)
}

/// Writes a snapshot durably (temporary file, sync, rename, directory sync) and returns its size. On a full disk no
/// file remains.
pub(crate) fn write(
    disk: &dyn Disk,
    header: &Header,
    objects: &[ResidentObject],
    encryption: &Encryption,
) -> Result<u64, Failure> {
    let result = write_temporary(disk, header, objects, encryption);
    if matches!(result, Err(Failure::Full | Failure::NoDescriptor)) {
        match disk.remove(TEMPORARY) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(fatal("remove", TEMPORARY, &error)),
        }
    }
    let bytes = result?;
    let name = file_name(Revision(header.revision));
    disk.rename(TEMPORARY, &name)
        .map_err(|error| fatal("rename to", &name, &error))?;
    disk.sync_directory()
        .map_err(|error| fatal("sync the directory of", &name, &error))?;
    Ok(bytes)
}

fn write_temporary(
    disk: &dyn Disk,
    header: &Header,
    objects: &[ResidentObject],
    encryption: &Encryption,
) -> Result<u64, Failure> {
    let mut file = disk
        .create(TEMPORARY)
        .map_err(|error| classify_failure("create", TEMPORARY, &error))?;
    let (bytes, salt) = header.encode();
    let mut offset = 0;
    let mut append = |bytes: &[u8]| {
        let at = offset;
        offset += bytes.len() as u64;
        file.write_at(at, bytes)
            .map_err(|error| classify_failure("write to", TEMPORARY, &error))
    };
    append(&bytes)?;
    let mut buffer = Vec::with_capacity(CHUNK + CHUNK / 4);
    let mut rest = objects;
    while !rest.is_empty() {
        frame::begin(&mut buffer);
        buffer.push(OBJECTS);
        while let Some((object, tail)) = rest.split_first() {
            if buffer.len() >= CHUNK {
                break;
            }
            codec::put(&mut buffer, &object.load(), encryption);
            rest = tail;
        }
        frame::end(&mut buffer, salt);
        append(&buffer)?;
    }
    frame::begin(&mut buffer);
    buffer.push(END);
    frame::end(&mut buffer, salt);
    append(&buffer)?;
    file.sync().map_err(|error| fatal("sync", TEMPORARY, &error))?;
    Ok(offset)
}

/// Reads the objects of a snapshot whose header is already read.
pub(crate) fn read(
    file: &mut FrameReader<'_>,
    header: &Header,
    salt: u32,
    decoder: &mut Decoder,
    mut load: impl FnMut(Object),
) -> Result<(), OpenError> {
    let mut count = 0;
    loop {
        let offset = file.end;
        let corruption =
            |reason: &str| corruption_error(&file_name(Revision(header.revision)), offset, reason.to_owned());
        let payload = file
            .frame(salt)?
            .ok_or_else(|| corruption("a checksum of the snapshot is wrong"))?;
        let mut reader = Reader::new(payload);
        match reader.byte() {
            Ok(OBJECTS) => {
                while !reader.is_done() {
                    match decoder.record(&mut reader) {
                        Ok(Record::Put(object)) => load(object),
                        Err(DecodeError::Key(error)) => return Err(error.into()),
                        Ok(Record::Delete(..)) | Err(DecodeError::Malformed) => {
                            return Err(corruption("an object of the snapshot cannot be read"));
                        }
                    }
                    count += 1;
                }
            }
            Ok(END) if count == header.count => return Ok(()),
            Ok(END) => {
                let reason = format!(
                    "the snapshot has {count} objects, but its header declares {}",
                    header.count
                );
                return Err(corruption(&reason));
            }
            Ok(_) | Err(Malformed) => return Err(corruption("a record of the snapshot has an unknown type")),
        }
    }
}
