//! Tests the Kubernetes REST protocol against an in-process server.

mod admission;
mod aggregation;
mod builtins;
mod crds;
mod extensions;
mod formats;
mod harness;
mod identities;
mod networks;
mod objects;
mod options;
mod pods;
mod reads;
mod versions;
mod watches;
