//! Tests of whole decisions over time.

mod hub;
mod properties;
mod scenarios;
