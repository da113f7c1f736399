//! The web console: pages that are rendered on the server, from the same APIs as the command line.
//!
//! A session of a [`Console`] has the permissions of its kubeconfig after a one-time login, or those of a user who
//! signed in by OpenID Connect (`oidc`). A page is a value (`view`) that a function in `pages` builds from what that
//! identity may read (`source`). An open page is rebuilt regularly, and sent as a server-sent event when it has changed.

mod actions;
mod diff;
mod drift;
mod oidc;
mod origin;
mod pages;
mod refresh_cache;
mod search_results;
mod server;
mod sessions;
mod source;
mod view;

pub use oidc::OidcSettings;
pub use origin::Origin;
pub use server::{Config, Console, request_login};
pub use source::HubAccess;
