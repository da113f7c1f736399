//! What a build has read, so that a commit that changes none of it needs no build.

use std::path::Path;

use fleet_api::entry::Digest;

use super::filter::patterns;
use super::foreign::Definitions;
use super::inputs::IGNORE_FILE;
use super::{MAX_BYTES, is_manifest};
use crate::fetch::tree::{Entry, Tree};

/// How much of an entry a build depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Extent {
    /// Whether it exists, its type, a link's target and a submodule's commit.
    Type,
    /// Also a file's bytes, or the names in a directory.
    Content,
    /// What the objects of Flux and Argo CD say about it, anywhere in the repository.
    Definitions,
    /// Whether any `.sourceignore` of the repository has a pattern.
    IgnorePatterns,
}

pub(super) type Access = (Box<Path>, Extent);

/// What a build has read from a commit, including the files that it looked for and did not find.
#[derive(Debug)]
pub(crate) struct ReadSet {
    accesses: Box<[Access]>,
    digest: Digest,
}

impl ReadSet {
    pub(super) fn new(accesses: Box<[Access]>, tree: &Tree) -> Self {
        Self {
            digest: digest(&accesses, tree),
            accesses,
        }
    }

    /// Returns whether the build has read a file, or has listed its directory.
    pub(crate) fn has(&self, file: &Path) -> bool {
        self.accesses.iter().any(|(path, extent)| {
            **path == *file || *extent == Extent::Content && Some(&**path) == file.parent()
        })
    }

    /// Returns whether the build would read the same from another commit.
    pub(crate) fn is_unchanged_in(&self, tree: &Tree) -> bool {
        digest(&self.accesses, tree) == self.digest
    }
}

/// Reads a commit's definitions, once for all its Sources.
pub(super) fn definitions(tree: &Tree) -> &Definitions {
    tree.definitions.get_or_init(|| {
        let mut found = Definitions::default();
        for file in tree.paths().filter(|it| is_manifest(it)) {
            found.add_file(file, &tree.read(file, MAX_BYTES as u64).unwrap_or_default());
        }
        found
    })
}

pub(super) fn has_ignore_patterns(tree: &Tree) -> bool {
    tree.paths().any(|it| {
        it.ends_with(IGNORE_FILE)
            && tree
                .read(it, MAX_BYTES as u64)
                .is_ok_and(|it| !patterns(&it).is_empty())
    })
}

fn digest(accesses: &[Access], tree: &Tree) -> Digest {
    let mut encoded = tree.tools.clone().into_bytes();
    let mut push =
        |tag: u8, bytes: &[u8]| encoded.extend([&[tag], &bytes.len().to_le_bytes()[..], bytes].concat());
    for (path, extent) in accesses {
        match (extent, tree.get(path)) {
            (Extent::Definitions, _) => push(
                definitions(tree).has_flux.into(),
                definitions(tree).warnings(path).concat().as_bytes(),
            ),
            (Extent::IgnorePatterns, _) => push(has_ignore_patterns(tree).into(), b""),
            (_, None) => push(b'n', b""),
            (_, Some(Entry::Link(target))) => push(b'l', target.as_os_str().as_encoded_bytes()),
            (_, Some(Entry::Submodule(commit))) => push(b's', commit.as_bytes()),
            (Extent::Type, Some(Entry::File { .. })) => push(b'f', b""),
            (Extent::Type, Some(Entry::Directory(_))) => push(b'd', b""),
            (Extent::Content, Some(Entry::File { digest, .. })) => push(b'f', digest),
            (Extent::Content, Some(Entry::Directory(names))) => {
                push(b'd', names.join("/".as_ref()).as_encoded_bytes())
            }
        }
    }
    Digest::from_bytes(&encoded)
}
