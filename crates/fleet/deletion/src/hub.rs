//! What the hub says about a member, for the objects that one application drops there.

use std::collections::BTreeMap;

use fleet_api::drops::Wait;
use fleet_api::feed::Feed;
use machinery::ObjectKey;
use serde_json::Value;

use crate::{KeepReason, ObjectId, marks};

/// What the hub says about a member. The default wants nothing.
#[derive(Debug, Default)]
pub struct Hub {
    pub application: Application,
    pub interests: Vec<(ObjectId, Interest)>,
    /// The objects that the HelmReleases report, each with its release. They have no API group.
    pub reported: Vec<(ObjectId, ObjectId)>,
    /// The drops of the application and its peers that wait for the rest of their commits.
    pub awaited: Vec<Awaited>,
    /// The releases that are not deployed yet, and may take objects over.
    pub receivers: Vec<Receiver>,
    /// The applications whose Sources cannot be synced, so that what they want is unknown.
    pub unsynced: Vec<String>,
    /// The tokens of the data that a user wants deleted now.
    pub purged: Vec<String>,
    /// The namespaces that Teams have in the member.
    pub team_namespaces: Vec<String>,
    /// The ServiceAccounts of other applications, by the names of their Descriptions and Subscriptions in the interests.
    pub accounts: BTreeMap<String, String>,
    /// The ServiceAccounts in dropped Namespaces that other applications need to remove their objects, each with one of those.
    pub leaving_accounts: Vec<(String, String)>,
}

/// The application that drops the objects.
#[derive(Debug, Default)]
pub struct Application {
    /// Its Subscription, as far as that is known.
    pub name: String,
    /// The mark of its chart, its Subscription or its cluster.
    pub keep: Option<KeepReason>,
    /// Its objects that are marked on the hub. The mark may not have reached the member.
    pub kept: Vec<ObjectId>,
    /// The Team whose bounds cause the drop. It may never have been set up in the member.
    pub excluded_by: Option<String>,
    /// Its retention period.
    pub period: Option<String>,
    /// Whether [`Hub::awaited`] is complete, because its Source records that and it is not leaving the member.
    pub records_drops: bool,
    /// Whether its Rollout may yet take the member back to another version.
    pub may_roll_back: bool,
    /// Whether its newest revision is still being delivered.
    pub is_changing: bool,
    /// Set while the member runs an earlier revision than the newest.
    pub gone_back: Option<GoneBack>,
}

/// A rollback or undo that is in effect.
#[derive(Debug, Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct GoneBack {
    /// The feeds whose deletion the user has confirmed.
    pub confirmed: Vec<Feed>,
}

/// Why an object or release matters to somebody.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Interest {
    /// This Description lists it.
    Listed(ObjectKey),
    /// A HelmRelease of this Description manages it.
    Managed(ObjectKey),
    /// This Subscription needs it, rendered or not.
    Demanded(String),
    /// This Subscription may need it once it is scheduled.
    Undecided(String),
    /// The application's newest revision has it, which its Descriptions may lack.
    Newest,
    /// The application has dropped it, and it is not known to be gone.
    Dropped,
    /// The application is removing it through its other Description or a HelmRelease.
    Removing,
    /// An application that depends on this one has yet to delete this custom object.
    Dependent,
    /// Another application has it in the member, and may be removing it.
    Present,
    /// It was dropped, and stays.
    Staying,
}

/// Dropped objects that wait for another application.
#[derive(Debug, Clone)]
pub struct Awaited {
    /// `None` stands for all that the application drops.
    pub objects: Option<Vec<Feed>>,
    /// Whether those that leave an installed chart wait too.
    pub of_charts: bool,
    pub wait: Wait,
    /// Whether that is merely about to read the commit.
    pub is_unread: bool,
    /// Why that application has failed in the member, if it has.
    pub failure: String,
}

/// A release that is about to be installed or upgraded.
#[derive(Debug, Clone)]
pub struct Receiver {
    pub release: ObjectId,
    /// Its Subscription, unless that is the application itself.
    pub peer: Option<String>,
    /// Whether an attempt has failed, perhaps because of what it replaces.
    pub has_failed: bool,
}

impl Hub {
    /// Returns facts that forbid every deletion.
    pub fn keeping(reason: KeepReason) -> Self {
        let application = Application {
            keep: Some(reason),
            ..Application::default()
        };
        Self {
            application,
            ..Self::default()
        }
    }

    /// Returns whether a Description or Subscription wants an object or release.
    pub fn wants(&self, id: &ObjectId) -> bool {
        self.interests.iter().any(|(other, interest)| {
            matches!(
                interest,
                Interest::Listed(_) | Interest::Demanded(_) | Interest::Newest
            ) && other.is_same_object(id)
        })
    }

    /// Returns the wanted releases that report an object, other than the one that it names. A `helm rollback` by hand
    /// makes an object that has moved name its earlier release again.
    pub fn other_releases_with<'a>(&'a self, live: &Value) -> impl Iterator<Item = &'a ObjectId> + use<'a> {
        let (id, named) = (ObjectId::from_object(live), marks::last_release(live));
        let others = self.reported.iter().filter(move |(other, release)| {
            other.is_rendered_as(&id) && named.as_ref().is_some_and(|it| it != release) && self.wants(release)
        });
        others.map(|it| &it.1)
    }

    /// Returns the objects of one kind of interest.
    pub fn all<'a>(&'a self, interest: &'a Interest) -> impl Iterator<Item = &'a ObjectId> {
        self.interests
            .iter()
            .filter(move |it| it.1 == *interest)
            .map(|it| &it.0)
    }
}
