//! Tests of the rule through the crate's API.

mod conditions;
mod table;
mod world;
