//! An embedded hub whose agents and member clusters are a second process.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;

use anyhow::ensure;

use super::observe::{Syncs, retry};
use super::repository::{Repository, create_webhook_secret};
use crate::figures::quantile;
use crate::tunnels::{Agents, Hub, await_tunnels, bootstrap_token, write_ca};
use crate::{agents, servers};

pub(super) struct Fleet {
    pub(super) agents: Agents,
    pub(super) hub: Hub,
    pub(super) syncs: Syncs,
    pub(super) repository: Repository,
}

impl Fleet {
    pub(super) async fn start(clusters: usize, realkube: &Path, folder: &Path) -> anyhow::Result<Self> {
        let repository = Repository::serve(realkube, folder).await?;
        let hub = Hub::start_program(&servers::tombolo()?, &[&repository.webhook_flag()], folder).await?;
        write_ca(&folder.join("hub/kubeconfig"), &folder.join("ca.pem"))?;
        let agents = Agents::start(clusters, &bootstrap_token(&hub.client).await?, folder)?;
        await_tunnels(&hub, clusters).await?;
        create_webhook_secret(&hub.client).await?;
        let syncs = Syncs::sources(&hub.client).await;
        Ok(Self {
            agents,
            hub,
            syncs,
            repository,
        })
    }

    /// Checks that exactly these ConfigMaps of applications have arrived, by cluster and name.
    pub(super) async fn verify(&self, expected: &BTreeSet<(usize, String)>) -> anyhow::Result<()> {
        let found = RefCell::new(BTreeSet::new());
        retry(async || {
            let (mut found, arrivals) = (found.borrow_mut(), self.agents.drain().into_iter());
            found.extend(
                arrivals
                    .filter(|it| it.version == "1")
                    .map(|it| (it.cluster, it.name)),
            );
            let wrong = found.symmetric_difference(expected).next();
            ensure!(wrong.is_none(), "a ConfigMap is missing or misplaced: {wrong:?}");
            Ok(())
        })
        .await
    }

    /// Pushes a version of the ConfigMap that has an application's name. Returns the commit, and the seconds from the
    /// webhook until so many clusters have that version.
    pub(super) async fn edit(
        &self,
        application: usize,
        version: usize,
        clusters: usize,
    ) -> anyhow::Result<(String, f64)> {
        self.deliver(
            application,
            &super::repository::name(application),
            version,
            clusters,
        )
        .await
    }

    /// Like [`Self::edit`], for any ConfigMap of the application.
    pub(super) async fn deliver(
        &self,
        application: usize,
        name: &str,
        version: usize,
        clusters: usize,
    ) -> anyhow::Result<(String, f64)> {
        self.repository.write_config_map(application, name, version)?;
        let (commit, start) = (self.repository.push()?, agents::now());
        self.repository.call_webhook()?;
        self.syncs.await_ready([application], &commit).await?;
        let times = self
            .agents
            .await_version(name, &version.to_string(), clusters, start)?;
        Ok((commit, quantile(&times, 1.0)))
    }
}
