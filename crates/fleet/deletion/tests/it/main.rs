//! Tests of the rule through the crate's API.
#![cfg(test)]

mod conditions;
mod table;
mod world;
