//! Turns the commit of a [root](fleet_api::roots) into its applications.
//!
//! `expand` translates and builds all directories into an [`Expansion`]. [`Applications`] decides from that what each
//! application gets, and is pure. The root writes their Sources, and each of those applies its share.

mod applications;
mod conflicts;
mod default_project;
mod exclusions;
mod expand;
mod hub_values;
mod instances;
mod outline;
mod parents;
mod record;
pub(crate) mod releases;
mod selector;
#[cfg(test)]
mod tests;
mod unchanged;
mod variants;

pub use self::applications::{Applications, Live, Planned};
pub(crate) use self::expand::Expander;
pub use self::expand::Expansion;
pub use self::hub_values::Copies;
pub(crate) use self::parents::Records;
pub(crate) use self::unchanged::{Skipped, untouched};
