//! Delivers from Git and OCI: the controller of Sources and their webhook. The entry type is [`Sources`].
//!
//! To follow a commit, read `plan::next`, which makes every decision, and then `reconcile`, which runs it. `fetch` and
//! `build` are behind the trait [`Backend`]. `controller` has the watches and caches. Objects are written by the code of
//! `tombolo apply`, with the permissions of the Source's Team.

mod backend;
mod build;
mod controller;
mod dry_run;
mod fetch;
mod openpgp;
mod plan;
mod reconcile;
mod remotes;
mod report;
pub mod roots;
mod secrets;
pub mod takeover;
mod tool;
mod webhook;

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use clock::{Env, MutexExt as _};
use futures::future::BoxFuture;
use k8s_client::{Cache, Client};
use machinery::ApiResource;
use tokio::net::TcpListener;

pub use crate::backend::{Backend, Checkout, Remote, Response, Tools};
pub use crate::build::pack::{Chart, Packed};
pub use crate::build::sops::Keys;
pub use crate::build::working_copy::{checkout_context, expand_checkout, render_checkout, siblings};
pub use crate::build::{Build, Context, Findings, Settings, build, check_charts};
pub use crate::dry_run::{BuiltCommit, Fetched, ManualParents, fetch_newest};
pub use crate::fetch::commits::Logged;
pub use crate::fetch::refs::{Refs, Target};
pub use crate::fetch::signatures::Signers;
pub use crate::fetch::tree::Tree;
pub use crate::remotes::credentials_prefix;
pub use crate::report::StatusRequest;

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
    /// The controllers' own identity, if Sources outside Teams may decrypt with it.
    pub cloud_identity: Option<Keys>,
    /// The origin of the console, which commit statuses link to.
    pub console_url: Option<String>,
    pub backend: Arc<dyn Backend>,
    /// The socket of the webhook, until it is served.
    pub webhooks: Mutex<Option<TcpListener>>,
}

impl controllers::Extension for Sources {
    fn lead(
        &self,
        context: &k8s_client::controller::Context,
        informer: &dyn Fn(&ApiResource) -> Cache,
    ) -> BoxFuture<'static, ()> {
        controller::run(context, informer, self)
    }

    fn serve(&self, client: Client, env: Env) -> BoxFuture<'static, ()> {
        match self.webhooks.locked().take() {
            Some(listener) => Box::pin(webhook::serve(listener, client, env)),
            None => Box::pin(async {}),
        }
    }
}
