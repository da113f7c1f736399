//! Finds the file and line of an object that a finding is about.

use std::collections::BTreeSet;

use std::path::{Path, PathBuf};

use adoption::{Describe as _, Finding, Findings};
use fleet_api::feed::Feed;
use runtime::Chain;

use super::files::Files;
use super::is_manifest;

/// Adds its file to each finding that starts with an object.
pub(crate) fn locate(findings: Findings, find: impl Fn(&Feed) -> Option<String>) -> Findings {
    findings.edit(|it| match it.unlocated().and_then(&find) {
        Some(position) => it.in_file(position),
        None => it,
    })
}

impl super::Build {
    /// Returns the hub's refusals of this build, each with its file and line.
    pub fn problems(&self, error: application::Error) -> Findings {
        let errors = error
            .flatten()
            .into_iter()
            .filter(|it| !matches!(it, application::Error::NothingChanged));
        let located = errors.map(|error| {
            let mut positions = error.object().into_iter().flat_map(|it| {
                self.locations()
                    .candidates(it, error.directory().unwrap_or_default())
            });
            let (position, mut finding) = (positions.next(), Finding::from(Chain(&error).to_string()));
            if matches!(error, application::Error::Duplicate(_)) {
                finding.remedy = positions.next().map(|it| format!("see also {it}").into());
            }
            position
                .into_iter()
                .fold(finding, |finding, it| finding.in_file(it))
        });
        located.collect()
    }
}

/// Returns `FILE: line N` for a field of a document, such as `.resources[0]`.
pub(crate) fn position(file: &Path, bytes: &[u8], document: usize, field: &str) -> String {
    let found = codec::yaml::locate(&machinery::encoding::decode_lossy(bytes), document, field);
    format!("{}: line {}", file.display(), found.map_or(1, |it| it.0))
}

/// Returns the first line of each document, in one pass.
fn first_lines(bytes: &[u8]) -> Vec<usize> {
    let (text, mut lines, mut before) = (machinery::encoding::decode_lossy(bytes), Vec::new(), 0);
    for document in text.split("\n---") {
        lines.extend(codec::yaml::locate(document, 0, "").map(|it| before + it.0));
        before += document.split('\n').count();
    }
    lines
}

struct Document {
    object: Feed,
    size: usize,
    file: PathBuf,
    line: usize,
}

/// Where the objects of a build are written.
pub(crate) struct Locations {
    /// Sorted by name.
    documents: Vec<Document>,
}

impl Locations {
    pub(crate) fn new(repo: &Files, files: &BTreeSet<PathBuf>) -> Self {
        let mut documents = Vec::new();
        for file in files.iter().filter(|it| is_manifest(it)) {
            let bytes = repo.read(&repo.root.join(file)).unwrap_or_default();
            let lines = first_lines(&bytes);
            for (index, document) in application::documents(&bytes, &mut |_| {})
                .unwrap_or_default()
                .iter()
                .enumerate()
            {
                documents.extend(
                    machinery::json::items(&document["items"])
                        .chain([document])
                        .map(|it| Document {
                            object: Feed::from_object(it),
                            size: it.to_string().len(),
                            file: file.clone(),
                            line: lines.get(index).map_or(1, |it| *it),
                        }),
                );
            }
        }
        documents.sort_by(|a, b| a.object.name.cmp(&b.object.name));
        Self { documents }
    }

    pub(crate) fn locate(&self, findings: Findings) -> Findings {
        locate(findings, |it| self.find(it))
    }

    pub(crate) fn find(&self, object: &Feed) -> Option<String> {
        self.candidates(object, "").next()
    }

    /// Returns the positions of a directory's object, the most likely first. A kustomization may have changed the namespace, and
    /// added to the name. Of an object and its patches, the object is taken to be the largest.
    fn candidates(&self, object: &Feed, directory: &str) -> impl Iterator<Item = String> {
        let is_candidate =
            |it: &&Document| it.object.kind == object.kind && object.name.contains(&it.object.name);
        let named = &self.documents[self.documents.partition_point(|it| it.object.name < object.name)..];
        let mut found = Vec::from_iter(
            named
                .iter()
                .take_while(|it| it.object.name == object.name)
                .filter(is_candidate),
        );
        if found.is_empty() {
            found.extend(self.documents.iter().filter(is_candidate));
        }
        found.sort_by_key(|it| {
            (
                it.object.name.len(),
                it.file.starts_with(directory),
                it.object.namespace == object.namespace,
                it.size,
            )
        });
        found
            .into_iter()
            .rev()
            .map(|it| format!("{}: line {}", it.file.display(), it.line))
    }
}
