//! What each cluster receives: a Base for each bound cluster, its Descriptions, and their HelmReleases.

mod attached;
pub mod base;
pub mod chart;
mod description;
pub mod drops;
pub mod index;
pub mod kept;
pub mod object;
pub mod pack;
pub mod pre_pull;
pub mod release;
pub mod restore;
pub mod retention;
pub mod run;
pub mod steps;
pub mod subscription;
pub mod team;
pub mod terms;
