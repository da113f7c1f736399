//! The integration tests of `api`.

mod crds;
