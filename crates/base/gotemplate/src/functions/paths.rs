//! Functions on slash-separated paths. The `os` forms behave as on Linux.

use super::{FunctionSpec, boolean, string};

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `s` string.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("base osBase", "s", |call| {
        match call.bytes_arg(0).rsplit(is_slash).find(|name| !name.is_empty()) {
            Some(name) => string(name),
            None => string(if call.bytes_arg(0).is_empty() { "." } else { "/" }),
        }
    }),
    ("dir osDir", "s", |call| {
        string(clean(split_dir_and_file(call.bytes_arg(0)).0))
    }),
    ("clean osClean", "s", |call| string(clean(call.bytes_arg(0)))),
    ("ext osExt", "s", |call| {
        let (_, name) = split_dir_and_file(call.bytes_arg(0));
        string(&name[memchr::memrchr(b'.', name).unwrap_or(name.len())..])
    }),
    ("isAbs osIsAbs", "s", |call| {
        boolean(call.bytes_arg(0).starts_with(b"/"))
    }),
];

fn is_slash(byte: &u8) -> bool {
    *byte == b'/'
}

fn split_dir_and_file(path: &[u8]) -> (&[u8], &[u8]) {
    path.split_at(path.iter().rposition(is_slash).map_or(0, |slash| slash + 1))
}

fn clean(path: &[u8]) -> Vec<u8> {
    let is_absolute = path.starts_with(b"/");
    let mut segments: Vec<&[u8]> = Vec::new();
    for name in path.split(is_slash) {
        match name {
            b"" | b"." => {}
            b".." if is_absolute || segments.last().is_some_and(|last| last != b"..") => drop(segments.pop()),
            _ => segments.push(name),
        }
    }
    match (is_absolute, segments.join(&b'/')) {
        (true, joined) => [b"/", &joined[..]].concat(),
        (false, joined) if joined.is_empty() => b".".to_vec(),
        (false, joined) => joined,
    }
}
