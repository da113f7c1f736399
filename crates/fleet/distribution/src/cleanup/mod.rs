//! What is deleted on the hub, and what holds up a deletion.

pub mod copy;
pub mod description;
pub mod payload;
pub mod protection;
