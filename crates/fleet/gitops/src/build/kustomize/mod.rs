//! Runs kustomize on a private copy of the files that a kustomization names. The entry type is [`Stage`].
//!
//! kustomize follows a base anywhere, and downloads any path that is a URL. So `collect` checks every path first, and
//! replaces each URL with the path of its download.

mod collect;
mod decrypt;
mod fields;
mod helm_charts;
mod patches;
mod remote;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use super::Findings;
use super::files::Files;
use super::{MAX_BYTES, TIMEOUT};
use crate::tool;
use adoption::{Describe as _, Finding};

const FILE_NAMES: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];
/// The limit on what the kustomizations of one directory read.
pub(super) const MAX_INPUT_BYTES: usize = 4 * MAX_BYTES;
/// The limit on what their YAML aliases expand to. kustomize takes nearly 2 KiB of memory for each node.
const MAX_ALIASED_NODES: usize = 250_000;

pub(super) fn too_large() -> Finding {
    format!("the kustomizations read more than {} MiB", MAX_INPUT_BYTES >> 20).into()
}

/// Returns the finding for a file whose name differs from that of a kustomization only in case.
pub(super) fn misnamed(file: &Path) -> Option<Finding> {
    let name = file.file_name()?.to_str()?;
    let right = FILE_NAMES
        .into_iter()
        .find(|it| *it != name && it.eq_ignore_ascii_case(name))?;
    Some(format!("kustomize does not read a file named {name}").remedy(format!("rename it to {right}")))
}

/// Returns the kustomization file of a directory.
pub(crate) fn find(repo: &Files, directory: &Path) -> Option<PathBuf> {
    Some(directory.join(FILE_NAMES.into_iter().find(|it| repo.has(directory, it))?))
}

/// All that one run of kustomize may read. Its paths start with the index of a repository or download.
#[derive(Default)]
pub(crate) struct Stage {
    /// The kustomization to build.
    file: PathBuf,
    files: BTreeMap<PathBuf, Vec<u8>>,
    /// The files that are listed as resources.
    manifests: BTreeSet<PathBuf>,
    /// The other files that kustomize may parse as YAML. It only copies the rest.
    parsed: BTreeSet<PathBuf>,
    /// The files that are listed as values of a chart.
    values_files: BTreeSet<PathBuf>,
    /// The files to decrypt before the build, if they are encrypted.
    decryptable: BTreeMap<PathBuf, decrypt::Usage>,
    /// What kustomize reads in their place.
    plaintext: BTreeMap<PathBuf, Vec<u8>>,
    patches: Vec<patches::Patch>,
    /// The repositories' symbolic links, each with the path that it resolves to.
    links: BTreeMap<PathBuf, PathBuf>,
    /// What messages call each repository or download. The first is the Source's own.
    origins: Vec<String>,
    /// Whether a kustomization names a file outside its directory, and all paths are known.
    is_unrestricted: bool,
    pub(super) has_charts: bool,
    /// Whether a chart mentions a function with a random result.
    may_generate: bool,
    pub(super) bytes: usize,
    /// The files of the Source's repository that it has.
    pub(super) read: BTreeSet<PathBuf>,
    pub(super) warnings: BTreeSet<String>,
}

impl Stage {
    fn write(&self, root: &Path) -> io::Result<()> {
        let create_parent = |path: &Path| {
            fs::create_dir_all(root.join(path.parent().unwrap_or(path))).map(|()| root.join(path))
        };
        for (path, content) in &self.files {
            fs::write(create_parent(path)?, content)?;
        }
        for (path, target) in &self.links {
            std::os::unix::fs::symlink(root.join(target), create_parent(path)?)?;
        }
        Ok(())
    }

    /// kustomize expands aliases without a limit. The error names the file that has the most.
    fn check_aliases(&self) -> Result<(), Finding> {
        let count = |text: &str| {
            // A syntax error in one document must not hide the next.
            let documents = text
                .split("\n---\n")
                .filter(|it| it.contains('&') && it.contains('*'));
            documents
                .map(codec::yaml::aliased_nodes)
                .fold(0, usize::saturating_add)
        };
        let files = self.manifests.union(&self.parsed).map(|path| {
            let text =
                machinery::encoding::decode_lossy(self.plaintext.get(path).unwrap_or(&self.files[path]));
            (count(&text), self.name(path))
        });
        let inline = self
            .patches
            .iter()
            .filter_map(|it| Some((it.place.clone()?, &it.text)));
        let all = Vec::from_iter(files.chain(inline.map(|it| (count(it.1), it.0))));
        let total = all.iter().map(|it| it.0).fold(0, usize::saturating_add);
        match all.iter().max().filter(|_| total > MAX_ALIASED_NODES) {
            Some((_, name)) => Err(format!(
                "excessive aliasing: the YAML aliases of a kustomization may expand to {MAX_ALIASED_NODES} nodes"
            )
            .in_file(name)
            .permanent()),
            None => Ok(()),
        }
    }

    /// Returns the output of `kustomize build`.
    pub(crate) async fn build(self, warnings: &mut BTreeSet<String>) -> Result<Vec<u8>, Findings> {
        let mut stage = tool::blocking(move || self.check_aliases().map(|()| self)).await?;
        let (plaintext, stage) = (std::mem::take(&mut stage.plaintext), Arc::new(stage));
        let has_plaintext = !plaintext.is_empty();
        let result = Arc::clone(&stage).run(plaintext.clone()).await;
        if result.is_err() {
            stage.syntax_errors().finish()?;
        }
        // An error that the ciphertext causes as well cannot quote plaintext.
        if has_plaintext && result.is_err() && result != Arc::clone(&stage).run(BTreeMap::new()).await {
            return Err("kustomize failed, and its message may quote decrypted values"
                .remedy("to see it, decrypt a copy and run `kustomize build`")
                .in_file(stage.name(&stage.file))
                .into());
        }
        let output = result?;
        if stage.may_generate {
            warnings.extend(helm_charts::generated(
                &output,
                &stage.run(plaintext).await.unwrap_or_default(),
            ));
        }
        Ok(output)
    }

    /// kustomize would report only the first, inside a message for each kustomization above it.
    fn syntax_errors(&self) -> Findings {
        let mut problems = Findings::default();
        for path in &self.manifests {
            problems.record(super::parse(&self.name(path), &self.files[path]));
        }
        problems
    }

    /// Returns what messages call a file of the stage.
    fn name(&self, path: &Path) -> String {
        let origin = self
            .origins
            .iter()
            .enumerate()
            .find(|it| path.starts_with(it.0.to_string()))
            .map_or("", |it| it.1);
        format!("{origin}/{}", PathBuf::from_iter(path.iter().skip(1)).display())
    }

    async fn run(self: Arc<Self>, plaintext: BTreeMap<PathBuf, Vec<u8>>) -> Result<Vec<u8>, Finding> {
        // It is apart from the workspace, whose size is polled.
        let folder = tool::workspace()?;
        let root = folder.path().canonicalize().map_err(|error| error.to_string())?;
        let (stage, root) = tool::blocking(move || {
            self.write(&root)
                .map_err(|error| format!("cannot write the files for kustomize: {error}"))?;
            Ok::<_, String>((self, root))
        })
        .await?;
        let (file, mut workspace) = (root.join(&stage.file), tool::workspace()?);
        let directory = file.with_file_name("").display().to_string();
        let mut arguments = vec!["build", &directory];
        arguments.extend(
            stage
                .is_unrestricted
                .then_some("--load-restrictor=LoadRestrictionsNone"),
        );
        arguments.extend(stage.has_charts.then_some("--enable-helm"));
        workspace.set("GIT_ALLOW_PROTOCOL", "none");
        // By default, a quarter of its time is garbage collection. The workspace still limits its memory.
        workspace.set("GOGC", "800");
        workspace.confine(&[&root]);
        for (path, content) in plaintext {
            workspace
                .secret_pipe(&root.join(path), content)
                .map_err(|error| format!("cannot pass a file to kustomize: {error}"))?;
        }
        let built = tool::run(&workspace, "kustomize", &arguments, TIMEOUT).await;
        built.map(String::into_bytes).map_err(|error| {
            let rename = |text: String, (index, name): (usize, &String)| {
                text.replace(&format!("{}/{index}", root.display()), name)
            };
            stage.explain(&stage.origins.iter().enumerate().rfold(error, rename))
        })
    }

    /// Returns an error of kustomize without secrets. It names an inline patch instead of repeating it.
    fn explain(&self, error: &str) -> Finding {
        let places = patches::repeated(&self.patches, error);
        let place = if places.is_empty() {
            self.name(&self.file)
        } else {
            places.join(" or ")
        };
        self.redactor()
            .apply(&patches::without_text(error))
            .in_file(place)
    }
}
