//! Keeps the hub's [`Tenancy`] current.

use fleet_api::kubernetes::NAMESPACES;
use fleet_api::teams::{LABEL, TEAMS, Tenancy};
use k8s_client::{Cache, CacheOptions, Changes, Client};

pub(crate) struct Teams {
    pub(crate) tenancy: Tenancy,
    /// The Teams, and their Namespaces.
    caches: [Cache; 2],
    changes: [Changes; 2],
    is_outdated: bool,
}

impl Teams {
    pub(crate) fn start(client: &Client) -> Self {
        let caches = [
            (TEAMS, CacheOptions::default()),
            (NAMESPACES, CacheOptions::labels(LABEL)),
        ]
        .map(|(resource, options)| Cache::start(client.clone(), resource, options));
        Self {
            tenancy: Tenancy::default(),
            changes: caches.each_ref().map(Cache::subscribe),
            caches,
            is_outdated: true,
        }
    }

    pub(crate) async fn ready(&mut self) {
        for cache in &self.caches {
            cache.ready().await;
        }
    }

    /// Waits until [`Self::refresh`] has something to do.
    pub(crate) async fn changed(&mut self) {
        let [teams, namespaces] = &mut self.changes;
        tokio::select! {
            biased;
            _ = teams.next() => {}
            _ = namespaces.next() => {}
        }
        self.is_outdated = true;
    }

    /// Applies the pending changes, and returns whether the tenancy differs.
    pub(crate) fn refresh(&mut self) -> bool {
        while self.changes.iter_mut().any(|it| it.try_next().is_some()) {
            self.is_outdated = true;
        }
        if !std::mem::take(&mut self.is_outdated) {
            return false;
        }
        let [teams, namespaces] = self.caches.each_ref().map(Cache::list);
        std::mem::replace(&mut self.tenancy, Tenancy::new(&teams, &namespaces)) != self.tenancy
    }
}
