//! A parent that fails, is suspended or waits for a sync stops only edits of its children's definitions. As in the other tool, the
//! children go on with those that it has last applied. They are built again from the commit that had them.

use serde::{Deserialize, Serialize};

use crate::Fingerprint;
use crate::scope::{Scope, Stop};

/// What a parent has last applied in a directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    pub commit: String,
    /// Its [`defines`](crate::Application::defines).
    pub fingerprint: String,
}

/// What the hub has recorded of that.
#[derive(Debug, Clone, Copy)]
pub enum Record<'a> {
    Never,
    /// An earlier release of Tombolo has delivered it.
    Unknown,
    /// It is taken to have been synced, so that the first dry run shows what its children would do.
    Assumed,
    Applied(&'a Applied),
}

impl Record<'_> {
    /// Returns the build that is in effect: the `current` one, or that of the recorded commit. There is none if the parent's own
    /// definition or another repository has changed the result since.
    pub(crate) fn in_effect<T>(
        self,
        current: Option<T>,
        defines: impl Fn(&T) -> Fingerprint,
        scope: &Scope<'_>,
        build: impl FnOnce(&Scope<'_>) -> Result<T, Stop>,
    ) -> Option<T> {
        let applied = match self {
            Self::Applied(applied) => applied,
            Self::Assumed => return current,
            Self::Never | Self::Unknown => return None,
        };
        let is_applied = |it: &T| defines(it).to_string() == applied.fingerprint;
        current
            .filter(is_applied)
            .or_else(|| build(&scope.at(&applied.commit)).ok().filter(is_applied))
    }
}

/// Builds the root's own directory, which says how that is delivered. If it fails, the commit that was last applied says so.
pub(crate) fn build_top<T>(
    scope: &Scope<'_>,
    cluster: Option<&str>,
    mut build: impl FnMut(&Scope<'_>) -> Result<T, Stop>,
) -> Result<T, Stop> {
    build(scope).or_else(|stop| {
        let Some(Record::Applied(applied)) =
            (stop != Stop::Pending).then(|| scope.inputs.top_record(cluster))
        else {
            return Err(stop);
        };
        build(&scope.at(&applied.commit)).map_err(|_| stop)
    })
}
