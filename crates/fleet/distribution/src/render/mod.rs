//! What each cluster receives: a Base for each bound cluster, its Descriptions, and their HelmReleases.

pub mod base;
pub mod chart;
pub mod kept;
pub mod object;
pub mod pack;
pub mod release;
pub mod restore;
pub mod run;
pub mod subscription;
pub mod team;
