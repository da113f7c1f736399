//! What the rule can answer.

use std::fmt;

use fleet_api::{annotations, retention, stateful};
use jiff::Timestamp;
use machinery::{ObjectKey, meta};
use serde_json::Value;

use crate::ObjectId;

/// What to do with an object or release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Delete(Permit),
    /// Take its claims from a StatefulSet, with this deadline, and then delete it.
    Detach(Option<Timestamp>, Permit),
    /// Give it up for good, and leave it in place.
    Release(KeepReason),
    /// Transfer it to the Description that lists it.
    HandOver(ObjectKey),
    /// Leave it in place, and list it. That delays nothing.
    Stay(Reason),
    /// Like [`Self::Stay`], until this deadline.
    Retain(Timestamp),
    /// Decide again after the described event. Until then, the application is not applied or deleted.
    Wait(String),
    /// Like [`Self::Wait`], for this release of the same application. Other objects go meanwhile, because one may be in its way.
    WaitForRelease(ObjectId),
    /// The answer depends on the member. Ask again with its facts.
    Unread,
}

impl Verdict {
    /// Returns why the object stays without a deadline.
    pub fn reason(&self) -> Option<&Reason> {
        if let Self::Stay(reason) = self {
            Some(reason)
        } else {
            None
        }
    }

    /// Returns until when the object is retained.
    pub fn deadline(&self) -> Option<Timestamp> {
        if let Self::Retain(until) = self {
            Some(*until)
        } else {
            None
        }
    }
}

/// The permission to delete one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permit {
    id: ObjectId,
    uid: String,
    is_stateful: bool,
}

impl Permit {
    pub(crate) fn new(live: &Value) -> Self {
        Self {
            id: ObjectId::from_object(live),
            uid: meta::uid(live).to_owned(),
            is_stateful: stateful::is_stateful_object(live),
        }
    }

    pub fn id(&self) -> &ObjectId {
        &self.id
    }

    pub fn uid(&self) -> &str {
        &self.uid
    }

    /// Whether the object must exist until its last pod is gone, because another cluster gets it once it is deleted.
    pub fn is_stateful(&self) -> bool {
        self.is_stateful
    }
}

/// Why a dropped object stays for now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// This Subscription needs it or something in it, and has not delivered that.
    Wanted(String),
    /// This Subscription may take it over or replace it, and has yet to be delivered.
    MayMove(String),
    /// A rollback may need it again.
    Revocable,
    /// It is data, and the change was a step back.
    StepBack,
    /// It has left an installed chart, and may hold data.
    LeftChart,
    /// This release or StatefulSet, which had it, is wanted or still being removed.
    Holder(ObjectId),
    UsedBy(ObjectId),
    /// It may be the operator of this dropped object.
    Operand(ObjectId),
    /// This would go with it, and must stay.
    Takes(ObjectId),
}

impl Reason {
    /// Whether a purge deletes the object.
    pub fn yields_to_purge(&self) -> bool {
        matches!(self, Self::MayMove(_) | Self::StepBack | Self::LeftChart)
    }

    /// Whether it can end without a change of a Description or of the member, so that only the hub can tell.
    pub fn is_from_hub(&self) -> bool {
        matches!(
            self,
            Self::Wanted(_) | Self::MayMove(_) | Self::Revocable | Self::StepBack
        )
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wanted(subscription) => write!(f, "Subscription {subscription} needs it in this cluster"),
            Self::MayMove(subscription) => {
                write!(
                    f,
                    "it waits for Subscription {subscription}, which may take it over or replace it"
                )
            }
            Self::Revocable => f.write_str("a rollback may need it until the new version is stable"),
            Self::StepBack => KeepReason::RolledBack.fmt(f),
            Self::LeftChart => f.write_str("it has left its chart, and may hold data"),
            Self::Holder(holder) => write!(f, "{holder} may need it again"),
            Self::UsedBy(user) => write!(f, "{user} uses it"),
            Self::Operand(operand) => write!(f, "{operand} may need it as its operator"),
            Self::Takes(other) => write!(f, "deleting it would delete {other}"),
        }
    }
}

/// Why an object is given up instead of deleted, or is not replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeepReason {
    /// It has a keep annotation.
    Annotated,
    /// The named object, such as its Subscription, has the keep annotation.
    Inherited(&'static str),
    /// A release that cannot be uninstalled, with the cause.
    NoHelm(String),
    /// It existed before it was first applied.
    Adopted,
    /// There is no record of whether it existed before it was first applied.
    UnknownOrigin,
    /// A namespace with an object that was kept.
    Pinned,
    /// It owns or contains this object, which must not be deleted with it.
    Instance(String),
    /// A CRD whose objects cannot be listed, with the cause.
    Unlisted(String),
    /// It holds data of this Team, which has lost the cluster or the namespace.
    TeamData(String),
    /// It now belongs to this release or StatefulSet.
    TakenOver(Box<ObjectId>),
    /// It holds data that would be retained, but must make room, or no deployer remains to delete it later.
    Retained,
    /// It holds data, and its application has gone back to an earlier revision.
    RolledBack,
    /// A hook that holds data, or a Namespace that is one.
    Hook,
    /// It must stay for now, and no deployer remains to delete it later.
    Abandoned(Box<Reason>),
    /// The ServiceAccount that would delete it no longer exists.
    NoAccount(String),
}

impl fmt::Display for KeepReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Annotated => write!(f, "it has the annotation {} or {}, or such a mark of Argo CD or Flux", annotations::KEEP, annotations::HELM_RESOURCE_POLICY),
            Self::TakenOver(holder) => write!(f, "it now belongs to {holder}"),
            Self::Retained => write!(f, "it holds data, and {} is set", retention::PERIOD),
            Self::RolledBack => f.write_str("it holds data, which a rollback does not delete"),
            Self::Hook => f.write_str("it is a hook that may hold data"),
            Self::Abandoned(reason) => reason.fmt(f),
            Self::Inherited(holder) => write!(f, "{holder} has the annotation {}", annotations::KEEP),
            Self::NoHelm(reason) => f.write_str(reason),
            Self::NoAccount(account) => write!(f, "its ServiceAccount {account} no longer exists"),
            Self::TeamData(team) => write!(f, "it holds data of Team {team:?}, whose bounds have changed"),
            Self::Adopted => f.write_str("it existed before it was first applied"),
            Self::UnknownOrigin => f.write_str(
                "the agent that first applied it did not record whether it existed before; delete it by hand if it is \
                 not needed",
            ),
            Self::Pinned => f.write_str("it contains an object that was kept"),
            Self::Instance(id) => write!(f, "deleting it would delete {id}"),
            Self::Unlisted(reason) => write!(f, "its objects cannot be listed: {reason}"),
        }
    }
}
