//! The input of a decision.

use std::collections::BTreeSet;

use fleet_api::sources::SourceFormat;
use jiff::Timestamp;

use crate::{Cause, Hub, ObjectId, Surroundings};

/// All that a decision depends on, apart from the object.
#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    pub cause: Cause,
    pub hub: &'a Hub,
    /// The indexes of the hub's interests that do not count, because their ServiceAccounts may not write the objects.
    pub barred: &'a [usize],
    /// `None` until it is read.
    pub member: Option<Member<'a>>,
    pub now: Timestamp,
}

/// What the member shows about an object.
#[derive(Debug, Clone, Copy)]
pub struct Member<'a> {
    pub surroundings: &'a Surroundings,
    pub holder: &'a Holder,
    pub progress: &'a Progress,
    /// Whether it is a release that has claims, or is leaving with one.
    pub release_has_claims: bool,
    /// The tool that its application replaces.
    pub predecessor: Option<SourceFormat>,
}

/// What was decided about the objects that are dropped with an object, and precede it in the order of deletion.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    /// The UIDs of those that go.
    pub going: BTreeSet<String>,
    /// A custom object that does not.
    pub operand: Option<ObjectId>,
    /// The Namespaces that follow.
    pub namespaces: Vec<ObjectId>,
}

/// The state of the release or StatefulSet that an object belongs or belonged to.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// There is none, or it does not have the object any more.
    #[default]
    Gone,
    /// It is being removed, and that may be given up.
    Leaving(ObjectId),
    /// It is wanted and not deployed, so it may have the object again.
    Wanted(ObjectId),
    /// It exists and has the object.
    Present(ObjectId),
}
