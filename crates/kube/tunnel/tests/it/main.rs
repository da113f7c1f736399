//! The integration tests of `tunnel`.

mod interop;
mod pair;
