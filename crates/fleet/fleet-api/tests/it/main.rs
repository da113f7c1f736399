//! The integration tests of `fleet-api`.

mod crds;
