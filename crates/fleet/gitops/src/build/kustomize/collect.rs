//! Fills a [`Stage`] by following a kustomization through its repository and its remotes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use adoption::{Describe as _, Finding};
use machinery::json::text;
use serde_json::Value;

use super::decrypt::Usage;
use super::fields::{self, Role};
use super::patches::{self, Patch};
use super::remote::{Base, is_http};
use super::{FILE_NAMES, MAX_INPUT_BYTES, Stage, too_large};
use crate::build::Findings;
use crate::build::files::Files;
use crate::build::locations::position;
use crate::build::parse;
use crate::fetch::refs::HEADS;
use crate::remotes::Address;

/// The limit on kustomizations that include each other.
const MAX_DEPTH: usize = 50;

/// A kustomization's resolved directory, which its paths are relative to.
#[derive(Clone)]
pub(super) struct Scope {
    pub(super) repo: Files,
    /// The repository's index in the stage.
    origin: usize,
    directory: PathBuf,
}

impl Scope {
    /// Joins paths as kustomize does: `..` removes the name before it, even that of a link.
    pub(super) fn join(&self, entry: impl AsRef<Path>) -> Result<PathBuf, Finding> {
        let mut path = self.directory.clone();
        for component in entry.as_ref().components() {
            match component {
                Component::CurDir => {}
                Component::Normal(name) => path.push(name),
                Component::ParentDir if path != self.repo.root => drop(path.pop()),
                Component::ParentDir | Component::RootDir | Component::Prefix(_) => {
                    return Err("not found in the repository".in_file(entry.as_ref().display()));
                }
            }
        }
        Ok(path)
    }

    fn staged(&self, path: &Path) -> PathBuf {
        PathBuf::from(self.origin.to_string()).join(PathBuf::from_iter(
            path.iter().skip(self.repo.root.iter().count()),
        ))
    }

    /// Returns the entry that names a path of the stage.
    fn entry_for(&self, staged: &Path) -> String {
        format!(
            "{}{}",
            "../".repeat(self.staged(&self.directory).iter().count()),
            staged.display()
        )
    }
}

#[derive(Default)]
pub(super) struct Collector {
    pub(super) stage: Stage,
    /// The other repositories, by their roots.
    repositories: BTreeMap<PathBuf, Scope>,
    /// The kustomizations that lead to the current one.
    ancestors: Vec<PathBuf>,
    seen: BTreeSet<(PathBuf, PathBuf)>,
    /// The kustomizations and plugin configurations as they were checked, and whether that has changed them.
    checked: BTreeMap<PathBuf, (String, bool)>,
    /// About the first field that may name a file in a way that is not known.
    unknown: Option<Finding>,
    problems: Findings,
    /// What stands in for the first kustomization, until that is read.
    replacement: Option<Value>,
}

impl Stage {
    /// Checks the kustomization of a resolved directory, and all that it includes.
    pub(crate) fn collect(repo: &Files, directory: &Path) -> Result<Self, Findings> {
        Self::collect_as(repo, directory, None)
    }

    /// With a `replacement` for the content of its kustomization, the directory need not have one.
    pub(crate) fn collect_as(
        repo: &Files,
        directory: &Path,
        replacement: Option<Value>,
    ) -> Result<Self, Findings> {
        let mut collector = Collector {
            replacement,
            ..Collector::default()
        };
        let scope = Scope {
            repo: repo.clone(),
            origin: collector.add_origin(repo.root.display().to_string()),
            directory: directory.to_owned(),
        };
        collector.stage.file =
            scope.staged(&super::find(repo, directory).unwrap_or(directory.join(FILE_NAMES[0])));
        let result = collector.kustomization(&scope);
        let Collector {
            mut stage,
            mut problems,
            checked,
            unknown,
            repositories,
            ..
        } = collector;
        problems.record(result);
        if let Some(finding) = unknown.filter(|_| stage.is_unrestricted) {
            problems.add(finding);
        }
        problems.record(stage.check_chart_files());
        let rename = |text: String, it: &Scope| {
            text.replace(&*it.repo.root.to_string_lossy(), &stage.origins[it.origin])
        };
        problems.finish().map_err(|mut all| {
            if !repo.remotes.attempt.is_pending() {
                all.add(stage.syntax_errors());
            }
            all.edit(|it| it.rename(|it| repositories.values().fold(it.to_owned(), rename)))
        })?;
        // Without its own checks, kustomize must not parse a document differently than it was checked.
        let replaced = checked
            .into_iter()
            .filter(|it| it.1.1 || stage.is_unrestricted || stage.has_charts);
        stage
            .files
            .extend(replaced.map(|(path, it)| (path, it.0.into_bytes())));
        Ok(stage)
    }
}

/// kustomize takes a document for a path if it cannot parse it, so it must not name a file outside either. None there has a
/// name that ends a line.
fn check_inline(scope: &Scope, entry: &str) -> Result<(), Finding> {
    if is_http(entry) || !entry.ends_with('\n') && scope.join(entry).is_err() {
        return Err("it could be read as a path outside the repository".remedy("move it into a file"));
    }
    Ok(())
}

impl Collector {
    fn add_origin(&mut self, name: String) -> usize {
        self.stage.origins.push(name);
        self.stage.origins.len() - 1
    }

    pub(super) fn add_file(&mut self, staged: PathBuf, content: Vec<u8>) -> Result<(), Finding> {
        if !self.stage.files.contains_key(&staged) {
            self.stage.bytes += content.len();
            if self.stage.bytes > MAX_INPUT_BYTES {
                return Err(too_large());
            }
            self.stage.files.insert(staged, content);
        }
        Ok(())
    }

    /// Adds the links on the way to a path, which need not exist, and returns its place in the stage.
    pub(super) fn place(&mut self, scope: &Scope, path: &Path) -> PathBuf {
        let mut current = scope.repo.root.clone();
        for name in path.iter().skip(scope.repo.root.iter().count()) {
            current.push(name);
            if let Some(target) = scope.repo.resolve(&current).ok().filter(|it| *it != current) {
                self.stage
                    .links
                    .insert(scope.staged(&current), scope.staged(&target));
                current = target;
            }
        }
        self.stage.is_unrestricted |= !current.starts_with(&scope.directory) && !scope.repo.is_dir(&current);
        if scope.origin == 0 && scope.repo.is_file(&current) {
            self.stage.read.insert(current.clone());
        }
        scope.staged(&current)
    }

    fn kustomization(&mut self, scope: &Scope) -> Result<(), Finding> {
        let failed = |it: Finding| Err(it.in_file(scope.directory.display()));
        let name = match Vec::from_iter(
            FILE_NAMES
                .into_iter()
                .filter(|it| scope.repo.has(&scope.directory, it)),
        )[..]
        {
            _ if self.ancestors.contains(&scope.directory) => {
                return failed("the kustomizations form a cycle".into());
            }
            _ if self.ancestors.len() == MAX_DEPTH => {
                return failed(format!("more than {MAX_DEPTH} kustomizations are nested").into());
            }
            [name] => name,
            [] if self.replacement.is_some() => FILE_NAMES[0],
            [] => {
                let mut names = scope.repo.list(&scope.directory).into_iter().flatten();
                let misnamed = names.find_map(|it| super::misnamed(it.as_ref()));
                return failed(misnamed.unwrap_or("it has no kustomization.yaml".into()));
            }
            _ => return failed("it has several kustomization files".into()),
        };
        self.ancestors.push(scope.directory.clone());
        let result = self.configuration(scope, &mut name.to_owned());
        self.ancestors.pop();
        result
    }

    /// Adds the file of a kustomization or of plugins, with all that it names.
    fn configuration(&mut self, scope: &Scope, entry: &mut String) -> Result<(), Finding> {
        let name = if is_http(entry) {
            Address::parse(entry)?.to_string().into()
        } else {
            scope.join(&entry)?
        };
        let staged = self.file(scope, entry)?;
        self.stage.parsed.insert(staged.clone());
        if self.seen.insert((scope.directory.clone(), staged.clone())) {
            let checked = self.documents(scope, &name, &self.stage.files[&staged].clone())?;
            if self
                .checked
                .insert(staged, checked.clone())
                .is_some_and(|it| it != checked)
            {
                return Err("it has a URL, and several kustomizations use it"
                    .remedy("copy it for each")
                    .in_file(name.display()));
            }
        }
        Ok(())
    }

    /// Adds what the documents of a file name. Returns them as kustomize must read them, and whether that is a change.
    fn documents(&mut self, scope: &Scope, file: &Path, bytes: &[u8]) -> Result<(String, bool), Finding> {
        let (in_file, mut warnings) = (|it: String| it.in_file(file.display()), Vec::new());
        let written = application::documents(bytes, &mut |it| warnings.push(in_file(it).to_string()))
            .map_err(in_file)
            .permanent()?;
        let is_ambiguous = !warnings.is_empty();
        self.stage
            .warnings
            .extend(warnings.into_iter().filter(|_| scope.origin == 0));
        let mut documents = self
            .replacement
            .take()
            .map_or_else(|| written.clone(), |it| vec![it]);
        for (index, document) in documents.iter_mut().enumerate() {
            let at = |path: &str, finding: Finding| {
                finding
                    .at(path.strip_prefix('.').unwrap_or("name"))
                    .in_file(position(file, bytes, index, path))
            };
            self.patches(scope, file, document);
            for (role, place) in fields::references(document).map_err(|it| at(&it.0.path, it.1.into()))? {
                let Some(value) = document.pointer_mut(&place.pointer) else {
                    continue;
                };
                if let Some((file, usage)) = Usage::of(&place.path, role, text(value))
                    && let Some(staged) = self.local_file(scope, file)
                {
                    self.stage.decryptable.entry(staged).or_insert(usage);
                }
                if (role == Role::HelmValues || fields::fold_case(&place.path).ends_with(".valuesfile"))
                    && let Some(staged) = self.local_file(scope, text(value))
                {
                    self.stage.values_files.insert(staged);
                }
                let result = match (role, value) {
                    (Role::Chart, chart) => self.chart(
                        scope,
                        chart,
                        fields::field(written.get(index).unwrap_or(&Value::Null), "helmglobals"),
                    ),
                    (_, Value::String(entry)) => self.reference(scope, role, entry),
                    _ => Ok(()),
                };
                self.problems.record(result.map_err(|it| at(&place.path, it)));
                if role == Role::Unknown && self.unknown.is_none() {
                    let cause =
                        "this field is not known, so no file outside a kustomization's directory may be used";
                    self.unknown = Some(at(&place.path, cause.into()));
                }
            }
        }
        Ok((
            Vec::from_iter(documents.iter().map(codec::yaml::to_string)).join("---\n"),
            is_ambiguous || documents != written,
        ))
    }

    /// Records the patches of a document in `file`.
    fn patches(&mut self, scope: &Scope, file: &Path, document: &Value) {
        let file = if file.is_absolute() {
            self.stage.name(&scope.staged(file))
        } else {
            file.display().to_string()
        };
        for entry in patches::entries_of(document) {
            let staged = entry.may_be_path.then(|| self.local_file(scope, entry.text));
            let (place, text) = match staged.flatten() {
                Some(staged) => (
                    None,
                    String::from_utf8_lossy(&self.stage.files[&staged]).into_owned(),
                ),
                None if is_http(entry.text) => continue,
                None => (Some(format!("{file}: {}", entry.field)), entry.text.to_owned()),
            };
            let target = entry.target.clone();
            self.stage.patches.push(Patch { place, text, target });
        }
    }

    /// Adds the file of the repository that an entry names, if any, and returns its place in the stage.
    fn local_file(&mut self, scope: &Scope, entry: &str) -> Option<PathBuf> {
        let entry = Some(entry).filter(|it| !is_http(it))?;
        self.file(scope, &mut entry.to_owned()).ok()
    }

    fn reference(&mut self, scope: &Scope, role: Role, entry: &mut String) -> Result<(), Finding> {
        let is_inline = || {
            codec::yaml::parse(entry)
                .is_ok_and(|all| all.first().is_some_and(|it| !text(&it["kind"]).is_empty()))
        };
        let is_text = entry.contains('\n') || entry.contains(": ") || entry.starts_with(['{', '[']);
        let is_missing = is_text && !scope.join(&entry).is_ok_and(|it| scope.repo.resolve(&it).is_ok());
        match role {
            Role::Patch if is_inline() => check_inline(scope, entry),
            Role::Plugin if is_inline() => {
                *entry = self
                    .documents(scope, "inline configuration".as_ref(), entry.as_bytes())?
                    .0;
                check_inline(scope, entry)
            }
            // The error for a missing file would repeat the text, which may have secrets.
            Role::Patch | Role::Plugin if is_missing => {
                Err("it is neither a file in the repository nor valid YAML with a kind".into())
            }
            Role::Resource | Role::File if is_missing => {
                Err("it must be the path of a file, not its content".into())
            }
            Role::Resource => self.resource(scope, entry),
            Role::Plugin => self.plugins(scope, entry),
            Role::KeyedFile => {
                let mut path = entry.split_off(entry.find('=').map_or(0, |it| it + 1));
                self.file(scope, &mut path).map(|_| entry.push_str(&path))
            }
            // Helm splits the argument there.
            Role::HelmValues if scope.join(&entry)?.to_string_lossy().contains([',', '"', '\n']) => {
                Err(format!("{entry:?}: the path must have no comma or quote").into())
            }
            Role::Unknown if is_http(entry) => {
                Err("this field is not known, so it must not have a URL".into())
            }
            Role::Unknown if !scope.join(&entry).is_ok_and(|it| scope.repo.is_file(&it)) => Ok(()),
            Role::File | Role::Patch | Role::HelmValues | Role::Unknown | Role::Chart => {
                let staged = self.file(scope, entry)?;
                self.stage.parsed.insert(staged);
                Ok(())
            }
        }
    }

    fn plugins(&mut self, scope: &Scope, entry: &mut String) -> Result<(), Finding> {
        if self.ancestors.len() >= MAX_DEPTH {
            return Err(format!("more than {MAX_DEPTH} kustomizations are nested").into());
        } else if scope.repo.is_dir(&scope.join(&entry)?) {
            return Err("plugins that a kustomization generates cannot be checked"
                .remedy("list their files")
                .in_file(entry));
        }
        self.ancestors.push(PathBuf::new());
        let result = self.configuration(scope, entry);
        self.ancestors.pop();
        result
    }

    /// Adds a file or a download, and returns its place in the stage.
    fn file(&mut self, scope: &Scope, entry: &mut String) -> Result<PathBuf, Finding> {
        let (content, staged);
        if is_http(entry) {
            content = scope.repo.remotes.file(entry)?.to_vec();
            let address = Address::parse(entry)?.to_string();
            // A generator takes its key from the name.
            let (parent, name) = address.rsplit_once('/').unwrap_or_default();
            staged = PathBuf::from(self.add_origin(parent.to_owned()).to_string()).join(name);
            (*entry, self.stage.is_unrestricted) = (scope.entry_for(&staged), true);
        } else {
            let path = scope.join(&entry)?;
            content = scope
                .repo
                .read(&path)
                .or_else(|error| self.replacement.as_ref().map(|_| Vec::new()).ok_or(error))?;
            staged = self.place(scope, &path);
        }
        self.add_file(staged.clone(), content).map(|()| staged)
    }

    fn resource(&mut self, scope: &Scope, entry: &mut String) -> Result<(), Finding> {
        let path = scope.join(&entry)?;
        if let Some(base) = Base::parse(entry).filter(|_| !scope.repo.is_file(&path)) {
            return self.remote_base(scope, &base, entry);
        } else if scope.repo.is_dir(&path) && !is_http(entry) {
            self.place(scope, &path);
            return self.kustomization(&Scope {
                directory: scope.repo.resolve(&path)?,
                ..scope.clone()
            });
        }
        let staged = self.file(scope, entry)?;
        self.stage.manifests.insert(staged);
        Ok(())
    }

    fn remote_base(&mut self, scope: &Scope, base: &Base, entry: &mut String) -> Result<(), Finding> {
        let remotes = &scope.repo.remotes;
        let (target, tree) = match remotes.repository(&base.url, &base.reference) {
            Ok(found) => found,
            // The URL of a manifest need not end like one.
            Err(_)
                if is_http(entry)
                    && !remotes.attempt.is_pending()
                    && remotes.allows(entry)
                    && remotes
                        .file(entry)
                        .is_ok_and(|it| parse("", &it).is_ok_and(|it| !it.is_empty())) =>
            {
                return self.file(scope, entry).map(drop);
            }
            Err(error) => return Err(error),
        };
        if !self.repositories.contains_key(&tree.root) {
            let address = Address::parse(&base.url)?;
            if let Some(branch) = target.reference.strip_prefix(HEADS) {
                self.stage.warnings.insert(format!(
                    "{address}: its branch {branch} is read only at this Source's commits and at `source sync`; pin a tag or commit"
                ));
            }
            let root = Scope {
                repo: Files::of_commit(&tree, &base.url, remotes),
                origin: self.add_origin(format!("{address}/")),
                directory: tree.root.clone(),
            };
            self.repositories.insert(tree.root.clone(), root);
        }
        let mut remote = self.repositories[&tree.root].clone();
        remote.directory = remote.repo.resolve(&remote.join(&base.path)?)?;
        *entry = scope.entry_for(&remote.staged(&remote.directory));
        self.kustomization(&remote)
    }
}
