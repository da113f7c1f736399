//! Keeps the hub's [`Tenancy`] current, and requeues the Subscriptions that a change of it affects.

use std::sync::Arc;

use clock::MutexExt as _;
use distribution::Feed;
use fleet_api::apps;
use fleet_api::teams::{TEAMS, Tenancy};
use k8s_client::ObjectKey;

use super::{Delivery, Job};
use crate::shared::Shared;

pub(super) fn read(shared: &Shared) -> Arc<Tenancy> {
    Arc::new(Tenancy::new(
        &shared.cache(&TEAMS).list(),
        &shared.team_namespaces.list(),
    ))
}

impl Delivery {
    pub(super) fn tenancy(&self) -> Arc<Tenancy> {
        self.tenancy.locked().clone()
    }

    pub(super) fn refresh_tenancy(&self) {
        let new = read(&self.shared);
        let old = std::mem::replace(&mut *self.tenancy.locked(), Arc::clone(&new));
        if old == new {
            return;
        }
        for subscription in self.shared.cache(&apps::SUBSCRIPTIONS).list() {
            let (key, feeds) = (
                ObjectKey::from_object(&subscription),
                Feed::all_from_spec(&subscription),
            );
            let verdict = |it: &Tenancy| (it.owner(&key.namespace), it.admit(&key.namespace, &feeds).err());
            if verdict(&old) != verdict(&new) {
                self.enqueue_bases(&subscription);
                self.queue.add(Job::Subscription(key.clone()));
                self.queue.add(Job::Inventory(key));
            }
        }
    }
}
