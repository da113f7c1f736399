//! Lists a repository's refs and downloads its commits, from Git or an OCI registry. The entry type is
//! [`Repository`](repository::Repository).

pub(crate) mod commits;
pub(crate) mod credentials;
pub(crate) mod git;
pub(crate) mod github;
pub(crate) mod oci;
pub(crate) mod refs;
pub(crate) mod repository;
pub(crate) mod signatures;
mod ssh_key;
pub(crate) mod tree;
