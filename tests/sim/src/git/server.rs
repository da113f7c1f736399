//! A Git server in memory, as the controller's [`Backend`]. Builds are the real ones.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::{MutexExt as _, SplitMix};
use futures::future::BoxFuture;
use gitops::{
    Backend, Build, Checkout, Context, Findings, Logged, Refs, Remote, Response, Settings, Target, Tree,
};
use machinery::json::text;
use serde_json::Value;
use tokio::time::Instant;

use super::layout::Layout;

pub(super) const MAIN: &str = "refs/heads/main";

#[derive(Debug)]
pub(super) struct Commit {
    pub(super) id: String,
    pub(super) parent: Option<Arc<Commit>>,
    pub(super) layout: Layout,
}

impl Commit {
    /// Returns this commit and its ancestors, newest first.
    pub(super) fn history(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |it| it.parent.as_deref())
    }

    fn tree(&self) -> Result<Arc<Tree>, String> {
        let mut archive = tar::Builder::new(Vec::new());
        for (path, content) in self.layout.files() {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            archive
                .append_data(&mut header, path, content.as_bytes())
                .map_err(|it| it.to_string())?;
        }
        Tree::from_tar(&archive.into_inner().map_err(|it| it.to_string())?[..]).map(Arc::new)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outage {
    Slow,
    Down,
}

#[derive(Debug)]
pub(super) struct Server(Mutex<State>);

#[derive(Debug)]
struct State {
    branches: BTreeMap<&'static str, Arc<Commit>>,
    /// Also those that a force-push has dropped.
    commits: BTreeMap<String, Arc<Commit>>,
    /// The last one, and its end.
    outage: Option<(Outage, Instant)>,
    random: SplitMix,
    /// The last commit status, by context and commit.
    statuses: BTreeMap<(String, String), Value>,
    /// Only this commit has a valid signature.
    signed: Option<String>,
    /// The commit that every build reads instead of its own, to test the invariant.
    stale: Option<Arc<Commit>>,
}

impl Server {
    pub(super) fn new(seed: u64) -> Self {
        let random = SplitMix::named(seed, "git");
        Self(Mutex::new(State {
            branches: BTreeMap::new(),
            commits: BTreeMap::new(),
            outage: None,
            random,
            stale: None,
            signed: None,
            statuses: BTreeMap::new(),
        }))
    }

    pub(super) fn head(&self) -> Option<Arc<Commit>> {
        self.0.locked().branches.get(MAIN).cloned()
    }

    /// Points a branch at a new commit. Its ID begins with its number.
    pub(super) fn push(
        &self,
        branch: &'static str,
        parent: Option<Arc<Commit>>,
        layout: Layout,
    ) -> Arc<Commit> {
        let mut state = self.0.locked();
        let id = format!("c{:07}", state.commits.len() + 1).repeat(5);
        let commit = Arc::new(Commit {
            id: id.clone(),
            parent,
            layout,
        });
        state.commits.insert(id, Arc::clone(&commit));
        state.branches.insert(branch, Arc::clone(&commit));
        commit
    }

    pub(super) fn statuses(&self) -> BTreeMap<(String, String), Value> {
        self.0.locked().statuses.clone()
    }

    pub(super) fn sign(&self, commit: &Commit) {
        self.0.locked().signed = Some(commit.id.clone());
    }

    pub(super) fn begin_outage(&self, outage: Outage, duration: Duration) {
        self.0.locked().outage = Some((outage, Instant::now() + duration));
    }

    #[cfg(test)]
    pub(super) fn freeze_builds(&self) {
        let head = self.head();
        self.0.locked().stale = head;
    }

    /// Waits for a message or a build, and returns the outage that it began in.
    async fn delay(&self) -> Option<Outage> {
        let outage = self
            .0
            .locked()
            .outage
            .filter(|it| Instant::now() < it.1)
            .map(|it| it.0);
        let millis = self
            .0
            .locked()
            .random
            .below(if outage == Some(Outage::Slow) { 4_000 } else { 100 });
        tokio::time::sleep(Duration::from_millis(millis as u64)).await;
        outage
    }

    fn respond<'a, T: Send + 'a>(
        &'a self,
        read: impl FnOnce(&mut State) -> Result<T, String> + Send + 'a,
    ) -> Response<'a, T> {
        Box::pin(async move {
            self.delay().await;
            let response = read(&mut self.0.locked());
            match self.delay().await {
                Some(Outage::Down) => Err("the Git server is down".to_owned()),
                Some(Outage::Slow) | None => response,
            }
        })
    }
}

impl Backend for Server {
    fn list<'a>(&'a self, _: &'a Remote<'_>) -> Response<'a, Refs> {
        self.respond(|state| {
            let mut listing = format!("ref: {MAIN}\tHEAD\n");
            for (branch, commit) in &state.branches {
                writeln!(listing, "{}\t{branch}", commit.id).expect("writing into a String never fails");
            }
            Ok(Refs::parse(&listing))
        })
    }

    fn fetch<'a>(&'a self, _: &'a Remote<'_>, target: &'a Target) -> Response<'a, Checkout> {
        self.respond(|state| {
            let commit = &state.branches[&*target.reference];
            Ok(Checkout {
                target: Target::new(&target.reference, &commit.id),
                commit: fleet_api::revisions::Commit {
                    id: commit.id.clone(),
                    author: "sim".to_owned(),
                    subject: "Edit".to_owned(),
                },
                git_objects: Vec::new(),
                parents: commit.parent.iter().map(|it| it.id.clone()).collect(),
                tree: commit.tree()?,
            })
        })
    }

    fn has_ancestor<'a>(&'a self, _: &'a Remote<'_>, target: &'a Target, id: &'a str) -> Response<'a, bool> {
        self.respond(move |state| Ok(state.commits[&target.id].history().any(|it| it.id == id)))
    }

    fn verify<'a>(&'a self, checkout: &'a Checkout, _: &'a gitops::Signers) -> Response<'a, ()> {
        Box::pin(async {
            self.delay().await;
            let is_signed = self.0.locked().signed.as_ref() == Some(&checkout.target.id);
            is_signed
                .then_some(())
                .ok_or_else(|| "it is not signed".to_owned())
        })
    }

    /// The log only names revisions, which no invariant reads.
    fn log<'a>(&'a self, _: &'a Remote<'_>, _: &'a Target, _: &'a str) -> Response<'a, Vec<Logged>> {
        self.respond(|_| Ok(Vec::new()))
    }

    /// During an outage the status is stored, and the response is lost.
    fn post_status(&self, request: gitops::StatusRequest) -> Response<'_, http::Response<Vec<u8>>> {
        self.respond(move |state| {
            let status: Value = serde_json::from_str(request.http.body()).map_err(|it| it.to_string())?;
            let commit = request.http.uri().path().rsplit('/').next().unwrap_or_default();
            state
                .statuses
                .insert((text(&status["context"]).to_owned(), commit.to_owned()), status);
            Ok(http::Response::default())
        })
    }

    fn helm(&self) -> ::helm::Helm {
        crate::helm::helm()
    }

    fn build<'a>(
        &'a self,
        tree: &'a Arc<Tree>,
        settings: &'a Settings,
        context: &'a Context,
    ) -> BoxFuture<'a, Result<Build, Findings>> {
        Box::pin(async move {
            self.delay().await;
            let stale = self.0.locked().stale.as_deref().map(Commit::tree).transpose()?;
            gitops::build(stale.as_ref().unwrap_or(tree), settings, context).await
        })
    }
}
