//! Admission control: what is changed in a write, and whether it is let in, after the user was found to have the right
//! to it.
//!
//! Everything here is a function of a [`Request`] and of [`Facts`]. A function that lacks a fact (another object, an
//! authorizer's answer) stops with [`Stop::Needs`], and is called again once the server has found out. Nothing here
//! knows of HTTP or storage.

mod facts;
mod json;
pub mod plugins;
mod request;

pub use facts::{Access, Facts, Need, Stop, Which};
pub use request::{Operation, Request};
