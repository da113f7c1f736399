//! Delivers from Git and OCI: the controller of Sources and their webhook. It also keeps the history of what other tools
//! deliver through a Subscription's kubeconfig. The entry type is [`Sources`].
//!
//! `git`, `ssh` and `kustomize` do the fetching and rendering. A revision is written by the code of `tombolo apply`, with
//! the permissions of the Source's Team.

mod checkout;
mod commits;
mod controller;
mod credentials;
mod git;
mod handover;
mod inputs;
mod kustomization;
mod marks;
mod oci;
mod reconcile;
mod refs;
mod render;
mod repository;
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
    /// The socket of the webhook, until it is served.
    pub webhooks: Mutex<Option<TcpListener>>,
}

impl controllers::Extension for Sources {
    fn lead(&self, context: &Context, informer: &dyn Fn(&ApiResource) -> Cache) -> BoxFuture<'static, ()> {
        Box::pin(controller::Reconciler::new(context, informer, self.local.clone()).run())
    }

    fn serve(&self, client: Client, env: Env) -> BoxFuture<'static, ()> {
        match self.webhooks.locked().take() {
            Some(listener) => Box::pin(webhook::serve(listener, client, env)),
            None => Box::pin(async {}),
        }
    }
}
