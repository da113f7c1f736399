//! Functions on slash-separated paths. The `os` forms behave as on Linux.

use super::{Row, boolean, string};

pub(super) const TABLE: &[Row] = &[
    ("base osBase", "s", |c| {
        match c.bytes(0).rsplit(is_slash).find(|name| !name.is_empty()) {
            Some(name) => string(name),
            None => string(if c.bytes(0).is_empty() { "." } else { "/" }),
        }
    }),
    ("dir osDir", "s", |c| string(clean(split_name(c.bytes(0)).0))),
    ("clean osClean", "s", |c| string(clean(c.bytes(0)))),
    ("ext osExt", "s", |c| {
        let (_, name) = split_name(c.bytes(0));
        string(&name[memchr::memrchr(b'.', name).unwrap_or(name.len())..])
    }),
    ("isAbs osIsAbs", "s", |c| boolean(c.bytes(0).starts_with(b"/"))),
];

fn is_slash(byte: &u8) -> bool {
    *byte == b'/'
}

fn split_name(path: &[u8]) -> (&[u8], &[u8]) {
    path.split_at(path.iter().rposition(is_slash).map_or(0, |slash| slash + 1))
}

fn clean(path: &[u8]) -> Vec<u8> {
    let is_absolute = path.starts_with(b"/");
    let mut names: Vec<&[u8]> = Vec::new();
    for name in path.split(is_slash) {
        match name {
            b"" | b"." => {}
            b".." if is_absolute || names.last().is_some_and(|last| last != b"..") => drop(names.pop()),
            _ => names.push(name),
        }
    }
    match (is_absolute, names.join(&b'/')) {
        (true, joined) => [b"/", &joined[..]].concat(),
        (false, joined) if joined.is_empty() => b".".to_vec(),
        (false, joined) => joined,
    }
}
