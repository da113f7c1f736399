//! The integration tests of `kubeio`.

mod fuzz_replay;
