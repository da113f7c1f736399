//! The three synchronized kinds, and their names in Kubernetes and EdgeX.

use edge_api::device::{DEVICE_PROFILES, DEVICE_SERVICES, DEVICES};
use machinery::ApiResource;

/// A kind of object that is synchronized.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Profile,
    Service,
    Device,
}

impl Kind {
    /// All kinds, in dependency order.
    pub const ALL: [Self; 3] = [Self::Profile, Self::Service, Self::Device];

    pub fn resource(self) -> ApiResource {
        match self {
            Self::Profile => DEVICE_PROFILES,
            Self::Service => DEVICE_SERVICES,
            Self::Device => DEVICES,
        }
    }

    /// The kind's path segment in EdgeX's API, which is also the `type` of its system events.
    pub fn path_segment(self) -> &'static str {
        match self {
            Self::Profile => "deviceprofile",
            Self::Service => "deviceservice",
            Self::Device => "device",
        }
    }

    /// The kind of a [path segment](Self::path_segment).
    pub fn from_path_segment(path: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.path_segment() == path)
    }

    /// The JSON field that holds one object in EdgeX's requests and responses. Its plural holds a list.
    pub fn json_field(self) -> &'static str {
        match self {
            Self::Profile => "profile",
            Self::Service => "service",
            Self::Device => "device",
        }
    }

    /// The finalizer that blocks an object's deletion until it has been deleted in EdgeX.
    pub fn finalizer(self) -> &'static str {
        match self {
            Self::Profile => "iot.openyurt.io/deviceprofile",
            Self::Service => "iot.openyurt.io/deviceservice",
            Self::Device => "iot.openyurt.io/device",
        }
    }
}
