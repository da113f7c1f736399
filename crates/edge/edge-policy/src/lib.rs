//! What the edge proxy decides: how a request is served, and what filters change in a response.

pub mod filter;
pub mod leaders;
pub mod route;
pub mod scope;
