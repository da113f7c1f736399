//! The integration tests of `machinery`.

mod apply_recorded;
mod cel_recorded;
mod fuzz_replay;
mod openapi_recorded;
mod recorded;
