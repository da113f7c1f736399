//! Why a deletion is requested, and the table of what differs between the causes.

/// Why a deletion is requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// An object or release has left its application, or was left for later by one of the other causes.
    Drop,
    /// The object's release is uninstalled. The release itself has passed the rule.
    Uninstall,
    /// The object is not in its release's new revision, which may be the rollback of a failed upgrade.
    Upgrade,
    /// The object's release is cleaned up after a failed install.
    FailedInstall,
    /// A manifest changes an immutable field.
    Recreate,
    /// Helm replaces a hook, or cleans it up.
    Hook,
}

/// What happens to data that nothing else keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Data {
    /// It goes after the retention period.
    Expires,
    /// It stays for now, because the change is a step back.
    Stays,
    /// It stays until it is purged, and so do Namespaces and CRDs.
    Guarded,
    /// It is replaced, unless there is a retention period or the change is a step back.
    Replaced,
    /// Like [`Self::Replaced`] for a Secret. Other data, and a Namespace, is never replaced.
    CreatedOnce,
}

pub(crate) struct Row {
    /// Whether the object is dropped rather than replaced, so that it stays while it is wanted or used.
    pub(crate) is_drop: bool,
    /// Whether it waits for the rest of its application: the order of deletion, charts that may take it over, and a rollback.
    pub(crate) follows_application: bool,
    /// Whether a Namespace or CRD holds the operation up while another application removes its objects from it.
    pub(crate) waits_for_contents: bool,
    pub(crate) data: Data,
}

impl Cause {
    pub const ALL: [Self; 6] = [
        Self::Drop,
        Self::Uninstall,
        Self::Upgrade,
        Self::FailedInstall,
        Self::Recreate,
        Self::Hook,
    ];

    pub(crate) fn row(self) -> Row {
        let (is_drop, follows_application, waits_for_contents, data) = match self {
            Self::Drop => (true, true, false, Data::Expires),
            Self::Uninstall => (true, false, true, Data::Expires),
            Self::Upgrade => (true, false, false, Data::Guarded),
            Self::FailedInstall => (true, false, false, Data::Stays),
            Self::Recreate => (false, false, false, Data::Replaced),
            Self::Hook => (false, false, false, Data::CreatedOnce),
        };
        Row {
            is_drop,
            follows_application,
            waits_for_contents,
            data,
        }
    }
}
