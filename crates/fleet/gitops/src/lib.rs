//! Delivers from Git and OCI: the controller of Sources and their webhook. It also keeps the history of what other tools
//! deliver through a Subscription's kubeconfig. The entry type is [`Sources`].
//!
//! `git`, `ssh`, `kustomize` and `helm` do the fetching and rendering. A revision is written by the code of `tombolo apply`, with
//! the permissions of the Source's Team.

mod charts;
mod checkout;
mod commits;
mod controller;
mod credentials;
mod git;
mod github;
mod handover;
mod inputs;
mod kustomization;
mod marks;
mod oci;
mod pack;
mod per_cluster;
mod reconcile;
mod refs;
mod render;
mod repository;
mod ssh_key;
mod status;
mod tool;
mod webhook;

use std::path::PathBuf;
use std::sync::Mutex;

use clock::{Env, MutexExt as _};
use futures::future::BoxFuture;
use k8s_client::controller::Context;
use k8s_client::{Cache, Client};
use machinery::ApiResource;
use tokio::net::TcpListener;

pub use crate::handover::sibling_feeds;
pub use crate::pack::{Chart, Packed};
pub use crate::render::render_checkout;

/// The repositories on this machine that Sources outside Teams may read.
#[derive(Debug, Clone)]
pub enum LocalRepositories {
    All,
    Only(Option<PathBuf>),
}

impl LocalRepositories {
    fn allows(&self, url: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(path) => path.as_ref().is_some_and(|it| it.as_os_str() == url),
        }
    }
}

/// The controller's configuration.
#[derive(Debug)]
pub struct Sources {
    pub local: LocalRepositories,
    /// Pulls the dependencies of charts.
    pub helm: helm::Helm,
    /// The socket of the webhook, until it is served.
    pub webhooks: Mutex<Option<TcpListener>>,
}

impl controllers::Extension for Sources {
    fn lead(&self, context: &Context, informer: &dyn Fn(&ApiResource) -> Cache) -> BoxFuture<'static, ()> {
        Box::pin(controller::Reconciler::new(context, informer, self).run())
    }

    fn serve(&self, client: Client, env: Env) -> BoxFuture<'static, ()> {
        match self.webhooks.locked().take() {
            Some(listener) => Box::pin(webhook::serve(listener, client, env)),
            None => Box::pin(async {}),
        }
    }
}
