//! The logs of several pods, also across clusters. A [`Target`] selects [`Container`]s, and each gives [`Line`]s.
//!
//! Nothing is read ahead of the caller, so a slow one holds a chunk and a line for each container.

mod follow;
mod lines;
mod select;

pub use follow::{Event, follow};
pub use lines::{Line, Options};
pub use select::{Container, Selection, Target};

/// The most containers that are read, and clusters that are asked for them.
const MAX_STREAMS: usize = 20;
