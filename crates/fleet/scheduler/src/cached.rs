//! The scheduler's cached form of a Subscription, with only the fields that decisions read.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use fleet_api::teams::{Owner, Tenancy};
use fleet_api::{apps, change_set, settle};
use k8s_client::ObjectKey;
use machinery::meta;
use placement::{InvalidSubscription, KeyInterner, Subscription};
use serde_json::{Value, json};

use crate::conditions;

/// A Subscription whose status is reduced to what the scheduler reads, so that other status writes cause no change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CachedSubscription {
    pub(crate) uid: String,
    pub(crate) generation: i64,
    pub(crate) version_without_status: Option<String>,
    pub(crate) deleting: bool,
    pub(crate) scheduler_name: String,
    /// Whether an incomplete change set freezes it.
    pub(crate) is_frozen: bool,
    /// The debounce delay that the Subscription requests.
    pub(crate) settle: Option<Duration>,
    pub(crate) conditions: Vec<Value>,
    pub(crate) parsed: Result<Subscription, InvalidSubscription>,
}

impl CachedSubscription {
    pub(crate) fn from_value(
        object: &Value,
        config: &placement::Config,
        interner: &Mutex<KeyInterner>,
    ) -> Self {
        Self {
            uid: meta::uid(object).to_owned(),
            generation: object["metadata"]["generation"].as_i64().unwrap_or(0),
            version_without_status: machinery::json::entries(&object["status"])
                .all(|(field, _)| field == "observedGeneration")
                .then(|| meta::resource_version(object).to_owned()),
            deleting: meta::is_deleting(object),
            scheduler_name: fleet_api::apps::Subscription::view(object)
                .spec()
                .scheduler_name()
                .unwrap_or_default()
                .to_owned(),
            is_frozen: change_set::is_frozen(object),
            settle: settle::requested(object),
            conditions: conditions::owned(object),
            parsed: config.subscription(object, &mut interner.locked()),
        }
    }

    /// Applies [`Subscription::confine`], without copying a Subscription that is unconfined.
    pub(crate) fn confined(self: Arc<Self>, tenancy: &Tenancy) -> Arc<Self> {
        if self
            .parsed
            .iter()
            .all(|it| tenancy.admit(&it.namespace, &it.feeds) == Ok(Owner::Admin))
        {
            return self;
        }
        let mut confined = Arc::unwrap_or_clone(self);
        confined.parsed = confined.parsed.and_then(|it| it.confine(tenancy));
        Arc::new(confined)
    }

    pub(crate) fn has_same_spec(&self, other: &Self) -> bool {
        let same = match (&self.parsed, &other.parsed) {
            (Ok(new), Ok(old)) => new.has_same_spec(old),
            (Err(new), Err(old)) => new == old,
            (Ok(_), Err(_)) | (Err(_), Ok(_)) => false,
        };
        same && self.generation == other.generation && self.uid == other.uid
    }

    pub(crate) fn reference(&self, key: &ObjectKey) -> Value {
        let ObjectKey { namespace, name } = key;
        json!({"apiVersion": apps::SUBSCRIPTIONS.api_version(), "kind": apps::SUBSCRIPTIONS.kind,
            "metadata": {"namespace": namespace, "name": name, "uid": self.uid}})
    }
}
