//! The web console: pages that are rendered on the server, from the same APIs as the command line.
//!
//! A [`Console`] has one identity, that of its kubeconfig, and listens on loopback. A page is a value (`view`) that a
//! function in `pages` builds from watch caches (`source`). An open page is rebuilt a few times a second, and sent as a
//! server-sent event when it has changed.

mod access;
mod actions;
mod pages;
mod redact;
mod refresh_cache;
mod search_results;
mod server;
mod source;
mod view;

pub use server::{Console, request_login};
