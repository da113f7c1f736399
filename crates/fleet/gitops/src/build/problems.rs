//! Collects the problems of a commit, and finds their files and lines.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use fleet_api::feed::Feed;
use runtime::Chain;

use super::files::Files;
use super::is_manifest;

/// Why a commit cannot be built. Each message starts with a file, or is about an object whose file is yet to be found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Problems(Vec<(Option<Feed>, String)>);

impl From<String> for Problems {
    fn from(message: String) -> Self {
        Self(vec![(None, message)])
    }
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut seen = BTreeSet::new();
        let messages = Vec::from_iter(self.0.iter().map(|it| &*it.1).filter(|it| seen.insert(*it)));
        f.write_str(&messages.join("\nerror: "))
    }
}

impl Problems {
    /// The message names the object. The builder adds its file and line.
    pub(crate) fn of_object(object: Feed, message: String) -> Self {
        Self(vec![(Some(object), message)])
    }

    pub(crate) fn add(&mut self, problems: impl Into<Self>) {
        self.0.extend(problems.into().0);
    }

    /// Keeps the problems of a result, so that the build can go on.
    pub(crate) fn record<T>(&mut self, result: Result<T, impl Into<Self>>) -> Option<T> {
        result.map_err(|it| self.add(it)).ok()
    }

    pub(crate) fn finish(self) -> Result<(), Self> {
        if self.0.is_empty() { Ok(()) } else { Err(self) }
    }

    pub(crate) fn map(self, edit: impl Fn(&str) -> String) -> Self {
        Self(self.0.into_iter().map(|it| (it.0, edit(&it.1))).collect())
    }

    pub(crate) fn locate(self, locations: &Locations) -> Self {
        self.locate_with(|it| locations.find(it))
    }

    pub(crate) fn locate_with(mut self, find: impl Fn(&Feed) -> Option<String>) -> Self {
        for (object, message) in &mut self.0 {
            if let Some(position) = object.take().and_then(|it| find(&it)) {
                *message = format!("{position}: {message}");
            }
        }
        self
    }
}

impl super::Build {
    /// Returns the hub's refusals of this build, each with its file and line.
    pub fn problems(&self, error: application::Error) -> Problems {
        let errors = error
            .flatten()
            .into_iter()
            .filter(|it| !matches!(it, application::Error::NothingChanged));
        let located = errors.map(|error| {
            let mut positions = error.object().into_iter().flat_map(|it| {
                self.locations()
                    .candidates(it, error.directory().unwrap_or_default())
            });
            let mut message = format!(
                "{}{}",
                positions.next().map(|it| it + ": ").unwrap_or_default(),
                Chain(&error)
            );
            if matches!(error, application::Error::Duplicate(_)) {
                message.extend(positions.next().map(|it| format!("; see also {it}")));
            }
            (None, message)
        });
        Problems(located.collect())
    }
}

/// Returns `FILE: line N` for a field of a document, such as `.resources[0]`.
pub(crate) fn position(file: &Path, bytes: &[u8], document: usize, field: &str) -> String {
    let found = codec::yaml::locate(
        &application::decode_text(bytes).unwrap_or_default(),
        document,
        field,
    );
    format!("{}: line {}", file.display(), found.map_or(1, |it| it.0))
}

/// Returns the first line of each document, in one pass.
fn first_lines(bytes: &[u8]) -> Vec<usize> {
    let (text, mut lines, mut before) = (application::decode_text(bytes).unwrap_or_default(), Vec::new(), 0);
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
