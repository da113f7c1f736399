//! Checksummed frames, laid out as in the log of `store`.

/// Not UTF-8, so it is never part of an object's JSON, and of a ciphertext only by chance.
const MARK: [u8; 4] = [0xf8, b'f', b'r', 0xff];

/// Bytes in front of a frame's payload.
pub(crate) const FRAME: usize = 12;

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    let mut part = [0; 4];
    part.copy_from_slice(&bytes[offset..offset + 4]);
    u32::from_le_bytes(part)
}

fn checksum(salt: u32, length: u32, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&salt.to_le_bytes());
    hasher.update(&length.to_le_bytes());
    hasher.update(payload);
    hasher.finalize()
}

/// Fills in the first [`FRAME`] bytes of a frame.
pub(crate) fn end(buffer: &mut [u8], salt: u32) {
    let (front, payload) = buffer.split_at_mut(FRAME);
    let length = u32::try_from(payload.len()).expect("batches and chunks are far below 4 GiB");
    front[..4].copy_from_slice(&MARK);
    front[4..8].copy_from_slice(&length.to_le_bytes());
    front[8..].copy_from_slice(&checksum(salt, length, payload).to_le_bytes());
}

/// How long the payload claims to be, if the bytes begin as a frame does.
pub(crate) fn length(bytes: &[u8]) -> Option<u32> {
    let front = bytes.get(..FRAME)?;
    (front[..4] == MARK).then(|| u32_at(front, 4))
}

/// The payload of the frame at an offset, `None` if there is no whole one.
pub(crate) fn read(file: &[u8], offset: usize, salt: u32) -> Option<&[u8]> {
    let bytes = file.get(offset..)?;
    let length = length(bytes)?;
    let payload = bytes[FRAME..].get(..usize::try_from(length).ok()?)?;
    (checksum(salt, length, payload) == u32_at(bytes, 8)).then_some(payload)
}

/// Where the next whole frame begins at or behind an offset.
pub(crate) fn find(file: &[u8], offset: usize, salt: u32) -> Option<usize> {
    let rest = file.get(offset..)?;
    memchr::memmem::find_iter(rest, &MARK)
        .map(|at| offset + at)
        .find(|at| read(file, *at, salt).is_some())
}
