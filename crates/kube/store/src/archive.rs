//! The backup format: folders of files as one byte stream with a checksum trailer.
//!
//! An archive logs file operations. The writer performs them on one [`Disk`] per folder, and the reader replays them on
//! other disks. Entry points: [`Archive`] and [`unpack`].
//!
//! The header is `tombolo backup`, a zero and a version byte. Each record is a kind byte, a payload length (four bytes,
//! little endian) and the payload. The last record holds the revision and the object count (eight bytes each) and the
//! SHA-256 of all preceding bytes.

use std::fmt;
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use clock::disk::{Disk, DiskFile};
use sha2::{Digest as _, Sha256};
use storage_api::Revision;

use crate::BackupInfo;

const MAGIC: &[u8; 15] = b"tombolo backup\0";
/// The version that this program writes, and the newest that it reads.
const VERSION: u8 = 1;
/// Bounds the allocation that a corrupt length can cause. Writers stay below it.
const MAX_PAYLOAD_BYTES: usize = 4 << 20;

const RECORD_FOLDER: u8 = 1;
const RECORD_CREATE: u8 = 2;
const RECORD_DATA: u8 = 3;
const RECORD_RENAME: u8 = 4;
const RECORD_TRAILER: u8 = 5;
/// The revision, the object count and the checksum.
const TRAILER_BYTES: u32 = 8 + 8 + 32;

#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("the file is not a backup")]
    BadMagic,
    #[error(
        "the archive has format {0}, but this version reads format {VERSION}: use the newer version that wrote it"
    )]
    Version(u8),
    #[error("the archive is truncated after {0} bytes")]
    Truncated(u64),
    #[error("the archive is corrupt: {0}")]
    Corrupt(String),
    #[error("the archive cannot be read or written")]
    Io(#[from] io::Error),
    #[error("the archive's contents cannot be written")]
    Unpack(#[source] io::Error),
}

/// Writes an archive.
pub struct Archive(Arc<Mutex<HashingWriter>>);

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive").finish_non_exhaustive()
    }
}

struct HashingWriter {
    out: Box<dyn Write + Send>,
    hash: Sha256,
    bytes: u64,
}

impl HashingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        self.out.write_all(bytes)
    }

    fn write_record(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let length = u32::try_from(payload.len()).expect("callers split large payloads into chunks");
        self.write(&[kind])?;
        self.write(&length.to_le_bytes())?;
        self.write(payload)
    }
}

impl Archive {
    /// Writes the header.
    ///
    /// # Errors
    /// I/O errors from `out`.
    pub fn new(out: impl Write + Send + 'static) -> io::Result<Self> {
        let mut output = HashingWriter {
            out: Box::new(out),
            hash: Sha256::new(),
            bytes: 0,
        };
        output.write(MAGIC)?;
        output.write(&[VERSION])?;
        Ok(Self(Arc::new(Mutex::new(output))))
    }

    /// Starts the next folder. The previous one must no longer be used.
    ///
    /// # Errors
    /// I/O errors from the output.
    pub fn folder(&self, name: &str) -> io::Result<impl Disk + use<>> {
        let folder = ArchiveFolder(self.0.clone());
        folder.write_record(RECORD_FOLDER, name.as_bytes())?;
        Ok(folder)
    }

    /// Writes the trailer and returns the archive's size.
    ///
    /// # Errors
    /// I/O errors from the output.
    pub fn finish(self, info: BackupInfo) -> io::Result<u64> {
        let mut output = self.0.locked();
        output.write(&[RECORD_TRAILER])?;
        output.write(&TRAILER_BYTES.to_le_bytes())?;
        output.write(&info.revision.0.to_le_bytes())?;
        output.write(&info.objects.to_le_bytes())?;
        let checksum = output.hash.clone().finalize();
        output.write(&checksum)?;
        output.out.flush()?;
        Ok(output.bytes)
    }
}

/// A write-only disk that records its operations.
struct ArchiveFolder(Arc<Mutex<HashingWriter>>);

impl fmt::Debug for ArchiveFolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Folder").finish_non_exhaustive()
    }
}

fn write_only_error() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "an archive is write-only")
}

impl ArchiveFolder {
    fn write_record(&self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let mut output = self.0.locked();
        output.write_record(kind, payload)
    }
}

impl Disk for ArchiveFolder {
    fn list(&self) -> io::Result<Vec<String>> {
        Err(write_only_error())
    }

    fn read(&self, _name: &str) -> io::Result<Vec<u8>> {
        Err(write_only_error())
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.write_record(RECORD_CREATE, name.as_bytes())?;
        Ok(Box::new(AppendOnlyFile {
            folder: Self(self.0.clone()),
            length: 0,
        }))
    }

    fn open(&self, _name: &str) -> io::Result<Box<dyn DiskFile>> {
        Err(write_only_error())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.write_record(RECORD_RENAME, format!("{from}/{to}").as_bytes())
    }

    fn remove(&self, _name: &str) -> io::Result<()> {
        Err(write_only_error())
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }
}

/// The most recently created file.
#[derive(Debug)]
struct AppendOnlyFile {
    folder: ArchiveFolder,
    length: u64,
}

impl DiskFile for AppendOnlyFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if offset != self.length {
            return Err(write_only_error());
        }
        for part in bytes.chunks(MAX_PAYLOAD_BYTES / 4) {
            self.folder.write_record(RECORD_DATA, part)?;
        }
        self.length += bytes.len() as u64;
        Ok(())
    }

    fn reserve(&mut self, _size: u64) -> io::Result<()> {
        Ok(())
    }

    fn truncate(&mut self, _size: u64) -> io::Result<()> {
        Err(write_only_error())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The summary of an unpacked archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contents {
    pub info: BackupInfo,
    /// The archive's size.
    pub bytes: u64,
}

/// Returns the disk for a folder name.
pub type OpenFolder<'a> = &'a mut dyn FnMut(&str) -> io::Result<Option<Arc<dyn Disk>>>;

/// Reads an archive and writes each folder to the disk that `open` returns for it. If `open` returns `None`, the
/// folder is skipped. Do not use the disks unless this function succeeds, because the checksum is verified last.
pub fn unpack(from: &mut dyn Read, open: OpenFolder<'_>) -> Result<Contents, ArchiveError> {
    let mut input = HashingReader {
        from,
        hash: Sha256::new(),
        bytes: 0,
    };
    let mut header = [0; 16];
    input.read_exact(&mut header)?;
    if header[..15] != MAGIC[..] {
        return Err(ArchiveError::BadMagic);
    }
    if header[15] != VERSION {
        return Err(ArchiveError::Version(header[15]));
    }
    let mut target = UnpackTarget::default();
    loop {
        let mut record_prefix = [0; 5];
        input.read_exact(&mut record_prefix)?;
        let [kind, length @ ..] = record_prefix;
        let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
        if length > MAX_PAYLOAD_BYTES {
            return Err(corruption_error(&input, "a record has an invalid length"));
        }
        if kind == RECORD_TRAILER {
            return input.read_trailer(length, target);
        }
        let mut payload = vec![0; length];
        input.read_exact(&mut payload)?;
        match kind {
            RECORD_DATA => target.write_data(&payload).map_err(ArchiveError::Unpack)?,
            RECORD_FOLDER | RECORD_CREATE | RECORD_RENAME => {
                let Ok(text) = std::str::from_utf8(&payload) else {
                    return Err(corruption_error(&input, "a file name is not valid UTF-8"));
                };
                match kind {
                    RECORD_FOLDER => target.start_folder(text, open)?,
                    RECORD_CREATE => target.create(text).map_err(ArchiveError::Unpack)?,
                    _ => {
                        let names = text.split_once('/');
                        let (from, to) =
                            names.ok_or_else(|| corruption_error(&input, "a rename record has no name"))?;
                        target.rename(from, to).map_err(ArchiveError::Unpack)?;
                    }
                }
            }
            _ => return Err(corruption_error(&input, "a record has an unknown type")),
        }
    }
}

fn corruption_error(input: &HashingReader<'_>, why: &str) -> ArchiveError {
    ArchiveError::Corrupt(format!("{why} (before byte {})", input.bytes))
}

struct HashingReader<'a> {
    from: &'a mut dyn Read,
    hash: Sha256,
    bytes: u64,
}

impl HashingReader<'_> {
    fn read_exact(&mut self, buffer: &mut [u8]) -> Result<(), ArchiveError> {
        match self.from.read_exact(buffer) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Err(ArchiveError::Truncated(self.bytes));
            }
            Err(error) => return Err(error.into()),
        }
        self.hash.update(&*buffer);
        self.bytes += buffer.len() as u64;
        Ok(())
    }

    fn read_trailer(mut self, length: usize, target: UnpackTarget) -> Result<Contents, ArchiveError> {
        if length != TRAILER_BYTES as usize {
            return Err(corruption_error(&self, "the trailer has an invalid length"));
        }
        let (mut revision, mut objects) = ([0; 8], [0; 8]);
        self.read_exact(&mut revision)?;
        self.read_exact(&mut objects)?;
        let checksum = self.hash.clone().finalize();
        let mut stored_checksum = [0; 32];
        self.read_exact(&mut stored_checksum)?;
        if checksum[..] != stored_checksum {
            return Err(ArchiveError::Corrupt("the checksum is wrong".to_owned()));
        }
        let mut extra_byte = [0; 1];
        if self.from.read(&mut extra_byte)? > 0 {
            return Err(ArchiveError::Corrupt("data follows the trailer".to_owned()));
        }
        target.close().map_err(ArchiveError::Unpack)?;
        Ok(Contents {
            info: BackupInfo {
                revision: Revision(u64::from_le_bytes(revision)),
                objects: u64::from_le_bytes(objects),
            },
            bytes: self.bytes,
        })
    }
}

/// The destination of unpacked records.
#[derive(Default)]
struct UnpackTarget {
    folder: Option<Arc<dyn Disk>>,
    file: Option<(Box<dyn DiskFile>, u64)>,
}

impl UnpackTarget {
    fn start_folder(&mut self, name: &str, open: OpenFolder<'_>) -> Result<(), ArchiveError> {
        std::mem::take(self).close().map_err(ArchiveError::Unpack)?;
        self.folder = open(name)?;
        Ok(())
    }

    fn create(&mut self, name: &str) -> io::Result<()> {
        self.finish_file()?;
        if let Some(folder) = &self.folder {
            self.file = Some((folder.create(name)?, 0));
        }
        Ok(())
    }

    fn write_data(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some((file, length)) = &mut self.file {
            file.write_at(*length, bytes)?;
            *length += bytes.len() as u64;
        }
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.finish_file()?;
        if let Some(folder) = &self.folder {
            folder.rename(from, to)?;
        }
        Ok(())
    }

    fn finish_file(&mut self) -> io::Result<()> {
        if let Some((mut file, _)) = self.file.take() {
            file.sync()?;
        }
        Ok(())
    }

    fn close(mut self) -> io::Result<()> {
        self.finish_file()?;
        if let Some(folder) = &self.folder {
            folder.sync_directory()?;
        }
        Ok(())
    }
}
