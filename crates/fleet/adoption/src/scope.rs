//! What the translation of one definition can read. Each read is recorded, so that a [`Memo`] can reuse the result for other
//! directories and commits.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::sources::Source;
use serde_json::Value;

use crate::parents::Record;
use crate::request::Origin;
use crate::{Built, Describe, Finding, Findings, Fingerprint, Id, Lookups, Object, Remedy, Request};

/// What a translation gets from outside.
pub trait Inputs {
    /// Returns `None` until the request is built. `key` is its fingerprint.
    fn built(&self, key: Fingerprint, request: &Arc<Request>) -> Option<Result<Arc<Built>, Findings>>;

    /// Returns the hub's copy of a Secret or ConfigMap.
    fn copy(&self, kind: &str, id: &Id) -> Option<Object>;

    /// Returns the lookups of an application that is known to be unchanged. It is not built, and has no objects.
    fn skipped(&self, _application: &str) -> Option<&Lookups> {
        None
    }

    /// Returns the URLs of the repositories whose Secrets name an AppProject.
    fn repositories_of(&self, _project: &str) -> Vec<String> {
        Vec::new()
    }

    /// Returns what a parent has applied in the directory, or for Argo CD in a cluster.
    fn record(&self, _application: &str, _cluster: Option<&str>) -> Record<'_> {
        Record::Never
    }

    /// Like [`Self::record`], for the application that delivers the root's own directory.
    fn top_record(&self, _cluster: Option<&str>) -> Record<'_> {
        Record::Never
    }
}

/// Why a definition is not translated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stop {
    Hold(Findings),
    /// Another application may yet turn out to deliver it.
    Missing(Findings),
    /// It waits for a build.
    Pending,
}

impl<T: Into<Findings>> From<T> for Stop {
    fn from(findings: T) -> Self {
        Self::Hold(findings.into())
    }
}

impl Stop {
    pub(crate) fn findings(self) -> Findings {
        match self {
            Self::Hold(all) | Self::Missing(all) => all,
            Self::Pending => "its build has not finished".into(),
        }
    }
}

impl Describe for Stop {
    type Output = Self;

    fn edit(self, edit: impl Fn(Finding) -> Finding) -> Self {
        match self {
            Self::Hold(it) => Self::Hold(it.edit(edit)),
            Self::Missing(it) => Self::Missing(it.edit(edit)),
            Self::Pending => Self::Pending,
        }
    }
}

#[derive(Debug)]
enum Read {
    Delivered(String, Id),
    Copy(String, Id),
    Build(Fingerprint, Arc<Request>),
}

/// Looks up an object of a directory by its kind.
pub(crate) type Delivered<'a> = &'a dyn Fn(&str, &Id) -> Option<Object>;

pub(crate) struct Scope<'a> {
    /// The root's Source.
    pub(crate) root: &'a Value,
    /// The full name of the branch or tag that its commit is from, if any.
    pub(crate) reference: &'a str,
    /// An earlier commit to build in place of the root's.
    commit: Option<&'a str>,
    pub(crate) inputs: &'a dyn Inputs,
    delivered: Delivered<'a>,
    reads: RefCell<Vec<(Read, Option<Fingerprint>)>>,
}

impl<'a> Scope<'a> {
    pub(crate) fn new(
        root: &'a Value,
        reference: &'a str,
        inputs: &'a dyn Inputs,
        delivered: Delivered<'a>,
    ) -> Self {
        Self {
            root,
            reference,
            commit: None,
            inputs,
            delivered,
            reads: RefCell::default(),
        }
    }

    pub(crate) fn at<'b>(&'b self, commit: &'b str) -> Scope<'b> {
        Scope {
            commit: Some(commit),
            ..Scope::new(self.root, self.reference, self.inputs, self.delivered)
        }
    }

    pub(crate) fn url(&self) -> &str {
        Source::view(self.root).spec().url()
    }

    fn record(&self, read: Read, found: Option<Object>) -> Option<Object> {
        self.reads
            .borrow_mut()
            .push((read, found.as_ref().map(|it| it.fingerprint)));
        found
    }

    fn copy_command(&self, kind: &str, id: &Id) -> Remedy {
        Remedy::Copy {
            root: Id::of(self.root),
            object: format!("{}/{id}", kind.to_lowercase()),
        }
    }

    /// Returns an object that the root delivers or defines. A Secret or ConfigMap may also be a copy on the hub.
    pub(crate) fn object(&self, kind: &str, id: &Id) -> Result<Object, Stop> {
        let found = self.record(
            Read::Delivered(kind.to_owned(), id.clone()),
            (self.delivered)(kind, id),
        );
        found.ok_or_else(|| {
            Stop::Missing(match kind {
                "Secret" | "ConfigMap" => format!("no application delivers the content of {kind} {id}")
                    .remedy(self.copy_command(kind, id))
                    .into(),
                _ => format!("no application defines {kind} {id}").into(),
            })
        })
    }

    pub(crate) fn copy(&self, kind: &str, id: &Id) -> Option<Object> {
        self.record(
            Read::Copy(kind.to_owned(), id.clone()),
            self.inputs.copy(kind, id),
        )
    }

    /// Returns a Secret with credentials or keys, which never come from Git.
    pub(crate) fn credentials(&self, id: &Id) -> Result<Object, Stop> {
        self.copy("Secret", id).ok_or_else(|| {
            format!("the hub does not have Secret {id}")
                .remedy(self.copy_command("Secret", id))
                .into()
        })
    }

    pub(crate) fn build(&self, mut request: Request) -> Result<Arc<Built>, Stop> {
        if let (Some(commit), Origin::Root) = (self.commit, &request.artifact.origin) {
            request.artifact.origin = Origin::RootAt(commit.to_owned());
        }
        let (key, request) = (Fingerprint::of(&request), Arc::new(request));
        let built = self.inputs.built(key, &request).ok_or(Stop::Pending)??;
        self.reads
            .borrow_mut()
            .push((Read::Build(key, request), Some(built.fingerprint)));
        Ok(built)
    }

    fn repeat(&self, read: &Read) -> Result<Option<Fingerprint>, Stop> {
        Ok(match read {
            Read::Delivered(kind, id) => (self.delivered)(kind, id).map(|it| it.fingerprint),
            Read::Copy(kind, id) => self.inputs.copy(kind, id).map(|it| it.fingerprint),
            Read::Build(key, request) => self
                .inputs
                .built(*key, request)
                .ok_or(Stop::Pending)?
                .ok()
                .map(|it| it.fingerprint),
        })
    }
}

#[derive(Debug)]
enum Next<T> {
    Read(Read),
    Done(T),
}

/// A translation's arguments and commit, and then what each of its reads has returned so far.
type Trace = Vec<Option<Fingerprint>>;

/// The results of successful translations.
#[derive(Debug)]
pub(crate) struct Memo<T> {
    /// Each with whether it was used since the last sweep.
    entries: BTreeMap<Trace, (Next<T>, bool)>,
}

impl<T> Default for Memo<T> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
        }
    }
}

impl<T: Clone> Memo<T> {
    /// Calls `translate`, unless it has run with the same arguments and would read the same.
    pub(crate) fn get(
        &mut self,
        arguments: &[Fingerprint],
        scope: &Scope<'_>,
        translate: impl FnOnce() -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        let mut trace = Trace::from_iter(arguments.iter().copied().map(Some));
        trace.push(scope.commit.map(|it| Fingerprint::of(&it)));
        while let Some((next, is_used)) = self.entries.get_mut(&trace) {
            *is_used = true;
            match next {
                Next::Done(result) => return Ok(result.clone()),
                Next::Read(read) => trace.push(scope.repeat(read)?),
            }
        }
        scope.reads.take();
        let result = translate()?;
        trace.truncate(arguments.len() + 1);
        for (read, found) in scope.reads.take() {
            self.entries.insert(trace.clone(), (Next::Read(read), true));
            trace.push(found);
        }
        self.entries.insert(trace, (Next::Done(result.clone()), true));
        Ok(result)
    }

    /// Drops what has not been used since the last call.
    pub(crate) fn sweep(&mut self) {
        self.entries.retain(|_, it| std::mem::take(&mut it.1));
    }
}
