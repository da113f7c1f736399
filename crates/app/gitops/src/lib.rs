//! Delivers from Git and OCI: the controller of Sources and their webhook. It also keeps the history of what other tools
//! deliver through a Subscription's kubeconfig. The entry type is [`Sources`].
//!
//! `git`, `ssh` and `kustomize` do the fetching and rendering. A revision is written by the code of `tombolo apply`, with
//! the permissions of the Source's Team.

mod checkout;
mod controller;
mod credentials;
mod git;
mod handover;
mod kustomization;
mod oci;
mod reconcile;
mod refs;
mod render;
mod repository;
mod status;
mod tool;
mod webhook;

use std::sync::Mutex;

use clock::{Env, MutexExt as _};
use futures::future::BoxFuture;
use kubeio::controller::Context;
use kubeio::{Cache, Client};
use machinery::ApiResource;
use tokio::net::TcpListener;

pub use crate::handover::sibling_feeds;
pub use crate::render::render_checkout;

/// The controller's configuration.
#[derive(Debug, Default)]
pub struct Sources {
    /// Whether Sources outside Teams may read repositories on this machine.
    pub allow_local: bool,
    /// The socket of the webhook, until it is served.
    pub webhooks: Mutex<Option<TcpListener>>,
}

impl controllers::Extension for Sources {
    fn lead(&self, context: &Context, informer: &dyn Fn(&ApiResource) -> Cache) -> BoxFuture<'static, ()> {
        Box::pin(controller::Reconciler::new(context, informer, self.allow_local).run())
    }

    fn serve(&self, client: Client, env: Env) -> BoxFuture<'static, ()> {
        match self.webhooks.locked().take() {
            Some(listener) => Box::pin(webhook::serve(listener, client, env)),
            None => Box::pin(async {}),
        }
    }
}
