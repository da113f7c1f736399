//! Fetches or assembles the files of an [`Artifact`].

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use adoption::request::{Artifact, Copied, Origin};
use adoption::{Describe as _, Finding};

use crate::build::files::Files;
use crate::build::kustomize::MAX_INPUT_BYTES;
use crate::fetch::tree::Tree;
use crate::remotes::{Address, Remotes};

const DENIED: &str = "a tenant does not get the root's credentials, so give its repository a secretRef, or let the platform define it";

pub(super) struct Opened {
    /// Its remotes have the credentials of its own repository.
    pub(super) files: Files,
    /// What precedes a path in messages. Empty for the root's commit.
    prefix: String,
    /// The prefix and path that each copied file has come from.
    copied: BTreeMap<PathBuf, (String, PathBuf)>,
}

fn tree_of(
    files: impl IntoIterator<Item = (impl AsRef<Path>, Vec<u8>)>,
    remotes: &Remotes,
) -> Result<Files, Finding> {
    let mut archive = tar::Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        archive
            .append_data(&mut header, path, &*content)
            .map_err(|it| it.to_string())?;
    }
    Ok(Files::of_commit(
        &Tree::from_tar(&archive.get_ref()[..])?.into(),
        "",
        remotes,
    ))
}

impl Opened {
    pub(super) fn new(artifact: &Artifact, own: &Files) -> Result<Self, Finding> {
        let (root, mut copied) = (&own.remotes, BTreeMap::new());
        let fetch = |remotes: &Remotes, url: &str, reference: &str, further: &Remotes| {
            Ok::<_, Finding>((
                Files::of_commit(&remotes.repository(url, reference)?.1, url, further),
                format!("{}//", Address::parse(url)?),
            ))
        };
        let chart = |remotes: &Remotes, url: &str, name: &str, version: &str| {
            let files = helm_plan::archive::unpack(&remotes.chart(url, name, version)?)
                .map_err(|it| it.to_string())?;
            Ok::<_, Finding>((tree_of(files, &root.anonymous())?, format!("chart {name}/")))
        };
        let access = |it| {
            if artifact.is_whole {
                Ok(root.of_project(it))
            } else {
                root.of_repository(it)
            }
        };
        let further = if artifact.is_whole {
            root.clone()
        } else {
            root.anonymous()
        };
        let (files, prefix) = match &artifact.origin {
            Origin::Root => (own.clone(), String::new()),
            Origin::RootAt(reference) => fetch(root, root.own_url(), reference, &further)?,
            Origin::Other(repository) => {
                let remotes = access(repository)?;
                let is_denied = !artifact.is_whole
                    && repository.secrets.is_empty()
                    && Address::parse(&repository.url) == Address::parse(root.own_url());
                let fetched = fetch(&remotes, &repository.url, &repository.reference, &remotes);
                // To Argo CD, a chart is an artifact like any other.
                let as_chart = repository
                    .url
                    .rsplit_once('/')
                    .filter(|it| artifact.is_whole && it.0.starts_with("oci://"));
                fetched
                    .or_else(|error| {
                        as_chart
                            .and_then(|(url, name)| chart(&remotes, url, name, &repository.reference).ok())
                            .ok_or(error)
                    })
                    .map_err(|it| if is_denied { it.remedy(DENIED) } else { it })?
            }
            Origin::Chart(repository, name) => {
                let (files, prefix) =
                    chart(&access(repository)?, &repository.url, name, &repository.reference)?;
                return Ok(Self {
                    files,
                    prefix,
                    copied,
                });
            }
            Origin::Copies(copies) => {
                let mut contents = BTreeMap::new();
                for copy in copies {
                    let source = Self::new(&copy.artifact, own)?;
                    source
                        .copy(copy, &mut contents, &mut copied)
                        .edit(|it| source.rename(it))?;
                }
                (tree_of(contents, &root.anonymous())?, "@artifact/".to_owned())
            }
        };
        Ok(Self {
            files: if artifact.is_whole {
                files
            } else {
                files.filtered(artifact)
            },
            prefix,
            copied,
        })
    }

    fn copy(
        &self,
        copy: &Copied,
        contents: &mut BTreeMap<PathBuf, Vec<u8>>,
        origins: &mut BTreeMap<PathBuf, (String, PathBuf)>,
    ) -> Result<(), Finding> {
        let (from, mut to) = (
            self.files.existing(&self.files.root.join(&copy.from))?,
            PathBuf::from(&copy.to),
        );
        let is_directory = copy.to.is_empty()
            || copy.to.ends_with('/')
            || contents.keys().any(|it| it.starts_with(&to) && *it != to);
        if copy.keeps_name && (is_directory || self.files.is_dir(&from)) {
            to.extend(Path::new(&copy.from).file_name());
        }
        let mut bytes: usize = contents.values().map(Vec::len).sum();
        for file in self.files.walk(&from, |_| true)? {
            let (path, content) = (
                PathBuf::from_iter(to.iter().chain(file.iter().skip(from.iter().count()))),
                self.files.read(&file)?,
            );
            bytes += content.len();
            if bytes > MAX_INPUT_BYTES {
                return Err(
                    format!("the copies are larger than {} MiB", MAX_INPUT_BYTES >> 20)
                        .in_file(from.display()),
                );
            }
            origins.insert(path.clone(), self.origin(&file));
            contents.insert(path, content);
        }
        Ok(())
    }

    /// Returns the prefix of the repository that has a file, and its path there.
    pub(super) fn origin(&self, file: &Path) -> (String, PathBuf) {
        let path = file.strip_prefix(&self.files.root).unwrap_or(file);
        self.copied
            .get(path)
            .cloned()
            .unwrap_or_else(|| (self.prefix.clone(), path.to_owned()))
    }

    pub(super) fn rename(&self, finding: Finding) -> Finding {
        finding.rename(|it| self.relative(it))
    }

    /// Makes a message name its files as their repositories do.
    pub(super) fn relative(&self, text: &str) -> String {
        let root = self.files.root.display().to_string();
        let mut parts = text.split(&root);
        let start = parts.next().unwrap_or_default().to_owned();
        parts.fold(start, |text, part| {
            let (file, rest) = part.split_at(part.find(':').unwrap_or(part.len()));
            let (prefix, path) = self.origin(file.strip_prefix('/').unwrap_or(&format!(".{file}")).as_ref());
            format!("{text}{prefix}{}{rest}", path.display())
        })
    }
}
