//! The protobuf wire format: varints, tags, lengths.

use clock::varint;

use crate::protobuf::Error;

/// Wire type of integers and booleans.
pub(crate) const VARINT: u8 = 0;
/// Wire type of doubles.
pub(crate) const FIXED64: u8 = 1;
/// Wire type of text, bytes and messages.
pub(crate) const BYTES: u8 = 2;
const GROUP: u8 = 3;
const GROUP_END: u8 = 4;
const FIXED32: u8 = 5;

pub(crate) fn read_varint(input: &mut &[u8]) -> Result<u64, Error> {
    varint::read(input).ok_or(Error::Malformed)
}

/// Reads a field's number and wire type; `None` at the end.
pub(crate) fn read_tag(input: &mut &[u8]) -> Result<Option<(u32, u8)>, Error> {
    if input.is_empty() {
        return Ok(None);
    }
    let tag = read_varint(input)?;
    let wire_type = u8::try_from(tag & 7).unwrap_or(7);
    match u32::try_from(tag >> 3) {
        Ok(number) if number > 0 => Ok(Some((number, wire_type))),
        _ => Err(Error::Malformed),
    }
}

/// Reads a length and that many bytes.
pub(crate) fn read_bytes<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], Error> {
    let length = usize::try_from(read_varint(input)?).map_err(|_| Error::Malformed)?;
    let (bytes, rest) = input.split_at_checked(length).ok_or(Error::Malformed)?;
    *input = rest;
    Ok(bytes)
}

/// Reads eight little-endian bytes.
pub(crate) fn read_fixed64(input: &mut &[u8]) -> Result<u64, Error> {
    let (bytes, rest) = input.split_first_chunk::<8>().ok_or(Error::Malformed)?;
    *input = rest;
    Ok(u64::from_le_bytes(*bytes))
}

pub(crate) fn text(bytes: &[u8]) -> Result<&str, Error> {
    std::str::from_utf8(bytes).map_err(|_| Error::field("must be valid UTF-8"))
}

/// Skips a field's value.
pub(crate) fn skip(input: &mut &[u8], wire_type: u8, number: u32, depth: usize) -> Result<(), Error> {
    match wire_type {
        VARINT => read_varint(input).map(drop),
        FIXED64 => read_fixed64(input).map(drop),
        BYTES => read_bytes(input).map(drop),
        FIXED32 => {
            *input = input.get(4..).ok_or(Error::Malformed)?;
            Ok(())
        }
        GROUP => {
            let depth = depth.checked_sub(1).ok_or(Error::TooDeep)?;
            loop {
                match read_tag(input)? {
                    None => return Err(Error::Malformed),
                    Some((end, GROUP_END)) => {
                        return if end == number {
                            Ok(())
                        } else {
                            Err(Error::Malformed)
                        };
                    }
                    Some((inner, wire_type)) => skip(input, wire_type, inner, depth)?,
                }
            }
        }
        _ => Err(Error::Malformed),
    }
}

/// Appends a field's number and wire type.
pub(crate) fn put_tag(out: &mut Vec<u8>, number: u32, wire_type: u8) {
    varint::write(out, (u64::from(number) << 3) | u64::from(wire_type));
}

/// Appends a field of bytes or text.
pub(crate) fn put_bytes(out: &mut Vec<u8>, number: u32, value: &[u8]) {
    put_tag(out, number, BYTES);
    varint::write(out, u64::try_from(value.len()).unwrap_or(u64::MAX));
    out.extend_from_slice(value);
}

pub(crate) fn put_int(out: &mut Vec<u8>, number: u32, value: i64) {
    put_tag(out, number, VARINT);
    varint::write(out, value.cast_unsigned());
}

/// Appends a field of eight bytes.
pub(crate) fn put_double(out: &mut Vec<u8>, number: u32, value: f64) {
    put_tag(out, number, FIXED64);
    out.extend_from_slice(&value.to_bits().to_le_bytes());
}

/// Appends a message field; its length goes in front once its body is written.
pub(crate) fn put_message<T>(out: &mut Vec<u8>, number: u32, body: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    put_tag(out, number, BYTES);
    // Most messages are short, so reserve one byte for the length and shift the body if it needs more.
    let length_offset = out.len();
    out.push(0);
    let result = body(out);
    let length = out.len() - length_offset - 1;
    match u8::try_from(length) {
        Ok(short) if short < 0x80 => out[length_offset] = short,
        _ => {
            let mut prefix = Vec::with_capacity(10);
            varint::write(&mut prefix, u64::try_from(length).unwrap_or(u64::MAX));
            out.splice(length_offset..=length_offset, prefix);
        }
    }
    result
}
