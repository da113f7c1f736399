//! Why an operation fails. The messages suit every caller; the CLI adds its flags to some of them.

use std::time::Duration;

use fleet_api::feed::Feed;
use fleet_client::SubscriptionName;

use crate::ObserverError;
use crate::failures::Collect;

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The hub, or an object on it, cannot be reached.
    #[error(transparent)]
    Client(#[from] fleet_client::Error),
    /// The observer stopped the operation.
    #[error(transparent)]
    Observer(#[from] ObserverError),
    #[error(transparent)]
    Plan(#[from] crate::plan::PlanError),
    #[error(transparent)]
    Explain(#[from] crate::explain::ExplainError),
    /// Several objects failed, or one did and a note follows. Each has its own line.
    #[error("{}", Self::lines(.0))]
    Several(Vec<Self>),
    #[error(transparent)]
    Object(Box<ObjectError>),
    /// The note after the rejections of an apply.
    #[error("nothing was changed")]
    NothingChanged,
    /// The note after the rejections of a deletion.
    #[error("nothing was deleted")]
    NothingDeleted,
    /// The note after a Subscription that is not gone in time.
    #[error("no other object was deleted; run the command again")]
    RestNotDeleted,
    /// The note for a Subscription that stays frozen after a failed write.
    #[error("subscription {subscription:?}: {reason}")]
    LeftFrozen { subscription: String, reason: String },

    #[error("an object of kind {kind} has no metadata.name")]
    Unnamed { kind: String },
    #[error(
        "an object of kind {kind} has metadata.generateName {prefix:?} and no name; set metadata.name, or annotate a Job with \
         {}: before or after",
        fleet_api::run::RUN
    )]
    GeneratedName { kind: String, prefix: String },
    #[error("{object}: {problem}")]
    InvalidObject { object: Box<Feed>, problem: String },
    #[error("{0}: it is defined more than once")]
    Duplicate(Box<Feed>),
    #[error("{kind} {name:?}: {problem}")]
    NullInSelector {
        kind: String,
        name: String,
        problem: String,
    },
    #[error("cannot compute a patch for {title}: {problem}")]
    Unpatchable { title: String, problem: String },
    /// A Team's bounds, or its frozen namespace, forbid an object.
    #[error("{0}")]
    OutsideTeam(String),
    /// A selector matches none of the clusters of the Subscription's Team.
    #[error("{}: it matches none of the Team's clusters", .bounds.outside_clusters(format!("{selector:?}")))]
    NoTeamCluster {
        selector: String,
        bounds: std::sync::Arc<fleet_api::teams::Bounds>,
    },
    /// An Override names another Subscription than the one that it is applied with.
    #[error("{object}: spec.subscription names {named}, but it is applied with {owner}")]
    ForeignOverride {
        object: Box<Feed>,
        named: String,
        owner: String,
    },
    #[error(transparent)]
    Ownership(#[from] Box<crate::ownership::OwnershipError>),
    #[error("an empty selector matches every cluster")]
    EmptySelector,
    /// The Subscription that is applied cannot be written.
    #[error("subscription {:?} {problem}", .name.to_string())]
    Subscription {
        name: SubscriptionName,
        problem: crate::subscription::Problem,
    },
    /// The application of a Source cannot be written.
    #[error(transparent)]
    Source(#[from] Box<crate::source::Refusal>),
    #[error(transparent)]
    History(#[from] crate::history::HistoryError),
    #[error(transparent)]
    Rollout(#[from] crate::rollout::RolloutError),
    #[error(transparent)]
    Metadata(#[from] crate::metadata::MetadataError),
    #[error("{0} has no template")]
    NoTemplate(Box<Feed>),
    #[error(
        "the agent of cluster {0:?} does not support pauses, so nothing was paused; upgrade it with `tombolo join`"
    )]
    CannotPause(String),

    #[error("subscription {:?} not found, so no template was deleted", .0.to_string())]
    NoSubscription(SubscriptionName),
    /// Orphaning was requested, and no Subscription is deleted.
    #[error("only the objects of a deleted Subscription can be orphaned")]
    NothingToOrphan,
    #[error("cannot orphan the objects of subscription {subscription:?}: {reason}")]
    CannotOrphan { subscription: String, reason: String },
    #[error("Source {0} would create its Subscription again, without the data; delete the Source instead")]
    ManagedBySource(String),
    #[error("cannot delete {title}: subscription {user:?} uses it; remove it from the feeds first")]
    InUse { title: String, user: String },
    #[error("the controllers have not reported on {title} within {limit:?}")]
    Unreported { title: String, limit: Duration },
    #[error("Source {name} has not finished within {limit:?}")]
    Unfinished { name: String, limit: Duration },
    #[error("{title} is still terminating after {limit:?}, and waits for {blocker}")]
    StillTerminating {
        title: String,
        limit: Duration,
        blocker: String,
    },
}

/// An error together with the object that it concerns, by which a Source finds the file. It displays as that error.
#[derive(Debug)]
pub struct ObjectError {
    pub object: Feed,
    pub error: Error,
}

impl std::fmt::Display for ObjectError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.error.fmt(f)
    }
}

impl std::error::Error for ObjectError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.error.source()
    }
}

/// What a caller can do about an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request is invalid, whatever the hub's state.
    Usage,
    /// Something that the request needs does not exist.
    Missing,
    /// The request is refused in this state, or what it started has failed.
    Failed,
}

impl Error {
    /// Returns the kind, or `None` if this wraps other errors.
    pub fn kind(&self) -> Option<ErrorKind> {
        Some(match self {
            Self::Client(_) | Self::Observer(_) | Self::Several(_) => return None,
            Self::Object(it) => return it.error.kind(),
            Self::History(error) => error.kind(),
            Self::Rollout(error) => error.kind(),
            Self::Metadata(error) => error.kind(),
            Self::Plan(error) => error.kind(),
            Self::Explain(error) => error.kind(),
            Self::Unnamed { .. }
            | Self::GeneratedName { .. }
            | Self::EmptySelector
            | Self::Subscription { .. }
            | Self::NothingToOrphan => ErrorKind::Usage,
            Self::Unpatchable { .. } | Self::NoSubscription(_) | Self::NoTemplate(_) => ErrorKind::Missing,
            Self::NothingChanged
            | Self::NothingDeleted
            | Self::CannotPause(_)
            | Self::RestNotDeleted
            | Self::LeftFrozen { .. }
            | Self::InvalidObject { .. }
            | Self::Duplicate(_)
            | Self::NullInSelector { .. }
            | Self::OutsideTeam(_)
            | Self::NoTeamCluster { .. }
            | Self::ForeignOverride { .. }
            | Self::Ownership(_)
            | Self::Source(_)
            | Self::CannotOrphan { .. }
            | Self::ManagedBySource(_)
            | Self::InUse { .. }
            | Self::Unreported { .. }
            | Self::Unfinished { .. }
            | Self::StillTerminating { .. } => ErrorKind::Failed,
        })
    }

    /// Returns the client's error, if a request failed.
    pub fn request_error(&self) -> Option<&k8s_client::Error> {
        if let Self::Object(it) = self {
            return it.error.request_error();
        }
        let Self::Client(error) = self else {
            return None;
        };
        error.request_error()
    }

    /// Returns the object that is refused, if that is known.
    pub fn object(&self) -> Option<&Feed> {
        if let Self::InvalidObject { object, .. }
        | Self::ForeignOverride { object, .. }
        | Self::Duplicate(object) = self
        {
            return Some(object);
        }
        let Self::Object(it) = self else { return None };
        Some(&it.object)
    }

    /// Returns which of a Source's several directories has the object.
    pub fn directory(&self) -> Option<&str> {
        if let Self::Object(it) = self
            && let Self::Source(refusal) = &it.error
            && let crate::source::Refusal::Directory { path, .. } = &**refusal
        {
            return Some(path);
        }
        None
    }

    /// Returns the single errors that this one stands for.
    pub fn flatten(self) -> Vec<Self> {
        let Self::Several(all) = self else {
            return vec![self];
        };
        all.into_iter().flat_map(Self::flatten).collect()
    }

    pub(crate) fn about(object: &serde_json::Value) -> impl FnOnce(Self) -> Self + use<> {
        let object = Feed::from_object(object);
        |error| Self::Object(Box::new(ObjectError { object, error }))
    }

    pub(crate) fn hub(context: impl Into<String>) -> impl FnOnce(k8s_client::Error) -> Self {
        let with_context = fleet_client::Error::hub(context);
        |source| with_context(source).into()
    }

    pub(crate) fn invalid(object: &Feed, problem: impl ToString) -> Self {
        Self::InvalidObject {
            object: Box::new(object.clone()),
            problem: problem.to_string(),
        }
    }
}

impl Collect for Error {
    fn is_fatal(&self) -> bool {
        matches!(self, Self::Observer(_))
    }

    fn several(errors: Vec<Self>) -> Self {
        Self::Several(errors)
    }
}

pub(crate) type Failures = crate::failures::Failures<Error>;
