//! Lists, fetches and builds a Source's repository. The simulation has its own [`Backend`].

use std::fmt;
use std::sync::Arc;

use fleet_api::revisions::Commit;
use fleet_api::sources::{Spec, Transport};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use helm::Helm;

use crate::build::{Build, Context, Findings, Settings, build};
use crate::fetch::commits::Logged;
use crate::fetch::credentials::Credentials;
use crate::fetch::refs::{Refs, Target};
use crate::fetch::signatures::Signers;
use crate::fetch::tree::Tree;
use crate::fetch::{git, oci};
use crate::report::StatusRequest;

/// A result, or a message for the Source's status.
pub type Response<'a, T> = BoxFuture<'a, Result<T, String>>;

/// A Source's repository.
pub struct Remote<'a> {
    pub spec: Spec<'a>,
    pub(crate) credentials: &'a Credentials,
}

impl Remote<'_> {
    pub(crate) fn is_oci(&self) -> bool {
        self.spec.transport == Transport::Oci
    }
}

/// A downloaded commit or artifact.
pub struct Checkout {
    pub target: Target,
    pub commit: Commit,
    /// The IDs of the commit's parents.
    pub parents: Vec<String>,
    /// The type and content of the commit's object and its tag's, which hold the signatures.
    pub git_objects: Vec<(&'static str, Vec<u8>)>,
    pub tree: Arc<Tree>,
}

/// Reaches repositories, and builds their directories. It caches nothing.
pub trait Backend: fmt::Debug + Send + Sync {
    /// Lists the branches and tags.
    fn list<'a>(&'a self, remote: &'a Remote<'_>) -> Response<'a, Refs>;

    /// Downloads a commit. If its ref has moved since it was listed, the result may be the newer commit.
    fn fetch<'a>(&'a self, remote: &'a Remote<'_>, target: &'a Target) -> Response<'a, Checkout>;

    /// Returns whether the commit `id` precedes `target`.
    fn has_ancestor<'a>(
        &'a self,
        remote: &'a Remote<'_>,
        target: &'a Target,
        id: &'a str,
    ) -> Response<'a, bool>;

    /// Returns the commits after `since` up to `target`, newest first, or none if `since` does not precede it.
    fn log<'a>(
        &'a self,
        remote: &'a Remote<'_>,
        target: &'a Target,
        since: &'a str,
    ) -> Response<'a, Vec<Logged>>;

    /// Checks that one of the signers has signed a commit or its tag.
    fn verify<'a>(&'a self, checkout: &'a Checkout, signers: &'a Signers) -> Response<'a, ()> {
        signers.verify(checkout).boxed()
    }

    /// Builds a Source's directory.
    fn build<'a>(
        &'a self,
        tree: &'a Arc<Tree>,
        settings: &'a Settings,
        context: &'a Context,
    ) -> BoxFuture<'a, Result<Build, Findings>>;

    /// Posts a commit status. It follows no redirect.
    fn post_status(&self, request: StatusRequest) -> Response<'_, http::Response<Vec<u8>>> {
        request.send().boxed()
    }

    /// Returns the Helm that builds use.
    fn helm(&self) -> Helm;
}

/// The backend that uses `git`, OCI registries, `kustomize` and `helm`.
#[derive(Debug)]
pub struct Tools {
    /// Pulls the dependencies of charts.
    pub helm: Helm,
}

impl Backend for Tools {
    fn list<'a>(&'a self, remote: &'a Remote<'_>) -> Response<'a, Refs> {
        if remote.is_oci() {
            oci::list(remote).boxed()
        } else {
            git::list(remote).boxed()
        }
    }

    fn fetch<'a>(&'a self, remote: &'a Remote<'_>, target: &'a Target) -> Response<'a, Checkout> {
        if remote.is_oci() {
            oci::fetch(remote, target).boxed()
        } else {
            git::fetch(remote, target).boxed()
        }
    }

    fn has_ancestor<'a>(
        &'a self,
        remote: &'a Remote<'_>,
        target: &'a Target,
        id: &'a str,
    ) -> Response<'a, bool> {
        git::has_ancestor(remote, target, id).boxed()
    }

    fn log<'a>(
        &'a self,
        remote: &'a Remote<'_>,
        target: &'a Target,
        since: &'a str,
    ) -> Response<'a, Vec<Logged>> {
        git::log(remote, target, since).boxed()
    }

    fn helm(&self) -> Helm {
        self.helm.clone()
    }

    fn build<'a>(
        &'a self,
        tree: &'a Arc<Tree>,
        settings: &'a Settings,
        context: &'a Context,
    ) -> BoxFuture<'a, Result<Build, Findings>> {
        build(tree, settings, context).boxed()
    }
}
