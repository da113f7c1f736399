//! The Kubernetes REST protocol, spoken with a server in this process.

mod admission;
mod aggregation;
mod builtins;
mod customs;
mod forms;
mod guests;
mod harness;
mod identities;
mod networks;
mod objects;
mod options;
mod pods;
mod reads;
mod versions;
mod watches;
