//! The parsers of `query`. What a query selects is tested against both databases, in `catalog`.

mod fuzz_replay;
mod parameters;
mod paths;
